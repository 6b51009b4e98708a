"""Fences a host whose lab has gone on without it, so that it cannot lead a second lab.

The proof is the word of a *witness*, which TLS has authenticated, and which is on this host's own
list of hosts. A guest is not trusted that far. A lab that was restored for practice has the same CA
and a later epoch, but its hosts have new ids, so it fences nobody.

A fenced host neither leads nor votes, and has no connection to other hosts. It deletes no content,
because that takes a leader. The fence is recorded in a file, and ends with the state that it is
about (at a join, a leave or a restore) or by ``hostd unfence``.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from hostd.errors import ConfigError, ConflictError
from hostd.ids import HostId
from hostd.log import get_logger
from hostd.model import DoctorCheck
from hostd.peer.connection import UNKNOWN_EPOCH
from hostd.peer.trust import write_secret

if TYPE_CHECKING:
    from hostd.store import Store

log = get_logger(__name__)

FILE_NAME: Final = "fence.json"
HINT: Final = (
    "its data is kept. To join again, run hostctl host token in the lab, and hostd join ADDRESS"
    " TOKEN on this host. hostd leave makes it a cluster of its own, and hostd unfence undoes a"
    " mistake (docs/admin/when-hosts-fail.md)"
)


class FenceRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The content of the file."""

    member: str
    """The identity of the state that it is about."""
    reason: str = ""
    """Why the host is fenced. This is empty once an admin has lifted the fence."""
    proofs: tuple[tuple[HostId, int], ...] = ()
    """The witnesses with their epochs. None of these fences the host a second time."""


def read_fence(data_dir: Path) -> FenceRecord | None:
    """Return the record, if there is one.

    Raises:
        ConfigError: its file cannot be read.
    """
    path = data_dir / FILE_NAME
    try:
        return msgspec.json.decode(path.read_bytes(), type=FenceRecord)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        raise ConfigError(
            f"{path} cannot be read: {error}", hint="run this as root; delete a damaged file"
        ) from error


def _write(data_dir: Path, record: FenceRecord) -> None:
    write_secret(data_dir / FILE_NAME, msgspec.json.encode(record).decode())


def lift_fence(data_dir: Path) -> str:
    """Lift the fence, also that of a running daemon. Return its reason, or nothing without one."""
    if (record := read_fence(data_dir)) is None or not record.reason:
        return ""
    try:
        _write(data_dir, msgspec.structs.replace(record, reason=""))
    except OSError as error:
        raise ConfigError(f"{data_dir / FILE_NAME} cannot be written: {error.strerror}") from error
    return record.reason


def fence_findings(data_dir: Path) -> list[DoctorCheck]:
    """Return a failure if this host is fenced."""
    with suppress(ConfigError):  # Another check reports a data directory that cannot be read.
        if (record := read_fence(data_dir)) is not None and record.reason:
            why = "it would otherwise accept changes that the lab never gets"
            return [DoctorCheck(id="fence", status="fail", found=record.reason, why=why, fix=HINT)]
    return []


class Fence:
    """Judges proofs, and keeps the store and the file in step. Use it from the event loop."""

    def __init__(self, data_dir: Path, store: Store) -> None:
        self._data_dir = data_dir
        self._store = store
        self._saving = asyncio.Lock()
        self._is_saved = True
        self._has_warned = False
        record = read_fence(data_dir)
        if record is not None and record.member != store.identity:
            (data_dir / FILE_NAME).unlink()
            record = None
        self._record = record or FenceRecord(member=store.identity)
        if self.is_up:
            self._stop_leading()

    @property
    def is_up(self) -> bool:
        """Whether this host is fenced."""
        return bool(self._record.reason)

    def error(self) -> ConflictError:
        """Return the answer to a request that needs the lab."""
        return ConflictError(
            self._record.reason or "this host was removed from its cluster",
            hint=HINT,
            is_removed=True,
        )

    def judge(
        self, witness: HostId, epoch: int, *, is_removed: bool, names: tuple[str, str]
    ) -> None:
        """Fence this host if a witness proves a later epoch, or this host's removal.

        Args:
            witness: a host of the lab from this host's own list.
            epoch: the epoch of the witness. An unknown one counts as 0.
            is_removed: the witness says that this host was removed.
            names: those of this host and of the witness, for the message.
        """
        own_epoch, epoch = self._store.epoch, 0 if epoch == UNKNOWN_EPOCH else epoch
        if self.is_up or (witness, epoch) in self._record.proofs:
            return
        # A lab of an earlier epoch may well have removed the recovered host, which means nothing.
        if is_removed and epoch >= own_epoch:
            what = "it was removed from its cluster"
        elif epoch > own_epoch:
            what = f"its lab was recovered without it (epoch {epoch}, and it has {own_epoch})"
        else:
            return
        self._record = FenceRecord(
            member=self._store.identity,
            reason=f"host {names[0]} is fenced, because host {names[1]} has shown that {what}",
            proofs=(*self._record.proofs, (witness, epoch)),
        )
        self._is_saved = False
        self._stop_leading()

    def _stop_leading(self) -> None:
        self._store.set_abstaining(abstains=True)
        log.warning("this host neither leads nor votes", why=self._record.reason, hint=HINT)

    async def sync(self) -> None:
        """Save a new fence, or notice that an admin has lifted it. Call this regularly."""
        async with self._saving:
            try:
                if not self._is_saved:
                    await asyncio.to_thread(_write, self._data_dir, self._record)
                    self._is_saved = True
                elif self.is_up:
                    await self._notice_lifting()
            except (OSError, ConfigError) as error:  # The fence holds in memory meanwhile.
                if not self._has_warned:
                    log.warning("the file of the fence cannot be used", why=str(error))
                self._has_warned = True

    async def _notice_lifting(self) -> None:
        record = await asyncio.to_thread(read_fence, self._data_dir)
        if record is not None and not record.reason:
            self._record = record
            self._store.set_abstaining(abstains=False)
            log.info("an admin has lifted the fence of this host")
