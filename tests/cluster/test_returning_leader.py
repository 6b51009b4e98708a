"""The leader is cut off with calls that its successor does not know, and comes back with files."""

import pytest

import hostd
from tests.cluster.jobs import only_open
from tests.cluster.lab import wait_for
from tests.support.returning_hosts import wait_for_last_saves
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.own_python, pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

# The first run writes its file once the test has written the final one. Later runs do nothing.
WRITER = """mkdir /s/$0 || exit 0; until [ -e /s/write ]; do sleep 0.1; done
echo old >/v/$0; touch /s/$0/written; until [ -e /s/end-$0 ]; do sleep 0.1; done"""
GIVEN_UP = ("stream", "rank0", "rank1")
NAMES = (*GIVEN_UP, "adopted")


@pytest.fixture(autouse=True)
def _leaves_nothing():
    """The lab ends all daemons, and what they started."""


def deploy(lab, client):
    app = hostd.App("trainer")
    volume = hostd.Volume.from_name("runs", create_if_missing=True, client=client)
    volumes = {"/v": volume, "/s": hostd.HostDirectory(str(lab.shared))}
    function = app.function(serialized=True, cpu=0.1, volumes=volumes, timeout=900)

    @function
    def stream(script):
        """A generator's attempt never gets a record, so the test need not cut within a second."""
        import subprocess

        with subprocess.Popen(["sh", "-c", script, "stream"]):
            yield

    @function
    @hostd.clustered(size=2)
    def gang(script):
        import subprocess

        rank = hostd.Cluster.from_context().container_rank()
        subprocess.run(["sh", "-c", script, f"rank{rank}"], check=True)

    @function
    def adopted(script):
        import subprocess

        subprocess.run(["sh", "-c", script, "adopted"], check=True)

    app.deploy(client=client)
    return volume, stream, gang, adopted


@pytest.fixture(scope="module")
def returned():
    with SmallLab(3, has_base_image=True, settings={"runtime.patience_min_s": 600}) as lab:
        lab.wait_safe()
        old = lab.leader()
        other = next(each for each in lab.hosts if each is not old)
        volume, stream, gang, adopted = deploy(lab, other.client())
        with only_open(lab, old):
            values = stream.remote_gen(WRITER)
            next(values)
            cancelled, awaited = gang.spawn(WRITER), adopted.spawn(WRITER)
            wait_for("the starts", lambda: all((lab.shared / each).exists() for each in NAMES))
        layers = [each.name for each in old.data_dir.glob("rootfs/ct-*-v0-*")]
        assert len(layers) == len(NAMES)

        lab.cut(lab.hosts.index(old) + 1)
        wait_for(
            "a new leader",
            lambda: not other.hostctl("calls", "cancel", cancelled.object_id).returncode,
        )
        values.close()
        (lab.work / "final").write_text("final\n")
        with volume.batch_upload() as batch:
            for name in GIVEN_UP:
                batch.put_file(lab.work / "final", name)
        (lab.shared / "write").touch()
        wait_for("the writes", lambda: len([*lab.shared.glob("*/written")]) == len(NAMES))

        lab.heal()
        wait_for("the host's return", lambda: all(map(lab.is_whole, lab.hosts)))
        (lab.shared / "end-adopted").touch()
        awaited.get(timeout=300)
        lab.ctl("-y", "app", "stop", "trainer")
        for layer in layers:
            wait_for_last_saves(old, layer)
        yield lab


@pytest.mark.parametrize("name", GIVEN_UP)
def test_what_was_given_up_replaces_nothing_and_stays_as_a_conflict(returned, name, tmp_path):
    assert returned.ctl("volume", "get", "runs", name, "-") == "final\n"
    returned.ctl("volume", "conflicts", "runs", name, "--get", tmp_path)
    assert {each.read_text() for each in tmp_path.glob("*/*")} == {"old\n"}


def test_a_call_that_the_new_leader_adopts_commits_as_usual(returned):
    assert returned.ctl("volume", "get", "runs", "adopted", "-") == "old\n"
