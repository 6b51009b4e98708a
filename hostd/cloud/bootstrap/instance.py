"""What the daemon of an instance does for the leader: the lease, spot notices, the sshd's end.

A rented machine has none of these. Its daemon removes hostd when the lab dismisses the machine.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import shlex
import subprocess
import time
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from hostd.cloud.bootstrap.boot import Notice
from hostd.cloud.bootstrap.link import ASSUMED_BYTES_PER_S, offer_probe
from hostd.cloud.bootstrap.spot import EC2_NOTICE_S, GCE_NOTICE_S, read_notice
from hostd.cloud.bootstrap.user_data import LEASE_FILE, SEAL_SCRIPT
from hostd.config import DEFAULT_PATH
from hostd.errors import ExecutionError
from hostd.model.cloud import ProviderName
from hostd.peer.upgrade import installed_in

if TYPE_CHECKING:
    from hostd.clock import Clock
    from hostd.peer import Peers

LEASE, NOTICE, SEAL = "cloud.lease", "cloud.notice", "cloud.seal"
DISMISS = "cloud.dismiss"
SEAL_TIMEOUT_S = 30.0
DISMISS_AFTER_S = 2
"""The daemon goes on for this long, so that its answer reaches the lab."""


class Lease(msgspec.Struct, frozen=True):
    """How long the instance may live from now."""

    seconds: float


class NoticeQuestion(msgspec.Struct, frozen=True):
    """Which metadata service to ask."""

    provider: ProviderName
    url: str


class NoticeAnswer(msgspec.Struct, frozen=True):
    """What it said."""

    notice: Notice | None


class Dismissal(msgspec.Struct, frozen=True):
    """The lab is about to remove this host."""

    keeps_data: bool


class Nothing(msgspec.Struct, frozen=True):
    """A request or an answer without content."""


class MachineEnd:
    """When this machine goes away: at the end of its lease, or as a spot notice says.

    A host of the lab hears of neither, and so has no end.
    """

    def __init__(self) -> None:
        self._noticed_s = math.inf
        """The machine's uptime at which the cloud takes it back."""
        self._is_leased = False
        self.to_lab_bytes_per_s: float = ASSUMED_BYTES_PER_S
        """How fast files can leave before the end."""
        self.notice_s = math.inf
        """How long a spot notice would be. Only spot instances are asked for one."""

    def note_rate(self, bytes_per_s: float) -> None:
        """Record how fast bytes have crossed to the lab."""
        self.to_lab_bytes_per_s = bytes_per_s

    def watch_lease(self) -> None:
        """Count the lease from now on: this host is an instance."""
        self._is_leased = True

    def note(self, notice: Notice) -> None:
        """Record a spot notice. GCE's has no time in it, so its first reading counts."""
        self._noticed_s = min(self._noticed_s, _uptime_s() + notice.left_s)

    def left_s(self) -> float:
        """Return the seconds until the end; infinity when none is known."""
        leased_s = math.inf
        if self._is_leased:
            with contextlib.suppress(FileNotFoundError, ValueError):  # A guest may have no lease.
                leased_s = int(Path(LEASE_FILE).read_text())
        return min(self._noticed_s, leased_s) - _uptime_s()


def _uptime_s() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def offer_instance(clock: Clock, peers: Peers, end: MachineEnd | None = None) -> None:
    """Let the leader ask this host, which is an instance. ``end`` learns when it goes away."""
    end = end or MachineEnd()
    end.watch_lease()

    async def notice(question: NoticeQuestion) -> NoticeAnswer:
        end.notice_s = EC2_NOTICE_S if question.provider == "aws" else GCE_NOTICE_S
        found = await read_notice(question.provider, question.url, clock.wall_us())
        if found is not None:
            end.note(found)
        return NoticeAnswer(found)

    offer_probe(peers, end.note_rate)
    peers.answer(LEASE, Lease, lambda _, lease: _write_lease(lease))
    peers.answer(NOTICE, NoticeQuestion, lambda _, question: notice(question))
    peers.answer(SEAL, Nothing, lambda _, __: asyncio.to_thread(_seal))
    peers.answer(DISMISS, Dismissal, lambda _, order: asyncio.to_thread(_uninstall_soon, order))


async def _write_lease(lease: Lease) -> Nothing:
    """By a rename: the switch takes an empty file for a lease that has ended."""
    new = Path(f"{LEASE_FILE}.new")
    new.write_text(f"{math.floor(_uptime_s() + lease.seconds)}\n")
    new.replace(LEASE_FILE)
    return Nothing()


def _uninstall_soon(order: Dismissal) -> Nothing:
    """Run the uninstaller in a unit of its own, which outlives the daemon that it stops."""
    if (prefix := installed_in()) is None:
        raise ExecutionError("hostd was not installed here by install.sh")
    uninstall = [str(prefix / "uninstall.sh"), "--yes", *(["--keep-data"] * order.keeps_data)]
    script = f"sleep {DISMISS_AFTER_S}; rm -f {DEFAULT_PATH}; exec {shlex.join(uninstall)}"
    command = ["systemd-run", "--quiet", "--collect", "--unit=hostd-dismissal", "sh", "-c", script]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=SEAL_TIMEOUT_S, check=False
    )
    if done.returncode:
        raise ExecutionError(f"the uninstaller did not start: {done.stderr.strip()}")
    return Nothing()


def _seal() -> Nothing:
    if Path(SEAL_SCRIPT).exists():
        done = subprocess.run(
            ["sh", SEAL_SCRIPT], capture_output=True, text=True, timeout=SEAL_TIMEOUT_S, check=False
        )
        if done.returncode:
            raise ExecutionError(f"the keys of the sshd were not deleted: {done.stderr.strip()}")
    return Nothing()
