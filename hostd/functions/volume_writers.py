"""Tells the list of volumes' writers what happens to the containers of functions.

``store/files/volume_writers.py`` describes that list. Everything here runs between two awaits.
"""

from __future__ import annotations

from collections.abc import Callable

from hostd.functions.container import Container
from hostd.functions.gangs import Ranks
from hostd.ids import ContainerId, HostId
from hostd.model import VolumeMount
from hostd.store.files.volume_writers import WriterChange, WriterEvent


def writable_volumes(container: Container) -> tuple[str, ...]:
    """Return the ids of the volumes to which a container can write."""
    mounts = container.pool.function.spec.mounts
    return tuple(e.volume_id for e in mounts if isinstance(e, VolumeMount) and not e.read_only)


def places_of(container: Container) -> list[tuple[ContainerId, HostId]]:
    """Return a container's id and host, or those of all ranks if it stands for a gang."""
    if isinstance(container.handle, Ranks):
        return [(each.container_id, each.host_id) for each in container.handle.gang.members]
    return [(container.id, HostId(container.host_id))]


class ListedWriters:
    """Keeps the containers with writable volumes that this leader follows."""

    def __init__(self) -> None:
        self.write: Callable[[WriterChange], None] = lambda _: None
        """Brings a change into the state."""
        self._listed: dict[ContainerId, Container] = {}

    def follow(self, container: Container) -> None:
        """List a container that was launched or adopted."""
        if volume_ids := writable_volumes(container):
            self._listed[container.id] = container
            title = f"function {container.pool.function.spec.name}"
            for container_id, host_id in places_of(container):
                self.write(WriterChange(container_id, "open", host_id, title, volume_ids))

    def container_ids(self) -> set[str]:
        """Return the ids of all listed containers, with the ranks of gangs."""
        return {key for each in self._listed.values() for key, _ in places_of(each)}

    def gone(self, container: Container, *, may_live: bool) -> None:
        """Note the end of a container, or the loss of its host."""
        self._note(container, "lost" if may_live else "ended")
        self._listed.pop(container.id, None)

    def _note(self, container: Container, event: WriterEvent) -> None:
        if container.id in self._listed:
            for container_id, _ in places_of(container):
                self.write(WriterChange(container_id, event))
