"""Compares two jobs: their options, packages, code, and the versions of volumes that they read."""

from __future__ import annotations

import asyncio
import difflib
import os
import re
import stat
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from itertools import islice

from hostd.control.jobs.ignored_files import ignored_paths, without_ignored
from hostd.control.jobs.job_provenance import git_text, last_reads, options_of, unrecorded
from hostd.control.jobs.job_views import Found, refuse_unbuilt
from hostd.control.jobs.jobs import refuse_call
from hostd.fs import FileSystem, ImageStore, Node, Tree
from hostd.fs.tree import merge_layer
from hostd.fs.versions.compare import FileChange, changed_between, changed_files
from hostd.ids import ImageId
from hostd.model import HostMount, VolumeMount
from hostd.model.job_provenance import Difference, FileDifference, JobDiff
from hostd.shared.file_names import spell
from hostd.shared.names import is_same_person
from hostd.store import ObjectRow, Store
from hostd.store.work.job_records import JobRow
from hostd.store.work.job_volumes import ReadRow

FILES_MAX, PATCHES_MAX = 1_000, 100
PATCHED_BYTES_MAX = 256 * 1_024
DPKG_BYTES_MAX = 64 * 2**20
SCRIPT_DIRECTORY = "/root/.script"
"""Where a client puts a script that is not in the job's directory."""
_PYTHON = re.compile(rb".*-packages/([^/-]+)-([^/-]+)(?:-py[^/]*)?\.(?:dist|egg)-info")
_CONDA = re.compile(rb".*/conda-meta/([^/]+)-([^/-]+-[^/-]+)\.json")


@dataclass(frozen=True)
class JobDiffs:
    """Carries out ``hostctl job diff``."""

    store: Store
    images: ImageStore
    fs: FileSystem

    async def between(
        self, first: Found, second: Found, may_use: Callable[[ObjectRow], bool], *, who: str
    ) -> JobDiff:
        """Compare two jobs or tasks. The values of variables are shown only to their owner."""
        both = first, second
        for each in both:
            refuse_call(each, "record of its code")
            refuse_unbuilt(each, "a comparison")
        is_own = first.row.owner == second.row.owner == who
        options = _differences(*[await self._options(each) for each in both])
        options += [
            each
            if is_own
            else Difference(name=each.name, first=_hidden(each.first), second=_hidden(each.second))
            for each in _differences(
                *({f"--env {k}": v for k, v in e.row.program.env.items()} for e in both)
            )
        ]
        packages: list[Difference] = []
        notes = [
            f"packages are not compared, because the image of {each.title} has expired"
            for each in both
            if each.row.layers and await self.store.job_expiry.has_expired(each.row.layers[-1])
        ]
        if first.row.layers != second.row.layers and not notes:
            packages = _differences(*[await self._packages(each.row) for each in both])
        code = await self._code(first.row, second.row, who, notes)
        volumes, data = await self._data(first, second, may_use, is_own, notes)
        return JobDiff(
            first=first.id,
            second=second.id,
            options=options,
            packages=packages,
            code=code,
            volumes=volumes,
            data=data,
            notes=list(dict.fromkeys(notes)),
        )

    async def _options(self, found: Found) -> dict[str, str | None]:
        row = found.row
        options: dict[str, str | None] = {
            "git commit": git_text(row.program.git),
            "image": row.terms.image_id,
            **options_of(row),
        }
        if found.position is not None:
            options["--array"] = str(found.position)
        secrets = [await self.store.objects.find(each) for each in row.program.secrets]
        options["--secret"] = ", ".join(sorted(e.name for e in secrets if e is not None)) or None
        for mount in row.program.mounts:
            if isinstance(mount, VolumeMount):
                options[f"the part of the volume at {mount.path}"] = mount.sub_path or None
            elif isinstance(mount, HostMount):
                options[f"--host-dir at {mount.path}"] = mount.host_path
            else:
                options[f"the bucket at {mount.path}"] = f"{mount.bucket}/{mount.key_prefix}"
        return options

    async def _tree(self, layers: Iterable[ImageId]) -> Tree:
        tree = Tree()
        for layer in reversed(list(layers)):
            await self.fs.have_index(layer)
            above = await asyncio.to_thread(self.images.tree, layer)
            tree = await asyncio.to_thread(merge_layer, tree, above)
        return tree

    async def _content(self, node: Node | None, most: int) -> bytes | None:
        """Return the bytes of a file or the target of a link; None if it is too long."""
        if node is None:
            return b""
        if node.digest is None:
            return node.inline if stat.S_ISREG(node.mode) else b"-> " + node.target + b"\n"
        if node.size > most:
            return None
        return b"".join([part async for part in self.fs.reader.file(node)])

    async def _packages(self, row: JobRow) -> dict[str, str]:
        """Return the versions of the packages of pip, conda and dpkg in a job's root."""
        tree = await self._tree(row.layers)
        status = await self._content(tree.lookup(b"/var/lib/dpkg/status"), DPKG_BYTES_MAX)
        return await asyncio.to_thread(_packages_in, tree, status or b"")

    async def _code(
        self, first: JobRow, second: JobRow, who: str, notes: list[str]
    ) -> list[FileDifference]:
        trees = [await self._tree(each.layers[:-1]) for each in (first, second)]
        # They are left out on both sides, or one's own file would seem to have been removed.
        of_others = [row for row in (first, second) if not is_same_person(row.owner, who)]
        if hidden := [path for row in of_others for path in ignored_paths(row.program)]:
            roots = [await asyncio.to_thread(without_ignored, e.root, hidden) for e in trees]
            trees = [Tree(root) for root in roots]
            notes.append("files that git ignores are compared only for the jobs' owner")

        def changes() -> Iterable[FileChange]:
            old, new = (
                tree.lookup(os.fsencode(row.program.directory))
                for tree, row in zip(trees, (first, second), strict=True)
            )
            yield from changed_files(old, new, b".")
            if os.path.dirname(SCRIPT_DIRECTORY) != first.program.directory:
                path = SCRIPT_DIRECTORY.encode()
                yield from changed_files(trees[0].lookup(path), trees[1].lookup(path), path)

        found = await _first(changes, "the code", notes)
        return [
            _shown(each, patch=await self._patch(each) if number < PATCHES_MAX else "")
            for number, each in enumerate(found)
        ]

    async def _patch(self, change: FileChange) -> str:
        old, new = [await self._content(e, PATCHED_BYTES_MAX) for e in (change.old, change.new)]
        if old is None or new is None or b"\0" in old + new:
            return ""
        before, after = (each.decode(errors="replace").splitlines() for each in (old, new))
        lines = difflib.unified_diff(before, after, lineterm="")
        return await asyncio.to_thread(lambda: "\n".join(islice(lines, 2, None)))

    async def _data(
        self,
        first: Found,
        second: Found,
        may_use: Callable[[ObjectRow], bool],
        is_own: bool,
        notes: list[str],
    ) -> tuple[list[Difference], list[FileDifference]]:
        old, new = [await self._reads(each, notes) for each in (first, second)]
        volumes, files = [], []
        for path in sorted(old.keys() | new.keys()):
            pair = old.get(path), new.get(path)
            if pair[0] and pair[1] and pair[0].image_id == pair[1].image_id:
                continue
            texts = [each and f"{each.name}, version {each.version}" for each in pair]
            volumes.append(Difference(name=path, first=texts[0], second=texts[1]))
            if pair[0] is None or pair[1] is None:
                continue
            if obstacle := await self._obstacle((pair[0], pair[1]), may_use, is_own):
                notes.append(f"the files at {path} are not compared: {obstacle}")
            else:
                files += await self._files(path, pair[0], pair[1], notes)
        return volumes, files

    async def _reads(self, found: Found, notes: list[str]) -> dict[str, ReadRow]:
        reads = await self.store.job_volumes.read_by(found.row.id, found.position)
        notes += [f"not compared: {each}" for each in unrecorded(found.row, reads)]
        last = last_reads(reads)
        mounts = (each for each in found.row.program.mounts if isinstance(each, VolumeMount))
        return {each.path: last[each.volume_id] for each in mounts if each.volume_id in last}

    async def _obstacle(
        self, reads: Iterable[ReadRow], may_use: Callable[[ObjectRow], bool], is_own: bool
    ) -> str:
        for read in reads:
            if not read.is_stored:
                return f"version {read.version} of {read.name} is gone"
            volume = await self.store.objects.find(read.volume_id)
            if volume is None and not is_own:
                return f"{read.name} has been deleted, and may have been private"
            if volume is not None and not may_use(volume):
                return f"{read.name} is private"
        return ""

    async def _files(
        self, path: str, old: ReadRow, new: ReadRow, notes: list[str]
    ) -> list[FileDifference]:
        images = [each.image_id if each.version else None for each in (old, new)]
        for image in filter(None, images):
            await self.fs.have_index(image)
        found = await _first(lambda: changed_between(self.images, *images), path, notes)
        return [_shown(each._replace(path=os.fsencode(path) + each.path)) for each in found]


