"""``hostd export`` writes what hostctl fetches, without a daemon, and names what it lacks."""

import os
import shutil
import signal
import subprocess

import pytest
from blake3 import blake3

from hostd.backup.places import open_place
from tests.cluster.lab import wait_for
from tests.daemon_process import ROOT, DaemonProcess
from tests.releases import COMMITS
from tests.support.exports import SECRET, described, export_command, filled_lab, run_export
from tests.support.rude_bucket import ADDRESS, KEYS, RudeBucket

pytestmark = pytest.mark.root
VOLUME = "ada/volumes/data"


@pytest.fixture(scope="module")
def lab():
    with filled_lab() as filled:
        yield filled


def exported(target, *words, **more):
    done = run_export(*words, "--to", target, **more)
    assert done.returncode == 0, done.stderr
    return target


def assert_as_fetched(lab, out, *, has_logs=True):
    for path, fetched in lab.fetched.items():
        assert described(out / path) == fetched, path
    for name, job in lab.jobs.items():
        code = out / f"ada/jobs/{name}-{job}/code"
        assert described(code, with_times=False) == described(lab.code, with_times=False)
    if has_logs:
        logs = sorted(out.glob("ada/jobs/train-*/logs/*"))
        assert "".join(each.read_text() for each in logs).splitlines() == lab.log.splitlines()
    else:
        assert "attempt-1.log is missing" in (out / "@report.txt").read_text()


def weights_in(backup, lab):
    digits = blake3(lab.weights).hexdigest()
    return backup / "blobs" / digits[:2] / digits[2:]


@pytest.mark.parametrize("source", ["backup", "data"])
def test_an_export_equals_what_hostctl_fetches_and_changes_no_source(lab, tmp_path, source):
    source = getattr(lab, source)
    before = described(source), source.stat().st_mtime_ns
    assert_as_fetched(lab, exported(tmp_path, source))
    assert (tmp_path / "ada/workspaces/desk/system/bin/tool").read_text() == "tool\n"
    assert (described(source), source.stat().st_mtime_ns) == before


@pytest.mark.long
@pytest.mark.parametrize("version", [each for each in COMMITS if each != "0.1.0"])
def test_the_backup_and_the_data_of_a_release_export_whole(tmp_path, version):
    with filled_lab(version) as lab:
        assert_as_fetched(lab, exported(tmp_path / "a", lab.backup), has_logs=lab.has_logs)
        assert_as_fetched(lab, exported(tmp_path / "b", lab.data))


def test_ranks_conflicts_live_volumes_and_changed_inputs_are_exported(lab, tmp_path):
    def texts(pattern):
        return sorted(path.read_text() for path in out.glob(pattern))

    out = exported(tmp_path, lab.backup) / "ada"
    assert texts("jobs/gang-*/files/**/result") == ["rank 0\n", "rank 1\n"]
    for rank in (0, 1):
        assert f"rank {rank}\n" in texts(f"jobs/gang-*/logs/attempt-1-rank-{rank}.log")[0]
    assert texts("conflicts/small-*/large") == ["".join(f"{n}\n" for n in range(1, 901))]
    assert texts("volumes/live/model") == ["tuned\n"]
    assert texts("jobs/tune-*/files/hostd-inputs/in/model") == ["tuned\n"]


def test_a_backup_in_a_bucket_is_only_read(lab, tmp_path):
    with RudeBucket() as bucket:
        place = open_place(ADDRESS, bucket.url, KEYS)
        for path in filter(os.path.isfile, lab.backup.rglob("*")):
            place.write(str(path.relative_to(lab.backup)), path.read_bytes())
        bucket.requests.clear()
        assert_as_fetched(lab, exported(tmp_path, ADDRESS, "--endpoint", bucket.url, env=KEYS))
        assert not {verb for verb, _ in bucket.requests} & {"PUT", "POST", "DELETE"}


def test_an_export_is_private_and_has_no_secret(lab, tmp_path):
    tmp_path.chmod(0o755)
    exported(tmp_path, lab.data)
    assert sorted(os.listdir(tmp_path)) == ["@report.txt", "ada", "bob"]
    assert {(tmp_path / each).stat().st_mode & 0o777 for each in ("", "ada", VOLUME)} == {0o700}
    everything = b"".join(each.read_bytes() for each in tmp_path.rglob("*") if each.is_file())
    for secret in (SECRET, *((lab.data / e).read_text() for e in ("secret-key", "api-token"))):
        assert secret.strip().encode() not in everything
    assert "secrets (1)" in (tmp_path / "@report.txt").read_text()


def test_a_person_gets_only_their_own_things(lab, tmp_path):
    exported(tmp_path, lab.backup, "--user", "bob")
    assert set(described(tmp_path)) == {"@report.txt", "bob", "bob/volumes", "bob/volumes/bobs"}


