"""What the daemon of an instance does for the leader: the lease, spot notices, the sshd's end."""

from __future__ import annotations

import asyncio
import contextlib
import math
import subprocess
import time
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from hostd.cloud.bootstrap.boot import Notice
from hostd.cloud.bootstrap.link import ASSUMED_BYTES_PER_S, offer_probe
from hostd.cloud.bootstrap.spot import EC2_NOTICE_S, GCE_NOTICE_S, read_notice
from hostd.cloud.bootstrap.user_data import LEASE_FILE, SEAL_SCRIPT
from hostd.errors import ExecutionError
from hostd.model.cloud import ProviderName

if TYPE_CHECKING:
    from hostd.clock import Clock
    from hostd.peer import Peers

LEASE, NOTICE, SEAL = "cloud.lease", "cloud.notice", "cloud.seal"
SEAL_TIMEOUT_S = 30.0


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


async def _write_lease(lease: Lease) -> Nothing:
    """By a rename: the switch takes an empty file for a lease that has ended."""
    new = Path(f"{LEASE_FILE}.new")
    new.write_text(f"{math.floor(_uptime_s() + lease.seconds)}\n")
    new.replace(LEASE_FILE)
    return Nothing()


def _seal() -> Nothing:
    if Path(SEAL_SCRIPT).exists():
        done = subprocess.run(
            ["sh", SEAL_SCRIPT], capture_output=True, text=True, timeout=SEAL_TIMEOUT_S, check=False
        )
        if done.returncode:
            raise ExecutionError(f"the keys of the sshd were not deleted: {done.stderr.strip()}")
    return Nothing()
