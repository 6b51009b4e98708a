"""One SQLite file with log, vote and state: batches in, one durable transaction each.

A member of a cluster writes what its Raft core says (``store``); one that is alone appends and
applies at once (``commit``). Promises: when either returned, all of it is on the disk; when it
raised ``StorageFullError``, nothing is and the file is as it was; after any other failure of the
disk the object refuses further work, because a failed fsync cannot be repeated (the kernel has
forgotten which pages were dirty; https://lwn.net/Articles/752063/).

Only this connection checkpoints: two connections that checkpoint while a third writes can corrupt
the file in SQLite 3.7.0 to 3.51.2 (WAL-reset bug). Everyone else opens it with ``mode=ro``.

Beside the database lie two small files. ``.applied`` holds the index of the last durable command;
it is written after the commit and never synced, so it can only lag: a database that is behind it
has lost the end of its WAL. ``.ballast`` is space to give up: on a disk that is full to the last
block SQLite cannot even open a database that needs recovery.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import sqlite3
import struct
import zlib
from bisect import bisect_left
from collections.abc import Callable, Sequence
from itertools import accumulate
from pathlib import Path

import msgspec

from hostd.errors import Error, InternalError, StorageFullError, VersionMismatchError
from hostd.log import get_logger
from hostd.model.policy import Policy
from hostd.store import schema, snapshot
from hostd.store.access.grants import GrantsCache
from hostd.store.access.policy import policy_of
from hostd.store.change import Change
from hostd.store.engine.applying import Outcome, apply_command, apply_entry
from hostd.store.engine.deferred_deletions import has_deferred
from hostd.store.engine.switch import BeginSwitch, switch_of
from hostd.store.files.ballast import BALLAST_BYTES, START_BYTES, Ballast
from hostd.store.files.newest_versions import NewestVersions
from hostd.store.raft import Entry, Kind, Membership, Ready

log = get_logger(__name__)

LOG_ROWS_KEPT = 5_000
"""Applied entries that stay readable, for members that are a little behind and for people."""
LOG_ROWS_MAX = 100_000
"""Kept at most for members that are further behind; beyond it they get a copy of the state."""
TRUNCATE_EVERY = 1_000
"""Rows deleted at a time: one cheap range delete instead of one per commit."""
TRUNCATE_BYTES_MAX = 8 * 2**20
"""Of large commands, fewer are deleted at a time."""
CHECKPOINT_COMMITS = 256
CHECKPOINT_ROWS = 5_000
CHECKPOINT_BYTES = 4 * 2**20
"""Checkpoint after so many commits, changed rows or command bytes: keeps the WAL at some MB."""
BUSY_MS = 5_000
"""Readers never block the writer in WAL mode; this covers a person's sqlite3 shell."""

_FULL = frozenset({"SQLITE_FULL", "SQLITE_IOERR_WRITE", "SQLITE_IOERR_SHMSIZE"})
"""What a full disk, a quota or a file size limit look like. Nothing was committed after these."""
_PLACE = struct.Struct(">QQ")
_APPLIED = struct.Struct(">QI")
_LOG_COLUMNS = "log_index, term, kind, proposal, command, chain"
_INSERT = f"INSERT INTO log ({_LOG_COLUMNS}) VALUES (?, ?, ?, ?, ?, ?)"  # noqa: S608
_OF_MEMBER = "applied, chain, identity, term, vote, base_term"
"""The columns of ``meta`` that describe this member and its log."""


def chain_of(previous: bytes, log_index: int, term: int, command: bytes) -> bytes:
    """The checksum that binds an entry to everything before it; equal on all members."""
    place = _PLACE.pack(log_index, term)
    return hashlib.blake2b(previous + place + command, digest_size=16).digest()


