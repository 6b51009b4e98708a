"""Gives a finished image its owner and its name, and finds the image that a name means."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from hostd.errors import PermissionDeniedError
from hostd.ids import ImageId
from hostd.shared.names import meanings
from hostd.store import ImageRow, NameImage, Store
from hostd.store.access.image_owners import NameOwnImage, OwnImage


@dataclass(frozen=True, slots=True)
class Claim:
    """What one person wants of the image that a build or an import ends in."""

    owner: str
    since_us: int
    """When the work began. An older image has been made by somebody else."""
    names: Sequence[str] = ()
    is_maker: bool = True
    """It is false for a request that only finds or pulls an image."""
    is_unlisted: bool = False


async def record_claim(store: Store, image: ImageId, claim: Claim, now_us: int) -> None:
    """Record the owner and the names. Raises NotFoundError if the image to name is gone."""
    owner = claim.owner
    if owner and claim.is_maker and await _changes_owners(store, image, claim):
        await store.propose(
            OwnImage(at_us=now_us, image_id=image, owner=owner, is_unlisted=claim.is_unlisted)
        )
    for name in claim.names:
        if owner and "/" not in name:
            await store.propose(NameOwnImage(at_us=now_us, name=name, image_id=image, owner=owner))
        else:
            await store.propose(NameImage(at_us=now_us, name=name, image_id=image))


async def _changes_owners(store: Store, image: ImageId, claim: Claim) -> bool:
    makers = (await store.image_owners.makers(image)).get(image, {})
    if claim.owner in makers:
        return makers[claim.owner] and not claim.is_unlisted
    if makers:  # Whoever gets an unlisted image from the cache must find it in their own list.
        return all(makers.values())
    row = await store.images.find(image)
    return row is not None and row.created_at_us >= claim.since_us


async def find_image(
    store: Store, ref: str, who: str, spellings: Sequence[str] = ()
) -> ImageRow | None:
    """Return the image that an id or a name means to a person.

    Args:
        spellings: other forms of the name, under which a registry's image may be here.
    """
    for name, owner in meanings(ref, "" if _is_whole_id(ref) else who):
        if owner is None:
            candidates = [name, *spellings]
        else:
            image = await store.image_owners.named(name, owner)
            candidates = [image] if image else []
        for each in candidates:
            if (row := await store.images.find(each)) is not None:
                return row
    return None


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
