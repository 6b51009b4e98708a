"""The files of a job as its owner sees them: from the layers that ``jobs/saving.py`` makes.

The changes of the working directory and ``$HOSTD_OUTPUT`` both lie at the top. An output whose name
the working directory has too lies in ``hostd-output``. The files of a gang's ranks lie together:
one that differs from a lower rank's lies in ``hostd-rank-N``. A job that is a call has artifacts.
What has changed in a shared directory lies at the top, also for an array. The owner also sees the
logins in the working directory, what was written over inputs in ``hostd-inputs``, the rest of the
home in ``hostd-home``, and all other files in ``hostd-elsewhere``.

Among the files of an attempt that were recovered after a
reboot, ``hostd-before-reboot`` has those in which the save before differs. Only the owner sees
what is left of submitted files that git ignores (``ignored_files.py``).
"""

from __future__ import annotations

import asyncio
import dataclasses
import hashlib
import os
import stat
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import NamedTuple

import msgspec

from hostd.control.jobs.ignored_files import ELSEWHERE_FOLDER, IgnoredFiles
from hostd.control.storage.leases import Lease
from hostd.errors import NotFoundError
from hostd.fs import FileSystem, ImageStore, Node, Tree
from hostd.fs.saving.walk import Scope
from hostd.fs.tree import directory
from hostd.fs.versions.compare import layer_between
from hostd.fs.versions.patching import tree_with_pieces
from hostd.fs.volumes import content_tag
from hostd.ids import Digest, ImageId
from hostd.jobs.elsewhere import is_temporary
from hostd.jobs.input_changes import KEPT_AT
from hostd.jobs.mending import without_paths
from hostd.jobs.not_results import logins_in
from hostd.jobs.saving import private_paths, shared_scope
from hostd.model.job_files import JobFile
from hostd.runtime.volumes.live.requests import LiveRequests
from hostd.shared.file_names import spell, unspell
from hostd.store import Store
from hostd.store.files.attempt_files import ATTEMPTS_KEPT
from hostd.store.work.job_records import JobRow

CLASHING = b"hostd-output"
HOME = b"hostd-home"
INPUTS = b"hostd-inputs"
ELSEWHERE = b"hostd-elsewhere"
SavedLayers = dict[int, dict[int, ImageId]]
"""A job's files at one moment: a layer for each task and rank. The save before a rank's
recovered layer has the key ``~rank``, which is negative."""
SHARED = -1
"""In place of a task: the first and the newest version of the job's shared directory."""


class Entry(NamedTuple):
    """A name among a job's files."""

    path: str
    node: Node
    is_output: bool

    @property
    def is_file(self) -> bool:
        """Whether it is a regular file."""
        return stat.S_ISREG(self.node.mode)

    def shown(self) -> JobFile:
        """As the API gives it."""
        node = self.node
        return JobFile(
            path=self.path,
            type="file" if self.is_file else "directory" if node.is_dir else "symlink",
            size_bytes=node.size,
            mtime_ns=node.mtime_ns,
            mode=stat.S_IMODE(node.mode),
            target=spell(node.target),
            is_output=self.is_output,
            tag=content_tag(node) if self.is_file else "",
        )


