"""The one rule of access: a thing is its owner's, until they share it (docs/reference/access.md).

Every kind describes itself as a ``Thing`` (``control/access/things.py``), and these functions
decide for all of them. They read only memory, so they work on any host, and between two awaits.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from hostd.errors import AlreadyExistsError, ConflictError, NotFoundError, PermissionDeniedError
from hostd.model import Role, may
from hostd.model.sharing import LAB, Access, Grant, covers, highest
from hostd.shared.names import is_same_person
from hostd.store import Store

_SHARE_COMMANDS: Final = {
    "volume": "volume",
    "dict": "dict",
    "queue": "queue",
    "secret": "secret",
    "image": "image",
    "app": "app",
    "job": "job",
    "call": "calls",
    "sandbox": "sandbox",
    "snapshot": "sandbox",
}
"""The kinds that can be shared, each with the group of ``hostctl`` that has its ``share``."""
_KNOWN_BY_NAME: Final = ("volume", "dict", "queue", "secret")


class Thing(NamedTuple):
    """Something that a person can own, with all that decides who else may use it."""

    kind: str
    id: str
    name: str
    owner: str
    """A thing without an owner belongs to everybody."""
    environment: str = "main"
    started_at_us: int | None = None
    """When a piece of work began. The lab may see work that is older than the rule."""
    subjects: tuple[str, ...] = ()
    """The subjects whose grants count, if they are not just the id. Sharing writes the first."""
    co_owners: tuple[str, ...] = ()
    managed_by: str = ""
    """Whoever may change this subject may change the thing too, as an app's team may its calls."""

    @property
    def title(self) -> str:
        """How messages name it."""
        if self.kind in _KNOWN_BY_NAME or self.name in ("", self.id):
            return f"{self.kind} {self.name or self.id}"
        return f"{self.kind} {self.name} ({self.id})"

    @property
    def all_subjects(self) -> tuple[str, ...]:
        """The subjects whose grants count."""
        return self.subjects or (self.id,)


def is_earlier_work(store: Store, thing: Thing) -> bool:
    """Return whether the thing is work from the time when the lab could see all work."""
    return thing.started_at_us is not None and thing.started_at_us < store.grants.private_since_us


def _is_open_by_age(store: Store, thing: Thing) -> bool:
    return is_earlier_work(store, thing) and LAB not in store.grants.of(thing.all_subjects[0])


def access_of(
    store: Store, thing: Thing, names: Collection[str], *, with_lab: bool = True
) -> Access:
    """Return the most that any of these people may do with a thing, whatever their roles are.

    Args:
        with_lab: whether it counts that the thing is shared with the whole lab.
    """
    if not thing.owner or not store.policy.ownership:
        if with_lab:
            return "own"
    elif any(is_same_person(name, e) for name in names for e in (thing.owner, *thing.co_owners)):
        return "own"
    grants = store.grants
    levels = [
        grants.access(subject, name, with_lab=with_lab)
        for subject in thing.all_subjects
        for name in names
    ]
    if any(grants.access(thing.managed_by, name, with_lab=with_lab) == "change" for name in names):
        levels.append("change")
    if with_lab and _is_open_by_age(store, thing):
        levels.append("see")
    return highest(*levels)


def has_access(
    store: Store, name: str, role: Role, thing: Thing, needed: Access, *, with_lab: bool = True
) -> bool:
    """Return whether a person with a role may do something with a thing."""
    return may(role, "operator") or covers(
        access_of(store, thing, [name], with_lab=with_lab), needed
    )


def grants_of(store: Store, thing: Thing) -> list[Grant]:
    """Return with whom a thing is shared, each grantee once with the most that they may do."""
    found = {LAB: Grant(grantee=LAB, access="see")} if _is_open_by_age(store, thing) else {}
    for subject in thing.all_subjects:
        for grantee, each in store.grants.of(subject).items():
            if not covers(found[grantee].access if grantee in found else "none", each.access):
                found[grantee] = each
    return sorted(found.values(), key=lambda each: each.grantee)


