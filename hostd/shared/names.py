"""Reads the names of jobs and schedules, which everybody sees: a name means mine first.

The daemon and the client both use this module, so it must run on Python 3.9.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeVar

T = TypeVar("T")

ROOT_NAMES = ("root", "api-token")
"""The owners of work that a host's administrator starts, on its socket or with its own token."""


def is_same_person(name: str, other: str) -> bool:
    """Return whether two owners are one person. A host's administrator has two names."""
    return name == other or (name in ROOT_NAMES and other in ROOT_NAMES)


class Meaning(NamedTuple):
    """One way to read what a person has typed."""

    name: str
    owner: str | None
    """None stands for any owner."""


def meanings(ref: str, who: str) -> list[Meaning]:
    """Return what a name may mean to a person. The first meaning that finds anything counts."""
    found = [Meaning(ref, who)] if who else []
    # The whole text comes before OWNER/NAME, so that an image such as nvidia/cuda keeps its name.
    found.append(Meaning(ref, None))
    owner, _, name = ref.rpartition("/")
    if owner and name:
        found.append(Meaning(name, owner))
    return found


def meant_among(
    candidates: Sequence[T], ref: str, who: str, name_and_owner: Callable[[T], tuple[str, str]]
) -> list[T]:
    """Return those of the candidates that a name means to a person, in their order."""
    labelled = [(each, *name_and_owner(each)) for each in candidates]
    for meaning in meanings(ref, who):
        found = [
            each
            for each, name, owner in labelled
            if name == meaning.name and meaning.owner in (None, owner)
        ]
        if found:
            return found
    return []


def is_colleagues(ref: str, who: str, *, name: str, owner: str) -> bool:
    """Return whether a bare name has led to something of another person.

    A name may be followed by the index of a task, as in ``sweep_3``.
    """
    return name in (ref, ref.rpartition("_")[0]) and bool(owner) and not is_same_person(owner, who)


def owner_note(kind: str, name: str, owner: str) -> str:
    """Return the line which says that a bare name has led to something of another person."""
    return f"you have no {kind} {name}, so this is {owner}'s ({owner}/{name})"
