"""The layer with a job's files, which keep their times and belong to the image's user."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Container, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from hostd.agent.functions.function_spec import HOME
from hostd.agent.functions.interpreter import NAMES
from hostd.build.placing import owner_ids
from hostd.control.apps.registration import mount_points
from hostd.control.objects.values import Uploads
from hostd.control.work.job_program import check_program
from hostd.errors import Error
from hostd.fs import CAS, FileSystem, ImageStore, Node
from hostd.fs.image import SourceEntry
from hostd.ids import Digest, ImageId
from hostd.jobs.container_spec import PATH_FILE, PATH_FILE_TEXT
from hostd.model import SourceFile
from hostd.model.jobs import NewJob
from hostd.runtime.oci.bundle import DEFAULT_PATH

_MTIME_NS_MAX = (2**32 - 1) * 10**9
REMEMBERED_FILES_MAX = 50_000
"""The files of users' latest submissions that are kept in memory, at about 1 KiB each."""

_Sent = tuple[SourceFile, int | None]
"""A file as a client has described it, with its time."""


class _Made(NamedTuple):
    """A user's latest layer. The next one mostly has the same files."""

    layer: ImageId
    image: ImageId
    directory: str
    nodes: dict[_Sent, Node]
    """The nodes of the layer's regular files."""


@dataclass(frozen=True)
class JobLayers:
    """Builds the image layers that hold a job's source files."""

    cas: CAS
    images: ImageStore
    fs: FileSystem
    uploads: Uploads
    _latest: dict[str, _Made] = field(default_factory=dict, init=False)
    """Each user's latest layer; the user who submitted longest ago comes first."""

    async def job_layers(self, image: ImageId, job: NewJob, owner: str) -> tuple[ImageId, ...]:
        """The layers of a job's root, top first.

        Raises:
            NotFoundError: a file was not uploaded.
        """
        await self.fs.prepare_image(image)
        earlier = self._latest.get(owner)
        if earlier is not None and (earlier.image, earlier.directory) != (image, job.directory):
            earlier = None
        sent = [(file, job.times_ns.get(file.path)) for file in job.source]
        known = await asyncio.to_thread(self._unchanged, sent, earlier, self.fs.whole_blobs())
        fresh = [file for (file, _), node in zip(sent, known, strict=True) if node is None]

        def make(entries: list[SourceEntry]) -> _Made:
            own = self._own_entries(image, job)
            new = iter(self._nodes(image, job, own + entries))
            nodes = [(path, next(new)) for path, *_ in own]
            found = [node or next(new) for node in known]
            nodes += zip((file.path for file in job.source), found, strict=True)
            layer = self.images.save_source(nodes, base=image, earlier=earlier and earlier.layer)
            files = {
                key: node for key, node in zip(sent, found, strict=True) if key[0].kind == "file"
            }
            return _Made(layer, image, job.directory, files)

        made = await self.uploads.with_entries(fresh, make)
        self._remember(owner, made)
        return made.layer, image

    async def check_program(self, image: ImageId, job: NewJob) -> None:
        """Raise NotFoundError if it is certain that a job will not find its command's program."""
        config = self.images.manifest(image).config
        await asyncio.to_thread(check_program, self.images.tree(image), config.env, job)

    def _unchanged(
        self, sent: list[_Sent], earlier: _Made | None, whole: Container[Digest]
    ) -> list[Node | None]:
        """Return for each file its node in the earlier layer, if its content is still here."""
        if earlier is None:
            return [None] * len(sent)

        def is_here(blob: Digest | None) -> bool:
            return blob is None or blob in whole or self.cas.has(blob)

        found = map(earlier.nodes.get, sent)
        return [node if node is not None and is_here(node.digest) else None for node in found]

    def _remember(self, owner: str, made: _Made) -> None:
        if not 0 < len(made.nodes) <= REMEMBERED_FILES_MAX:
            return
        self._latest.pop(owner, None)
        self._latest[owner] = made
        while sum(len(each.nodes) for each in self._latest.values()) > REMEMBERED_FILES_MAX:
            del self._latest[next(iter(self._latest))]

    def _own_entries(self, image: ImageId, job: NewJob) -> list[SourceEntry]:
        """Return what hostd adds to the files of every job."""
        entries = mount_points(self.cas)
        if self._owner_of_files(image)[0]:
            entries.insert(0, (HOME, None, 0o755, "dir", None))  # A job without files works there.
        if (packages := self._site_packages(image, job.env)) is not None:
            content = self.cas.put_bytes(PATH_FILE_TEXT)
            entries.append((f"{packages}/{PATH_FILE}", content, 0o644, "file", None))
        return entries

    def _nodes(self, image: ImageId, job: NewJob, entries: list[SourceEntry]) -> list[Node]:
        uid, gid = self._owner_of_files(image)
        own = f"{HOME}/", f"{job.directory}/"

        def attributes(path: str) -> dict[str, int]:
            found = {"uid": uid, "gid": gid} if (uid or gid) and f"{path}/".startswith(own) else {}
            if (time_ns := job.times_ns.get(path)) is not None:
                found["mtime_ns"] = min(max(time_ns, 0), _MTIME_NS_MAX)
            return found

        return [self.images.source_node(each, **attributes(each[0])) for each in entries]

    def _site_packages(self, image: ImageId, env: Mapping[str, str]) -> str | None:
        """That of the first Python on the job's PATH."""
        tree = self.images.tree(image)

        def find(path: str) -> Node | None:
            with suppress(Error):  # Links in a circle.
                return tree.lookup(tree.resolve(os.fsencode(path)))
            return None

        path = {**self.images.manifest(image).config.env, **env}.get("PATH") or DEFAULT_PATH
        programs = (os.path.join("/", each, name) for name in NAMES for each in path.split(":"))
        lib = os.path.normpath(f"{next(filter(find, programs), '/bin/python3')}/../../lib")
        names = sorted(map(os.fsdecode, node.children) if (node := find(lib)) else (), reverse=True)
        places = (
            f"{lib}/{name}/{kind}-packages"
            for name in names
            if name.startswith("python3")
            for kind in ("site", "dist")
        )
        return next((each for each in places if (node := find(each)) and node.is_dir), None)

    def _owner_of_files(self, image: ImageId) -> tuple[int, int]:
        """The ids of the image's user. Root's if it has no such user: the start says so."""
        user = self.images.manifest(image).config.user
        try:
            return owner_ids(self.images.tree(image), user, self.images) if user else (0, 0)
        except Error:
            return 0, 0