def share_command(thing: Thing, grantee: str, needed: Access) -> str:
    """Return the command that gives somebody access to a thing, or nothing if no command does."""
    if (group := _SHARE_COMMANDS.get(thing.kind)) is None or needed == "own":
        return ""
    is_named = thing.kind in (*_KNOWN_BY_NAME, "image") and thing.name not in ("", thing.id)
    name = thing.name.removeprefix(f"{thing.owner}/")
    words = ["hostctl", group, "share", name if is_named else thing.id]
    words += ["--env", thing.environment] if is_named and thing.environment != "main" else []
    words += ["--with", grantee] if grantee else []
    words += ["--change"] if needed == "change" else []
    return shlex.join(words)


def refusal(store: Store, thing: Thing, who: str, needed: Access) -> PermissionDeniedError:
    """Return the error for somebody who lacks access. It names the owner, and how they share."""
    text = f"{thing.title} belongs to {thing.owner}"
    if not (command := share_command(thing, who, needed)):
        return PermissionDeniedError(text, hint=f"only {thing.owner} and operators may do this")
    hint = f"{thing.owner} can share it: {command}"
    access = access_of(store, thing, [who])
    if access == "none":
        text += " and is private"
    elif needed == "change":
        text += ", and is shared only for reading"
    if thing.kind == "volume" and access == "read":
        hint += f"; or mount it read-only: --volume {thing.name}:PATH:ro, or volume.read_only()"
    return PermissionDeniedError(text, hint=hint)


def allows(store: Store, thing: Thing, who: str, needed: Access) -> bool:
    """Return whether a thing is a person's own, or is shared far enough with them."""
    return covers(access_of(store, thing, [who]), needed)


def check(store: Store, thing: Thing, who: str, needed: Access) -> None:
    """Raise the ``refusal`` unless the rule ``allows`` it."""
    if not allows(store, thing, who, needed):
        raise refusal(store, thing, who, needed)


def meant_thing(store: Store, ref: str, who: str, namesakes: Sequence[Thing]) -> Thing | None:
    """Return what ``NAME`` or ``OWNER/NAME`` means: one's own, and then one that is shared.

    A bare name never leads to a colleague's private thing, not even for an operator, who may run
    the same script as that colleague.

    Raises:
        ConflictError: several people have shared a thing of this name with the person.
    """
    owner, _, name = ref.rpartition("/")
    if own := [each for each in namesakes if is_same_person(each.owner, owner or who)]:
        return min(own, key=lambda each: each.owner != (owner or who))
    shared = [each for each in namesakes if not owner and access_of(store, each, [who]) != "none"]
    if len(shared) > 1:
        choices = " or ".join(f"{each.owner}/{name}" for each in shared if each.owner)
        raise ConflictError(
            f"{len(shared)} {shared[0].kind}s with the name {name} are shared with you",
            hint=f"name one of them: {choices}",
        )
    return shared[0] if shared else None


def not_shared(namesakes: Sequence[Thing], who: str, makes_own: str) -> NotFoundError:
    """Return the error for a name that only private things of colleagues have.

    It says "not found", so that a program which then makes its own works for a second person too.
    """
    first = namesakes[0]
    others = f", like {len(namesakes) - 1} more of that name" if len(namesakes) > 1 else ""
    return NotFoundError(
        f"you have no {first.kind} {first.name}; {first.owner}/{first.name} belongs to"
        f" {first.owner} and is private{others}",
        hint=f"{first.owner} can share it: {share_command(first, who, 'read')}; {makes_own}",
    )


def taken_in_lab(other: Thing) -> AlreadyExistsError:
    """Return the error for sharing a second thing of one name with the whole lab."""
    return AlreadyExistsError(
        f"{other.title} exists already: it belongs to {other.owner or 'everybody'}, and is shared"
        " with the lab",
        hint="only one of a name can be: give yours another name, or share it --with some people",
    )
