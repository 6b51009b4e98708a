"""``volume put`` keeps what a directory has, and names what it cannot send."""

import os
import stat

import pytest

import hostd
from hostd.errors import AlreadyExistsError, InvalidError
from hostd.ids import new_id
from hostd.sdk import volume_upload
from hostd.sdk.output import PlainOutput
from hostd.sdk.transfer.volume_download import download


@pytest.fixture
def volume(host, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return hostd.Volume.from_name(new_id("vo"), create_if_missing=True)


@pytest.fixture
def run(tmp_path):
    top = tmp_path / "run"
    (top / "sub/empty").mkdir(0o750, parents=True)
    for name in ("one", "two", "sub/three"):
        (top / name).write_text(name)
    (top / "two").chmod(0o711)
    links = {"z": "one", "chain": "z", "dir": "sub", "via": "dir/three", "sub/up": ".."}
    for name, target in links.items():
        (top / name).symlink_to(target)
    for number, path in enumerate([*top.rglob("*"), top], -2):
        os.utime(path, ns=(0, number * 86_400_000_000_007), follow_symlinks=False)
    return top


def put(volume, local, remote="/run", *, force=False, warn=pytest.fail):
    send = volume_upload.put_directory if local.is_dir() else volume_upload.put_file
    send(volume, str(local), remote, force=force, observer=PlainOutput(), warn=warn)


def fetched(volume, run, *, force=False):
    done = download(
        volume, "/", str(run.parent / "back") + "/", force=force, observer=PlainOutput()
    )
    assert done.skipped == {}
    return run.parent / "back/run"


def facts(top):
    found = {}
    for path in (top, *top.rglob("*")):
        status = path.lstat()
        content = path.readlink() if path.is_symlink() else path.is_file() and path.read_text()
        found[path.relative_to(top)] = stat.filemode(status.st_mode), status.st_mtime_ns, content
    return found


def relink(path, target):
    path.unlink()
    path.symlink_to(target)


@pytest.mark.parametrize("step", [1, 3, 1_000])
def test_a_directory_comes_back_as_it_is_after_links_and_files_have_changed_places(
    volume, run, monkeypatch, step
):
    monkeypatch.setattr(volume_upload, "STEP_FILES", step)
    put(volume, run)
    assert facts(fetched(volume, run).rename(run.parent / "first")) == facts(run)
    relink(run / "z", "two")
    relink(run / "one", "two")
    (run / "chain").unlink()
    (run / "chain").write_text("a file")
    (run / "dir").unlink()
    (run / "dir").mkdir()
    (run / "dir/three").write_text("another")
    with pytest.raises(AlreadyExistsError, match="run/chain"):
        put(volume, run)
    put(volume, run, force=True)
    assert facts(fetched(volume, run)) == facts(run)


def test_the_same_put_again_makes_no_version(volume, run):
    put(volume, run)
    put(volume, run, force=True)
    assert len(volume.versions()) == 1


def test_links_by_a_detour_become_direct_and_one_to_an_outside_file_is_copied(volume, run):
    (run.parent / "outside").write_text("outside")
    targets = {"absolute": run / "one", "around": "../../run/one", "back": "empty/../../one"}
    for name, target in {**targets, "out": "../../outside"}.items():
        (run / "sub" / name).symlink_to(target)
    put(volume, run)
    back = fetched(volume, run) / "sub"
    assert [os.readlink(back / name) for name in targets] == ["../one"] * 3
    assert not (back / "out").is_symlink()
    assert (back / "out").read_text() == "outside"


def test_what_cannot_be_sent_is_named_and_the_rest_arrives(volume, tmp_path):
    (top := tmp_path / "d").mkdir()
    for name in ("changes", "good", "gone"):
        (top / name).write_text("text")
    for name, target in {"dangling": "absent", "loop": "loop", "outer": ".."}.items():
        (top / name).symlink_to(target)
    os.mkfifo(top / "pipe")
    said = []

    def warn(text):
        said.append(text.removeprefix(f"{top}/"))
        if said[-1].startswith("pipe"):  # All names are listed, and no file is read yet.
            (top / "gone").unlink()
            (top / "changes").write_text("longer text")

    with pytest.raises(InvalidError, match="outer could not be sent .*, nor could 1 more"):
        put(volume, top, warn=warn)
    assert said == [
        "dangling is left out: it is a link to nothing",
        "loop is left out: it is a loop of links",
        "outer is left out: it is a link to a directory outside this one",
        "pipe is left out: it is a socket, a pipe or a device",
        "changes changed while it was sent, so its copy may be outdated or incomplete",
        "gone is left out: No such file or directory",
    ]
    assert [each.path for each in volume.listdir("run")] == ["run/changes", "run/good"]


def test_a_single_file_keeps_its_time_and_spares_the_target_of_a_link(volume, run):
    put(volume, run)
    put(volume, run / "two", "/run/z", force=True)
    back = fetched(volume, run)
    assert facts(back / "z") == facts(run / "two")
    assert (back / "one").read_text() == "one"


def test_get_notices_a_file_that_was_replaced_with_the_same_size_and_time(volume, run):
    for text in ("old", "new"):
        (run / "one").write_text(text)
        os.utime(run / "one", (5, 5))
        put(volume, run, force=True)
        assert (fetched(volume, run, force=True) / "one").read_text() == text


def test_the_sdk_copies_links_and_spares_their_targets_in_the_volume(volume, run):
    put(volume, run)
    relink(run / "z", "two")
    with pytest.warns(UserWarning, match="to a directory"), volume.batch_upload(True) as batch:
        batch.put_directory(run, "/run")
    with pytest.warns(UserWarning, match="outside"), pytest.raises(InvalidError, match="outside"):
        volume.batch_upload(True).put_directory(run / "sub", "/plain")
    back = fetched(volume, run)
    assert [(back / name).read_text() for name in ("one", "z")] == ["one", "two"]


@pytest.mark.parametrize(
    ("path", "times_ns", "text"),
    [("a", [], "one time for each"), ("../a", [1], "no path"), ("one/a", [1], "through a file")],
)
def test_a_bad_tree_is_refused(volume, run, path, times_ns, text):
    put(volume, run)
    body = {
        "files": [{"path": path, "kind": "dir"}],
        "tree": {"directory": "run", "times_ns": times_ns},
    }
    with pytest.raises(InvalidError, match=text):
        volume._client.request("POST", volume._path("upload"), body)
