"""The layer with a job's files, which keep their times and belong to the image's user."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from hostd.agent.functions.function_spec import HOME
from hostd.agent.functions.interpreter import NAMES
from hostd.build.placing import owner_ids
from hostd.control.apps.registration import Registration
from hostd.control.work.job_program import check_program
from hostd.errors import Error
from hostd.fs import CAS, FileSystem, ImageStore, Node
from hostd.fs.image import SourceEntry
from hostd.ids import ImageId
from hostd.jobs.container_spec import PATH_FILE, PATH_FILE_TEXT
from hostd.model.jobs import NewJob
from hostd.runtime.oci.bundle import DEFAULT_PATH

_MTIME_NS_MAX = (2**32 - 1) * 10**9


@dataclass(frozen=True)
class JobLayers:
    """Builds the image layers that hold a job's source files."""

    cas: CAS
    images: ImageStore
    fs: FileSystem
    registration: Registration

    async def job_layers(self, image: ImageId, job: NewJob) -> tuple[ImageId, ...]:
        """The layers of a job's root, top first.

        Raises:
            NotFoundError: a file was not uploaded.
        """
        await self.fs.prepare_image(image)
        make = partial(self._layer, image, job)
        return await self.registration.source_layer(job.source, make), image

    async def check_program(self, image: ImageId, job: NewJob) -> None:
        """Raise NotFoundError if it is certain that a job will not find its command's program."""
        config = self.images.manifest(image).config
        await asyncio.to_thread(check_program, self.images.tree(image), config.env, job)

    def _layer(self, image: ImageId, job: NewJob, rows: list[SourceEntry]) -> ImageId:
        uid, gid = self._owner_of_files(image)
        if uid:
            rows.insert(0, (HOME, None, 0o755, "dir", None))  # The working directory without files.
        if (packages := self._site_packages(image, job.env)) is not None:
            content = self.cas.put_bytes(PATH_FILE_TEXT)
            rows.append((f"{packages}/{PATH_FILE}", content, 0o644, "file", None))
        own = f"{HOME}/", f"{job.directory}/"

        def attributes(path: str) -> dict[str, int]:
            found = {"uid": uid, "gid": gid} if (uid or gid) and f"{path}/".startswith(own) else {}
            if (time_ns := job.times_ns.get(path)) is not None:
                found["mtime_ns"] = min(max(time_ns, 0), _MTIME_NS_MAX)
            return found

        return self.images.source_index(rows, base=image, attributes=attributes)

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
