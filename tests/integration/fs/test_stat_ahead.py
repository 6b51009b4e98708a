"""A large volume's files are looked up before its container asks, and never for long in vain."""

from __future__ import annotations

import contextlib
import os
import struct
from pathlib import Path

import psutil
import pytest

from hostd.fs import Tree, directory
from hostd.fs.fetching.stat_ahead import ENTRIES_MIN, StatAhead
from hostd.fs.tree import blob_file
from hostd.linux import libc
from hostd.model import ImageConfig
from tests.cluster.lab import wait_for
from tests.integration.fs.fs_host import Host, until

pytestmark = pytest.mark.root

OPENAT2, AT_FDCWD, RESOLVE_CACHED = 437, -100, 0x20


def is_looked_up(path: Path) -> bool:
    """Whether the kernel can open a path from its caches alone (openat2(2))."""
    how = struct.pack("QQQ", os.O_PATH, 0, RESOLVE_CACHED)
    try:
        os.close(libc.syscall(OPENAT2, AT_FDCWD, os.fsencode(path), how, len(how)))
    except BlockingIOError:
        return False
    return True


@pytest.mark.anyio
async def test_the_kernel_knows_the_files_before_anybody_has_opened_them(host: Host):
    name = host.cas.put_bytes(bytes(5_000))
    files = {b"%d" % number: blob_file(name, 5_000) for number in range(ENTRIES_MIN)}
    tree = Tree(directory(children={b"train": directory(children=files)}))
    image = host.images.save(tree, ImageConfig())
    async with host.running("erofs") as fs:
        root = await fs.mount_rootfs("volume", [image])
        assert not is_looked_up(root.path / "train/1999")
        fs.stat_ahead(root, root.path, volume="vo-1")
        await until(lambda: is_looked_up(root.path / "train/1999"))


@pytest.fixture
def walks(tmp_path, monkeypatch):
    """Walks whose ``du`` notes its pid in the directory, and never ends."""
    (program := tmp_path / "du").write_text('#!/bin/sh\necho $$ > "$3/pid"; exec sleep 600\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    with contextlib.closing(StatAhead()) as made:
        yield made


def walker(place: Path) -> int:
    note = place / "pid"
    wait_for("the walk begins", lambda: note.exists() and note.read_text().endswith("\n"))
    return int(note.read_text())


def test_a_short_container_ends_its_walk_and_the_next_ones_of_its_volume_get_none(walks, tmp_path):
    def begin(root: str, volume: str, entries: int = ENTRIES_MIN) -> Path:
        (place := tmp_path / root).mkdir()
        walks.begin(root, place, volume=volume, entries=entries)
        return place

    pid = walker(begin("first", "vo-1"))
    walks.end("first")
    wait_for("the walk ends", lambda: not psutil.pid_exists(pid))

    skipped = [begin("again", "vo-1"), begin("small", "vo-2", 10), begin("huge", "vo-3", 10**12)]
    pid = walker(begin("other", "vo-4"))
    walks.close()
    assert not psutil.pid_exists(pid)
    assert [list(place.iterdir()) for place in skipped] == [[], [], []]
