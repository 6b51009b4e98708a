"""Notices when one rank renames or deletes a directory in which another rank has files.

On a shared disk those files would have gone along. In a writable layer of the rank's own, which is
its root or a versioned volume, they stay behind. Each rank tells the others which directories it
has removed, and each of them looks at its own layers. What it finds there decides:

- Shards in a directory that was renamed are missing under the new name, so the job fails.
- Shards in a directory that was deleted are mostly an old checkpoint. But if the rank has no others
  at its end, whatever was copied or merged from that directory lacks them, so the job fails too.
- Other files, such as logs and the states of random generators, bring only a warning.

Programs use temporary directories as their host's own: each rank may stage a data set under the
same name at its own pace, or be stopped while it does. So those are judged only at the rank's end,
bring no warnings, and a deletion or an attempt without success counts only for clear shards.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import stat
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from hostd.errors import Error
from hostd.fs.mounts.removed_directories import RemovedDirectories
from hostd.jobs.checkpoints import may_be_checkpoint
from hostd.jobs.elsewhere import is_no_result, is_temporary
from hostd.jobs.gangs.rank_files import RankFiles
from hostd.jobs.gangs.requests import Answer, RankRequests, Removal, Request
from hostd.model.gangs import Gang, Member
from hostd.runtime import syscalls
from hostd.runtime.finishing import finish_in_thread
from hostd.runtime.oci import rootfs

SENT_MAX: Final = 200
"""Of more directories of one kind, the other ranks hear only the latest."""
REMEMBERED_MAX: Final = 10_000
TELL_S: Final = 10.0
OWN_REMOVAL_S: Final = 30.0
"""A running rank has so long to remove its own copy too, as programs for local disks do."""
_NOT_RESULTS: Final = re.compile(
    rb"^/(var/(cache|lib|log)|usr|etc)/"
    rb"|/(__pycache__|\.cache|\.triton|\.nv|(site|dist)-packages)/"
)
_OF_CHECKPOINT: Final = re.compile(rb"ckpt|checkpoint|shard|\.distcp$", re.IGNORECASE)
_GENERATOR_STATE: Final = re.compile(rb"(\b|_)(rng|random_states?)(\b|_|\d)[^/]*$", re.IGNORECASE)


class Layer(NamedTuple):
    """A directory of a writable layer, and where the rank sees it. No path ends with a slash."""

    upper: Path
    target: bytes = b""
    sub_path: bytes = b""


class _Content(NamedTuple):
    """What a rank has written in one directory."""

    has_files: bool = False
    has_shards: bool = False
    """In a temporary directory, the files count only if they could be shards elsewhere, and the
    shards only if their paths say so."""


class LeftBehind:
    """One rank's side. Used on the event loop."""

    def __init__(
        self,
        requests: RankRequests,
        gang: Gang,
        rank: int,
        files: RankFiles,
    ) -> None:
        self._requests = requests
        self._others = [each for number, each in enumerate(gang.members) if number != rank]
        self._rank = rank
        self._files = files
        self._events: RemovedDirectories | None = None
        self._own: dict[bytes, list[bytes]] = {}
        """The paths that this rank has removed, oldest first, with the handles of renamed ones."""
        self._told: dict[str, tuple[Removal, ...]] = {}
        self._heard: dict[int, dict[Removal, float]] = {}
        """The present removals of each other rank, with the time at which each was first heard."""
        self._settled: set[Removal] = set()
        self._last_files: dict[bytes, _Content] | None = None
        """The rank's directories at its end. Its layers are gone when later removals are heard."""

    def watch(self, upper: Path) -> None:
        """Begin to notice removals on the file system of the rank's layers. Raises OSError."""
        self._events = RemovedDirectories(upper)

    def close(self) -> None:
        """End the watch. This blocks."""
        if self._events is not None:
            self._events.close()

    async def hear(self, request: Request) -> Answer:
        """Take all removals of another rank that still hold."""
        before, now_s = self._heard.get(request.sender, {}), time.monotonic()
        self._heard[request.sender] = {each: before.get(each, now_s) for each in request.removals}
        self._settled &= {each for removals in self._heard.values() for each in removals}
        if self._last_files is not None:
            await self._judge_last(self._last_files)
        return Answer(lines=self._files.take_unsaid(), findings=tuple(self._files.own))

    async def check(self, layers: Sequence[Layer], *, is_last: bool) -> None:
        """Tell the others of this rank's removals, and look at theirs. Raises Error or OSError."""
        removals = await finish_in_thread(lambda: self._own_removals(layers))
        if is_last:
            self._last_files = await finish_in_thread(lambda: _all_directories(layers))
        await asyncio.gather(*(self._tell(each, removals) for each in self._others))
        if self._last_files is not None:
            await self._judge_last(self._last_files)
            return
        for sender, removal, heard_s in self._foreign_removals():
            is_due = time.monotonic() > heard_s + OWN_REMOVAL_S and not is_temporary(removal.path)
            if is_due and removal not in self._settled:
                content = await asyncio.to_thread(_content_below, layers, removal.path)
                await self._judge(sender, removal, content, has_other_shards=True)
                self._settled.add(removal)

    def _own_removals(self, layers: Sequence[Layer]) -> tuple[Removal, ...]:
        """Take the new events, and return the removals as they stand now. This blocks."""
        if (events := self._events) is None:
            return ()
        for on_host, handle in events.take():
            if (path := _seen_at(layers, on_host)) and _may_have_results(path):
                handles = self._own.pop(path, [])
                self._own[path] = [*handles, handle][-SENT_MAX:] if handle else handles
        # A compiler's many temporary directories must not displace a checkpoint's.
        kinds: dict[tuple[bool, bool], list[bytes]] = {}
        for path, handles in self._own.items():
            is_scratch = is_temporary(path)
            kinds.setdefault((is_scratch, is_scratch and bool(handles)), []).append(path)
        for path in (each for paths in kinds.values() for each in paths[:-REMEMBERED_MAX]):
            del self._own[path]
        removals = []
        for path in (each for paths in kinds.values() for each in paths[-SENT_MAX:]):
            handles = self._own[path]
            # A directory that was renamed and then deleted counts as deleted.
            new_names = list(filter(None, (_seen_at(layers, events.path_of(e)) for e in handles)))
            new_names = [each for each in new_names if each != path]
            if not _exists(layers, path):
                removals.append(Removal(path, is_renamed=bool(new_names)))
            elif any(_has_state(layers, each) for each in new_names):
                removals.append(Removal(path, is_renamed=True))  # The name is used once more.
        return tuple(removals)

    async def _tell(self, member: Member, removals: tuple[Removal, ...]) -> None:
        if self._told.get(member.container_id, ()) != removals:
            with contextlib.suppress(Error, OSError):  # The next check tries again.
                request = Request("removed", sender=self._rank, removals=removals)
                answer = await self._requests.ask(member, request, TELL_S)
                self._files.of_peers.update(answer.findings)
                for line in answer.lines:
                    self._files.say(line)
                self._told[member.container_id] = removals

    def _foreign_removals(self) -> list[tuple[int, Removal, float]]:
        return [
            (sender, removal, heard_s)
            for sender, removals in self._heard.items()
            for removal, heard_s in removals.items()
            if removal.path not in self._own
        ]

    async def _judge_last(self, directories: Mapping[bytes, _Content]) -> None:
        foreign = self._foreign_removals()
        contents = {removal.path: _Content() for _, removal, _ in foreign}
        with_shards = set[bool]()  # For the places of its other shards, whether they are temporary.
        for directory, content in directories.items():
            removed = [each for each in _with_parents(directory) if each in contents]
            if content.has_shards and not removed:
                with_shards.add(is_temporary(directory + b"/"))
            for path in removed:
                contents[path] = max(contents[path], content)
        for sender, removal, _ in foreign:
            content = contents[removal.path]
            has_other_shards = bool(with_shards & {False, is_temporary(removal.path)})
            await self._judge(sender, removal, content, has_other_shards=has_other_shards)

    async def _judge(
        self, sender: int, removal: Removal, content: _Content, *, has_other_shards: bool
    ) -> None:
        if content.has_shards and removal.is_renamed:
            await self._files.report("renamed_shards", sender, removal.path)
        elif content.has_shards and not has_other_shards:
            await self._files.report("deleted_shards", sender, removal.path)
        elif is_temporary(removal.path):
            if content.has_files and removal.is_renamed:
                await self._files.report("renamed_temporary", sender, removal.path)
        elif content.has_files:
            await self._files.report("left_behind", sender, removal.path)