@dataclass(frozen=True)
class JobFiles:
    """Finds the files that jobs have written."""

    store: Store
    images: ImageStore
    fs: FileSystem
    live: LiveRequests
    keeps_pieces: bool = False
    """A file that has grown is returned in its pieces, so that no content is fetched."""

    def in_pieces(self) -> JobFiles:
        """Return a finder for downloads, which read each piece from any whole copy."""
        return dataclasses.replace(self, keeps_pieces=True)

    async def saved_layers(self, job: JobRow, index: int | None, path: str = "") -> SavedLayers:
        """Return the newest layers of the tasks that can have files at a path."""
        return await self._layers_of_tasks(job, index, path) | await self.shared_layers(job)

    async def shared_layers(self, job: JobRow) -> SavedLayers:
        """Have a job's shared directory saved, if it has one, and return only its layers."""
        if (shared := await self.store.live_volumes.of_job(job.id)) is not None:
            await self.live.refresh(shared.id)  # ``lag`` tells readers of a failure.
            if versions := await self.store.volumes.versions(shared.id):
                return {SHARED: {0: versions[-1].image_id, 1: versions[0].image_id}}
        return {}

    async def lag(self, job: JobRow) -> str:
        """Return why a job's shared directory cannot be saved, if its host cannot say so itself."""
        shared = await self.store.live_volumes.of_job(job.id)
        if shared is None or shared.is_saved or not self.live.is_away(shared):
            return ""
        return f"its shared directory has unsaved files on host {shared.host_name}, which is away"

    async def layers_of_attempt(self, job: JobRow, index: int | None, number: int) -> SavedLayers:
        """Return the layers that an attempt has left. Raises NotFoundError if none are kept."""
        kept = await self.store.attempt_files.of(job.id, index)
        saved: SavedLayers = {}
        for each in (each for each in kept if each.number == number):
            for key, layer in ((each.rank, each.layer), (~each.rank, each.before_reboot)):
                if layer:
                    saved.setdefault(each.position, {})[key] = layer
            shared = await self.store.live_volumes.of_job(job.id) if each.shared else None
            if shared is not None and (versions := await self.store.volumes.versions(shared.id)):
                saved[SHARED] = {0: versions[-1].image_id, 1: each.shared}
        task = await self.store.jobs.task(job.id, index or 0)
        is_one_task = index is not None or not job.terms.array
        if is_one_task and task is not None and task.status.attempts == number:
            return await self.saved_layers(job, index) | saved
        if not saved:
            numbers = ", ".join(map(str, sorted({each.number for each in kept})))
            why = await self.store.earlier_attempts.notices(job.id, index, number=number)
            raise NotFoundError(
                "; ".join(why) or f"no files of attempt {number} of job {job.id} are kept",
                hint=f"these attempts have files: {numbers or 'none'}; hostd keeps those of the"
                f" last {ATTEMPTS_KEPT} earlier attempts and of the longest",
            )
        return saved

    async def _layers_of_tasks(self, job: JobRow, index: int | None, path: str) -> SavedLayers:
        first = next(iter(_names(path)), "")
        is_whole = index is None and bool(job.terms.array)
        if is_whole and first.isascii() and first.isdigit() and len(first) < 10:
            index = int(first)
        jobs = self.store.jobs
        if index is None:
            tasks = await jobs.tasks([job.id])
        else:
            tasks = [task] if (task := await jobs.task(job.id, index)) else []
        if job.terms.nodes > 1:
            return {e.position: await jobs.files_by_rank(job.id, e.position) for e in tasks}
        return {task.position: {0: task.files} for task in tasks if task.files is not None}

    async def leased_layers(self, job: JobRow, name: str) -> SavedLayers:
        """Return the layers of an earlier listing. Raises NotFoundError after its lease."""
        if (lease := await self.store.read_leases.find(job.id, name)) is None:
            raise NotFoundError(
                f"job {job.id} has no save {name!r:.40}: one is kept for an hour after a read",
                hint="list or download the files again",
            )
        return leased_in(lease.content)

    async def entries(
        self,
        job: JobRow,
        index: int | None,
        path: str = "",
        *,
        outputs: bool = False,
        saved: SavedLayers | None = None,
        with_home: bool = False,
        with_ignored: bool = False,
    ) -> list[Entry]:
        """What lies at and below a path; with ``outputs`` of ``$HOSTD_OUTPUT`` alone.

        Both ``with_home`` and ``with_ignored`` are for the owner, and the first implies the second.
        """
        found = await self._entries(job, index, path, outputs, saved, with_home)
        if with_home or with_ignored:
            return found
        revisions = await self.store.job_actions.revisions(job.id)
        forms = [job, *(job._replace(program=e.program, layers=e.layers) for e in revisions)]
        files = [(each.path, each.node) for each in found if each.is_file]
        withheld = await IgnoredFiles(self.images, self.fs).among(forms, files)
        return [each for each in found if each.path not in withheld]

    async def entries_elsewhere(self, job: JobRow, index: int | None) -> list[Entry]:
        """Return the files in ``hostd-elsewhere/``, without those of temporary directories."""
        found = []
        for each in await self.entries(job, index, with_home=True):
            folder = ELSEWHERE_FOLDER.match(path := unspell(f"/{each.path}"))
            if folder and not each.node.is_dir and not is_temporary(path[folder.end() :]):
                found.append(each)
        return found

    async def _entries(
        self,
        job: JobRow,
        index: int | None,
        path: str,
        outputs: bool,
        saved: SavedLayers | None,
        with_home: bool,
    ) -> list[Entry]:
        names, is_whole = _names(path), index is None and bool(job.terms.array)
        if saved is None:
            saved = await self.saved_layers(job, index, path)
        if SHARED in saved:
            own = {position: ranks for position, ranks in saved.items() if position != SHARED}
            of_tasks = await self._entries(job, index, "", outputs, own, with_home)
            hidden = [] if with_home else _logins_in_shared(job)
            found = (
                of_tasks if outputs else await self._with_shared(saved[SHARED], of_tasks, hidden)
            )
            return [each for each in found if each.path.split("/")[: len(names)] == names]
        saved = {position: ranks for position, ranks in saved.items() if index in (None, position)}
        if any(set(ranks) != {0} for ranks in saved.values()):
            return await self._of_gangs(saved, is_whole, names, outputs, with_home)
        layers = {position: ranks[0] for position, ranks in saved.items()}
        if not layers and job.terms.function_id:
            return await self._artifacts(job, "/".join(names))
        found = []
        for position, layer in layers.items():
            plain = await self._readable(layer)
            folder = str(position) if is_whole else ""
            found += await asyncio.to_thread(
                self._of_layer, plain, folder, names, outputs, with_home
            )
        return found

    async def _readable(self, layer: ImageId) -> ImageId:
        if not self.keeps_pieces:
            return await self.fs.plain_image(layer)
        await self.fs.have_index(layer)
        return layer

    async def _with_shared(
        self, versions: dict[int, ImageId], outputs: list[Entry], hidden: Sequence[bytes]
    ) -> list[Entry]:
        for image in versions.values():
            await self.fs.have_index(image)

        def merge() -> list[Entry]:
            changes = layer_between(self.images, versions[0], versions[1]) or directory()
            top = sorted(without_paths(changes, hidden).children.items())
            shared = [each for name, node in top for each in _walk(spell(name), node, (), False)]
            return _merged({"": shared, spell(CLASHING): outputs})

        return await asyncio.to_thread(merge)

    async def _of_gangs(
        self,
        saved: SavedLayers,
        is_whole: bool,
        names: Sequence[str],
        outputs: bool,
        with_home: bool,
    ) -> list[Entry]:
        found: list[Entry] = []
        for position, layers in saved.items():
            ranks = {}
            for rank, layer in layers.items():
                plain = await self._readable(layer)
                ranks[_folder_of(rank)] = await asyncio.to_thread(
                    self._of_layer, plain, "", (), outputs, with_home
                )
            folder = f"{position}/" if is_whole else ""
            merged = await asyncio.to_thread(_merged, ranks)
            found += (each._replace(path=folder + each.path) for each in merged)
        return [each for each in found if each.path.split("/")[: len(names)] == list(names)]

    def _of_layer(
        self, layer: ImageId, folder: str, names: Sequence[str], outputs: bool, with_home: bool
    ) -> list[Entry]:
        tree, config = tree_with_pieces(self.images, layer), self.images.manifest(layer).config
        inputs = tree.lookup(KEPT_AT.encode())
        hidden = [KEPT_AT.encode()] if with_home else private_paths(config)
        tree = Tree(without_paths(tree.root, hidden))
        work, output = (
            tree.lookup(os.fsencode(path)) or directory()
            for path in (config.workdir, config.env["HOSTD_OUTPUT"])
        )
        top = {} if outputs else _children(work)
        own = dict(top)
        clashing = {name: node for name, node in _children(output).items() if name in own}
        top = _children(output) | own
        if clashing:
            top[_free_name(CLASHING, top)] = output.replace(children=clashing)
        if with_home and not outputs:
            path = os.fsencode(config.env.get("HOME", ""))
            home = tree.lookup(path) if path else None
            rest = home and _outside(shared_scope(config), home, path)
            shown = config.workdir, config.env["HOSTD_OUTPUT"], config.env.get("HOME")
            elsewhere = _outside(Scope([each for each in shown if each]), tree.root, b"")
            for wanted, part in ((HOME, rest), (INPUTS, inputs), (ELSEWHERE, elsewhere)):
                if part is not None:
                    name = _free_name(wanted, top)
                    top[name] = own[name] = part
        found: list[Entry] = []
        if folder:
            if names and names[0] != folder:
                return []
            names = names[1:]
        for name, node in _chosen(top, names):
            found += _walk(os.path.join(folder, spell(name)), node, names[1:], name not in own)
        return found

    async def _artifacts(self, job: JobRow, path: str) -> list[Entry]:
        found = []
        for each in await self.store.artifacts.of_call(job.id):
            if not path or f"{each.path}/".startswith(f"{path}/"):
                blob: Digest = await self.store.artifacts.blob(job.id, each.path)
                mode, mtime_ns = stat.S_IFREG | 0o644, each.created_at_us * 1_000
                node = Node(mode=mode, mtime_ns=mtime_ns, digest=blob, size=each.size_bytes)
                found.append(Entry(each.path, node, is_output=True))
        return found

    async def one_file(
        self,
        job: JobRow,
        index: int | None,
        path: str,
        *,
        outputs: bool = False,
        with_home: bool = False,
    ) -> Node:
        """The regular file at a path.

        Raises:
            NotFoundError: there is none.
        """
        found = (
            await self.entries(job, index, path, outputs=outputs, with_home=with_home)
            if path
            else []
        )
        if not found or not found[0].is_file or found[0].path not in (path, spell(path)):
            raise no_such_file(job, path)
        return found[0].node


