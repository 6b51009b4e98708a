"""hostd.Volume from a client's side, against the real API, store and index."""

from __future__ import annotations

import io
import json
from contextlib import closing

import pytest

import hostd
from hostd.cli.group import run_command_line
from hostd.errors import InvalidError, NotFoundError, QuotaExceededError
from hostd.sdk.client import Client

pytestmark = pytest.mark.usefixtures("host")


@pytest.fixture
def volume():
    with hostd.Volume.ephemeral() as made:
        yield made


def paths(volume, path="/", **how):
    return [entry.path for entry in volume.iterdir(path, **how)]


def read(volume, path):
    return b"".join(volume.read_file(path))


def test_uploaded_files_are_listed_read_copied_and_removed(volume, tmp_path):
    (tmp_path / "d" / "e").mkdir(parents=True)
    (tmp_path / "d" / "big").write_bytes(b"x" * 3000)
    (tmp_path / "d" / "e" / "small").write_text("s")
    with volume.batch_upload() as batch:
        batch.put_directory(tmp_path / "d", "/in")
        batch.put_file(io.BytesIO(b"bytes"), "top", mode=0o600)
    assert paths(volume) == ["in", "top", "in/big", "in/e", "in/e/small"]
    assert [(e.path, e.type, e.size) for e in volume.listdir("/in")] == [
        ("in/big", "file", 3000), ("in/e", "directory", 0)
    ]  # fmt: skip
    assert (read(volume, "/in/big"), read(volume, "top")) == (b"x" * 3000, b"bytes")
    assert volume.read_range("in/big", 2998, 10) == b"xx"
    volume.copy_files(["in"], "copy", recursive=True)
    volume.copy_files(["top", "in/big"], "/copy/e/")
    volume.remove_file("in", recursive=True)
    assert paths(volume) == [
        "copy", "top", "copy/big", "copy/e", "copy/e/big", "copy/e/small", "copy/e/top"
    ]  # fmt: skip


def test_wrong_uses_are_named(volume):
    with volume.batch_upload() as batch:
        batch.put_file(io.BytesIO(b"1"), "/a/b")
    again = volume.batch_upload()
    again.put_file(io.BytesIO(b"2"), "/a/b")
    with pytest.raises(FileExistsError, match="a/b"):
        again.__exit__(None, None, None)
    with pytest.raises(FileNotFoundError, match="c"):
        read(volume, "c")
    with pytest.raises(InvalidError, match="directory with files"):
        volume.remove_file("a")
    with pytest.raises(InvalidError, match="leads through a file"), volume.batch_upload() as batch:
        batch.put_file(io.BytesIO(b"3"), "a/b/c")
    with pytest.raises(InvalidError, match="no path of a file"), volume.batch_upload() as batch:
        batch.put_file(io.BytesIO(b"3"), "../up")
    with pytest.raises(InvalidError, match="only code in a container"):
        volume.commit()
    with pytest.raises(NotFoundError, match="volume nowhere"):
        hostd.Volume.from_name("nowhere").listdir("/")
    with pytest.raises(InvalidError, match="mounted twice"):
        hostd.App("a").function(volumes={"/a": volume, "/b": volume})
    with pytest.raises(InvalidError, match="the path 'data'"):
        hostd.App("a").function(volumes={"data": volume})


@pytest.mark.parametrize("path", ["..", "/", ".", "a/../..", "a/..", "../c", "/a/../c", "//./"])
def test_no_path_leaves_the_volume_or_removes_its_root(volume, path):
    with volume.batch_upload() as batch:
        batch.put_file(io.BytesIO(b"1"), "/a/b")
        batch.put_file(io.BytesIO(b"2"), "/c")
    client, base = Client.shared(), f"/api/v1/volumes/{volume.object_id}"
    uploaded = {"files": [{"path": path, "kind": "symlink", "target": "/"}], "force": True}
    for change in (
        lambda: volume.remove_file(path, recursive=True),
        lambda: client.request("POST", f"{base}/remove", {"path": path, "recursive": True}),
        lambda: client.request("POST", f"{base}/upload", uploaded),
    ):
        with pytest.raises(InvalidError, match="no path in a volume|root|directory at"):
            change()
    if ".." in path:
        for use in (
            lambda: volume.listdir(path),
            lambda: volume.read_range(path, 0, 1),
            lambda: volume.copy_files([path], "d", recursive=True),
            lambda: volume.copy_files(["c"], path),
        ):
            with pytest.raises(InvalidError, match="no path in a volume"):
                use()
    assert paths(volume) == ["a", "c", "a/b"]


