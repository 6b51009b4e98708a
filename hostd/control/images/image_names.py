"""Says whose the images and their names are, as one person sees them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence

from hostd.store import Store
from hostd.store.access.image_owners import ImageName
from hostd.store.images import LATEST


class ImageNames:
    """The names and owners of images at one moment."""

    def __init__(
        self, who: str, names: Sequence[ImageName], makers: Mapping[str, Mapping[str, bool]]
    ) -> None:
        self._who = who
        self._makers = makers
        self.own = {each.name: each.image_id for each in names if who and each.owner == who}
        self._common = {each.name: each.image_id for each in names if not each.owner}
        self._given = defaultdict[str, list[ImageName]](list)
        for each in names:
            self._given[each.image_id].append(each)

    @classmethod
    async def read(cls, store: Store, who: str, *, with_makers: bool = True) -> ImageNames:
        """Read them from the state. A build that gives no name need not wait for the makers."""
        makers = await store.image_owners.makers() if with_makers else {}
        return cls(who, await store.image_owners.names(), makers)

    def names_of(self, image: str) -> list[str]:
        """Return the names of an image, as ``OWNER/NAME`` where the bare one means another."""
        found = set()
        for name, owner, _ in self._given[image]:
            if self.own.get(name, self._common.get(name)) == image:
                found.add(name)
            elif owner:
                found.add(f"{owner}/{name}")
        return sorted(found)

    def owners_of(self, image: str) -> list[str]:
        """Return who has made an image, and then who has named it."""
        namers = (each.owner for each in reversed(self._given[image]) if each.owner)
        return list(dict.fromkeys((*self._makers.get(image, ()), *namers)))

    def is_listed(self, image: str) -> bool:
        """Return whether a member's list has the image."""
        makers = self._makers.get(image, {})
        is_of_project = bool(makers) and all(makers.values())
        return not is_of_project or self._who in makers or bool(self._given[image])

    def colleague_behind(self, ref: str) -> str:
        """Return the colleague whose name a bare name has to fall back on, or an empty text."""
        bare = ref.removesuffix(LATEST)
        spellings = (ref, bare, bare + LATEST)
        if any(each in self.own for each in spellings):
            return ""
        image = next((self._common[each] for each in spellings if each in self._common), "")
        return next((e.owner for e in self._given[image] if e.owner and e.name in spellings), "")

    def replacement_warning(self, name: str) -> str:
        """Return what giving this name does to a colleague's image, or an empty text."""
        image = self._common.get(name, "")
        namers = [each.owner for each in self._given[image] if each.owner and each.name == name]
        owners = namers or self.owners_of(image)
        if not owners or self._who in owners:
            return ""
        text = f"this replaces {owners[0]}'s image {name} ({image}) for everybody"
        if namers:
            text += f" who has none of that name; it stays {namers[0]}/{name}"
        return text
