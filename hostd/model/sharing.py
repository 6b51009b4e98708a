"""With whom the things of a person are shared, as clients ask for it and are told."""

from __future__ import annotations

from typing import Annotated, Final, Literal, get_args

from msgspec import Meta

from hostd.model.base import Record, Reply

Access = Literal["none", "see", "read", "change", "own"]
"""What somebody may do with a thing. Each level includes those before it.

People share to ``read`` or to ``change``. ``see`` is reading without the files: it covers commands,
logs and results, and calling an app. The lab has it for served models, and for work that was stored
before work became private. ``own`` adds sharing, renaming and deleting.
"""
_RANKS: Final = {access: rank for rank, access in enumerate(get_args(Access))}

LAB: Final = "*"
"""The grantee that stands for every user."""
GROUP_MARK: Final = "@"
"""A grantee that begins with this is a group."""


def covers(access: Access, needed: Access) -> bool:
    """Return whether one level of access includes another."""
    return _RANKS[access] >= _RANKS[needed]


def highest(*levels: Access) -> Access:
    """Return the level that includes all the others."""
    return max(levels, key=_RANKS.__getitem__, default="none")


class Grant(Reply, frozen=True, kw_only=True):
    """One party with whom a thing is shared."""

    grantee: str
    """The name of a user, ``@`` and the name of a group, or ``*`` for the lab."""
    access: Access
    has_variables: bool = False
    """Replays of the job get the values of its variables."""


class SharingChange(Record, frozen=True, kw_only=True):
    """Share a thing, or end that."""

    grantees: Annotated[list[Annotated[str, Meta(max_length=253)]], Meta(max_length=200)] = []
    """Spelled as in ``Grant``. Without any, sharing means the lab, and unsharing means all."""
    access: Literal["none", "read", "change"]
    with_variables: bool = False
    """Replays of the job get the values of its variables."""
    owner: Annotated[str, Meta(min_length=1, max_length=64)] | None = None
    """An operator gives a volume, dict, queue or secret to this user."""


class SharingInfo(Reply, frozen=True, kw_only=True):
    """Whose a thing is, and with whom it is shared."""

    id: str
    kind: str
    name: str
    owner: str
    """A thing without an owner belongs to everybody."""
    environment: str = "main"
    """The environment in which a volume, dict, queue or secret has its name."""
    access: Access
    """What the person who asks may do with it."""
    shared_with: list[Grant]
    notes: list[str] = []
    """In the answer to a change: what its owner should know."""
