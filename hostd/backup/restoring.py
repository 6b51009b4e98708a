"""Restoring a backup: content first, then one file that makes the next start of hostd take it.

Until that file is written nothing but blobs has changed, so a restore can be repeated, and then
goes on where it was. The machine becomes a new host, and the only one of the cluster.
"""

from __future__ import annotations

import asyncio
import datetime
import os
import shutil
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path

import msgspec

from hostd.backup.keys import FILES
from hostd.backup.partial_restore import first_part
from hostd.backup.pause import set_paused
from hostd.backup.repository import Backup, Blob, Manifest, Repository, for_each
from hostd.clock import Clock
from hostd.errors import BlobCorruptError, BlobError, ConflictError, InvalidError, NotFoundError
from hostd.fs import CAS, ImageStore
from hostd.fs.durable import storage_errors, sync_directory
from hostd.fs.writer import BLOB_MODE
from hostd.ids import Digest, HostId, new_id
from hostd.peer import joining, trust
from hostd.peer.joining import CLOUD_CREDENTIALS, PKI
from hostd.peer.trust import write_secret
from hostd.store import SetHostState, Store, recovery
from hostd.store.files.backups import EndBackup, PlanBackups

STATE = "restore.db"
PENDING = "restore.json"
"""The files to write, by path; with it ``STATE`` is complete."""
RESTORED = "restored"
"""An empty file: the state still lists the hosts of the lost cluster."""
RESTORED_REASON = "the cluster was restored from a backup"
"""Marks the hosts that a restore has removed. Their workspaces go on from the saved copies."""
ASIDE = "keys.before-restore"

Progress = Callable[[int], None]
"""Is told of so many more bytes that are done."""


def choose(
    found: list[tuple[Backup, Manifest]], damaged: list[str], wanted: str, *, allows_missing: bool
) -> tuple[Backup, Manifest]:
    """The backup with this id, else the newest. An older one is never taken in silence."""
    whole = [backup.summary.id for backup, _ in found if not backup.summary.missing_count]
    way_out = f"--backup {whole[0]} is the newest whole one" if whole else "there is no whole one"
    newest = f"backups/{found[0][0].summary.id}.json" if found else ""
    for path in damaged:
        if path == f"backups/{wanted}.json" or (not wanted and path > newest):
            raise BlobCorruptError(f"the backup {path} is damaged", hint=way_out)
    chosen = next((each for each in found if wanted in ("", each[0].summary.id)), None)
    if chosen is None:
        text = f"there is no backup {wanted}" if wanted else "no backup has been finished there"
        raise NotFoundError(text, hint="--list shows all")
    summary = chosen[0].summary
    if summary.missing_count and not allows_missing:
        raise ConflictError(
            f"backup {summary.id} lacks content of {named(summary.missing, summary.missing_count)}",
            hint=f"--allow-missing takes it as it is; {way_out}",
        )
    return chosen


def named(first: Sequence[str], count: int) -> str:
    """Some names, and how many more there are."""
    return ", ".join(first) + (f" and {count - len(first):,} more" if count > len(first) else "")


async def check(repository: Repository, backup: Backup, progress: Progress) -> list[str]:
    """Read every byte of a backup; what is wrong."""
    problems = []

    async def read(blob: Blob) -> None:
        try:
            await repository.read(blob, len)
        except BlobError as error:
            problems.append(str(error))
        progress(blob[1])

    contents = await repository.contents(backup)
    await for_each((*backup.state, *contents.blobs.items()), read)
    return problems


async def download(
    repository: Repository,
    backup: Backup,
    data_dir: Path,
    progress: Progress,
    *,
    is_partial: bool = False,
) -> list[str]:
    """Bring state and content to a data directory; what was wrong with blobs that did not come.

    Raises:
        BlobError: the state, or the list of the content, is damaged.
    """
    (data_dir / PENDING).unlink(missing_ok=True)
    contents = await repository.contents(backup)
    with storage_errors(), open(data_dir / STATE, "wb", opener=_private) as file:  # noqa: ASYNC230
        for piece in backup.state:
            await repository.read(piece, file.write)
            progress(piece[1])
        file.flush()
        os.fsync(file.fileno())
    recovery.verify(data_dir / STATE)
    cas = CAS(data_dir / "cas")
    images = ImageStore(cas, data_dir / "images")
    problems: dict[str, str] = {}

    async def bring(blob: Blob) -> None:
        try:
            await _bring(repository, cas, blob)
        except BlobError as error:
            problems[blob[0]] = str(error)
        progress(blob[1])

    async def bring_all(names: Collection[Digest]) -> None:
        absent = await asyncio.to_thread(cas.invalid, [e for e in names if e not in problems])
        await for_each(((name, contents.blobs[name]) for name in absent), bring)

    try:
        wanted = await first_part(contents, images, bring_all) if is_partial else contents.blobs
        # Twice: a daemon that runs here may take the first ones for garbage before the last come.
        for _ in range(2):
            await bring_all(wanted)
        for image, manifest in contents.images.items():
            if manifest not in problems:
                images.adopt(image, cas.read(manifest))
    finally:
        cas.sync()
        cas.close()
    return sorted(problems.values())


