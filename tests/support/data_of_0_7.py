"""Stores, with a release's own daemon and client, each kind of data that was new in 0.7.0."""

from types import SimpleNamespace

from tests.support.data_of_0_6 import Client

BUSY = "dd if=/dev/urandom of=/dev/null bs=1M count=20"
SCORED = "echo epoch 1 loss 0.{rate} speed {rate}"
WRITE = r"""
yes | head -c 6000000 > /tables/table; echo latin > "/tables/$(printf 'caf\351')"
"""
CHANGE = "echo $0 | dd of=/tables/table bs=1 seek=${0}000000 conv=notrunc status=none"
DESCRIBE = "cd /tables; cksum * | od -c"


def fill(daemon, python):
    """Add a time in the kernel, a stated score, a file in pieces and a name that is not UTF-8."""
    old = Client(daemon, python)
    old.submit("busy", "--wait", BUSY)
    old.submit("scored", "--wait", "--each", "rate=1,2", "--score", "speed:max", "sh", "-c", SCORED)
    old("volume", "create", "tables")
    job = ("tables", "--wait", "--volume", "tables:/tables", "sh", "-c")
    old.submit(*job, WRITE)
    for number in "12":
        old.submit(*job, CHANGE, number)
    return SimpleNamespace(
        files=old.submit(*job, DESCRIBE),
        system_s=system_s_of(daemon, "busy"),
        comparison=old("job", "compare", "scored"),
    )


def system_s_of(daemon, name):
    """Return the seconds in the kernel that ``sacct`` shows for a job."""
    tasks = daemon.client().request("GET", "/api/v1/slurm/jobs?since=1")["items"]
    return next(each["system_s"] for each in tasks if each["name"] == name)
