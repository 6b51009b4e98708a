"""From a full lab to a job on an instance and back: real user data, systemd, sshd and daemons."""

import os
import re
import shutil
import time

import pytest

from hostd.cloud.bootstrap.user_data import BOOT_DIRECTORY, LEASE_FILE
from tests.bundle import write_bundle
from tests.cloud_world.burst import burst
from tests.cloud_world.network import METADATA_ADDRESS
from tests.cloud_world.world import World, wait_for

pytestmark = [pytest.mark.root, pytest.mark.cluster, pytest.mark.slow, pytest.mark.long]

LIMITS = ("--max", "1", "--budget-day", "5")
ASKS_METADATA = f"""
import socket
try:
    socket.create_connection(("{METADATA_ADDRESS}", 80), 60).close()
    print("reached")
except OSError as error:
    print("refused" if error.errno else "timed out")
"""
GOES_ON = """
if [ -e checkpoint ]; then echo "goes on from $(cat checkpoint)"; exit 0; fi
trap 'echo step-7 >checkpoint; exit 143' TERM
echo begun
sleep 1d & wait
"""


@pytest.fixture(scope="module")
def bundles(tmp_path_factory):
    directory = tmp_path_factory.mktemp("dist")
    write_bundle(directory)
    yield directory
    shutil.rmtree(directory)


def steps_of(launch):
    return [each["name"] for each in launch["steps"]]


def wait_ready(world):
    def ready():
        return [each for each in world.launches() if each["phase"] == "ready"]

    return wait_for("an instance is ready", ready)[0]


@pytest.mark.parametrize(("provider", "sent"), [("aws", "wheel"), ("gcp", "bundle")])
def test_a_full_lab_runs_a_job_on_an_instance_and_leaves_nothing(request, provider, sent):
    bundles = request.getfixturevalue("bundles") if sent == "bundle" else None
    with World(provider, bundles=bundles) as world:
        launch = burst(world)
        assert " ".join(steps_of(launch)) == "sshd send install self_test admit start connect"
        user_data = world.instances[launch["id"]].user_data
        for name in ("api-token", "secret-key", "container-key"):
            assert (world.host.data_dir / name).read_text().strip() not in user_data
    assert world.leftovers() == []


def test_new_leaders_finish_the_bootstrap_and_close_the_instance(bundles):
    with World("aws", hosts=3, bundles=bundles) as world:
        world.add_pool(*LIMITS)
        job = world.submit("--cloud", "only", "--", "python3", "-c", ASKS_METADATA)
        (instance,) = wait_for("it is launched", lambda: list(world.instances.values()))
        # The first file appears when the bundle is being sent, the second after the admission.
        for mark in ("/var/tmp/hostd-incoming /opt/hostd/current", "/etc/hostd/hostd.toml"):
            leader = world.lab.leader()
            paths = [instance.root / name[1:] for name in mark.split()]
            wait_for(mark, lambda paths=paths: any(map(os.path.lexists, paths)))
            leader.kill9()
            world.lab.leader()
            leader.start()
        launch = wait_ready(world)
        assert [each["host_id"] for each in world.wait_job(job)["attempts"]] == [launch["host_id"]]
        assert world.cloud.alive() == list(world.instances) == [launch["id"]]

        # The user data holds a key, and the metadata service tells it to whoever reaches it.
        assert world.hostctl("logs", job).split()[0] == "refused"
        (instance.root / "ask.py").write_text(ASKS_METADATA)
        assert instance.run("/opt/hostd/current/bin/python3 /ask.py").stdout == "reached\n"

        # Also when the user data runs again, as at each boot on GCE.
        closed = f"test ! -e {BOOT_DIRECTORY}; if systemctl is-active hostd-sshd; then exit 1; fi"
        instance.run(f"{closed}; sh /run/user-data; {closed}")
        assert world.network.dials_from_the_cloud() == 0


