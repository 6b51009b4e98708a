"""What is purged is gone at once for every reader, and later from a host that is off."""

import json
import subprocess

import pytest

from hostd.api import openapi
from hostd.api.server import ROUTES
from hostd.errors import Error, NotFoundError
from tests.cluster.lab import wait_for
from tests.support.job_logs import files_of, log_of, numbers
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]

KEY = "42secret"
PRINTS_KEY = "echo $((6 * 7))secret | tee key.txt; echo error: $((6 * 7))secret >&2; exit 1"
"""The command itself does not contain the key."""


@pytest.fixture(scope="module")
def lab():
    with SmallLab(3) as running:
        running.wait_safe()
        yield running


def ended_job(lab, number, script=PRINTS_KEY, *options):
    job = lab.job(number, script, *options).split()[0]
    lab.try_ctl("attach", job)
    return job


def container_of(lab, job):
    return next(lab.host(1).client().lines("GET", f"/api/v1/logs/{job}"))["container_id"]


def answer_of(host, path):
    try:
        return b"".join(host.client().chunks("GET", path))
    except Error as error:
        return str(error).encode()


def routes_with_key(lab, ids):
    """Return the routes that name no other object, and whose answers contain the key."""
    document = openapi.document(ROUTES)
    paths = [
        path.replace("{id}", ident) + "?path=key.txt"
        for path, methods in document["paths"].items()
        if (read := methods.get("get")) and "{" not in path.replace("{id}", "")
        if "{id}" in path or "application/json" in str(read["responses"].get("200"))
        for ident in (ids if "{id}" in path else ids[:1])
    ]
    return [path for path in paths if KEY.encode() in answer_of(lab.host(1), path)]


@pytest.mark.parametrize("number", [1, 2], ids=["on the leader", "on another host"])
def test_no_route_has_the_output_of_a_purged_job(lab, number):
    job = ended_job(lab, number)
    container = container_of(lab, job)
    ids = [job, container, f"ap{job[2:]}", job[:-3], container[:-3]]
    assert f"/api/v1/logs/{container}?path=key.txt" in routes_with_key(lab, ids[:2])

    lab.ctl("job", "purge", job)

    for host in lab.hosts:
        for ident in ids:
            with pytest.raises(NotFoundError):
                list(log_of(host, ident))
    assert routes_with_key(lab, ids) == []
    wait_for("the log's files are deleted", lambda: not files_of(lab.host(number), job))


def test_a_download_that_began_before_a_purge_of_files_cannot_go_on(lab):
    job = ended_job(lab, 1, "echo other > key.txt")
    save = lab.api("GET", f"/jobs/{job}/files?lease=1")["leased_save"]

    lab.ctl("job", "purge", "--files", job)

    with pytest.raises(NotFoundError, match="has no save"):
        lab.api("POST", f"/jobs/{job}/files/batch?save={save}", {"paths": ["key.txt"]})


def test_origin_says_that_the_files_of_a_job_are_purged(lab):
    job = ended_job(lab, 1, "echo traced > traced.txt")
    (copy := lab.work / "copy.txt").write_text("traced\n")
    assert "purged" not in lab.try_ctl("origin", str(copy)).stderr

    lab.ctl("job", "purge", "--files", job)

    assert f"the files of {job} were purged" in lab.try_ctl("origin", str(copy)).stderr


def test_a_download_of_an_earlier_attempt_cannot_go_on_after_its_purge(lab):
    job = ended_job(lab, 1, "head -c 9 /dev/urandom > model")
    lab.ctl("job", "rerun", job)
    lab.ctl("attach", job)
    save = lab.api("GET", f"/jobs/{job}/files?lease=1&attempt=1")["leased_save"]

    lab.ctl("job", "purge", "--earlier-attempts", job)

    with pytest.raises(NotFoundError, match="has no save"):
        lab.api("POST", f"/jobs/{job}/files/batch?save={save}", {"paths": ["model"]})


def test_a_leased_version_of_a_purged_volume_cannot_be_read(lab):
    (lab.work / "key.txt").write_text(KEY)
    lab.ctl("volume", "create", "keys")
    lab.ctl("volume", "put", "keys", "key.txt")
    volume = json.loads(lab.ctl("-o", "json", "volume", "show", "keys"))["id"]
    version = lab.api("GET", f"/volumes/{volume}/files?lease=1")["leased_version"]

    lab.ctl("-y", "volume", "delete", "keys")
    lab.ctl("-y", "volume", "purge", "keys")

    with pytest.raises(NotFoundError):
        lab.api("GET", f"/volumes/{volume}/content?path=key.txt&version={version}")


def test_a_host_that_was_off_deletes_the_log_and_keeps_the_others(lab):
    purged, kept = ended_job(lab, 3), ended_job(lab, 3, "seq 50000")
    with lab.switched_off(3, is_power_cut=False):
        lab.ctl("job", "purge", purged)
        assert files_of(lab.host(3), purged)
        assert list(log_of(lab.host(2), kept)) == numbers(1, 50_000)  # From the saved log.

    with pytest.raises(NotFoundError):
        list(log_of(lab.host(3), purged))
    logs = [host.data_dir / "logs" for host in lab.hosts]
    search = ["grep", "-rq", KEY, *logs]
    wait_for("no log has the key", lambda: subprocess.run(search, timeout=60).returncode == 1)
    assert files_of(lab.host(3), kept)
    assert list(log_of(lab.host(2), kept)) == numbers(1, 50_000)