async def _first(
    changes: Callable[[], Iterable[FileChange]], where: str, notes: list[str]
) -> list[FileChange]:
    found = await asyncio.to_thread(lambda: list(islice(changes(), FILES_MAX + 1)))
    if len(found) > FILES_MAX:
        notes.append(f"only the first {FILES_MAX:,} files that differ in {where} are listed")
    return found[:FILES_MAX]


def _shown(change: FileChange, patch: str = "") -> FileDifference:
    return FileDifference(
        path=spell(change.path).removeprefix("./"),
        change="added" if change.old is None else "removed" if change.new is None else "changed",
        patch=patch,
    )


def _hidden(value: str | None) -> str | None:
    return None if value is None else "(set)"


def _differences(
    first: Mapping[str, str | None], second: Mapping[str, str | None]
) -> list[Difference]:
    return [
        Difference(name=name, first=first.get(name), second=second.get(name))
        for name in {**first, **second}
        if first.get(name) != second.get(name)
    ]


def _packages_in(tree: Tree, dpkg_status: bytes) -> dict[str, str]:
    versions: dict[str, set[str]] = {}

    def add(name: bytes, manager: str, version: bytes) -> None:
        key = f"{name.decode(errors='replace').lower().replace('_', '-')} ({manager})"
        versions.setdefault(key, set()).add(version.decode(errors="replace"))

    for path, _ in tree.walk():
        if path.endswith(b"-info") and (found := _PYTHON.fullmatch(path)):
            add(found[1], "pip", found[2])
        elif path.endswith(b".json") and (found := _CONDA.fullmatch(path)):
            add(found[1], "conda", found[2])
    for stanza in dpkg_status.split(b"\n\n"):
        fields = dict(re.findall(rb"^(Package|Status|Version): (.*)$", stanza, re.MULTILINE))
        if fields.get(b"Status", b"").endswith(b" installed"):
            add(fields.get(b"Package", b""), "apt", fields.get(b"Version", b""))
    return {name: ", ".join(sorted(versions[name])) for name in sorted(versions)}
