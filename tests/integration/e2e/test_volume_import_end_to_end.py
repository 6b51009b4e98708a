"""hostctl volume import copies a directory of the hosts in a job, with its owner's rights."""

import os
import shutil
import tempfile
from pathlib import Path

import pytest

import hostd
from hostd.ids import new_id
from tests.daemon_process import free_port
from tests.unix_accounts import person

TOP = Path(tempfile.gettempdir(), new_id("hostd-import"))
SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}", "runtime.host_directories": f"{TOP}:ro"}


@pytest.fixture
def source():
    (TOP / "set/empty").mkdir(parents=True)
    for number in range(40):
        (TOP / f"set/{number}.jpg").write_bytes(os.urandom(2_000))
    (TOP / "set/large \n").write_bytes(os.urandom(9 << 20))
    (TOP / "set/link").symlink_to("0.jpg")
    yield TOP / "set"
    shutil.rmtree(TOP)


@pytest.fixture
def name(daemon):
    made = new_id("vo")
    hostd.Volume.objects.create(made)
    yield made
    hostd.Volume.objects.delete(made)


def facts(top):
    return {
        each.name: (each.is_symlink(), each.is_file() and (each.read_bytes(), each.stat().st_mtime))
        for each in top.iterdir()
    }


def test_a_directory_is_imported_and_updated_and_nothing_is_replaced_unasked(
    daemon, name, source, tmp_path
):
    def run(*flags):
        done = daemon.hostctl("volume", "import", name, str(source), *flags)
        return done.returncode, done.stderr

    status, said = run()
    assert (status, "imported 41 files" in said) == (0, True), said
    (source / "1.jpg").write_text("other")
    (source / "new").write_text("new")
    status, said = run()
    assert (status, "has another '1.jpg'" in said, "--force" in said) == (1, True, True), said
    assert "set/new" not in [each.path for each in hostd.Volume.from_name(name).listdir("set")]
    status, said = run("--force")
    assert (status, "imported 2 files" in said) == (0, True), said
    daemon.hostctl("volume", "get", name, "set", str(tmp_path / "back")).check_returncode()
    assert facts(tmp_path / "back") == facts(source)


def test_what_its_owner_may_not_read_is_named_and_fails_the_import(daemon, name, source):
    (source / "2.jpg").chmod(0o600)
    hostd.Volume.from_name(name).share(change=True)
    with person(daemon, new_id("eve")[:20]) as eve:
        done = eve.run("volume", "import", name, str(source), "/d")
    assert done.returncode == 1
    assert "'2.jpg' is left out: Permission denied" in done.stderr
    names = {each.path for each in hostd.Volume.from_name(name).listdir("d")}
    assert {f"d/{each.name}" for each in source.iterdir()} - names == {"d/2.jpg"}
    assert len(names) == 42


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["set"], "volume put uploads"),
        (["/etc"], "runtime.host_directories"),
        ([str(TOP), "../x"], "no path in a volume"),
    ],
    ids=range(3),
)
def test_a_wrong_directory_is_refused_before_any_job(daemon, name, words, text):
    done = daemon.hostctl("volume", "import", name, *words)
    assert (done.returncode > 1, text in done.stderr, "submitted" in done.stderr) == (
        True, True, False,
    )  # fmt: skip