def test_every_change_is_a_version_that_can_be_restored(volume):
    for text in (b"one", b"two"):
        with volume.batch_upload(force=True) as batch:
            batch.put_file(io.BytesIO(text), "f")
    assert [version.number for version in volume.versions()] == [2, 1]
    volume.restore(1)
    assert read(volume, "f") == b"one"
    volume.restore(2)
    assert read(volume, "f") == b"two"


def test_commands_move_files_in_and_out(tmp_path, capfdbinary):
    def hostctl(*arguments, status=0):
        assert run_command_line(["volume", *arguments, "--yes"]) == status
        return capfdbinary.readouterr()[0]

    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "a").write_bytes(b"\0data")
    hostctl("create", "files")
    hostctl("put", "files", str(tmp_path / "in"))
    hostctl("put", "files", str(tmp_path / "in"), status=5)
    assert b"in/a" in hostctl("ls", "files", "in")
    assert hostctl("get", "files", "in/a", "-") == b"\0data"
    hostctl("get", "files", "in", str(tmp_path / "out"))
    assert (tmp_path / "out" / "a").read_bytes() == b"\0data"
    hostctl("cp", "files", "in/a", "b")
    hostctl("rm", "files", "in", "-r")
    assert b"3 " in hostctl("versions", "files")
    hostctl("restore", "files", "1")
    assert b"in" in hostctl("ls", "files")
    hostctl("delete", "files")
    hostctl("ls", "files", status=3)


def put(volume, **files):
    with volume.batch_upload(force=True) as batch:
        for name, data in files.items():
            batch.put_file(io.BytesIO(data), name)


def usage(capfd, name, *arguments):
    """Logical and physical, in whole megabytes: indexes are far smaller."""
    capfd.readouterr()
    assert run_command_line(["volume", "du", *arguments, "-o", "json"]) == 0
    [item] = [each for each in json.loads(capfd.readouterr().out)["items"] if each["name"] == name]
    return item["logical_bytes"] // 10**6, item["physical_bytes"] // 10**6


def test_usage_counts_each_blob_once_until_its_versions_are_pruned(volume, capfd):
    name, same = volume.object_id, b"s" * 10**6
    put(volume, a=same, b=same, c=b"c" * 10**6)
    assert usage(capfd, name) == (3, 2)
    volume.remove_file("c")
    assert usage(capfd, name, name) == (2, 2)
    assert run_command_line(["volume", "prune", name, "--yes"]) == 0
    assert (usage(capfd, name), read(volume, "b")) == ((2, 1), same)


def test_a_volume_over_its_quota_can_only_shrink(volume):
    put(volume, a=b"a" * 2000, b=b"b")
    assert run_command_line(["volume", "quota", volume.object_id, "1K"]) == 0
    volume.remove_file("b")
    for grow in (
        lambda: put(volume, c=b"c"),
        lambda: volume.copy_files(["a"], "c"),
        lambda: volume.restore(1),
    ):
        with pytest.raises(QuotaExceededError, match="quota is 1,024"):
            grow()
    assert paths(volume) == ["a"]
    assert run_command_line(["volume", "quota", volume.object_id, "much"]) == 2
    assert run_command_line(["volume", "quota", volume.object_id, "none"]) == 0
    volume.restore(1)


def test_the_volumes_of_a_user_count_together(host, capfd):
    ask = Client.shared().request
    ask("POST", "/api/v1/users", {"name": "ada"})
    token = ask("POST", "/api/v1/tokens", {"user": "ada"})["token"]
    assert run_command_line(["volume", "quota", "--user", "ada", "2000000"]) == 0
    with (
        closing(Client(url=host.url, token=token)) as ada,
        hostd.Volume.ephemeral(client=ada) as one,
        hostd.Volume.ephemeral(client=ada) as two,
    ):
        put(one, a=b"s" * 10**6)
        put(two, a=b"s" * 10**6)
        assert usage(capfd, "ada", "--by-user") == (2, 1)
        with pytest.raises(QuotaExceededError, match="volumes of ada"):
            put(two, b=b"b")
    ask("DELETE", "/api/v1/users/ada")


def test_both_formats_of_modal_mean_the_same_volume(volume):
    found = {hostd.Volume.from_name(volume.object_id, version=n).object_id for n in (1, 2)}
    assert found == {volume.object_id}
