"""The submitted files that git ignores, such as ``.env``. The job has them, and no reader does.

The client lists them in ``JobProgram.ignored_by_git``. What the job writes is its result, also at
such a path, because checkpoints and outputs are usually ignored too. A saved file is therefore only
withheld if it still is the submitted one, or has kept that one's credentials.
"""

from __future__ import annotations

import asyncio
import os
import re
import stat
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from hostd.build.projects import Reports
from hostd.errors import PermissionDeniedError
from hostd.fs import FileSystem, ImageStore, Node, Tree
from hostd.fs.versions.compare import changed_files, content_digest
from hostd.fs.versions.patching import save_with_pieces, tree_with_pieces, view_of
from hostd.ids import Digest, ImageId
from hostd.jobs.mending import with_node
from hostd.model.jobs import JobProgram
from hostd.runtime.logs.confidential import credentials_in
from hostd.store.work.job_records import JobRow

HEAD_BYTES = 64 * 1024
"""So much of a submitted and of a saved file is compared."""
_PRIVATE_NAME = re.compile(
    rb"(?i)^\.|\.(?:env|pem|key|p12)$|^id_[a-z0-9]+$|secret|credential|password|^token(?:\.|$)"
)

ELSEWHERE_FOLDER: Final = re.compile(rb"(/\d+)?(/hostd-rank-\d+)?/hostd-elsewhere(?=/|$)")
"""Its path among the files of a job, which has folders for its tasks and ranks."""


def ignored_paths(program: JobProgram) -> list[bytes]:
    """Return the topmost paths in the container that only a job's owner may see."""
    return [os.fsencode(each) for each in program.ignored_by_git]


def without_ignored(root: Node, paths: Iterable[bytes]) -> Node:
    """Return a tree without these paths. The directories above them stay, even if empty."""
    for path in paths:
        above, _, name = path.rpartition(b"/")
        parent = Tree(root).lookup(above or b"/")
        if parent is not None and name in parent.children:
            rest = parent.replace(children={k: v for k, v in parent.children.items() if k != name})
            root = with_node(root, above[1:].split(b"/"), rest, None) if above else rest
    return root


