"""Reads the CUDA of images for the scheduler, and checks the lab's drivers for ``doctor``."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from hostd.control.gpus.image_cuda import find_build
from hostd.errors import Error
from hostd.fs import FileSystem, ImageStore
from hostd.fs.versions.view import View
from hostd.ids import Digest, ImageId
from hostd.log import get_logger
from hostd.model import DoctorCheck
from hostd.scheduler.cuda_fit import card_of
from hostd.scheduler.loop import Allocator
from hostd.scheduler.request import AllocationRequest, Software
from hostd.shared import cuda

log = get_logger(__name__)

READ_TIMEOUT_S = 20.0
"""An index may have to come from another host. After this time, the work is placed without it."""


class CUDAReader:
    """Tells the allocator which CUDA the images of its requests need."""

    def __init__(self, allocator: Allocator, images: ImageStore, fs: FileSystem) -> None:
        self._allocator = allocator
        self._images = images
        self._fs = fs
        self._unread: set[Software] = set()
        self._has_unread = asyncio.Event()
        allocator.cuda_fit.on_unread = self._ask

    async def run(self) -> None:
        """Read the images for which requests wait, until cancelled."""
        while True:
            self._has_unread.clear()
            async with asyncio.TaskGroup() as tasks:
                for each in tuple(self._unread):
                    tasks.create_task(self._read(each))
            await self._has_unread.wait()

    async def notes(self, request: AllocationRequest) -> list[str]:
        """Return what the owner of a new or changed job should know about its image's CUDA."""
        if not (request.demand.gpu and request.image):
            return []
        if self._allocator.cuda_fit.builds.get(request.software) is None:
            await self._read(request.software)  # An earlier attempt may have failed.
        return self._allocator.cuda_notes(request)

    def _ask(self, software: Software) -> None:
        self._unread.add(software)
        self._has_unread.set()

    async def _read(self, software: Software) -> None:
        build = None
        try:
            async with asyncio.timeout(READ_TIMEOUT_S):
                for each in software.layers:
                    await self._fs.have_index(ImageId(each))
                build = await asyncio.to_thread(self._find, software, asyncio.get_running_loop())
        except (Error, OSError) as error:
            log.warning("the CUDA of an image is not known", image=software.layers, why=repr(error))
        self._unread.discard(software)
        self._allocator.set_cuda_build(software, build)

    def _find(self, software: Software, loop: asyncio.AbstractEventLoop) -> cuda.Build | None:
        def read_blob(digest: Digest) -> bytes:
            fetch = asyncio.run_coroutine_threadsafe(self._fs.have_blob(digest), loop)
            try:
                fetch.result(READ_TIMEOUT_S / 4)
                return self._images.cas.read(digest)
            except (Error, OSError) as error:  # The index alone tells most.
                fetch.cancel()
                log.warning("a file about an image's CUDA is not read", why=repr(error))
                return b""

        images, layers = self._images, [ImageId(each) for each in software.layers]
        views = [View(images.open_index(images.base_of(e)), images.patches_of(e)) for e in layers]
        env = dict(images.manifest(layers[-1]).config.env)
        env |= {"PATH": software.path} if software.path else {}
        return find_build([each.tree for each in views], env, read_blob)


def driver_findings(allocator: Allocator) -> Iterator[DoctorCheck]:
    """Yield a finding for each host and model, which warns if the default packages cannot run."""
    for account in allocator.ledger.accounts.values():
        for card in dict.fromkeys(map(card_of, account.host.capacity.gpus)):
            found = f"{account.host.name}: {card.model}, {card.in_words()}"
            why, fix = cuda.trouble_with_defaults(card)
            yield DoctorCheck(
                id="cuda", status="warn" if why else "ok", found=found, why=why, fix=fix
            )