def _private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


async def _bring(repository: Repository, cas: CAS, blob: Blob) -> None:
    path = Path(cas.directory_for(blob[1]).scratch.name())
    try:
        with storage_errors(), path.open("wb") as file:  # noqa: ASYNC230

            def take(piece: bytes) -> None:
                if piece.count(0) == len(piece):
                    file.seek(len(piece), os.SEEK_CUR)
                else:
                    file.write(piece)

            await repository.read(blob, take)
            file.truncate()
        path.chmod(BLOB_MODE)
        cas.adopt(blob[0], str(path))
    finally:
        path.unlink(missing_ok=True)


def stage(data_dir: Path, keys: Mapping[str, str], clock: Clock) -> None:
    """Let the next start take ``STATE``, with these keys; without any, the present ones stay."""
    files = dict(keys)
    for name in files:
        directory, _, last = name.partition("/")
        if name not in FILES and (directory != CLOUD_CREDENTIALS or not last.startswith("cc-")):
            raise InvalidError(f"the backup has a file that this hostd does not know: {name!r}")
    if keys:
        host_id = HostId(new_id("ho"))
        files["host-id"] = host_id + "\n"
        if (ca_key := keys.get(f"{PKI}/{trust.CA_KEY}")) is not None:
            key, ca = trust.new_key(), keys[f"{PKI}/{trust.CA_CERTIFICATE}"]
            now = datetime.datetime.fromtimestamp(clock.wall_us() / 1e6, datetime.UTC)
            certificate = trust.sign_host(ca, ca_key, trust.signing_request(key), host_id, now)
            files[f"{PKI}/{trust.HOST_KEY}"] = trust.key_text(key)
            files[f"{PKI}/{trust.HOST_CERTIFICATE}"] = certificate
    write_secret(data_dir / PENDING, msgspec.json.encode(files).decode())


def apply_restore(data_dir: Path) -> None:
    """Put a staged restore in place, if there is one. The former state and keys stay beside it.

    Called with the data directory locked and the state closed. May be repeated after a crash.
    """
    pending = data_dir / PENDING
    if not pending.exists():
        return
    files = msgspec.json.decode(pending.read_bytes(), type=dict[str, str])
    if (data_dir / STATE).exists():
        if files:
            _put_keys_aside(data_dir)
        (data_dir / STATE).rename(data_dir / f"state.db.{recovery.STAGED}")
        sync_directory(str(data_dir))
    for name in (joining.HOSTS, joining.PENDING, joining.LEAVING):
        (data_dir / name).unlink(missing_ok=True)
    for name, text in files.items():
        (data_dir / name).parent.mkdir(mode=0o700, exist_ok=True)
        write_secret(data_dir / name, text)
    write_secret(data_dir / RESTORED, "")
    pending.unlink()
    sync_directory(str(data_dir))


def _put_keys_aside(data_dir: Path) -> None:
    aside = data_dir / ASIDE
    for name in (*joining.SHARED_BY_ALL, "host-id", PKI, CLOUD_CREDENTIALS):
        if (data_dir / name).exists():
            aside.mkdir(mode=0o700, exist_ok=True)
            shutil.rmtree(aside / name, ignore_errors=True)
            (data_dir / name).rename(aside / name)


async def finish_restore(
    store: Store, data_dir: Path, host_id: HostId, clock: Clock, *, is_new: bool = False
) -> None:
    """After a restore: remove the lost hosts, so that no work waits for them, and pause the lab.

    It goes through the log, so that hosts which join later learn it.

    Args:
        is_new: this start has taken a staged state. That of ``hostctl backup restore`` comes
            without the mark ``RESTORED``, and is only paused.
    """
    is_marked = (data_dir / RESTORED).exists()
    if is_new or is_marked:
        await set_paused(store, clock, is_paused=True)
    if not is_marked:
        return
    now_us, reason = clock.wall_us(), RESTORED_REASON
    for row in await store.hosts.all():
        if row.id != host_id:
            await store.propose(
                SetHostState(at_us=now_us, id=row.id, state="removed", reason=reason)
            )
    status, sealed = await store.backups.read()
    if status.plan is not None:
        plan = msgspec.structs.replace(status.plan, is_paused=True)
        await store.propose(PlanBackups(at_us=now_us, plan=plan, sealed=sealed))
    if status.running is not None:
        await store.propose(EndBackup(at_us=now_us, id=status.running.id))
    (data_dir / RESTORED).unlink()
    sync_directory(str(data_dir))