def _may_have_results(directory: bytes) -> bool:
    if _NOT_RESULTS.search(directory + b"/"):
        return False
    return not is_temporary(directory + b"/") or not any(
        is_no_result(*each.rpartition(b"/")[::2]) for each in _with_parents(directory)
    )


def _with_parents(path: bytes) -> Iterator[bytes]:
    while path:
        yield path
        path = path.rpartition(b"/")[0]


def _seen_at(layers: Sequence[Layer], on_host: bytes) -> bytes:
    """Return the rank's name for a path of the host, or nothing if it lies outside its layers."""
    for layer in layers:
        top = os.fsencode(layer.upper) + layer.sub_path
        if on_host.startswith(top + b"/"):
            return layer.target + on_host.removeprefix(top)
    return b""


def _open(layers: Sequence[Layer], path: bytes) -> int:
    """Open one of the rank's directories in the layer that has it. Raises OSError."""
    above = (each for each in layers if (path + b"/").startswith(each.target + b"/"))
    layer = max(above, key=lambda each: len(each.target))
    inner = os.fsdecode(layer.sub_path + path.removeprefix(layer.target)) or "/"
    with rootfs.opened(layer.upper) as top:
        return syscalls.open_in_root(top, inner, os.O_RDONLY | os.O_DIRECTORY)


