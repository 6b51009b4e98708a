"""Files travel to and from volumes in streams, and go on where a transfer broke off."""

import hashlib
import json
import os
import subprocess
import sys
from contextlib import suppress
from unittest import mock

import pytest
from blake3 import blake3

import hostd
import hostd.fs.volumes
from hostd.errors import (
    AlreadyExistsError,
    BlobCorruptError,
    ConflictError,
    InvalidError,
    PermissionDeniedError,
    ResourceExhaustedError,
)
from hostd.ids import new_id
from hostd.sdk import upload, volume_upload
from hostd.sdk.output import PlainOutput
from hostd.sdk.source import Entry
from hostd.sdk.submission import job_submit
from hostd.sdk.transfer import digests, volume_download
from hostd.sdk.transfer.volume_download import download
from hostd.sdk.volume_upload import put_directory
from tests.cluster.lab import wait_for
from tests.daemon_process import free_port
from tests.lossy import lossy_proxy
from tests.releases import LAST, unpack_release
from tests.unix_accounts import person

pytestmark = pytest.mark.takes_turns

SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}"}
MIB = 1 << 20
FILES = {
    **{f"class{n % 3}/{n}.jpg": os.urandom(3_000) for n in range(40)},
    "empty": b"", "twin/a": b"same", "twin/b": b"same", "line\nbreak ü": b"\n", "large": os.urandom(3 * MIB),
}  # fmt: skip


@pytest.fixture
def name(daemon):
    made = new_id("vo")
    hostd.Volume.objects.create(made)
    yield made
    hostd.Volume.objects.delete(made)


def write(directory, files):
    for path, content in files.items():
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        (directory / path).write_bytes(content)
    return directory


def read(directory):
    files = (each for each in directory.rglob("*") if each.is_file())
    return {str(each.relative_to(directory)): each.read_bytes() for each in files}


def volume(daemon, *words, **options):
    done = daemon.hostctl("volume", *map(str, words), **options)
    assert done.returncode == 0, done.stderr
    return done.stderr


def sha256(content):
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def missing(client, *contents):
    wanted = {"digests": [sha256(each) for each in contents]}
    return len(client.request("POST", "/api/v1/blobs/missing", wanted)["missing"])


def test_a_directory_comes_back_whole_and_a_second_get_fetches_what_is_missing(
    daemon, name, tmp_path
):
    (write(tmp_path / "data", FILES) / "empty").chmod(0o755)
    volume(daemon, "put", name, tmp_path / "data")
    back = tmp_path / "back"
    back.mkdir()
    volume(daemon, "get", name, "data", back)
    assert read(back / "data") == FILES
    assert (back / "data/empty").stat().st_mode & 0o777 == 0o755
    kept = (back / "data/large").stat().st_ino
    (back / "data/twin/a").unlink()
    volume(daemon, "get", name, "data", back)
    assert (read(back / "data"), (back / "data/large").stat().st_ino) == (FILES, kept)
    (back / "data/twin/b").write_text("mine")
    refused = daemon.hostctl("volume", "get", name, "data", str(back))
    assert (refused.returncode != 0, (back / "data/twin/b").read_text()) == (True, "mine")
    assert f"{back}/data/twin/b is here already" in refused.stderr
    volume(daemon, "get", name, "data", back, "--force")
    assert read(back / "data") == FILES


def test_put_names_what_it_leaves_out(daemon, name, tmp_path):
    top = write(tmp_path / "d", {"sub/file": b"text"})
    os.mkfifo(top / "pipe")
    for link, target in (("dangling", "absent"), ("folder", ".."), ("copy", "sub/file")):
        (top / link).symlink_to(target)
    done = daemon.hostctl("volume", "put", name, str(top), "/to/here")
    assert (done.returncode, "folder could not be sent" in done.stderr) == (2, True)
    left_out = [line.split()[1] for line in done.stderr.splitlines() if line.startswith("warning:")]
    assert sorted(left_out) == [f"{top}/{each}" for each in ("dangling", "folder", "pipe")]
    files = hostd.Volume.from_name(name).listdir("/to/here", recursive=True)
    assert [each.path for each in files] == ["to/here/copy", "to/here/sub", "to/here/sub/file"]