@pytest.mark.parametrize("provider", ["aws", "gcp"])
def test_a_spot_notice_moves_a_job_which_goes_on_from_its_files(bundles, provider):
    with World(provider, bundles=bundles) as world:
        world.add_pool(*LIMITS, "--spot")
        filler = world.fill_lab()
        job = world.submit("--", "sh", "-c", GOES_ON)
        launch = wait_ready(world)
        wait_for("the job has begun", lambda: "begun" in world.hostctl("logs", job))
        world.hostctl("job", "cancel", filler)
        world.wait_job(filler)

        world.give_notice(launch["id"])
        first, second = world.wait_job(job)["attempts"]
        assert (first["host_id"], first["outcome"]) == (launch["host_id"], "preempted")
        assert (second["host_id"], second["exit_status"]) == (world.get("status")["host_id"], 0)
        assert "goes on from step-7" in world.hostctl("logs", job)
        assert "spot instance back" in world.wait_gone()[0]["reason"]


@pytest.mark.parametrize("end", ["notice", "shutdown"])
def test_a_job_that_outlasts_gces_30_seconds_is_killed_in_time_to_save(bundles, end):
    with World("gcp", bundles=bundles) as world:
        world.add_pool(*LIMITS, "--spot")
        filler = world.fill_lab()
        stubborn = GOES_ON.replace("exit 143", "sleep 1d")
        job = world.submit("--grace", "1h", "--", "sh", "-c", stubborn)
        launch = wait_ready(world)
        wait_for("the job has begun", lambda: "begun" in world.hostctl("logs", job))
        world.hostctl("job", "cancel", filler)
        world.wait_job(filler)

        if end == "notice":
            world.give_notice(launch["id"])
        else:  # The ACPI event of a preemption, before the leader has asked for the notice.
            world.instances[launch["id"]].run("systemctl poweroff --no-block", check=False)
        assert world.wait_job(job)["attempts"][-1]["exit_status"] == 0
        logs = world.hostctl("logs", job)
        assert "goes on from step-7" in logs
        assert int(re.search(r"still ran after SIGTERM and (\d+)s", logs)[1]) <= 10


def test_a_checkpoint_that_cannot_cross_in_time_is_warned_of_and_named_when_it_is_lost(bundles):
    script = """[ $HOSTD_ATTEMPT = 1 ] || exit 0
        head -c 60M /dev/urandom >model.pt; head -c 20M /dev/urandom >/v/state.pt; sleep 1d & wait"""
    with World("gcp", bundles=bundles) as world:
        world.network.limit_to_lab(4)
        world.add_pool(*LIMITS, "--spot")
        world.hostctl("volume", "create", "runs")
        filler = world.fill_lab()
        job = world.submit("--volume", "runs:/v", "--", "sh", "-c", script)
        launch = wait_ready(world)
        assert world.get("cloud/pools/burst")["link_bytes_per_s"] > 0
        wait_for("the warning", lambda: "with a notice of 30s" in world.hostctl("logs", job))
        world.hostctl("job", "cancel", filler)
        world.wait_job(filler)

        world.give_notice(launch["id"])
        world.wait_job(job)
        logs = world.hostctl("logs", job)
        assert re.search(r"/model.pt, runs:/state.pt \(80 MiB\) did not reach the lab", logs), logs
        assert world.wait_gone()[0]["sent_to_lab_bytes"] > 2**20


def test_the_switch_ends_a_busy_instance_whose_lab_and_daemon_are_gone(bundles):
    with World("aws", bundles=bundles) as world:
        world.add_pool(*LIMITS)
        world.submit("--cloud", "only", "--time", "2h", "--", "sleep", "1d")
        instance = world.instances[wait_ready(world)["id"]]

        def lease_s():
            end_s = int(instance.run(f"cat {LEASE_FILE}").stdout)
            return end_s - time.clock_gettime(time.CLOCK_BOOTTIME)

        wait_for("the lease covers the job", lambda: lease_s() > 3_600)
        assert lease_s() < 3 * 3_600
        world.host.kill9()
        instance.run("systemctl kill --signal=STOP hostd")
        # In place of two hours' wait.
        instance.run(f"echo 0 >{LEASE_FILE}")
        wait_for("the cloud has ended it", lambda: world.cloud.alive() == [])
        assert instance.has_powered_off

        world.lab.hosts[0].start()
        world.hostctl("cloud", "pause", "burst")
        wait_for("the lab knows", lambda: world.launches()[0]["phase"] == "gone")