@dataclass(frozen=True)
class IgnoredFiles:
    """Finds such files among what a job has saved, and makes code without them."""

    images: ImageStore
    fs: FileSystem

    async def among(self, forms: Sequence[JobRow], saved: Sequence[tuple[str, Node]]) -> set[str]:
        """Return the paths of the saved files that would show a reader an ignored one.

        Args:
            forms: the job with each code that it has had.
            saved: its regular files, as ``job get`` names them.
        """
        by_name: dict[bytes, list[tuple[bytes, Node]]] = {}
        by_content: dict[Digest, list[tuple[bytes, Node]]] = {}
        for form in forms:
            for path, node in await self._submitted(form):
                by_name.setdefault(os.path.basename(path), []).append((path, node))
                by_content.setdefault(content_digest(node), []).append((path, node))
        withheld = set()
        for shown, new in saved if by_name else ():
            # The folder of a task or a rank may come before the path.
            own = os.fsencode(f"/{shown}")
            same_path = [e for e in by_name.get(os.path.basename(own), ()) if own.endswith(e[0])]
            for path, old in (*same_path, *by_content.get(content_digest(new), ())):
                if await self._shows(new, old, os.path.basename(path)):
                    withheld.add(shown)
                    break
        return withheld

    async def saved_for_reader(self, row: JobRow, layer: Node) -> Node:
        """Return a saved layer without the files that ``among`` finds."""
        return without_ignored(layer, await self._withheld_paths(row, Tree(layer)))

    async def _withheld_paths(self, row: JobRow, saved: Tree) -> list[bytes]:
        if not row.program.ignored_by_git:
            return []
        files = [(os.fsdecode(path), e) for path, e in saved.walk() if stat.S_ISREG(e.mode)]
        return [os.fsencode(each) for each in await self.among([row], files)]

    async def _shows(self, new: Node, old: Node, old_name: bytes) -> bool:
        if _PRIVATE_NAME.search(old_name):
            return True
        if content_digest(new) == content_digest(old) and new.mtime_ns == old.mtime_ns:
            return True  # It was moved, or given another mode, but not written.
        has_grown = new.size > old.size
        if old.size > HEAD_BYTES and not has_grown:
            return False
        before, after = await self._head(old), await self._head(new)
        if has_grown and after.startswith(before):
            return True
        return any(each.text in after for each in credentials_in(before))

    async def _head(self, node: Node) -> bytes:
        parts = self.fs.reader.file(node, 0, min(node.size, HEAD_BYTES))
        return b"".join([part async for part in parts])

    async def _submitted(self, row: JobRow) -> list[tuple[bytes, Node]]:
        """Return the ignored files that are not empty, by their paths below the job's directory."""
        if not (row.program.ignored_by_git and row.layers):
            return []
        await self.fs.have_index(row.layers[0])

        def listed() -> list[tuple[bytes, Node]]:
            code, top = self.images.tree(row.layers[0]), os.fsencode(row.program.directory)
            return [
                (path.removeprefix(top), node)
                for each in ignored_paths(row.program)
                for path, _, node in changed_files(None, code.lookup(each), each)
                if node is not None and stat.S_ISREG(node.mode) and node.size
            ]

        return await asyncio.to_thread(listed)

    async def code_for_reader(self, row: JobRow) -> ImageId:
        """Store a job's top layer without the ignored files.

        Raises:
            PermissionDeniedError: its image has one of them, as after ``COPY . .``.
        """
        submitted = await self._submitted(row)
        await self._refuse_edited_secrets(row)

        def store() -> ImageId:
            image = view_of(self.images, row.layers[-1]).tree
            _refuse_copies(image, submitted, row)
            parts = map(os.path.split, ignored_paths(row.program))
            real = [os.path.join(image.resolve(above), name) for above, name in parts]
            return self._without(row.layers[0], real)

        return await asyncio.to_thread(store)

    async def _refuse_edited_secrets(self, row: JobRow) -> None:
        """An ignored file that the build has edited lies in the image, perhaps with its secrets."""
        await self.fs.have_index(row.layers[-1])
        image = (await asyncio.to_thread(view_of, self.images, row.layers[-1])).tree
        tops = tuple(f"{each}/" for each in row.program.ignored_by_git)
        for path in await Reports(self.images, self.fs).replaced_in(image):
            node = image.lookup(os.fsencode(path)) if f"{path}/".startswith(tops) else None
            if node is None or not stat.S_ISREG(node.mode):
                continue
            name = os.fsencode(os.path.basename(path))
            is_private = f"{path}/" in tops and _PRIVATE_NAME.search(name)
            if is_private or any(credentials_in(await self._head(node))):
                raise PermissionDeniedError(
                    f"job {row.id} cannot be replayed by a colleague, because its image has a file"
                    " that git ignores",
                    hint=f"{row.owner} can edit that file by hand, and not in --setup",
                )

    async def directory_for_reader(self, row: JobRow, version: ImageId) -> ImageId:
        """Store a version of a job's shared directory without the ignored files."""
        top = os.fsencode(row.program.directory)
        inside = [e for e in ignored_paths(row.program) if e.startswith(top + b"/")]
        return await asyncio.to_thread(self._without, version, [e[len(top) :] for e in inside])

    async def input_for_reader(self, source: JobRow, version: ImageId) -> ImageId:
        """Store an input, which has the saved files of ``source``, without the withheld ones.

        The files that ``source`` wrote elsewhere are its owner's alone, and are left out too.
        """
        tree = await asyncio.to_thread(tree_with_pieces, self.images, version)
        paths = (path for path, _ in tree.walk() if ELSEWHERE_FOLDER.fullmatch(path))
        withheld = [
            *await asyncio.to_thread(list, paths),
            *await self._withheld_paths(source, tree),
        ]
        return await asyncio.to_thread(self._without, version, withheld) if withheld else version

    def _without(self, image: ImageId, paths: Iterable[bytes]) -> ImageId:
        root = without_ignored(tree_with_pieces(self.images, image).root, paths)
        return save_with_pieces(self.images, Tree(root), self.images.manifest(image).config)


def _refuse_copies(image: Tree, submitted: Sequence[tuple[bytes, Node]], row: JobRow) -> None:
    paths = {content_digest(node): path for path, node in submitted}
    for path, node in image.walk() if paths else ():
        own = paths.get(content_digest(node)) if stat.S_ISREG(node.mode) else None
        if own is not None and path.endswith(own):
            raise PermissionDeniedError(
                f"job {row.id} cannot be replayed by a colleague, because its image has a file"
                " that git ignores",
                hint=f"{row.owner} can list that file in .dockerignore, and submit the job again",
            )