def test_one_file_and_a_directory_with_one_file_go_where_cp_would_put_them(daemon, name, tmp_path):
    volume(daemon, "put", name, write(tmp_path / "only", {"file": b"text"}))
    back = tmp_path / "back"
    back.mkdir()
    for remote, local in (
        ("only/file", "."),
        ("/only/file", "new/name"),
        ("only", "d"),
        ("/", "e"),
    ):
        volume(daemon, "get", name, remote, local, cwd=back)
    assert read(back) == dict.fromkeys(("file", "new/name", "d/file", "e/only/file"), b"text")
    os.mkfifo(tmp_path / "pipe")
    with subprocess.Popen(["cat", tmp_path / "pipe"], stdout=subprocess.PIPE) as reader:
        volume(daemon, "get", name, "only/file", tmp_path / "pipe", "--force")
        assert reader.communicate(timeout=30)[0] == b"text"
    assert "has no 'absent'" in daemon.hostctl("volume", "get", name, "absent").stderr


def test_links_come_along_unless_they_lead_out_of_the_directory(daemon, name, tmp_path):
    volume(daemon, "put", name, write(tmp_path / "blobs", {"weights": b"w"}))
    links = {"s/model": "../blobs/weights", "up": "..", "etc": "/etc", "round": "s/../.."}
    records = [{"path": path, "kind": "symlink", "target": to} for path, to in links.items()]
    hostd.Volume.from_name(name).put(records, force=False)
    back, scratch = tmp_path / "back", tmp_path / "scratch"
    done = daemon.hostctl("volume", "get", name, "/", str(back))
    said = done.stderr
    assert done.returncode == InvalidError.exit_status
    assert (back / "s/model").read_bytes() == b"w"
    assert sorted(os.listdir(back)) == ["blobs", "s"]
    assert all(f"{each} is left out" in said for each in ("up", "etc", "round"))
    (back / "blobs").rename(scratch)
    (scratch / "weights").unlink()
    (back / "blobs").symlink_to(scratch)  # The user's own link is followed.
    daemon.hostctl("volume", "get", name, "/", str(back))
    assert read(scratch) == {"weights": b"w"}


def test_a_link_that_breaks_twice_costs_a_large_file_only_a_little(daemon, name, tmp_path):
    files = {"model.pt": os.urandom(48 * MIB)}
    with lossy_proxy(daemon.socket) as proxy:
        for words in (
            ("put", name, write(tmp_path / "d", files)),
            ("get", name, "d", tmp_path / "b"),
        ):
            proxy.passed_bytes, proxy.cuts = 0, [20 * MIB, 40 * MIB]
            volume(daemon, *words, env={"HOSTD_SOCKET": str(proxy.path)})
            assert (proxy.cuts, proxy.passed_bytes < 60 * MIB) == ([], True)
    assert read(tmp_path / "b") == files


def test_groups_are_sent_again_after_a_break(daemon, name, tmp_path):
    files = {str(n): os.urandom(100_000) for n in range(30)}
    with lossy_proxy(daemon.socket) as proxy:
        for words in (
            ("put", name, write(tmp_path / "d", files)),
            ("get", name, "d", tmp_path / "b"),
        ):
            proxy.passed_bytes, proxy.cuts = 0, [2 * MIB]
            volume(daemon, *words, env={"HOSTD_SOCKET": str(proxy.path)})
            assert proxy.cuts == []
    assert read(tmp_path / "b") == files


class Interrupting(PlainOutput):
    """Presses Ctrl-C when half of a transfer is done."""

    def transferring(self, transfer):
        add = transfer.add

        def interrupt(count, **options):
            add(count, **options)
            if count > 0 and transfer.done_bytes > transfer.total_bytes / 2:
                raise KeyboardInterrupt

        transfer.add = interrupt


