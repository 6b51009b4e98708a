"""Keeps the runner's bytecode for images whose Python this host does not have.

Without it, each cold start of such an image would compile the runner and the SDK. After the first
start, a container of the bare image compiles them. It has no user's code, variables or network.
Only containers of that same image get the result, and they run whatever the image wants anyway.
The daemon never opens the result.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import os
import shutil
from pathlib import Path
from typing import TYPE_CHECKING, Final

from hostd.errors import ContainerStartError, Error
from hostd.ids import ImageId, new_id
from hostd.log import get_logger
from hostd.runtime import syscalls
from hostd.runtime.finishing import finish
from hostd.runtime.oci import rootfs
from hostd.runtime.spec import LIB_TARGET, BindMount, ContainerSpec

if TYPE_CHECKING:
    from hostd.fs import ImageStore
    from hostd.runtime.allocation import Allocations

log = get_logger(__name__)

FILE: Final = "bytecode"
"""``runner/boot.py`` looks for this name in its container's io directory."""
IMAGES_MAX: Final = 16
"""Each takes about 3 MB of the run directory, which is in memory. The least recently used goes."""
OUTPUT_BYTES_MAX: Final = 12 << 20
MEMORY_BYTES: Final = 256 << 20
TIMEOUT_S: Final = 120.0
"""Compiling takes about two seconds of a core, and gives way to people's work."""


class ImageBytecode:
    """The bytecode of one daemon's staged directory, for each image that lacks it."""

    def __init__(self, allocations: Allocations, images: ImageStore, *, lib: Path) -> None:
        self._allocations = allocations
        self._images = images
        self._lib = lib
        self._directory = lib.with_name("image-bytecode")
        self._loop: asyncio.AbstractEventLoop | None = None
        self._requests = asyncio.Queue[tuple[ImageId, str]](IMAGES_MAX)

    def give(self, image: ImageId, python: str, *, root: Path, io: Path) -> None:
        """Put an image's bytecode into a container's io directory, or request it. Blocks."""
        if self._loop is None or self._is_staged(root, python):
            return
        try:
            os.link(self._directory / image, io / FILE)
            os.utime(io / FILE)
        except FileExistsError:
            pass  # The container is prepared again after a fork has failed.
        except FileNotFoundError:
            self._loop.call_soon_threadsafe(self._request, image, python)

    async def run(self) -> None:
        """Compile for one image after the other, until cancelled."""
        # An earlier daemon may have been of another version.
        shutil.rmtree(self._directory, ignore_errors=True)
        self._loop = asyncio.get_running_loop()
        while True:
            image, python = await self._requests.get()
            if (self._directory / image).exists():
                continue
            try:
                # The empty file stays after a failure, so that each start does not try again.
                await asyncio.to_thread(self._keep, image, b"")
                await asyncio.to_thread(self._keep, image, await self._compile(image, python))
            except (Error, OSError, ValueError) as error:
                log.info("an image gets no bytecode of the runner", image=image, why=repr(error))

    def _request(self, image: ImageId, python: str) -> None:
        with contextlib.suppress(asyncio.QueueFull):  # The image's next start asks again.
            self._requests.put_nowait((image, python))

    def _is_staged(self, root: Path, python: str) -> bool:
        """Return whether the interpreter's name, such as python3.11, is that of staged bytecode."""
        with rootfs.opened(root) as root_fd:
            try:
                descriptor = syscalls.open_in_root(root_fd, python, os.O_PATH)
            except OSError:
                return True  # The user's files hide it, and the start will say so.
        try:
            name = Path(f"/proc/self/fd/{descriptor}").readlink().name
        finally:
            os.close(descriptor)
        version = name.removeprefix("python").replace(".", "")
        return os.path.exists(self._lib / f"hostd/runner/__pycache__/serve.cpython-{version}.pyc")

    async def _compile(self, image: ImageId, python: str) -> bytes:
        stack = contextlib.AsyncExitStack()
        try:
            return await self._compile_in_container(image, python, stack)
        finally:
            # A daemon that stops during the clean-up must not leave the root mounted.
            await finish(asyncio.create_task(stack.aclose()))  # noqa: TID251 - awaited to its end

    async def _compile_in_container(
        self, image: ImageId, python: str, stack: contextlib.AsyncExitStack
    ) -> bytes:
        fs, name, output = self._allocations.fs, new_id("ct"), _Output()
        manifest = await asyncio.to_thread(self._images.manifest, image)
        async with asyncio.timeout(TIMEOUT_S):
            root = await fs.mount_rootfs(name, [image])
            stack.push_async_callback(fs.unmount_rootfs, root)
            spec = ContainerSpec(
                id=name,
                rootfs=root.path,
                args=[python, "-IBS", f"{LIB_TARGET}/hostd/runner/image_bytecode.py", LIB_TARGET],
                env=manifest.config.env,
                mounts=[BindMount(source=self._lib, target=LIB_TARGET)],
                cpu=0.1,
                cpu_limit=1,
                memory_limit_bytes=MEMORY_BYTES,
                network="none",
            )
            container = await self._allocations.runtime.create(spec, output)
            stack.push_async_callback(container.delete)
            await container.start()
            ended = await container.wait()
        if ended.status != 0 or len(output.text) >= OUTPUT_BYTES_MAX:
            raise ContainerStartError(f"its Python {ended.describe()}, or printed too much")
        return base64.b64decode(output.text, validate=True)

    def _keep(self, image: ImageId, content: bytes) -> None:
        self._directory.mkdir(0o700, exist_ok=True)
        unfinished = self._directory / "unfinished"
        unfinished.write_bytes(content)
        unfinished.chmod(0o644)
        unfinished.rename(self._directory / image)
        for path in sorted(self._directory.iterdir(), key=os.path.getmtime)[:-IMAGES_MAX]:
            path.unlink()


class _Output:
    """Collects a container's standard output, up to its limit."""

    def __init__(self) -> None:
        self.text = bytearray()

    def line(self, stream: str, text: bytes, at_us: int) -> None:
        if stream == "stdout" and len(self.text) < OUTPUT_BYTES_MAX:
            self.text += text
