"""Gives a finished image its owner and its name, and finds the image that a name means."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from hostd.errors import NotFoundError, PermissionDeniedError
from hostd.ids import ImageId
from hostd.shared.names import is_same_person
from hostd.store import ImageRow, NameImage, Store
from hostd.store.access import rule
from hostd.store.access.grants import image_subject
from hostd.store.access.image_owners import ImageName, NameOwnImage, OwnImage
from hostd.store.access.rule import Thing


@dataclass(frozen=True, slots=True)
class Claim:
    """What one person wants of the image that a build or an import ends in."""

    owner: str
    names: Sequence[str] = ()


async def record_claim(store: Store, image: ImageId, claim: Claim, now_us: int) -> None:
    """Record the owner and the names. Raises NotFoundError if the image to name is gone."""
    owner = claim.owner
    if owner and not await may_use_image(store, image, owner):  # A colleague has made it first.
        await store.propose(OwnImage(at_us=now_us, image_id=image, owner=owner))
    for name in claim.names:
        if owner:
            await store.propose(NameOwnImage(at_us=now_us, name=name, image_id=image, owner=owner))
        else:
            await store.propose(NameImage(at_us=now_us, name=name, image_id=image))


def thing_of(image_id: str, makers: Sequence[str], name: str = "") -> Thing:
    """Describe an image. People whose builds have given the same image own it together."""
    first, *others = makers or [""]
    subjects = tuple(image_subject(image_id, each) for each in (*makers, ""))
    return Thing("image", image_id, name, first, subjects=subjects, co_owners=tuple(others))


async def image_thing(store: Store, image_id: str, name: str = "") -> Thing:
    """Describe an image with the makers that the state records."""
    return thing_of(image_id, await store.image_owners.makers_of(image_id), name)


async def may_use_image(store: Store, image_id: str, who: str) -> bool:
    """Return whether an image is a person's own, or is shared with them."""
    return rule.access_of(store, await image_thing(store, image_id), [who]) != "none"


def is_name_shared(store: Store, given: ImageName, who: str) -> bool:
    """Return whether the person who has named an image shares it with another one."""
    subject = image_subject(given.image_id, given.owner)
    return not store.policy.ownership or store.grants.access(subject, who) != "none"


async def find_image(
    store: Store, ref: str, who: str, spellings: Sequence[str] = ()
) -> ImageRow | None:
    """Return the image that an id or a name means to a person. This checks no rights.

    A name means the person's own image, then everybody's, then the shared one that has got the name
    last, and then ``OWNER/NAME``. So an image such as ``nvidia/cuda`` keeps its name.

    Args:
        spellings: other forms of the name, under which a registry's image may be here.
    """
    if _is_whole_id(ref):
        return await store.images.find(ref)
    owners = store.image_owners
    named = [each for name in (ref, *spellings) for each in await owners.named(name)]
    candidates: list[str] = [each.image_id for each in named if is_same_person(each.owner, who)]
    candidates += [ref, *spellings]
    candidates += [each.image_id for each in named if is_name_shared(store, each, who)]
    owner, _, name = ref.partition("/")
    if name:
        candidates += [each.image_id for each in await owners.named(name) if each.owner == owner]
    for each in candidates:
        if (row := await store.images.find(each)) is not None:
            return row
    return None


async def private_namesake(store: Store, ref: str, who: str) -> NotFoundError | None:
    """Return the error for a name that only colleagues' private images have, if they have it."""
    named = await store.image_owners.named(ref)
    namesakes = [Thing("image", each.image_id, each.name, each.owner) for each in named]
    return rule.not_shared(namesakes, who, "hostctl build --name makes your own") if named else None


def refuse_shortened_id(ref: str) -> None:
    """Refuse the beginning of an id, with which code in a container could find every image.

    The image of a project has no name, and may have its author's tokens among its variables.
    """
    bare = ref.rpartition("/")[2]
    if re.fullmatch(r"im-[0-9a-z]*", bare) and not _is_whole_id(bare):
        raise PermissionDeniedError(
            f"{ref:.80} is not the whole id of an image, which code in containers must give",
            hint="give the whole id, or a name of the image",
        )


def _is_whole_id(ref: str) -> bool:
    return re.fullmatch(r"im-[0-9a-z]{26}", ref) is not None