@pytest.mark.parametrize("has_changed", [False, True])
def test_a_download_goes_on_after_ctrl_c_unless_the_file_has_changed(
    daemon, name, tmp_path, has_changed
):
    files, back = {"model.pt": os.urandom(20 * MIB)}, tmp_path / "back"
    volume(daemon, "put", name, write(tmp_path / "d", files) / "model.pt")
    with pytest.raises(KeyboardInterrupt):
        download(hostd.Volume.from_name(name), "/", str(back), force=False, observer=Interrupting())
    assert [each.endswith(".part") for each in os.listdir(back)] == [True]
    if has_changed:
        files = {"model.pt": os.urandom(20 * MIB)}
        time_ns = (model := tmp_path / "d/model.pt").stat().st_mtime_ns
        os.utime(write(tmp_path / "d", files) / "model.pt", ns=(time_ns, time_ns))
        volume(daemon, "put", name, model, "--force")
    with lossy_proxy(daemon.socket) as proxy:
        volume(daemon, "get", name, "/", back, env={"HOSTD_SOCKET": str(proxy.path)})
    assert (read(back), proxy.passed_bytes > 12 * MIB) == (files, has_changed)


def test_only_its_owner_can_go_on_with_an_upload_that_broke_off(daemon):
    content = os.urandom(20 * MIB)
    route = f"/api/v1/blobs/{sha256(content)}"

    def broken():
        yield content[: 12 * MIB]
        wait_for("its arrival", lambda: kept(ada) > 10 * MIB)
        raise KeyboardInterrupt

    def kept(who):
        return who.client.request("GET", f"{route}/unfinished")["size_bytes"]

    def send(who, data, offset):
        return who.client.upload(f"{route}?offset={offset}", iter([data]), len(data), method="PUT")

    with person(daemon, new_id("ada")[:20]) as ada, person(daemon, new_id("bob")[:20]) as bob:
        with suppress(KeyboardInterrupt):
            ada.client.upload(f"{route}?offset=0", broken(), len(content), method="PUT")
        assert (kept(bob), missing(ada.client, content)) == (0, 1)
        with pytest.raises(ConflictError, match="are not here"):
            send(bob, b"x", 10 * MIB)
        with pytest.raises(BlobCorruptError):
            send(bob, b"x", 0)
        assert send(ada, content[9 * MIB :], 9 * MIB)["size_bytes"] == len(content)
        assert (kept(ada), missing(ada.client, content)) == (0, 0)


def packed(content, **changed):
    line = {"digest": sha256(content), "size_bytes": len(content), **changed}
    return json.dumps(line).encode() + b"\n" + content


@pytest.mark.parametrize(
    ("bad", "error", "text"),
    [
        (packed(b"a", digest=sha256(b"b")), BlobCorruptError, "hash to something else"),
        (packed(b"abc")[:-1], InvalidError, "ends in the middle"),
        (packed(b"", size_bytes=-1), InvalidError, "its size"),
        (packed(b"", size_bytes=MIB + 1), InvalidError, "its size"),
        (b"\xff\n", InvalidError, "file 2 of the upload"),
        (b"x" * 2_000, InvalidError, "does not end"),
    ],
    ids=range(6),
)
def test_nothing_of_a_bad_group_is_stored(daemon, bad, error, text):
    good, client = os.urandom(2_000), daemon.client()
    with pytest.raises(error, match=text):
        client.upload("/api/v1/blobs", iter([packed(good), bad]))
    assert missing(client, good) == 1
    assert [each for each in (daemon.data_dir / "cas/tmp").rglob("*") if each.is_file()
            if each.read_bytes() == good] == []  # fmt: skip


def test_readers_of_a_volume_may_stream_it_and_nobody_else(daemon, tmp_path):
    names = new_id("ada")[:20], new_id("bob")[:20]
    with person(daemon, names[0]) as ada, person(daemon, names[1], "viewer") as bob:
        daemon.client().request("PATCH", "/api/v1/cluster/policy", {"ownership": True})
        for words in (
            ("create", names[0], "--private"),
            ("put", names[0], write(tmp_path / "d", FILES)),
        ):
            volume(daemon, *words, env=ada.env)
        found = hostd.Volume.from_name(names[0], client=ada.client).object_id
        with pytest.raises(PermissionDeniedError):
            bob.client.request(
                "POST", f"/api/v1/volumes/{found}/files/batch", {"paths": ["d/empty"]}
            )
        volume(daemon, "share", names[0], env=ada.env)
        volume(daemon, "get", names[0], "d", tmp_path / "back", env=bob.env)
    assert read(tmp_path / "back") == FILES


