"""Changes of volumes by clients, and the space that volumes take."""

from __future__ import annotations

import os
from collections.abc import Sequence

from hostd.control.services import Services
from hostd.errors import NotFoundError
from hostd.fs import Node, directory, symlink
from hostd.ids import Digest
from hostd.model import (
    SourceFile,
    VolumeUsage,
)
from hostd.store import ObjectRow


def _nodes(
    services: Services, files: list[SourceFile], blobs: dict[str, Digest], now_ns: int
) -> list[tuple[str, Node]]:
    """In a thread: small files are read into the index."""
    nodes = []
    for file in files:
        if file.kind == "dir":
            node = directory(file.mode, mtime_ns=now_ns)
        elif file.kind == "symlink":
            node = symlink(os.fsencode(file.target or ""), mtime_ns=now_ns)
        elif file.digest not in blobs:
            raise NotFoundError(
                f"file {file.path} ({file.digest}) was not uploaded",
                hint="PUT /api/v1/blobs/{digest} what POST /api/v1/blobs/missing names",
            )
        else:
            node = services.images.file_node(blobs[file.digest], file.mode, mtime_ns=now_ns)
        nodes.append((file.path, node))
    return nodes


async def _usage(
    services: Services, volumes: Sequence[ObjectRow], *, subject: str, name: str
) -> VolumeUsage:
    logical_bytes = 0
    blobs: dict[Digest, int] = {}
    for volume in volumes:
        versions = await services.store.volumes.versions(volume.id)
        logical_bytes += versions[0].size_bytes if versions else 0
        for image in {version.image_id for version in versions}:
            blobs |= await services.volumes.blob_sizes(image)
    return VolumeUsage(
        id=subject,
        name=name,
        logical_bytes=logical_bytes,
        physical_bytes=sum(blobs.values()),
        quota_bytes=(await services.store.volumes.quotas()).get(subject),
    )