def lease_of(job: JobRow, saved: SavedLayers) -> Lease:
    """Return the lease that keeps these layers while the job replaces them."""
    content = msgspec.json.encode(saved)
    return Lease(job.id, hashlib.sha256(content).hexdigest()[:32], content.decode())


def leased_in(content: str) -> SavedLayers:
    """Return the layers that a lease with this content keeps."""
    return msgspec.json.decode(content, type=SavedLayers)


def entries_below(root: Node, path: str) -> Iterator[Entry]:
    """Yield what a tree has at and below a path, each directory before its content."""
    names = _names(path)
    for name, node in _chosen(root.children, names):
        yield from _walk(spell(name), node, names[1:], False)


def _free_name(name: bytes, taken: Mapping[bytes, Node]) -> bytes:
    while name in taken:
        name += b"_"
    return name


def _logins_in_shared(job: JobRow) -> list[bytes]:
    """Return the logins of a shared directory, which may be the job's home or contain it."""
    home = os.path.normpath(job.program.env.get("HOME", "/root"))
    return logins_in(["/", home.removeprefix(job.program.directory)])


def _folder_of(rank: int) -> str:
    if rank >= 0:
        return f"hostd-rank-{rank}"
    return f"hostd-before-reboot-rank-{~rank}" if ~rank else "hostd-before-reboot"


