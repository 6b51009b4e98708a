"""A machine of which only the SSH port is open, from a lab behind NAT: real sshd, sudo and systemd."""

import os
from pathlib import Path

import pytest

from hostd.peer.joining import SHARED_BY_ALL
from tests.bundle import bundle_of, write_bundle
from tests.cloud_world.instance import LIBRARIES
from tests.cloud_world.rented import OWN_KEY, PASSWORD, USER, RentedMachine
from tests.cloud_world.world import World, wait_for
from tests.cluster.guests import holders_of
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import make_environment
from tests.machine import GONE

pytestmark = [pytest.mark.root, pytest.mark.cluster, pytest.mark.slow, pytest.mark.long]

PROGRAM = Path(__file__).with_name("programs") / "renting.py"
OWN_SECRET, OTHER_SECRET = "the-secret-of-its-own-work", "the-secret-of-somebody-else"
OWN_FILE, OTHER_FILE = b"a-file-that-its-job-reads", b"a-file-of-somebody-else"
WAITS = "echo begun; until [ -e /tmp/go ]; do sleep 0.2; done; echo ended"


@pytest.fixture(autouse=True)
def _no_keys_of_this_machine(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("SSH_AUTH_SOCK", raising=False)


def guests(world):
    return [each for each in world.get("hosts")["items"] if each["role"] == "guest"]


def wait_guest(world, *, is_connected):
    def is_so():
        (guest,) = guests(world)
        return guest["is_connected"] == is_connected and bool(guest["usage"] or not is_connected)

    wait_for(f"the guest is connected: {is_connected}", is_so, deadline_s=240)


def run_job(world, *arguments):
    """Return the hosts of a job's attempts, and its log. It has to succeed."""
    job = world.submit("--cloud", "only", *arguments)
    attempts = world.wait_job(job)["attempts"]
    log = world.hostctl("logs", job)
    assert attempts[-1]["outcome"] == "succeeded", log
    return [each["host_id"] for each in attempts], log


def end_waiting_job(world, job):
    """Let a job that runs ``WAITS`` succeed, and return its attempts."""
    touch = "exec", job, "--", "touch", "/tmp/go"
    wait_for("the job is reached", lambda: world.host.hostctl(*touch).returncode == 0)
    attempts = world.wait_job(job)["attempts"]
    assert attempts[-1]["outcome"] == "succeeded"
    return attempts


def furnish(world):
    """Give the lab what the machine's work needs, and what it does not."""
    for name, secret, text in (("own", OWN_SECRET, OWN_FILE), ("other", OTHER_SECRET, OTHER_FILE)):
        body = {"name": name, "env": {"KEY": secret}}
        world.host.client().request("PUT", "/api/v1/secrets", body)
        (world.directory / name).write_bytes(text + os.urandom(8 * 2**20))
        world.hostctl("volume", "create", name)
        world.hostctl("volume", "put", name, name, "data")
    world.hostctl("user", "add", "ada")
    world.add_pool("--max", "1", "--budget-day", "5", "--user", "ada")


@pytest.mark.timeout(1_800)
def test_a_rented_machine_works_through_an_outage_a_reboot_and_an_upgrade_until_it_is_removed():
    with World("gcp", hosts=3) as world:
        furnish(world)
        rented = RentedMachine(world)
        added = rented.add("--role", "guest", "--user", "ada", "--label", "place=rented")
        assert added.returncode == 0, added.stderr
        (guest,) = guests(world)
        assert guest["users"] == ["ada"]
        wait_guest(world, is_connected=True)
        refused = world.host.hostctl("submit", "--no-files", "--cloud", "only", "--", "true")
        assert "may not use" in refused.stderr
        assert rented.add("--role", "guest", "--host-key", "SHA256:" + "A" * 43).returncode
        events = [e for e in world.get("events")["items"] if "host-additions" in e["request"]]
        assert sorted(each["outcome"] == "done" for each in events) == [False, True]

        # Adding it again changes whose work it takes, and nothing else.
        again = rented.add("--role", "guest", "--user", "")
        assert "already" in again.stderr
        assert [(each["id"], each["users"]) for each in guests(world)] == [(guest["id"], [])]
        assert len(rented.authorized_keys()) == 2

        reads = "--volume", "own:/v", "--", "sh", "-c", "cp /v/data /v/copy; head -c 25 /v/copy"
        hosts, log = run_job(world, *reads)
        assert hosts == [guest["id"]]
        assert OWN_FILE.decode() in log
        world.hostctl("volume", "get", "own", "copy", "copy")
        assert (world.directory / "copy").read_bytes() == (world.directory / "own").read_bytes()
        named = {"RENTED_MACHINE": guest["name"]}
        assert OWN_SECRET[::-1] in world.hostctl("run", str(PROGRAM), env=named)
        in_lab = world.wait_job(world.submit("--cloud", "never", "--", "true"))
        assert in_lab["attempts"][0]["host_id"] != guest["id"]

        # A job outlasts an outage, during which another host takes the lead.
        job = world.submit("--cloud", "only", "--", "sh", "-c", WAITS)
        wait_for("the job has begun", lambda: "begun" in world.hostctl("logs", job))
        leader = host_id_of(world.lab.leader())
        rented.set_link("down")
        wait_guest(world, is_connected=False)
        world.hostctl("cluster", "transfer-leader")
        wait_for("another host leads", lambda: host_id_of(world.lab.leader()) != leader)
        rented.set_link("up")
        wait_guest(world, is_connected=True)
        assert len(end_waiting_job(world, job)) == 1

        data_dir = rented.machine.top / "data"
        cached = {path: path.stat().st_ino for _, path in holders_of([OWN_FILE], data_dir / "cas")}
        assert cached
        job = world.submit("--cloud", "only", "--", "sh", "-c", WAITS)
        wait_for("the job has begun", lambda: "begun" in world.hostctl("logs", job))
        rented.reboot()
        wait_for("it runs again", lambda: len(world.get(f"jobs/{job}")["attempts"]) == 2)
        end_waiting_job(world, job)
        assert run_job(world, *reads)[0] == [guest["id"]]
        assert {path: path.stat().st_ino for path in cached} == cached

        check_knows_only_its_work(world, rented)
        assert world.network.dials_from_the_cloud() == 0

        upgrade(world, rented)
        assert {each["version"] for each in world.get("hosts")["items"]} == {"9.9.9"}
        assert run_job(world, "--", "true")[0] == [guest["id"]]

        world.hostctl("host", "remove", guest["name"])
        assert guests(world) == []
        assert rented.authorized_keys() == [OWN_KEY]
        wait_for("hostd is gone from it", lambda: not rented.run(GONE, check=False).returncode)
    assert world.leftovers() == []


def check_knows_only_its_work(world, rented):
    lab = world.host.data_dir
    keys = [(lab / name).read_bytes().strip() for name in SHARED_BY_ALL]
    keys.append((lab / "pki/ca.key").read_bytes().splitlines()[2])
    unneeded = [*keys, OTHER_SECRET.encode(), OTHER_FILE, PASSWORD.encode()]
    top, run = rented.machine.top, Path(f"/proc/{rented.machine.init}/root/run")
    found = holders_of([OWN_FILE, *unneeded], top / "data", top / "files/upper", run / "hostd")
    assert {text for text, _ in found} == {OWN_FILE}, found


def upgrade(world, rented):
    """Both sides get the new version's libraries beforehand, since neither has a network."""
    make_environment(world.lab.programs, "9.9.9")
    environment = make_environment(rented.machine.root / "opt/hostd", "9.9.9")
    next(environment.glob("lib/*/site-packages/packages.pth")).write_text(f"/{LIBRARIES}\n")
    (world.directory / "new.whl").write_bytes(bundle_of("9.9.9"))
    world.hostctl("upgrade", "apply", "new.whl")


def test_adding_a_machine_again_mends_a_deleted_key_and_a_daemon_that_is_off(tmp_path):
    """This machine is sent a bundle's archive, and the others here the wheel."""
    write_bundle(tmp_path)
    with World("gcp", bundles=tmp_path) as world:
        rented = RentedMachine(world)
        rented.add("--role", "guest").check_returncode()
        (guest,) = guests(world)
        rented.delete_labs_key()
        rented.reboot()
        show = "host", "show", guest["id"]
        wait_for("the reason is shown", lambda: "the lab's key" in world.hostctl(*show))
        is_active = "systemctl is-active hostd"
        wait_for("its daemon runs", lambda: not rented.run(is_active, check=False).returncode)
        assert "already" in rented.add("--role", "guest").stderr

        rented.run("systemctl disable --now hostd")
        wait_for("the reason is shown", lambda: "but hostd does not" in world.hostctl(*show))
        rented.add("--role", "guest").check_returncode()
        wait_guest(world, is_connected=True)
        assert run_job(world, "--", "true")[0] == [guest["id"]]

        rented.set_link("down")
        wait_guest(world, is_connected=False)
        removed = world.host.hostctl("host", "remove", guest["id"])
        assert "uninstall.sh" in removed.stdout + removed.stderr
        assert guests(world) == []


def test_a_machine_that_reaches_the_lab_joins_as_a_worker_and_cannot_be_a_guest_too():
    with World("gcp") as world:
        rented = RentedMachine(world)
        world.network.open_the_lab()
        added = rented.add("--role", "worker")
        assert added.returncode == 0, added.stderr
        assert [each["role"] for each in world.get("hosts")["items"]] == ["member", "worker"]
        assert "hostd of its own" in rented.add("--role", "guest").stderr
        assert rented.authorized_keys() == [OWN_KEY]


def test_an_unfit_machine_is_refused_with_the_reason_and_is_left_as_it_was():
    with World("gcp") as world:
        rented = RentedMachine(world)
        plain = rented.add()
        assert "cannot reach the lab" in plain.stderr
        assert "--role guest" in plain.stderr

        no_passwords = "PasswordAuthentication no\\nKbdInteractiveAuthentication no\\n"
        rented.run(f"printf '{no_passwords}' >>/etc/ssh/sshd_config; systemctl restart ssh")
        key = world.hostctl("host", "key").strip()
        keys_only = rented.add("--role", "guest").stderr
        assert "takes no passwords" in keys_only
        assert key in keys_only
        rented.run(f"printf '\\n{key}\\n' >>~{USER}/.ssh/authorized_keys")

        rented.run("echo AllowTcpForwarding no >>/etc/ssh/sshd_config; systemctl restart ssh")
        assert "AllowTcpForwarding" in rented.add("--role", "guest").stderr
        rented.run("sed -i /AllowTcpForwarding/d /etc/ssh/sshd_config; systemctl restart ssh")

        broken = "printf '#!/bin/sh\\necho no namespaces here >&2\\nexit 1\\n' >$(command -v $each)"
        rented.run(f"for each in runc crun; do {broken}; done")
        refused = rented.add("--role", "guest")
        assert refused.returncode != 0
        assert "the self-test failed: oci_runtime" in refused.stderr

        assert guests(world) == []
        assert rented.authorized_keys() == [OWN_KEY, key]
        rented.run("test ! -e /opt/hostd; test ! -e /opt/hostd-incoming")
