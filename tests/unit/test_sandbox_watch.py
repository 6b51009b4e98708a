"""Changes below a directory, for as long as somebody watches."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from hostd.agent.entry import watch
from hostd.agent.entry.files import Files


async def test_directories_that_are_gone_make_room_for_new_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch, "DIRECTORIES_MAX", 4)
    root = tmp_path / "root"
    root.mkdir()
    (tmp_path / "new" / "below").mkdir(parents=True)
    events = watch.changes(Files(root, os.getuid(), os.getgid()), "/", recursive=True)

    async def wait(kind: str, path: str) -> None:
        while not any((e.kind, e.path) == (kind, path) for e in await anext(events)):
            pass

    async with asyncio.timeout(30):
        assert await anext(events) == []
        for number in range(6):
            (root / f"{number}").mkdir()
            await wait("created", f"/{number}")
            (root / f"{number}").rmdir()
            await wait("removed", f"/{number}")
        (tmp_path / "new").rename(root / "new")
        await wait("moved", "/new")
        (root / "new" / "below" / "file").touch()
        await wait("created", "/new/below/file")
    await events.aclose()