def _outside(scope: Scope, node: Node, path: bytes) -> Node | None:
    """Return the files at and below a path that lie outside a scope, or None if there are none."""
    if scope.contains(path) or node.is_whiteout:
        return None
    if not node.is_dir:
        return node
    found = {n: _outside(scope, child, path + b"/" + n) for n, child in node.children.items()}
    children = {name: child for name, child in found.items() if child is not None}
    return node.replace(children=children) if children else None


def _names(path: str) -> list[str]:
    return [name for name in path.split("/") if name not in ("", ".")]


def _merged(parts: Mapping[str, Sequence[Entry]]) -> list[Entry]:
    """Lay files together. One that differs from an earlier part's goes into its part's folder."""
    found: dict[str, Entry] = {}
    for folder, own in parts.items():
        moved: set[str] = set()
        for each in own:
            path, taken = each.path, found.get(each.path)
            if os.path.dirname(path) in moved or (taken and _content(taken) != _content(each)):
                moved.add(path)
                path = f"{folder}/{path}"
                for parent in map(str, PurePosixPath(path).parents[:-1]):
                    found.setdefault(parent, Entry(parent, directory(), each.is_output))
            found.setdefault(path, each._replace(path=path))
    return sorted(found.values(), key=lambda each: each.path.split("/"))


def _content(entry: Entry) -> object:
    node = entry.node
    return stat.S_IFMT(node.mode), node.digest, node.inline, node.target


def _children(node: Node) -> dict[bytes, Node]:
    return {name: child for name, child in node.children.items() if not child.is_whiteout}


def _chosen(children: dict[bytes, Node], names: Sequence[str]) -> list[tuple[bytes, Node]]:
    if not names:
        return sorted(children.items())
    # A user's program may spell a backslash as itself.
    for wanted in (unspell(names[0]), names[0].encode(errors="replace")):
        if wanted in children:
            return [(wanted, children[wanted])]
    return []


def _walk(path: str, node: Node, names: Sequence[str], is_output: bool) -> Iterator[Entry]:
    if not names and not node.is_whiteout:
        yield Entry(path, node, is_output)
    for name, child in _chosen(node.children, names):
        yield from _walk(f"{path}/{spell(name)}", child, names[1:], is_output)


def no_such_file(job: JobRow, path: str) -> NotFoundError:
    """The error for a path at which a job has written nothing."""
    hint = f"hostctl job get {job.id} --list shows what it wrote"
    if not job.status.ended_at_us:
        hint += "; while it runs, that is saved about once a minute"
    return NotFoundError(f"job {job.id} has written no file {path[:200]!r}", hint=hint)
