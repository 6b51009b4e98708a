"""``hostd restore``: its options, its questions and what it prints."""

from __future__ import annotations

import argparse
import asyncio
import fcntl
import getpass
import os
import shutil
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from hostd.backup import restoring
from hostd.backup.keys import open_keys, read_keys
from hostd.backup.partial_restore import send_rest
from hostd.backup.places import BUCKET, open_place
from hostd.backup.repository import Backup, Repository
from hostd.clock import SystemClock
from hostd.config import Config
from hostd.errors import BlobCorruptError, ConflictError, Error, FileError, InvalidError
from hostd.fs import CAS
from hostd.fs.disks.roster import attach
from hostd.model.backups import BackupSummary
from hostd.peer.directories import lock_directory
from hostd.peer.joining import CLOUD_CREDENTIALS
from hostd.sdk.client import Client
from hostd.sdk.units import size
from hostd.store import recovery
from hostd.store.files.holders import is_used
from hostd.store.location import state_path

PROGRESS_EVERY_S = 10.0
RESTART_S = 300.0
LOOK_EVERY_S = 0.2
NAMED_MAX = 5
PAUSED_HINT = (
    "hint: the queue, schedules, pools, notifications and backups are paused; unless this copy is"
    " only for practice, run hostctl backup resume"
)

Ask = Callable[[str, str], Any]
"""Asks the daemon of this machine: method and path."""


def add_options(command: argparse.ArgumentParser) -> None:
    """Those of ``hostd restore``."""
    add = command.add_argument
    add("source", help="the directory or s3://bucket/prefix of the backups, or a file of the state")
    add("--endpoint", default="", metavar="URL", help="of an S3 service that is not Amazon's")
    add("--passphrase-file", metavar="FILE", help="its first line; - is standard input")
    add("--backup", default="", metavar="ID", help="this one, not the newest")
    only = command.add_mutually_exclusive_group().add_argument
    only("--list", action="store_true", help="only list the backups")
    only("--check", action="store_true", help="only try the passphrase and read every byte")
    only("--partial", action="store_true", help="only the content that fits in half of this disk")
    only("--rest", action="store_true", help="send what the running cluster lacks to its hosts")
    add("--allow-missing", action="store_true", help="although some content is absent or damaged")
    add("--discard-state", action="store_true", help="although this host is not empty")
    add("--without-cloud", action="store_true", help="leave out the pools' credentials")


