"""Shows an image inside a running job of a Unix user, for ``--container-image``.

The image gets a writable layer that lasts as long as the job, and its files appear to be the
user's. The job enters it by itself (``slurm/container.py``), so it gains no rights by that.
"""

from __future__ import annotations

import json
from functools import partial

from hostd.errors import ConflictError, ContainerStartError
from hostd.fs import RootFS
from hostd.fs.ownership import Owner
from hostd.ids import ImageId
from hostd.model.slurm import UnixUser
from hostd.runtime.allocation import Allocation, Allocations
from hostd.runtime.finishing import finish_in_thread
from hostd.runtime.oci import rootfs
from hostd.runtime.spec import ContainerSpec
from hostd.runtime.volumes.live_mount import change_inside
from hostd.slurm import IMAGES

IMAGES_MAX = 16
"""Of one job on one host."""


async def show_image(
    allocations: Allocations, allocation: Allocation, image: ImageId, user: UnixUser, name: str
) -> None:
    """Mount the image at ``IMAGES/<id>`` in the job's container, unless it is there already.

    Args:
        name: of the user, for the image's ``/etc/passwd``.
    """
    async with allocation.adding_root:
        container, own = allocation.container, allocation.root
        if container is None or own is None or not container.is_running:
            raise ConflictError("Job is not running")
        if any(image in each.images for each in allocation.other_roots):
            return
        if len(allocation.other_roots) >= IMAGES_MAX:
            raise ConflictError(f"a job may use {IMAGES_MAX} images at most")
        root = await allocations.fs.mount_rootfs(
            f"{allocation.id}-image{len(allocation.other_roots)}",
            [image],
            owner=Owner(user.uid, user.gid),
        )
        try:
            await finish_in_thread(partial(_furnish, allocations, allocation, root, user, name))
            target = f"{IMAGES}/{image}"
            await finish_in_thread(
                partial(change_inside, container.pid, root.path, target=target, how="add")
            )
            if not container.is_running:
                raise ConflictError("Job is not running")
        except BaseException as error:
            await allocations.fs.unmount_rootfs(root)
            if isinstance(error, OSError):
                raise ContainerStartError(f"image {image} cannot be mounted: {error}") from error
            raise
        allocation.add_root(root)


def _furnish(
    allocations: Allocations, allocation: Allocation, root: RootFS, user: UnixUser, name: str
) -> None:
    """Add the user's name and the GPUs' driver, and list the driver's files for the job to bind."""
    assert allocation.root is not None, allocation.id
    spec = ContainerSpec(id=allocation.id, rootfs=root.path, args=[])
    if allocation.held.gpus:
        spec = allocations.gpus.equip(spec, allocation.held.gpus)
    with rootfs.opened(root.path) as root_fd:
        for mount in spec.mounts:
            rootfs.ensure_mount_point(root_fd, mount.target, directory=mount.source.is_dir())
        line = f"{name}:x:{user.uid}:{user.gid}::/:/bin/sh\n"
        text = rootfs.read_text(root_fd, "/etc/passwd").rstrip("\n") + "\n" + line
        rootfs.place(root_fd, "/etc/passwd", text.lstrip("\n").encode(), owner=user.uid)
    driver = {
        "binds": [(str(mount.source), mount.target) for mount in spec.mounts],
        "libraries": spec.env.get("LD_LIBRARY_PATH", ""),
    }
    with rootfs.opened(allocation.root.path) as root_fd:
        rootfs.make_directory(root_fd, f"{IMAGES}/{root.images[0]}")
        rootfs.place(root_fd, f"{IMAGES}/{root.images[0]}.json", json.dumps(driver).encode())