class Disk:
    """The write side of the state database. Used by one thread at a time."""

    def __init__(
        self, path: Path, *, ballast_bytes: int = BALLAST_BYTES, joins: bool = False
    ) -> None:
        self.path = path
        self.applied = 0
        self.identity = ""
        self.log_first = 1
        self.log_last = 0
        self.keep_from: int | None = None
        """First log row that other members still need; None: nobody does."""
        self.term = 0
        self.vote = ""
        self.epoch = 0
        self.migrated_at = 0
        """The log index at which this state was migrated last; see ``align``."""
        self.switch: BeginSwitch | None = None
        """The switch to another release that is under way as of ``applied``."""
        self.switch_begun: Callable[[BeginSwitch], None] = lambda _: None
        """Called in the writing thread when a new switch has been applied."""
        self.policy = Policy()
        """As of ``applied``."""
        self.grants = GrantsCache()
        """As of ``applied``."""
        self.newest_versions = NewestVersions()
        """As of ``applied``."""
        self.has_deferred_deletions = False
        """As of ``applied``."""
        self.deletions_changed: Callable[[], None] = lambda: None
        """Called in the writing thread when ``has_deferred_deletions`` has changed."""
        self.etcd_log = ""
        """The name in etcd of the log that this state follows; empty: the embedded engine's."""
        self._joins = joins
        self._chain = bytes(16)  # of the last log row
        self._is_synced = True
        self._ballast = Ballast(path, ballast_bytes)
        self._ballast_bytes = ballast_bytes
        self._is_checkpoint_stuck = False
        self._commits = 0
        self._bytes = 0
        self._rows_at_checkpoint = 0
        self._applied_fd = -1
        self._db: sqlite3.Connection | None = None

    def open(self) -> None:
        """Open or create the file, migrate and check it, apply what was only logged.

        Raises:
            VersionMismatchError: a newer hostd wrote it.
            StorageFullError: the disk is full, even after the ballast was given up.
            InternalError: the file is damaged; the text says where.
        """
        self.path.parent.mkdir(parents=True, exist_ok=True)
        try:
            self._open_once()
        except StorageFullError:
            if not self._ballast.release(BALLAST_BYTES):
                raise
            self._open_once()
        self._ballast.refill()

    def _open_once(self) -> None:
        try:
            self._db = sqlite3.connect(self.path, isolation_level=None, check_same_thread=False)
            self._set_up(self._db)
            schema.migrate(self._db, identity=os.urandom(6).hex(), joins=self._joins)
            self._load()
        except BaseException as error:
            self.close()
            if isinstance(error, sqlite3.OperationalError):
                raise self._translated(error, opening=True) from error
            if isinstance(error, sqlite3.DatabaseError):
                raise _damaged(self.path, str(error)) from error
            raise

    def _set_up(self, db: sqlite3.Connection) -> None:
        os.chmod(self.path, 0o600)
        db.execute(f"PRAGMA busy_timeout = {BUSY_MS}")
        db.execute("PRAGMA journal_mode = WAL")
        db.execute("PRAGMA synchronous = FULL")
        db.execute("PRAGMA wal_autocheckpoint = 0")
        db.execute(f"PRAGMA journal_size_limit = {4 * CHECKPOINT_BYTES}")

    def _load(self) -> None:
        db = self._open_db()
        self.identity, self.term, self.vote = db.execute(
            "SELECT identity, term, vote FROM meta"
        ).fetchone()
        self._read_state()
        self._check_tail()
        if self.log_first < self.migrated_at:
            # Members that are further behind get a copy of the state, and no older commands.
            db.execute("BEGIN IMMEDIATE")
            self._forget_before(self.migrated_at)
            db.execute("COMMIT")
            self.log_first = self.migrated_at
        self._applied_fd = os.open(self._applied_path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._note_applied()
        self._checkpoint()

    def _read_state(self) -> None:
        db = self._open_db()
        self.applied, self.epoch, self.migrated_at = db.execute(
            "SELECT applied, epoch, migrated_at FROM meta"
        ).fetchone()
        self.etcd_log = schema.etcd_log_of(db)
        self._check_log()
        self.grants.load(db)
        self.newest_versions.load(db)
        self._read_changes()

    def _read_changes(self) -> None:
        """Read what commands change and what others need without I/O."""
        db, before = self._open_db(), self.switch
        self.policy, self.switch = policy_of(db), switch_of(db)
        self.grants.update(db)
        self.newest_versions.update(db)
        if has_deferred(db) != self.has_deferred_deletions:
            self.has_deferred_deletions = not self.has_deferred_deletions
            self.deletions_changed()
        if self.switch is not None and self.switch != before:
            self.switch_begun(self.switch)

    @property
    def _applied_path(self) -> Path:
        return self.path.with_name(self.path.name + ".applied")

    def _check_tail(self) -> None:
        try:
            data = self._applied_path.read_bytes()[: _APPLIED.size]
            index, checksum = _APPLIED.unpack(data)
        except FileNotFoundError, struct.error:
            return
        if zlib.crc32(data[:8]) == checksum and index > self.log_last:
            lost = index - self.log_last
            raise _damaged(
                self.path,
                f"its last {lost} commands are gone (log ends at {self.log_last}, was {index})",
            )

    def _check_log(self) -> None:
        """Follow the checksum chain through every row that is kept."""
        db, previous, chain = self._open_db(), 0, bytes(16)
        (applied_chain,) = db.execute("SELECT chain FROM meta").fetchone()
        rows = db.execute("SELECT log_index, term, command, chain FROM log ORDER BY log_index")
        self.log_first = 1
        for log_index, term, command, stored in rows:
            if previous == 0:
                self.log_first = log_index
            elif log_index != previous + 1:
                raise _damaged(self.path, f"log entry {previous + 1} is missing")
            trusted_start = previous == 0 and log_index > 1
            chain = stored if trusted_start else chain_of(chain, log_index, term, command)
            if chain != stored:
                raise _damaged(self.path, f"log entry {log_index} does not match its checksum")
            if log_index == self.applied and chain != applied_chain:
                raise _damaged(self.path, f"the state does not belong to log entry {log_index}")
            previous = log_index
        if previous < self.applied:
            raise _damaged(self.path, f"log ends at {previous}, state is at {self.applied}")
        self.log_last, self._chain = previous, chain

    # --- what the Raft core starts from -----------------------------------------------------------

    @property
    def chain(self) -> bytes:
        """The checksum of the last log entry."""
        return self._chain

    def read(self, first: int, last: int) -> list[Entry]:
        """Log entries, both ends included."""
        rows = self._open_db().execute(
            "SELECT term, command, kind, proposal FROM log"
            " WHERE log_index BETWEEN ? AND ? ORDER BY log_index",
            (first, last),
        )
        return [Entry(term, data, Kind(kind), number) for term, data, kind, number in rows]

    def terms(self) -> list[tuple[int, int]]:
        """(log_index, term) of the entry before the log, and of each first one of a term."""
        db = self._open_db()
        (base_term,) = db.execute("SELECT base_term FROM meta").fetchone()
        starts = db.execute("SELECT min(log_index), term FROM log GROUP BY term ORDER BY term")
        later = [(index, term) for index, term in starts if term != base_term]
        return [(self.log_first - 1, base_term), *later]

    def memberships(self) -> list[tuple[int, Membership]]:
        """(log_index, membership): the one in force at ``applied``, and those after it."""
        rows = self._open_db().execute(
            "SELECT members_at, members FROM meta UNION ALL"
            " SELECT log_index, command FROM log WHERE kind = ? AND log_index > ? ORDER BY 1",
            (Kind.MEMBERSHIP, self.applied),
        )
        return [(index, msgspec.json.decode(text, type=Membership)) for index, text in rows]

    # --- writing ----------------------------------------------------------------------------------

    def store(self, ready: Ready) -> list[tuple[Entry, Outcome]]:
        """Do the second step of ``Ready``: vote, log and newly committed entries.

        Returns:
            What was applied, in order. Entries that carry no command have an empty outcome.

        Raises:
            StorageFullError: nothing happened; it must be tried again before anything else.
            InternalError: the disk failed; this object is finished.
        """
        if not (ready.entries or ready.is_vote_new or ready.committed):
            return []
        # What is only applied can be applied again: the next sync covers it.
        self._sync(bool(ready.entries) or ready.is_vote_new)
        applied = self._transact(lambda is_guarded: self._write_ready(ready, is_guarded))
        self._after_commit(sum(len(entry.data) for entry in ready.entries))
        return applied

    def commit(self, batch: Sequence[tuple[Change, bytes]]) -> list[Outcome]:
        """Append, apply and make durable, all of it in one transaction.

        Args:
            batch: commands with their encoded form, in the order of the log.

        Raises:
            StorageFullError: nothing of the batch happened; it may be tried again.
            InternalError: the disk failed; the batch's fate is unknown, this object is finished.
        """
        self._sync(True)
        outcomes = self._transact(lambda is_guarded: self._write(batch, is_guarded))
        self._after_commit(sum(len(data) for _, data in batch))
        return outcomes

    def replace(self, path: Path) -> None:
        """Put a copy of another member's state in place of ours, in one transaction.

        Args:
            path: a file that ``snapshot.copy_state`` made; it is changed.

        Raises:
            StorageFullError: there is no space; nothing changed.
            InternalError: the disk failed; this object is finished.
        """
        snapshot.give_identity(path, identity=self.identity, term=self.term, vote=self.vote)
        with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as source:
            self._take_over(source)

    def align(self, path: Path, copy: snapshot.StateCopy) -> None:
        """Take the leader's tables if it has migrated at another place of the log than we have.

        The entries between the two places were applied by different releases, so the results may
        differ. The log and the vote stay ours, because the others count on them. The entries that
        we have applied since the copy was made are applied to it again. If the copy does not fit
        our log yet, nothing happens, and the leader sends another.

        Args:
            path: a file that ``snapshot.copy_state`` made; it is changed.
            copy: what it contains.

        Raises:
            StorageFullError: there is no space; nothing changed.
            InternalError: the disk failed; this object is finished.
        """
        if not self.log_first - 1 <= copy.index <= self.applied:
            return
        own = self._open_db()
        with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as source:
            if source.execute("SELECT migrated_at FROM meta").fetchone() == (self.migrated_at,):
                return
            log.info("state is aligned with the leader's", log_index=copy.index)
            try:
                source.execute("BEGIN")
                for index in range(copy.index + 1, self.applied + 1):
                    apply_entry(source, index, self.read(index, index)[0], is_guarded=True)
                source.execute("DELETE FROM log")
                source.executemany(_INSERT, own.execute(f"SELECT {_LOG_COLUMNS} FROM log"))  # noqa: S608
                source.execute(
                    f"UPDATE meta SET ({_OF_MEMBER}) = (?, ?, ?, ?, ?, ?)",  # noqa: S608
                    own.execute(f"SELECT {_OF_MEMBER} FROM meta").fetchone(),  # noqa: S608
                )
                source.execute("COMMIT")
            except sqlite3.OperationalError as error:
                raise self._translated(error) from error
            self._take_over(source)

    def _take_over(self, source: sqlite3.Connection) -> None:
        """Make another database ours, in one transaction."""
        self._sync(True)
        try:
            source.backup(self._open_db())
        except sqlite3.OperationalError as error:
            raise self._translated(error) from error
        self._read_state()
        self._note_applied()
        self._checkpoint()

    def set_epoch(self, epoch: int) -> None:
        """Belong to a cluster that was recovered so many times."""
        self._open_db().execute("UPDATE meta SET epoch = ?", (epoch,))
        self.epoch = epoch

    def bind(self, etcd_log: str) -> None:
        """Follow this log in etcd from now on; StorageFullError when that cannot be noted."""

        def write(_: bool) -> None:
            db = self._open_db()
            db.execute("BEGIN IMMEDIATE")
            db.execute(schema.ETCD_LOG)
            db.execute("INSERT INTO etcd_log VALUES (?)", (etcd_log,))
            db.execute("COMMIT")

        self._sync(True)
        self._transact(write)
        self.etcd_log = etcd_log

    def _sync(self, is_synced: bool) -> None:
        if is_synced != self._is_synced:
            self._open_db().execute(f"PRAGMA synchronous = {'FULL' if is_synced else 'NORMAL'}")
            self._is_synced = is_synced

    def _transact[T](self, write: Callable[[bool], T]) -> T:
        try:
            return self._transact_once(write)
        except StorageFullError:
            # This command may be the one that frees space. After a checkpoint, the write-ahead log
            # uses its blocks again. Half of the ballast stays for the next start.
            self._ballast.release(START_BYTES // 2, kept_bytes=self._ballast_bytes // 2)
            self._checkpoint()
            return self._transact_once(write)

    def _transact_once[T](self, write: Callable[[bool], T]) -> T:
        try:
            try:
                return write(False)
            except sqlite3.OperationalError, VersionMismatchError:
                raise
            except Exception:  # one bad command must not fail those beside it
                self._rollback()
                log.exception("a command broke its batch: the batch is done again one by one")
                return write(True)
        except VersionMismatchError:
            self._rollback()
            raise
        except sqlite3.OperationalError as error:
            self._rollback()
            raise self._translated(error) from error

    def _write(self, batch: Sequence[tuple[Change, bytes]], is_guarded: bool) -> list[Outcome]:
        db, index, chain, term = self._open_db(), self.log_last, self._chain, self.term
        rows, outcomes = [], []
        db.execute("BEGIN IMMEDIATE")
        for command, data in batch:
            index += 1
            chain = chain_of(chain, index, term, data)
            rows.append((index, term, Kind.COMMAND, 0, data, chain))
            outcomes.append(apply_command(db, index, command, is_guarded=is_guarded))
        db.executemany(_INSERT, rows)
        db.execute("UPDATE meta SET applied = ?, chain = ?", (index, chain))
        first = self._truncate(index)
        db.execute("COMMIT")
        self.applied = self.log_last = index
        self._chain, self.log_first = chain, first
        return outcomes

    def _write_ready(self, ready: Ready, is_guarded: bool) -> list[tuple[Entry, Outcome]]:
        db, last, chain = self._open_db(), self.log_last, self._chain
        db.execute("BEGIN IMMEDIATE")
        if ready.is_vote_new:
            db.execute("UPDATE meta SET term = ?, vote = ?", (ready.term, ready.vote))
        if ready.entries:
            if ready.first <= last:
                db.execute("DELETE FROM log WHERE log_index >= ?", (ready.first,))
                chain = self._chain_at(ready.first - 1)
            last = ready.first - 1
            rows = []
            for entry in ready.entries:
                last += 1
                chain = chain_of(chain, last, entry.term, entry.data)
                rows.append((last, entry.term, entry.kind, entry.proposal, entry.data, chain))
            db.executemany(_INSERT, rows)
        applied = [
            (entry, apply_entry(db, index, entry, is_guarded=is_guarded))
            for index, entry in enumerate(ready.committed, self.applied + 1)
        ]
        first = self.log_first
        if applied:
            at = self.applied + len(applied)
            db.execute("UPDATE meta SET applied = ?, chain = ?", (at, self._chain_at(at)))
            first = self._truncate(at)
        db.execute("COMMIT")
        self.term, self.vote = ready.term, ready.vote
        self.applied += len(applied)
        self.log_last, self._chain, self.log_first = last, chain, first
        return applied

    def _chain_at(self, index: int) -> bytes:
        row = self._open_db().execute("SELECT chain FROM log WHERE log_index = ?", (index,))
        found = row.fetchone()
        assert found is not None or index == 0, index
        return bytes(found[0]) if found else bytes(16)

    def _truncate(self, index: int) -> int:
        """Delete log rows far behind; the first index that is kept."""
        keep_from = index - LOG_ROWS_KEPT + 1 if self.keep_from is None else self.keep_from
        if keep_from - self.log_first < TRUNCATE_EVERY:
            return self.log_first
        keep_from = min(keep_from, self.log_first + 2 * TRUNCATE_EVERY)
        sql = "SELECT json_group_array(length(command)) FROM log WHERE log_index < ?"
        (sizes,) = self._open_db().execute(sql, (keep_from,)).fetchone()
        sums = list(accumulate(msgspec.json.decode(sizes, type=list[int])))
        keep_from = min(keep_from, self.log_first + 1 + bisect_left(sums, TRUNCATE_BYTES_MAX))
        self._forget_before(keep_from)
        return keep_from

    def _forget_before(self, keep_from: int) -> None:
        db = self._open_db()
        db.execute(
            "UPDATE meta SET base_term = (SELECT term FROM log WHERE log_index = ?)",
            (keep_from - 1,),
        )
        db.execute("DELETE FROM log WHERE log_index < ?", (keep_from,))

    def _after_commit(self, size: int) -> None:
        self._note_applied()
        self._read_changes()
        self._commits += 1
        self._bytes += size
        rows = self._open_db().total_changes - self._rows_at_checkpoint
        is_large = self._bytes >= CHECKPOINT_BYTES or rows >= CHECKPOINT_ROWS
        if self._commits >= CHECKPOINT_COMMITS or is_large:
            self._checkpoint()
            self._ballast.refill()

    def _note_applied(self) -> None:
        index = self.applied.to_bytes(8, "big")
        # A full disk cannot hold the note: it lags, which is allowed.
        with contextlib.suppress(OSError):
            os.pwrite(self._applied_fd, _APPLIED.pack(self.applied, zlib.crc32(index)), 0)

    def _checkpoint(self) -> None:
        self._commits = self._bytes = 0
        self._rows_at_checkpoint = self._open_db().total_changes
        try:
            self._open_db().execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
        except sqlite3.OperationalError as error:
            if error.sqlite_errorname not in _FULL:
                raise self._translated(error) from error
            if not self._is_checkpoint_stuck:
                log.warning("disk is full: the write-ahead log cannot be folded in yet")
            self._is_checkpoint_stuck = True
        else:
            self._is_checkpoint_stuck = False

    def _rollback(self) -> None:
        db = self._open_db()
        if db.in_transaction:
            with contextlib.suppress(sqlite3.OperationalError):
                db.execute("ROLLBACK")

    def _translated(self, error: sqlite3.OperationalError, *, opening: bool = False) -> Error:
        name = getattr(error, "sqlite_errorname", "")
        # While opening, recovery reports a full disk under any of the I/O codes.
        if name in _FULL or (opening and name.startswith(("SQLITE_IOERR", "SQLITE_CANTOPEN"))):
            return StorageFullError(
                f"{self.path.name} cannot grow: {error} ({name})", hint="free space in data_dir"
            )
        return InternalError(f"{self.path.name} stopped working: {error} ({name})")

    def _open_db(self) -> sqlite3.Connection:
        assert self._db is not None, "state database is not open"
        return self._db

    def close(self) -> None:
        """Close the file. Idempotent."""
        if self._db is not None:
            self._db.close()
            self._db = None
        if self._applied_fd >= 0:
            os.close(self._applied_fd)
            self._applied_fd = -1


def _damaged(path: Path, what: str) -> InternalError:
    return InternalError(
        f"{path.name} is damaged: {what}",
        hint=f"move {path} away (blobs and images stay, names and build cache are lost)",
    )
