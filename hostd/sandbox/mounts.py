"""What is mounted into one sandbox from the host's side: volumes, and images while it runs."""

from __future__ import annotations

import asyncio
import contextlib
import posixpath
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath

from hostd.errors import (
    ContainerStartError,
    InvalidError,
    NotFoundError,
    ResourceExhaustedError,
)
from hostd.fs import FileSystem, RootFS
from hostd.ids import ImageId, new_id
from hostd.model import Mount, VolumeMount
from hostd.runtime import Container
from hostd.runtime.attachments import Attachments
from hostd.runtime.oci import rootfs
from hostd.runtime.oci.bundle import INIT_TARGET
from hostd.runtime.volumes import live_mount
from hostd.runtime.volumes.live_mount import LiveMount

IMAGES_MAX = 32
"""Mounted in one sandbox at a time; each is an overlay."""
_RESERVED = (*rootfs.PSEUDO_DIRECTORIES, "/etc/hosts", "/etc/resolv.conf", INIT_TARGET)


@dataclass(frozen=True, slots=True)
class Part:
    """A directory of an image with a writable layer."""

    image: ImageId
    root: RootFS
    directory: str = "/"


@dataclass(frozen=True, slots=True)
class KeptPlaces:
    """What the next daemon must know of ``Mounts``."""

    volumes: list[VolumeMount]
    images: dict[str, str]
    """Names of their roots, by path."""


