"""A file is hashed again whenever it may have changed, and otherwise only once."""

import hashlib
import os
import time
from types import SimpleNamespace

import pytest

from hostd.sdk.transfer import digests


@pytest.fixture
def cache(tmp_path, monkeypatch):
    """Every file is old enough to be remembered, and worth it."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(digests, "SAVED_FROM_BYTES", 1)
    monkeypatch.setattr(digests, "time", SimpleNamespace(time_ns=lambda: time.time_ns() + 10**10))
    return tmp_path / "cache/hostd/digests"


def is_hashed(path):
    """Whether a new command reads the file. Its digest must be right either way."""
    with digests.saved_digests(str(path.parent)) as known:
        digest = known.of(str(path)).digest
    assert digest == f"sha256:{hashlib.sha256(path.read_bytes()).hexdigest()}"
    return known.hashed_bytes > 0


def test_a_change_is_noticed_even_with_the_same_size_and_modification_time(cache, tmp_path):
    (path := tmp_path / "f").write_text("one")
    os.utime(path, (1, 1))
    assert [is_hashed(path), is_hashed(path)] == [True, False]
    before_ns = path.stat().st_ctime_ns
    while path.stat().st_ctime_ns == before_ns:
        path.write_text("two")
        os.utime(path, (1, 1))
    assert [is_hashed(path), is_hashed(path)] == [True, False]


def test_a_file_that_was_just_written_is_not_remembered(tmp_path, monkeypatch):
    (path := tmp_path / "f").write_text("one")
    monkeypatch.setattr(digests, "time", SimpleNamespace(time_ns=lambda: path.stat().st_ctime_ns))
    known = digests.Digests()
    known.of(str(path))
    assert known.known == {}


@pytest.mark.parametrize(
    ("size_bytes", "modified_s", "changed_s", "is_remembered"),
    [
        (3, 99.5, 99.5, True),
        (3, 99.5, 99.95, False),
        (3, 5, 99.5, True),  # As tar leaves a file.
        (3, 99, 99.5, False),  # As on FAT.
        (3, 99, 99, False),
        (3, 97, 97, True),
        (2 << 20, 99.5, 99.5, False),
        (2 << 20, 97.5, 97.5, True),
    ],
)
def test_how_soon_a_file_is_remembered_depends_on_its_size_and_on_its_file_systems_clock(
    tmp_path, monkeypatch, size_bytes, modified_s, changed_s, is_remembered
):
    (path := tmp_path / "f").write_bytes(bytes(size_bytes))
    times = {"st_mtime_ns": round(modified_s * 1e9), "st_ctime_ns": round(changed_s * 1e9)}
    status = SimpleNamespace(st_ino=1, st_size=size_bytes, **times)
    monkeypatch.setattr(digests, "time", SimpleNamespace(time_ns=lambda: 100 * 10**9))
    known = digests.Digests()
    reads = [known.of(str(path), status=status).was_read for _ in range(2)]
    assert reads == [True, not is_remembered]


def test_a_damaged_or_unwritable_cache_only_costs_time(cache, tmp_path, monkeypatch):
    (path := tmp_path / "f").write_text("one")
    is_hashed(path)
    (saved,) = cache.iterdir()
    saved.write_bytes(saved.read_bytes().replace(b"sha256:7", b"sha256:8"))
    assert [is_hashed(path), is_hashed(path)] == [True, False]
    monkeypatch.setenv("XDG_CACHE_HOME", str(path))
    assert [is_hashed(path), is_hashed(path)] == [True, True]


def test_the_cache_keeps_only_the_latest_directories(cache, tmp_path, monkeypatch):
    monkeypatch.setattr(digests, "PLACES_MAX", 2)
    for name in "abc":
        (tmp_path / name).mkdir()
        (tmp_path / name / "f").write_text(name)
        is_hashed(tmp_path / name / "f")
    assert len(list(cache.iterdir())) == 2
