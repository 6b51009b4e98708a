"""Keeps a job that has exited from running again while its host has no daemon.

``python -m hostd.jobs.deputy RUN_DIR PARENT_PID`` is started by hostd-fs (``fs/deputizing.py``).
The shim has the exit status of such a job, but that helps only if the same boot of this host gets
to report it. So the deputy does two things:

- It notes the end on the disk (``durable_exit.py``), so that a reboot does not lose it.
- It tells the members of the lab (``peer/deputies.py``), so that the leader keeps waiting.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

import msgspec
import psutil
from msgspec.structs import replace

from hostd.agent.saved_state import NOTES
from hostd.fs import mounting
from hostd.fs.saving.layer_record import LayerRecord
from hostd.ids import ContainerId, now_us
from hostd.jobs import durable_exit
from hostd.jobs.saved_state import KeptAttempt
from hostd.log import get_logger
from hostd.peer.deputies import tell_members
from hostd.runtime.patience import boot_id
from hostd.runtime.saving.source import LayerOrigin
from hostd.store.work.jobs import AttemptEnd

log = get_logger(__name__)

EVERY_S: Final = 2.0
UNSEEN: Final = "while hostd was away, so the end of its log may be missing"


def _attempts(run_dir: Path) -> Iterator[tuple[KeptAttempt, float]]:
    """Yield the saved states of this boot's jobs, each with the time at which it was written."""
    for path in (run_dir / NOTES).glob("ct-*"):
        # A daemon may have just removed it, and other kinds of work have other fields.
        with contextlib.suppress(OSError, msgspec.DecodeError):
            kept = msgspec.msgpack.decode(path.read_bytes(), type=KeptAttempt)
            if kept.boot_id == boot_id():
                yield kept, path.stat().st_mtime


def _exit_status(pid: int, written_s: float) -> int | None:
    """Return the status of a container's init as a shell gives it, if that process is a zombie.

    The result is None for an init that was itself ended by SIGKILL. The shim does that to a job
    that runs for too long without a daemon, and such a job must run again. If SIGKILL ends the
    job's command, as when it is out of memory, the init exits with 137.
    """
    try:
        process = psutil.Process(pid)
        # A process that is younger than the saved state has only inherited the number.
        if process.status() != psutil.STATUS_ZOMBIE or process.create_time() > written_s:
            return None
        code = os.waitstatus_to_exitcode(int(Path(f"/proc/{pid}/stat").read_bytes().split()[-1]))
    except psutil.Error, OSError:
        return None
    if code == -signal.SIGKILL:
        return None
    return code if code >= 0 else 128 - code


def _end_of(kept: KeptAttempt, written_s: float) -> AttemptEnd | None:
    """Return the end of an attempt that has finished its work, with or without success."""
    if kept.end is not None:
        return None if kept.end.outcome in ("lost", "interrupted") else kept.end
    status = _exit_status(kept.container.pid, written_s) if kept.began_at_us else None
    if status is None:
        return None
    end = AttemptEnd(
        ContainerId(kept.held.id),
        now_us(),
        "failed" if status else "succeeded",
        f"ended with exit status {status} {UNSEEN}",
        exit_status=status,
    )
    if kept.stop is not None and kept.is_signalled:
        return replace(end, outcome=kept.stop.outcome, reason=kept.stop.reason)
    if kept.is_warned and not status:  # Only its log could show that it has not left early.
        return replace(end, outcome="timed_out", reason=f"had its time signal, and {end.reason}")
    return end


def _layers() -> Iterator[tuple[Path, LayerOrigin]]:
    """Yield the writable layers that have unsaved files."""
    overlays = (each for each in mounting.mount_entries() if each.fstype == "overlay")
    uppers = filter(None, (mounting.overlay_layers(each).upper for each in overlays))
    # A volume may also have layers that are no longer mounted. They lie beside the others.
    for scratch in {each.parent.parent for each in uppers if LayerRecord(each).exists()}:
        for upper in scratch.glob("*/upper"):
            with contextlib.suppress(OSError, msgspec.DecodeError):
                yield upper, msgspec.msgpack.decode(LayerRecord(upper).read(), type=LayerOrigin)


def _note(ends: list[tuple[KeptAttempt, AttemptEnd]]) -> None:
    """Put ends on the disk, each after all files of its attempt. This blocks."""
    layers = list(_layers())
    for kept, end in ends:
        own = {
            upper: e.subject.kind
            for upper, e in layers
            if e.subject.container_id == end.container_id
        }
        volumes = [upper for upper, kind in own.items() if kind == "volume"]
        if kept.is_rank and volumes:
            continue  # Only its gang can commit them, and a reboot turns them into conflicts.
        for root in (upper for upper, kind in own.items() if kind == "job"):
            try:
                if not LayerRecord(root).has_failed_save():  # Otherwise a daemon has done it.
                    durable_exit.write_end(end, root, volumes)
            except OSError as error:
                log.warning("a reboot would repeat a job", id=end.container_id, why=str(error))


async def stand_in(run_dir: Path, parent_pid: int) -> None:
    """Watch the jobs of a host, until it has none or hostd-fs has ended."""
    noted: set[str] = set()
    with ThreadPoolExecutor(1) as disk:  # A slow disk must not delay the reports.
        while os.getppid() == parent_pid and (attempts := list(_attempts(run_dir))):
            ended = [(kept, end) for kept, at_s in attempts if (end := _end_of(kept, at_s))]
            if new := [(kept, end) for kept, end in ended if end.container_id not in noted]:
                noted.update(end.container_id for _, end in new)
                disk.submit(_note, new)
            if ended:
                try:
                    await tell_members(run_dir, [end.container_id for _, end in ended])
                except OSError as error:
                    log.warning("the leader may repeat jobs that have exited", why=str(error))
            await asyncio.sleep(EVERY_S)


if __name__ == "__main__":
    asyncio.run(stand_in(Path(sys.argv[1]), int(sys.argv[2])))