class Mounts:
    """Of one sandbox; one call at a time, and ``close`` after its container's end."""

    def __init__(
        self, fs: FileSystem, own: Part, *, given: Sequence[Mount], is_propagated: bool
    ) -> None:
        self._fs = fs
        self._own = own
        self._given = given
        self._is_propagated = is_propagated
        self._container: Container | None = None
        self._volumes: dict[VolumeMount, LiveMount] = {}
        self._images: dict[str, tuple[Part, LiveMount]] = {}

    def prepare(self) -> set[str]:
        """Before the container is created; blocking. The paths of volumes that need no bind.

        Those behind links, or nested with other mounts, are left to the OCI runtime altogether.
        """
        with _refused("/"):
            live_mount.set_propagation(self._own.root, is_shared=self._is_propagated)
        for mount in self._given:
            others = [each.path for each in self._given if each is not mount]
            if isinstance(mount, VolumeMount) and not _in_the_way(mount.path, others):
                with contextlib.suppress(OSError):
                    self._volumes[mount] = LiveMount(self._own.root, _plain(mount.path))
        return {mount.path for mount in self._volumes if self._is_propagated}

    async def begin(self, container: Container, attachments: Attachments) -> None:
        """After the container is created. The working directory may be a new one in a volume."""
        self._container = container
        root, cwd = self._own.root, container.spec.cwd
        for mount, place in self._volumes.items():
            with _refused(mount.path):
                volume = attachments.volume(container.id, mount.volume_id)
                await volume.show_at(place)
        if self._volumes:
            with rootfs.opened(root.path) as root_fd:
                await asyncio.to_thread(rootfs.make_directory, root_fd, cwd, owner=root.owner_id)

    @property
    def unseen(self) -> list[str]:
        """The paths of the mounts that the OCI runtime makes, which the host's side lacks."""
        shown = {each.path for each in self._volumes}
        return [each.path for each in self._given if each.path not in shown]

    @property
    def kept(self) -> KeptPlaces:
        """For ``adopt``."""
        images = {path: part.root.name for path, (part, _) in self._images.items()}
        return KeptPlaces(list(self._volumes), images)

    async def adopt(self, kept: KeptPlaces, container: Container, attachments: Attachments) -> None:
        """Go on with what an earlier daemon mounted, in place of ``prepare`` and ``begin``."""
        self._container, own = container, self._own.root
        for path, name in kept.images.items():
            if (root := self._fs.adopt_rootfs(name)) is not None:
                with _refused(path):
                    place = await asyncio.to_thread(LiveMount, own, path)
                self._images[path] = Part(root.images[0], root), place
        for mount in kept.volumes:
            with _refused(mount.path):
                self._volumes[mount] = await asyncio.to_thread(
                    LiveMount, own, _plain(mount.path), is_mounted=True
                )
            volume = attachments.volume(container.id, mount.volume_id)
            volume.shown_at(self._volumes[mount])

    async def mount_image(self, path: str, image: ImageId) -> None:
        """Show an image at a path, writable, in place of one that is there.

        Raises:
            InvalidError: the path is nested with another mount, or is no directory.
            ResourceExhaustedError: IMAGES_MAX are mounted.
        """
        path, own = _plain(path), self._own.root
        others = self._images.keys() - {path}
        if taken := _in_the_way(path, [*others, *(each.path for each in self._given)]):
            raise InvalidError(
                f"an image cannot be mounted at {path}: {taken} is a mount point",
                hint="choose a directory of its own, such as /workspace",
            )
        if len(others) >= IMAGES_MAX:
            raise ResourceExhaustedError(f"sandbox {own.name} has {IMAGES_MAX} images mounted")
        name = f"{own.name}-{new_id('im')}"
        async with contextlib.AsyncExitStack() as undo:
            root = await self._fs.mount_rootfs(
                name, [image], is_shifted=own.first_id > 0, owner=own.owner
            )
            undo.push_async_callback(self._fs.unmount_rootfs, root)
            if path in self._images:
                await self.unmount_image(path)
            with _refused(path):
                place = await asyncio.to_thread(LiveMount, own, path)
                undo.callback(place.close)
                await asyncio.to_thread(place.mount, root.path, root.path, read_only=False)
                await self._change_inside(root, path, "add")
            self._images[path] = Part(image, root), place
            undo.pop_all()

    async def unmount_image(self, path: str) -> None:
        """Take an image away, with what was written to it; NotFoundError."""
        if _plain(path) not in self._images:
            raise NotFoundError(f"no image is mounted at {path}")
        path = _plain(path)
        with _refused(path):
            await self._change_inside(self._own.root, path, "remove")
        part, place = self._images.pop(path)
        await asyncio.to_thread(place.close)
        await self._fs.unmount_rootfs(part.root)

    async def _change_inside(self, source: RootFS, path: str, how: str) -> None:
        container = self._container
        if container is not None and container.is_running and not self._is_propagated:
            await asyncio.to_thread(
                live_mount.change_inside, container.pid, source.path, target=path, how=how
            )

    def part_at(self, path: str) -> Part:
        """Where the files of a directory are.

        Raises:
            InvalidError: in a volume or the like.
        """
        path = _plain(path)
        for point, (part, _) in self._images.items():
            if _is_below(path, point):
                return Part(part.image, part.root, path.removeprefix(point) or "/")
        for point in (*_RESERVED, *(each.path for each in self._given)):
            if _is_below(path, point):
                raise InvalidError(
                    f"{path} is in the mount {point}, of which there are no snapshots",
                    hint="a volume has versions; or copy the files to another directory",
                )
        return Part(self._own.image, self._own.root, path)

    async def close(self) -> None:
        """Take everything away."""
        for path in tuple(self._images):
            await self.unmount_image(path)
        while self._volumes:
            await asyncio.to_thread(self._volumes.popitem()[1].close)


def _plain(path: str) -> str:
    return posixpath.normpath("/" + path.lstrip("/"))


def _is_below(path: str, directory: str) -> bool:
    return PurePosixPath(_plain(path)).is_relative_to(_plain(directory))


def _in_the_way(path: str, others: Iterable[str]) -> str | None:
    """A mount point that a new one would hide, or be hidden by."""
    if _plain(path) == "/tmp":  # gVisor has a bind there, which follows what is below it only.
        return "/tmp"
    points = (*_RESERVED, *others)
    return next((each for each in points if _is_below(path, each) or _is_below(each, path)), None)


@contextlib.contextmanager
def _refused(path: str) -> Iterator[None]:
    try:
        yield
    except (OSError, ContainerStartError) as error:
        raise InvalidError(
            f"{path} cannot be used as a mount point: {error}",
            hint="choose a directory, or a new one, without symbolic links on the way",
        ) from error
