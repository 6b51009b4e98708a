"""Downloads of a job's files: what is written, and what is left alone."""

import json
import os

import pytest

from hostd.errors import ConnectionError
from hostd.sdk.submission.job_files import download

THEN_NS = 1_600_000_000_123_456_789


class Host:
    """Has these files; an answer comes in pieces of seven bytes, and may break off once."""

    where, was_answered, is_of_container = "a host", True, False

    def __init__(self, files, *, links=None, breaks=None):
        self.files, self.links, self.breaks = files, links or {}, breaks
        self.asked = []

    def record(self, path):
        return {
            "path": path, "type": "symlink" if path in self.links else "file",
            "size_bytes": len(self.files.get(path, "")), "mtime_ns": THEN_NS, "mode": 0o4750,
            "target": self.links.get(path, ""), "is_output": False, "tag": "",
        }  # fmt: skip

    def request_steps(self, *_, **__):
        yield from ()
        items = [self.record(path) for path in (*self.links, *self.files)]
        reply = {"items": items, "state": "succeeded", "saved_at_us": 1, "is_stopping": False}
        reply |= {"unsaved": "", "lacks_last_files": False, "purged": ""}
        reply |= {"lacks_them_for_good": False}
        reply |= {"submitted_at_us": THEN_NS // 1000 - 3600 * 10**6}
        return json.dumps(reply | {"leased_save": None}).encode()

    def chunks(self, method, route, body, timeout):
        self.asked.append(paths := json.loads(body)["paths"])
        data = b"".join(json.dumps(self.record(p)).encode() + b"\n" + self.files[p] for p in paths)
        for start in range(0, len(data), 7):
            if self.breaks and start > len(data) - 20:
                error, self.breaks = self.breaks, None
                raise error
            yield data[start : start + 7]


def test_only_what_is_missing_or_older_is_fetched(tmp_path):
    host = Host({"same": b"1\n", "d/old": b"2", "new": b"3", "empty": b"", "missing": b"4"})
    download(host, "fc-1", tmp_path)
    (tmp_path / "missing").unlink()
    (tmp_path / "new").write_text("mine")
    os.utime(tmp_path / "d/old", (0, 0))
    done = download(host, "fc-1", tmp_path)
    assert (done.written, done.unchanged) == (["d/old", "missing"], ["same", "empty"])
    assert done.skipped == {"new": "the local file is newer"}
    assert (tmp_path / "new").read_text() == "mine"
    assert download(host, "fc-1", tmp_path, force=True).written == ["new"]
    status = (tmp_path / "new").stat()
    assert (status.st_mtime_ns, status.st_mode & 0o7777) == (THEN_NS, 0o750)


def test_a_file_that_was_edited_while_the_job_ran_is_not_replaced(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    (to := tmp_path / "to").mkdir()
    for name, minutes_ago in {"edited": 30, "submitted": 90}.items():
        (to / name).write_text("mine")
        os.utime(to / name, ns=(0, THEN_NS - minutes_ago * 60 * 10**9))
    host = Host({"edited": b"1", "submitted": b"2", "log": b"3"})
    done = download(host, "fc-1", to)
    assert done.skipped == {
        "edited": "the local file was edited since its download or the submission"
    }
    assert ((to / "edited").read_text(), done.written) == ("mine", ["log", "submitted"])
    host.files["log"] = b"3 and more"
    assert download(host, "fc-1", to).written == ["log"]


def test_an_edited_download_is_not_replaced_by_a_later_jobs_file(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    download(Host({"result": b"A"}), "fc-1", to := tmp_path / "to")
    (to / "result").write_text("A, with notes")
    os.utime(to / "result", ns=(0, THEN_NS + 10**10))
    monkeypatch.setitem(globals(), "THEN_NS", THEN_NS + 86_400 * 10**9)
    assert list(download(Host({"result": b"B"}), "fc-2", to).skipped) == ["result"]
    assert (to / "result").read_text() == "A, with notes"


def test_nothing_is_written_outside_the_directory(tmp_path):
    to, outside = tmp_path / "to", tmp_path / "outside"
    for each in (to, outside):
        each.mkdir()
    (to / "mine").symlink_to(outside)
    (to / "file").symlink_to(outside / "file")
    paths = ("../up", f"{outside}/absolute", "mine/through", "a/../../up", "its/through", "file")
    host = Host(dict.fromkeys(paths, b"x"), links={"link": str(outside)})
    done = download(host, "fc-1", to, force=True)
    assert (sorted(done.written), len(done.skipped)) == (["file", "its/through", "link"], 4)
    assert (os.listdir(outside), sorted(os.listdir(tmp_path))) == ([], ["outside", "to"])


def test_an_interrupt_leaves_no_half_file_and_a_broken_connection_is_taken_up(tmp_path):
    host = Host({"a": b"1", "b": b"2" * 99}, breaks=KeyboardInterrupt())
    with pytest.raises(KeyboardInterrupt):
        download(host, "fc-1", tmp_path)
    assert os.listdir(tmp_path) == ["a"]
    host.breaks = ConnectionError("lost")
    assert download(host, "fc-1", tmp_path).written == ["b"]
    assert ((tmp_path / "b").read_bytes(), host.asked[1:]) == (b"2" * 99, [["b"], ["b"]])