def _exists(layers: Sequence[Layer], directory: bytes) -> bool:
    try:
        os.close(_open(layers, directory))
    except OSError:
        return False
    return True


def _directories(layers: Sequence[Layer], top: bytes) -> Iterator[tuple[bytes, _Content]]:
    """Yield the directories at and below a path in which the rank has written files."""
    with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
        fd = _open(layers, top)
        stack.callback(os.close, fd)
        for inner, children, names, parent in os.fwalk(b".", dir_fd=fd):
            path = top + inner.removeprefix(b".")
            children[:] = (e for e in children if _may_have_results(path + b"/" + e))
            content = _Content()
            for name in names:
                with contextlib.suppress(FileNotFoundError):
                    content = max(content, _as_content(path, name, os.lstat(name, dir_fd=parent)))
                if content.has_shards:
                    break
            if content.has_files:
                yield path, content


def _as_content(directory: bytes, name: bytes, status: os.stat_result) -> _Content:
    if not stat.S_ISREG(status.st_mode):
        return _Content()
    path = directory + b"/" + name
    has_state = status.st_size > 0 and not _GENERATOR_STATE.search(name)
    has_shards = has_state and may_be_checkpoint(path)
    if not is_temporary(path):
        return _Content(has_files=True, has_shards=has_shards)
    has_shards = has_shards and bool(_OF_CHECKPOINT.search(path))
    return _Content(has_shards or (has_state and may_be_checkpoint(b"/" + name)), has_shards)


def _has_state(layers: Sequence[Layer], path: bytes) -> bool:
    content = _content_below(layers, path)
    return content.has_files if is_temporary(path) else content.has_shards


def _content_below(layers: Sequence[Layer], path: bytes) -> _Content:
    return max((content for _, content in _directories(layers, path)), default=_Content())


def _all_directories(layers: Sequence[Layer]) -> dict[bytes, _Content]:
    return dict(found for each in layers for found in _directories(layers, each.target))