def restore(config: Config, options: argparse.Namespace, ask: Ask) -> int:
    """Do what the options say."""
    source = options.source
    try:
        if source.startswith(BUCKET) or not Path(source).is_file():
            asyncio.run(_from_repository(config, options, ask))
        else:
            _from_file(config, options, ask)
    except Error:
        raise
    except OSError as error:
        raise FileError(
            f"{source} cannot be restored: {error}",
            hint="run it as root; a bucket needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        ) from error
    return 0


def _from_file(config: Config, options: argparse.Namespace, ask: Ask) -> None:
    file = Path(options.source)
    if options.partial or options.rest:
        raise InvalidError(f"{file} holds no content, so leave out --partial and --rest")
    recovery.verify(file)
    print(f"{file} is sound. It holds the state alone: no content, no keys")
    if options.list or options.check:
        return
    with _machine(config, options, ask):
        (config.data_dir / restoring.PENDING).unlink(missing_ok=True)
        with file.open("rb") as source, (config.data_dir / restoring.STATE).open("wb") as target:
            os.fchmod(target.fileno(), 0o600)
            shutil.copyfileobj(source, target)
            target.flush()
            os.fsync(target.fileno())
        _take(config, {}, options, ask)
    print("hint: hostctl cluster check names the content and the keys that are missing")
    print(PAUSED_HINT)


async def _from_repository(config: Config, options: argparse.Namespace, ask: Ask) -> None:
    source = options.source
    if "://" not in source:
        source = os.path.abspath(source)
    place = open_place(source, options.endpoint, os.environ)
    with closing(Repository(source, place, SystemClock())) as repository:
        await repository.require()
        found, damaged = await repository.backups()
        if options.list:
            lines = [_line(backup.summary) for backup, _ in found]
            print("\n".join((*lines, *(f"{path}  damaged" for path in damaged))) or "no backups")
            return
        backup, manifest = restoring.choose(
            found, damaged, options.backup, allows_missing=options.allow_missing
        )
        print(_line(backup.summary), flush=True)
        passphrase = _passphrase(options.passphrase_file)
        keys = open_keys(passphrase, manifest.salt, manifest.keys, bytes(manifest.backup))
        progress = _progress(backup.summary.size_bytes)
        if options.check:
            _refuse(await restoring.check(repository, backup, progress), options)
            print("checked: the passphrase opens it, and every byte was read")
            return
        if options.rest:
            _require_same_lab(config, keys)
            contents = await repository.contents(backup)
            with closing(Client(socket_path=str(config.socket))) as client:
                _refuse(await send_rest(repository, contents, client, progress), options)
            print("restored: the hosts have the backup's content")
            return
        if options.without_cloud:
            keys = {k: v for k, v in keys.items() if not k.startswith(CLOUD_CREDENTIALS)}
        with _machine(config, options, ask):
            attach(config.data_dir / "cas", config.fs.directory_list())
            if not options.partial:
                _warn_if_too_large(config, backup)
            problems = await restoring.download(
                repository, backup, config.data_dir, progress, is_partial=options.partial
            )
            _refuse(problems, options)
            _take(config, keys, options, ask)
    print("hint: this is the only host; hostctl host token lets others join, with empty disks")
    print(PAUSED_HINT)
    if options.partial:
        print(
            "hint: files are missing until the other hosts have joined and you have run:"
            f" hostd restore {options.source} --backup {backup.summary.id} --rest"
        )


def _require_same_lab(config: Config, keys: dict[str, str]) -> None:
    if read_keys(config.data_dir).get("secret-key") != keys.get("secret-key"):
        raise ConflictError(
            "this host is not in the cluster of that backup", hint="--partial comes before --rest"
        )


def _warn_if_too_large(config: Config, backup: Backup) -> None:
    """Only warn, because holes take no space and an earlier try may have brought a part."""
    with closing(CAS(config.data_dir / "cas")) as cas:
        free = cas.space().free_bytes
    if backup.summary.size_bytes > free:
        print(
            f"warning: this host has only {size(free)} free; --partial restores a backup onto"
            " several hosts",
            file=sys.stderr,
        )


def _line(summary: BackupSummary) -> str:
    moment = time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(summary.at_us // 1_000_000))
    state = "whole"
    if summary.outdated_count:
        state = f"has only earlier saves of {summary.outdated_count} workspaces or live volumes"
    if summary.missing_count:
        state = f"lacks content of {restoring.named(summary.missing, summary.missing_count)}"
    return f"{summary.id}  {moment}  {size(summary.size_bytes)}  hostd {summary.version}  {state}"


def _passphrase(file: str | None) -> str:
    if file is None:
        if not sys.stdin.isatty():
            raise InvalidError("the backup's passphrase is needed", hint="--passphrase-file FILE")
        return getpass.getpass("Passphrase: ")
    try:
        data = sys.stdin.buffer.readline() if file == "-" else Path(file).read_bytes()
    except OSError as error:
        raise InvalidError(f"{file} cannot be read: {error.strerror}") from error
    return data.partition(b"\n")[0].removesuffix(b"\r").decode(errors="replace")


def _progress(total: int) -> restoring.Progress:
    done, told_s = 0, time.monotonic()

    def note(more: int) -> None:
        nonlocal done, told_s
        done += more
        if time.monotonic() - told_s > PROGRESS_EVERY_S:
            told_s = time.monotonic()
            print(f"{size(done)} of {size(total)}", file=sys.stderr, flush=True)

    return note


def _refuse(problems: list[str], options: argparse.Namespace) -> None:
    text = restoring.named(problems[:NAMED_MAX], len(problems))
    if problems and (options.check or not options.allow_missing):
        raise BlobCorruptError(
            f"the backup is not whole: {text}",
            hint="hostctl backup create --verify repairs it while the cluster lives;"
            " --allow-missing restores the rest; --list shows the other backups",
        )
    if problems:
        print(f"warning: {text}; hostctl cluster check names what needs it", file=sys.stderr)


def _is_running(config: Config) -> bool:
    try:
        os.close(lock_directory(config.data_dir))
    except ConflictError:
        return True
    return False


def _require_empty(config: Config, options: argparse.Namespace, ask: Ask) -> None:
    if _is_running(config) and len(ask("GET", "/api/v1/hosts")["items"]) > 1:
        raise ConflictError(
            "this machine is one of several hosts of a cluster",
            hint="hostd leave first; if that cluster is lost, stop hostd and add --discard-state",
        )
    if not options.discard_state and is_used(state_path(config.data_dir)):
        raise ConflictError(
            f"{config.data_dir} has the state of a cluster that is in use",
            hint="--discard-state puts it aside",
        )


@contextmanager
def _machine(config: Config, options: argparse.Namespace, ask: Ask) -> Iterator[None]:
    """An empty one, on which no other restore runs."""
    _require_empty(config, options, ask)
    with (config.data_dir / "restore.lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise ConflictError(f"another restore is writing to {config.data_dir}") from None
        yield


def _take(config: Config, keys: dict[str, str], options: argparse.Namespace, ask: Ask) -> None:
    _require_empty(config, options, ask)  # Hours may have passed.
    restoring.stage(config.data_dir, keys, SystemClock())
    try:
        lock = lock_directory(config.data_dir)
    except ConflictError:
        _restart(config, ask)
        print("restored: hostd runs with the backup")
        return
    try:
        restoring.apply_restore(config.data_dir)
        recovery.restore_staged(config.data_dir / "state.db")
    finally:
        os.close(lock)
    print("restored: start hostd")


def _restart(config: Config, ask: Ask) -> None:
    wait_s = RESTART_S + recovery.extra_start_s(config.data_dir)
    ask("POST", "/api/v1/backups/restore")
    deadline_s = time.monotonic() + wait_s
    while True:
        time.sleep(LOOK_EVERY_S)
        try:
            if (config.data_dir / restoring.PENDING).exists():
                raise ConflictError("hostd has not started again", hint="systemctl restart hostd")
            ask("GET", "/healthz")
        except Error:
            if time.monotonic() > deadline_s:
                raise
        else:
            return
