"""Which work is kept off rented machines, because it would bring secrets or a home there. Pure.

Whoever is root on such a machine can read all that its containers get. So it gets these things only
if their owner has named it as the work's host. Instances of the lab's own pools need no word.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from hostd.model import BucketMount, Mount
from hostd.store.sealing import PREFIX as SEALED

OWN: Final = ""
"""Stands for a secret that is no stored object: sealed variables, or an identity token."""


class Resumed(NamedTuple):
    """The tasks of a job that wait for a further attempt, and so may have saved homes."""

    job_id: str
    positions: frozenset[int]
    attempts: int
    """All that they have had, so that an answer about their earlier files is not used again."""


class PrivateData(NamedTuple):
    """What a piece of work would bring to its host, and where its owner allows that."""

    sender: str
    """The user whose word counts: the owner of the work, or of a function's app."""
    hosts: tuple[str, ...]
    """The hosts that this user has named."""
    secrets: tuple[str, ...] = ()
    """The ids of stored secrets, and ``OWN`` for the others."""
    has_workspace: bool = False
    resumed: Resumed | None = None

    @property
    def needs_reading(self) -> bool:
        """Whether only the state can tell if it may go: whose secrets it has, or what it saved."""
        if self.hosts:
            return any(each != OWN for each in self.secrets)
        return self.resumed is not None and not (self.secrets or self.has_workspace)


class Withheld(NamedTuple):
    """Why rented machines do not get a piece of work."""

    what: str
    """What it would bring there, such as "secrets"."""
    is_senders: bool = True
    """Its owner can allow it by naming the machine."""
    but_on: str = ""
    """The id of a machine that has this data already, and so may run the work."""


UNREAD: Final = Withheld("")
"""The leader has yet to read what the work would bring."""
WORKSPACE: Final = "a workspace's home"
SAVED_HOME: Final = "the home that an earlier attempt has saved"


def secrets_in(
    secrets: Iterable[str], mounts: Iterable[Mount], *, has_identity: bool = False
) -> tuple[str, ...]:
    """Return the value of ``PrivateData.secrets`` for a container."""
    buckets = [each for each in mounts if isinstance(each, BucketMount)]
    named = (*secrets, *(each.secret for each in buckets if each.secret is not None))
    found = {OWN if each.startswith(SEALED) else each for each in named}
    if has_identity or any(each.role_arn for each in buckets):
        found.add(OWN)
    return tuple(sorted(found))


def with_secrets(sender: str, hosts: Sequence[str], secrets: tuple[str, ...]) -> PrivateData | None:
    """Describe work that has no home, or return None if it has no secrets either."""
    return PrivateData(sender, tuple(hosts), secrets) if secrets else None


def without_word(data: PrivateData) -> Withheld | None:
    """Return what stays in the lab because its owner has named no host."""
    if data.hosts or not (data.has_workspace or data.secrets):
        return None
    parts = ["secrets"] * bool(data.secrets) + [WORKSPACE] * data.has_workspace
    return Withheld(" and ".join(parts))


def reason(withheld: Withheld, machine: str) -> str:
    """Say why a machine does not get the work. Everybody sees this, so it names no secret."""
    if withheld == UNREAD:
        return f"hostd is checking whether it may go to the rented machine {machine}"
    return f"it would bring {withheld.what} to the rented machine {machine}"


def remedy(withheld: Withheld, machine: str, kind: str, job_id: str = "") -> str:
    """Say how the owner of some work allows it. ``job_id`` is that of a job which is queued."""
    if withheld == UNREAD:
        return ""
    if not withheld.is_senders:
        return "only a secret's owner can send it there, so use a secret of your own"
    how = f'hosts=["{machine}"]' if kind in ("function", "sandbox") else f"--host {machine}"
    command = f"hostctl job update {job_id} " if job_id else ""
    return f"its owner allows that by naming the machine: {command}{how}"
