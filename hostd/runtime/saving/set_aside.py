"""Writable layers that can never be saved: they stay in ``data_dir/unsaved`` for an admin.

``doctor`` names them. If the lab has set ``limits.job_days``, each is deleted so long after a
daemon first saw it. That time is in a file beside the layer.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Awaitable, Callable
from pathlib import Path

from hostd.clock import Clock, retention_time_us, scaled
from hostd.config import Config
from hostd.fs.erofs_format import NAME_MAX
from hostd.fs.saving.overlay import METACOPY
from hostd.log import get_logger
from hostd.model import DoctorCheck
from hostd.runtime.disk_use import entries_below, used_bytes

log = get_logger(__name__)

DIRECTORY = "unsaved"
SEEN_SUFFIX = ".seen-at-us"
UNWRITTEN_SUFFIX = b".content-unchanged"
EVERY_S = scaled(3_600.0)
DAY_US = 86_400 * 1_000_000


def keep_unsaved(upper: Path, data_dir: Path) -> Path:
    """Move the layer of an unmounted root where no daemon sweeps; blocking. OSError."""
    place = data_dir / DIRECTORY / upper.parent.name
    place.parent.mkdir(mode=0o700, exist_ok=True)
    shutil.move(upper, place)
    try:
        _mark_unwritten(place)
    except OSError as error:
        log.warning("unsaved files may hold zeros", path=str(place), why=str(error))
    return place


def _mark_unwritten(layer: Path) -> None:
    """Mark the names whose content is not in the layer, because they were only renamed or touched.

    Outside its overlay, a metadata-only copy has the right size and holds zeros. Nobody must take
    that for a checkpoint. Renaming it needs no room, and the disk may be full.
    """
    for fd, entry in entries_below(layer):
        name = os.fsencode(entry.name)
        # The listing may show a file again under its new name.
        if entry.is_file(follow_symlinks=False) and not name.endswith(UNWRITTEN_SUFFIX):
            place = b"/proc/self/fd/%d/%b" % (fd, name)
            if METACOPY in os.listxattr(place, follow_symlinks=False):
                marked = name[: NAME_MAX - len(UNWRITTEN_SUFFIX)] + UNWRITTEN_SUFFIX
                os.rename(name, marked, src_dir_fd=fd, dst_dir_fd=fd)


def _layers(data_dir: Path) -> list[Path]:
    return sorted(path for path in (data_dir / DIRECTORY).glob("*") if path.is_dir())


def expire_unsaved(data_dir: Path, *, now_us: int, days: int) -> None:
    """Delete the layers whose time is over, and note the time of new ones; blocking. OSError."""
    marks = {layer: layer.with_name(layer.name + SEEN_SUFFIX) for layer in _layers(data_dir)}
    for layer, mark in marks.items():
        seen = mark.read_text() if mark.exists() else ""
        if not seen.isdigit():
            mark.write_text(str(now_us))
        elif days and retention_time_us(now_us) - int(seen) > days * DAY_US:
            log.warning("unsaved files deleted after limits.job_days", path=str(layer))
            shutil.rmtree(layer)
    for mark in (data_dir / DIRECTORY).glob(f"*{SEEN_SUFFIX}"):
        if not mark.with_name(mark.name.removesuffix(SEEN_SUFFIX)).exists():
            mark.unlink()


async def keep_expiring_unsaved(
    config: Config, clock: Clock, kept_days: Callable[[], Awaitable[int | None]]
) -> None:
    """Look at the layers once an hour, until cancelled."""
    while True:
        await asyncio.sleep(EVERY_S)
        if (days := await kept_days()) is None:
            continue
        try:
            await asyncio.to_thread(
                expire_unsaved, config.data_dir, now_us=clock.wall_us(), days=days
            )
        except OSError as error:
            log.warning("unsaved files are not looked after", why=str(error))


def check_unsaved(config: Config) -> DoctorCheck:
    """Warn in ``doctor`` of layers that wait for an admin."""
    if not (layers := _layers(config.data_dir)):
        return DoctorCheck(id="unsaved", status="ok", found="all work could save its files")
    names = ", ".join(each.name for each in layers[:3]) + ", …" * (len(layers) > 3)
    mib = sum(map(used_bytes, layers)) / 2**20
    why = "no other copy of them exists"
    if days := config.limits.job_days:
        why = f"they are deleted after {days} days (limits.job_days)"
    return DoctorCheck(
        id="unsaved",
        status="warn",
        found=f"{mib:,.0f} MiB that could not be saved are in {layers[0].parent}: {names}",
        why=why,
        fix="give them to their owners (hostctl explain NAME), then delete the directories",
    )