def test_one_deleted_file_comes_back_from_an_earlier_version(lab, tmp_path):
    exported(tmp_path, lab.backup, "--volume", "data@1", "--path", "set/näme 7")
    [file] = (tmp_path / f"{VOLUME}@1/set").iterdir()
    assert file.read_bytes() == (lab.top / "set/näme 7").read_bytes()


def test_a_deleted_volume_has_its_newest_files(lab, tmp_path):
    exported(tmp_path, lab.backup, "--volume", "gone")
    assert {e.name for e in tmp_path.glob("ada/deleted-volumes/gone-*/*")} == {"first", "second"}


@pytest.mark.parametrize("content", [b"", b"no database" * 500], ids=["empty", "overwritten"])
def test_a_damaged_state_is_not_taken_for_an_empty_lab(tmp_path, content):
    (tmp_path / "cas").mkdir()
    (tmp_path / "state.db").write_bytes(content)
    assert "error: the state is damaged" in run_export(tmp_path).stderr


def test_listings_show_items_and_then_their_files(lab):
    rows = [line.split()[:3] for line in run_export(lab.backup).stdout.splitlines()]
    assert ["ada", "workspace", "desk"] in rows
    assert "files/model\n" in run_export(lab.backup, "--job", "train", "--list").stdout


def test_a_damaged_file_is_named_and_another_source_supplies_it(lab, tmp_path):
    backup = shutil.copytree(lab.backup, tmp_path / "backup")
    with weights_in(backup, lab).open("r+b") as file:
        file.write(b"rot")
    done = run_export(backup, "--to", tmp_path / "part")
    assert done.returncode
    assert f"missing: {VOLUME}: set/weights: its content is damaged" in done.stderr
    assert set(lab.fetched[VOLUME]) - set(described(tmp_path / "part" / VOLUME)) == {"set/weights"}
    assert_as_fetched(lab, exported(tmp_path / "whole", backup, lab.data))


def test_a_host_without_indexes_still_gives_the_logs(lab, tmp_path):
    data = shutil.copytree(lab.data, tmp_path / "data", True, shutil.ignore_patterns("im-*"))
    done = run_export(data, "--to", tmp_path / "out")
    assert f"missing: {VOLUME}: all files" in done.stderr
    assert len(list(tmp_path.glob("out/ada/jobs/train-*/logs/*"))) == 2


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (("--volume", "dta"), "did you mean data?"),
        (("--volume", "data@9"), "no version 9"),
        (("--user", "bob", "--job", "train"), "no job 'train'"),
        (("--job", "train", "--path", "model"), "results are in files/"),
        (("--backup", "none"), "there is no backup none"),
    ],
)
def test_a_wrong_name_is_explained_and_leaves_nothing(lab, tmp_path, words, text):
    assert text in run_export(lab.backup, *words, "--to", tmp_path / "out").stderr
    assert not os.listdir(tmp_path)


def test_a_destination_with_files_or_inside_the_source_is_refused(lab, tmp_path):
    (tmp_path / "link").symlink_to(lab.backup)
    assert "is not empty" in run_export(lab.backup, "--to", tmp_path).stderr
    assert "lies in the source" in run_export(lab.backup, "--to", tmp_path / "link/out").stderr


def test_a_full_destination_is_named(lab, tmp_path):
    small = (
        "unshare",
        "-m",
        "sh",
        "-c",
        'mount -t tmpfs -o size=5m none "$0" && exec "$@"',
        tmp_path,
    )
    done = run_export(lab.backup, "--to", tmp_path, prefix=small, env={"PATH": os.environ["PATH"]})
    assert f"error: {tmp_path} has no space left" in done.stderr


def test_an_interrupted_export_says_so_and_leaves_no_partial_file(lab, tmp_path):
    backup, out = shutil.copytree(lab.backup, tmp_path / "backup"), tmp_path / "out"
    slow = weights_in(backup, lab)
    slow.unlink()
    os.mkfifo(slow)  # Opening it waits, as on a slow disk.
    with subprocess.Popen(export_command(backup, "--to", out), cwd=ROOT) as process:
        try:
            wait_for("it is at that file", (out / VOLUME / "set/weights").exists)
            process.send_signal(signal.SIGTERM)
            with slow.open("r+b", buffering=0):
                assert process.wait(60) == 130
        finally:
            process.kill()
    assert "NOT FINISHED" in (out / "@report.txt").read_text()
    assert not (out / VOLUME / "set/weights").exists()
    assert not list(out.glob(".*"))


def test_a_running_host_is_refused_and_a_killed_one_has_its_last_change(tmp_path):
    with DaemonProcess(tmp_path / "data") as daemon:
        daemon.hostctl("volume", "create", "newest").check_returncode()
        assert "hostd is running" in run_export(daemon.data_dir).stderr
        daemon.kill9()
        assert "newest" in run_export(daemon.data_dir).stdout
