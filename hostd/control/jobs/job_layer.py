"""The layer with a job's files, which keep their times and belong to the image's user."""

from __future__ import annotations

import asyncio
import os
import stat
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass

from hostd.agent.functions.function_spec import HOME
from hostd.agent.functions.interpreter import NAMES
from hostd.build.placing import account_blobs, owner_ids
from hostd.build.projects import Reports
from hostd.control.apps.registration import mount_points
from hostd.control.jobs.job_program import check_program
from hostd.control.objects.values import Uploads
from hostd.errors import BlobError, Error, NotFoundError
from hostd.fs import CAS, FileSystem, ImageStore, Node
from hostd.fs.image import Described, SourceEntry
from hostd.fs.tree import directory
from hostd.ids import Digest, ImageId
from hostd.jobs.container_spec import PATH_FILE, PATH_FILE_TEXT
from hostd.model.jobs import NewJob, UnchangedFiles
from hostd.runtime.oci.bundle import DEFAULT_PATH
from hostd.shared.project_inputs import sent_form
from hostd.store import Store

_MTIME_NS_MAX = (2**32 - 1) * 10**9


@dataclass(frozen=True)
class JobLayers:
    """Builds the image layers that hold a job's source files."""

    cas: CAS
    images: ImageStore
    fs: FileSystem
    uploads: Uploads
    store: Store

    async def job_layers(self, image: ImageId, job: NewJob, owner: str) -> tuple[ImageId, ...]:
        """The layers of a job's root, top first.

        A file that the image's build has changed or deleted is left out.

        Raises:
            NotFoundError: a file was not uploaded, or an unchanged one is not at hand.
        """
        await self.fs.prepare_image(image)
        if self.images.manifest(image).config.user:
            for blob in account_blobs(await asyncio.to_thread(self.images.tree, image)):
                await self.fs.have_blob(blob)
        tree = await asyncio.to_thread(self.images.tree, image)
        replaced = await Reports(self.images, self.fs).replaced_in(tree)
        source = [e for e in job.source if replaced.get(e.path) != sent_form(e.digest, e.target)]
        earlier = None
        unchanged: list[tuple[str, Node]] = []
        if job.unchanged is not None:
            earlier = await self._earlier_layer(image, job.directory, job.unchanged, owner)
            unchanged, paths = await asyncio.to_thread(
                self._directories_with, job.unchanged, earlier, image, replaced
            )
            if lost := await self.uploads.nowhere(paths, "hash"):
                raise _not_at_hand(
                    job.unchanged, f"the lab lacks the content of {paths[min(lost)]}"
                )

        def make(entries: list[SourceEntry], described: Described) -> ImageId:
            own = self._own_entries(image, job)
            paths = (path for path, *_ in own + entries)
            nodes = list(zip(paths, self._nodes(image, job, own + entries, described), strict=True))
            return self.images.save_source(unchanged + nodes, base=image, earlier=earlier)

        return await self.uploads.with_entries(source, make), image

    async def check_program(self, image: ImageId, job: NewJob) -> None:
        """Raise NotFoundError if it is certain that a job will not find its command's program."""
        config = self.images.manifest(image).config
        tree = await asyncio.to_thread(self.images.tree_on_demand, image)
        await asyncio.to_thread(check_program, tree, config.env, job)

    async def _earlier_layer(
        self, image: ImageId, workdir: str, files: UnchangedFiles, owner: str
    ) -> ImageId:
        """Return the layer that has the unchanged files. Nobody may name another's job."""
        layer, row = ImageId(files.code_id), await self.store.jobs.get(files.job_id)
        found = row and (row.owner, (*row.layers[:1], *row.layers[-1:]), row.program.directory)
        if found != (owner, (layer, image), workdir):
            raise _not_at_hand(files, "you have no job with that code, image and directory")
        return layer

    def _directories_with(
        self, files: UnchangedFiles, layer: ImageId, image: ImageId, replaced: Collection[str]
    ) -> tuple[list[tuple[str, Node]], dict[Digest, str]]:
        """Return implicit directories that hold the unchanged files, each before those inside it.

        The second result has their blobs, each with the path of a file.
        """
        try:
            tree, below = self.images.tree(layer), self.images.tree_on_demand(image)
        except (NotFoundError, BlobError) as error:
            raise _not_at_hand(files, error.text) from error
        found: dict[bytes, Node] = {}
        paths: dict[Digest, str] = {}
        for path, names in files.names.items():
            real = below.resolve(os.fsencode(path))
            parent = None if real == b"/" else tree.lookup(real)
            there = {} if parent is None else parent.children
            taken = found.setdefault(real, directory(implicit=True)).children
            for name in names:
                node = there.get(key := name.encode())
                if node is None and f"{path}/{name}" in replaced:
                    continue  # The earlier job has left it out too.
                if node is None or not stat.S_ISREG(node.mode):
                    raise _not_at_hand(files, f"it has no file {path}/{name:.255}")
                if node.digest is not None:
                    paths[node.digest] = f"{path}/{name}"
                taken[key] = node
        filled = sorted(real for real in found if found[real].children)
        return [(os.fsdecode(real), found[real]) for real in filled], paths

    def _own_entries(self, image: ImageId, job: NewJob) -> list[SourceEntry]:
        """Return what hostd adds to the files of every job."""
        entries = mount_points(self.cas)
        if self._owner_of_files(image)[0]:
            entries.insert(0, (HOME, None, 0o755, "dir", None))  # A job without files works there.
        if (packages := self._site_packages(image, job.env)) is not None:
            content = self.cas.put_bytes(PATH_FILE_TEXT)
            entries.append((f"{packages}/{PATH_FILE}", content, 0o644, "file", None))
        return entries

    def _nodes(
        self, image: ImageId, job: NewJob, entries: list[SourceEntry], described: Described
    ) -> list[Node]:
        uid, gid = self._owner_of_files(image)
        own = f"{HOME}/", f"{job.directory}/"

        def attributes(path: str) -> dict[str, int]:
            found = {"uid": uid, "gid": gid} if (uid or gid) and f"{path}/".startswith(own) else {}
            if (time_ns := job.times_ns.get(path)) is not None:
                found["mtime_ns"] = min(max(time_ns, 0), _MTIME_NS_MAX)
            return found

        return [self.images.source_node(each, described, **attributes(each[0])) for each in entries]

    def _site_packages(self, image: ImageId, env: Mapping[str, str]) -> str | None:
        """That of the first Python on the job's PATH."""
        tree = self.images.tree_on_demand(image)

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
            return (
                owner_ids(self.images.tree_on_demand(image), user, self.images) if user else (0, 0)
            )
        except Error:
            return 0, 0


def _not_at_hand(files: UnchangedFiles, why: str) -> NotFoundError:
    return NotFoundError(
        f"the unchanged files cannot be taken from job {files.job_id}: {why}",
        hint="upload them, and list them in source",
    )
