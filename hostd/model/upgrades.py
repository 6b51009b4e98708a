"""The switch of a lab to another release of hostd."""

from __future__ import annotations

import re
from typing import Annotated, Literal

from msgspec import Meta

from hostd.model.base import Record, Reply

Version = Annotated[str, Meta(pattern=r"^[0-9][0-9A-Za-z.+!_]{0,62}$")]


def release_order(version: str) -> tuple[int, ...]:
    """Return the numbers of a version, by which releases are compared."""
    return tuple(int(number) for number in re.findall(r"[0-9]{1,9}", version))


class BundleRef(Record, frozen=True, kw_only=True):
    """A version of hostd that the cluster has as content."""

    version: Version
    digest: Annotated[str, Meta(pattern=r"^blake3:[0-9a-f]{64}$")]


class UpgradePlan(Reply, frozen=True, kw_only=True):
    """What an upgrade would do."""

    version: str
    digest: str
    """Of the bundle."""
    hosts: list[str]
    """Ids of those that run another version and can be reached. They switch together."""
    away: list[str] = []
    """Ids of those that cannot be reached now. They are upgraded when they are back."""
    schema: int = 0
    """The present schema of the state."""
    new_schema: int = 0
    """The schema once all hosts run that version."""


class RollbackCopy(Reply, frozen=True, kw_only=True):
    """A copy of the state from before its schema rose, which the earlier release can restore."""

    path: str
    host_id: str
    schema: int
    made_at_us: int
    kept_until_us: int
    """The content that the copy refers to is kept until then, unless a disk runs short."""
    why_released: str = ""
    """Why that content is not kept any more. This is empty while it is kept."""


class HostUpgrade(Reply, frozen=True, kw_only=True):
    """A host's version, and how far it is with another one."""

    id: str
    name: str
    version: str
    """That runs; empty: the host cannot be reached."""
    state: Literal["", "installing", "installed", "failed"] = ""
    wanted: str = ""
    """The version that ``state`` is about."""
    why: str = ""
    """It failed."""
    rollback_copy: RollbackCopy | None = None
    """The copy from before the last rise of the schema, if it is on this host."""


class HostVersionChange(BundleRef, frozen=True, kw_only=True):
    """The order to switch to an installed version."""

    host_id: str
    """The host whose progress the answer shows. All others switch together with it."""
