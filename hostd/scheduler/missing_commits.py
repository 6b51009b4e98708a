"""Decides which requests wait for the commits that their volumes lack. Pure."""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from hostd.scheduler.request import AllocationRequest, Tier


class MissingCommit(NamedTuple):
    """The last files of one writer in one volume."""

    container_id: str
    sentence: str
    is_silent: bool = False
    """The writer's host does not answer."""
    is_stopping: bool = False
    """The writer is in its grace period."""


@dataclass(frozen=True)
class MissingCommits:
    """All that the leader knows of (``control/storage/missing_commits.py``)."""

    by_volume: Mapping[str, Sequence[MissingCommit]] = field(default_factory=dict)
    stranded_jobs: frozenset[str] = frozenset()
    """These jobs have writers on silent hosts, and wait for no such host. An attempt there is given
    up only when its replacement starts, so they would wait for themselves or for each other."""

    def has_writer(self, container_id: str) -> bool:
        """Return whether a container is among the writers."""
        return any(e.container_id == container_id for own in self.by_volume.values() for e in own)

    def why_waiting(self, request: AllocationRequest, running: Container[str]) -> str:
        """Return why a request must wait, or nothing.

        Args:
            running: the containers that hold allocations.
        """
        for volume_id in request.volume_ids if self.by_volume else ():
            for commit in self.by_volume.get(volume_id, ()):
                if commit.is_silent and request.id.partition("_")[0] in self.stranded_jobs:
                    continue
                # An heir would lose the room that its victims leave. Its host waits in its place.
                if commit.is_stopping and (
                    volume_id not in request.written_ids
                    or commit.container_id not in running
                    or request.tier is Tier.HEIR
                ):
                    continue
                return commit.sentence
        return ""