@pytest.mark.long
def test_the_client_of_running_containers_moves_files(daemon, name, tmp_path):
    source = unpack_release(LAST, tmp_path / "source")
    python = ["env", "-C", str(source), f"PYTHONPATH={source}", sys.executable]
    files = {**FILES, "model.pt": os.urandom(20 * MIB)}
    del files["line\nbreak ü"]
    (write(tmp_path / "d", files) / "link").symlink_to("twin/a")
    files["link"] = files["twin/a"]
    for words in (("put", name, tmp_path / "d"), ("get", name, "d", tmp_path / "by-old")):
        subprocess.run(
            [*python, "-m", "hostd.cli", "volume", *words], env=daemon.environ, check=True
        )
    assert read(tmp_path / "by-old") == files


def test_a_large_directory_goes_in_steps_and_the_same_command_finishes_it(
    daemon, name, tmp_path, monkeypatch
):
    monkeypatch.setattr(volume_upload, "STEP_FILES", 25)
    monkeypatch.setattr(upload, "GROUP_FILES", 10)
    files = {f"{n:02}": os.urandom(500 * n) for n in range(60)}
    top, target = str(write(tmp_path / "d", files)), hostd.Volume.from_name(name)

    def put(warn=pytest.fail):
        put_directory(target, top, "/d", force=False, observer=PlainOutput(), warn=warn)

    os.mkfifo(tmp_path / "d/30-pipe")
    with pytest.raises(KeyboardInterrupt):
        put(warn=mock.Mock(side_effect=KeyboardInterrupt))
    assert len(target.listdir("d")) == 25
    (tmp_path / "d/30-pipe").unlink()
    put()
    volume(daemon, "get", name, "d", tmp_path / "back")
    assert read(tmp_path / "back") == files
    (tmp_path / "d/07").write_text("other")
    with pytest.raises(AlreadyExistsError, match="d/07"):
        put()


def test_files_leave_while_later_ones_are_hashed_and_each_content_leaves_once(
    daemon, name, tmp_path, monkeypatch
):
    monkeypatch.setattr(upload, "GROUP_FILES", 10)
    known, new = os.urandom(2_000), [os.urandom(2_000) for _ in range(100)]
    daemon.client().put_blob(sha256(known), known)
    files = {f"{n:03}": each for n, each in enumerate([known, *new, *new[:5]])}
    top, contents, observer = write(tmp_path / "d", files), upload.Contents(), mock.Mock()
    entries = [Entry(path, str(top / path)) for path in files]
    with contents.uploading(daemon.client(), observer, 2_000 * len(files)) as sending:
        contents.describe(entries, sending)
        assert missing(daemon.client(), *new) <= 60  # Only so many may wait in memory.
    assert missing(daemon.client(), *new) == 0
    (done,) = observer.transferring.call_args.args
    assert (done.files, done.done_bytes, done.total_bytes) == (100, 200_000, 200_000)


@pytest.mark.parametrize("page_files", [1, 7, 49])
def test_a_large_directory_comes_back_in_pages(daemon, name, tmp_path, monkeypatch, page_files):
    monkeypatch.setattr(volume_download, "PAGE_FILES", page_files)
    files = {**FILES, "twin/deep/er": b"1", "twin-2/a": b"2", "twin/z/a": b"3"}
    volume(daemon, "put", name, write(tmp_path / "d", files))
    observer, back = mock.Mock(), str(tmp_path / "back")
    download(hostd.Volume.from_name(name), "d", back, force=False, observer=observer)
    assert read(tmp_path / "back") == files
    (done,) = observer.transferring.call_args.args
    size_bytes = sum(map(len, files.values()))
    assert (done.files, done.done_bytes, done.total_bytes) == (len(files), size_bytes, size_bytes)


def test_a_directory_with_too_many_files_is_refused_before_anything_is_sent(
    daemon, name, tmp_path, monkeypatch
):
    monkeypatch.setattr(volume_upload, "STEP_FILES", 2)
    monkeypatch.setattr(volume_upload, "VOLUME_NAMES_MAX", 5)
    files = {str(n): os.urandom(100) for n in range(6)}
    top, target = str(write(tmp_path / "d", files)), hostd.Volume.from_name(name)
    with pytest.raises(ResourceExhaustedError, match="more than 5 files"):
        put_directory(target, top, "/d", force=False, observer=PlainOutput(), warn=pytest.fail)
    assert missing(daemon.client(), *files.values()) == 6


def test_a_submission_sends_files_whose_digests_it_knows_if_the_host_lacks_them(
    daemon, tmp_path, monkeypatch
):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(digests, "SAVED_FROM_BYTES", 1)
    monkeypatch.setattr(digests, "_is_settled", lambda *_: True)
    content = os.urandom(2_000).hex()
    monkeypatch.chdir(write(tmp_path / "d", {"data": content.encode()}))
    with digests.saved_digests(".") as known:  # As after a submission to another cluster.
        known.of("data")
    with digests.saved_digests(".") as known:
        assert not known.of("data").was_read
    assert missing(daemon.client(), content.encode()) == 1
    assert hostd.Job.submit("grep", "-q", content, "data").wait()["state"] == "succeeded"
    name = blake3(content.encode()).hexdigest()
    (daemon.data_dir / "cas/objects" / name[:2] / name[2:]).unlink()  # Its upload stays recorded.
    assert hostd.Job.submit("grep", "-q", content, "data").wait()["state"] == "succeeded"


def test_a_submission_describes_only_what_has_changed_and_the_job_gets_the_directory_as_it_is(
    daemon, tmp_path, monkeypatch
):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(digests, "SAVED_FROM_BYTES", 4 * digests.FILE_COST_BYTES)
    monkeypatch.setattr(digests, "_is_settled", lambda *_: True)
    files = {"a": b"a", "b": b"b", "d/c": b"c", "d/gone": b"-", "tool": b"#!/bin/sh\ncat a b d/*"}
    monkeypatch.chdir(top := write(tmp_path / "project", files))
    (top / "tool").chmod(0o755)
    described, post = [], job_submit._post

    def noting(client, job, call, timeout_s):
        if "source" in call.body:
            sent = (each["path"] for each in call.body["source"] if each["kind"] == "file")
            described.append(sorted(path.removeprefix("/root/job/") for path in sent))
        return post(client, job, call, timeout_s)

    def run(**options):
        described.clear()
        job = hostd.Job.submit("sh", "-c", "./tool", **options)
        if not options:
            assert job.wait()["state"] == "succeeded"
        return job

    def output(job):
        return "".join(each.text.strip() for each in job.logs.fetch())

    monkeypatch.setattr(job_submit, "_post", noting)
    first = run(hold=True)
    assert described == [sorted(files)]
    (top / "a").write_text("AA")
    (top / "d/gone").unlink()
    assert (output(run()), described) == ("AAbc", [["a"]])
    (top / "d/new").write_text("n")
    assert (output(run()), described) == ("AAbcn", [["a", "d/new"]])

    # The job of the receipt gets other code, so its files are no longer those that were sent.
    other = write(tmp_path / "other", {**files, "b": b"wrong"})
    env = {"XDG_CACHE_HOME": str(tmp_path / "other-cache")}
    daemon.hostctl("job", "update", first.object_id, "--code", cwd=other, env=env, check=True)
    assert output(run()) == "AAbcn"
    assert described == [["a", "d/new"], ["a", "b", "d/c", "d/new", "tool"]]
    assert (output(run()), described) == ("AAbcn", [[]])
    first.cancel()


def test_put_names_what_it_may_not_read_and_sends_the_rest(daemon, name, tmp_path):
    top = write(tmp_path / "d", {"closed/file": b"1", "secret": b"2", "text": b"3"})
    for each in ("closed", "secret"):
        (top / each).chmod(0)
    as_a_user = ("setpriv", "--bounding-set=-dac_override,-dac_read_search", sys.executable)
    command = [*as_a_user, "-m", "hostd.cli", "volume", "put", name, top]
    done = subprocess.run(command, env=daemon.environ, capture_output=True, text=True)
    assert done.returncode == InvalidError.exit_status
    for each in ("closed", "secret"):
        assert f"{top}/{each} is left out: Permission denied" in done.stderr
    assert [each.path for each in hostd.Volume.from_name(name).listdir("d")] == [
        "d/closed",
        "d/text",
    ]
