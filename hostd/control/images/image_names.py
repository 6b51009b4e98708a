"""Says whose the images and their names are, as one person sees them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence

from hostd.build.ownership import is_name_shared, thing_of
from hostd.shared.names import is_same_person
from hostd.store import Store
from hostd.store.access.image_owners import ImageName
from hostd.store.access.rule import Thing
from hostd.store.images import LATEST


class ImageNames:
    """The names and owners of images at one moment."""

    def __init__(
        self,
        store: Store,
        who: str,
        names: Sequence[ImageName],
        makers: Mapping[str, Sequence[str]],
    ) -> None:
        """``names`` has the latest first."""
        self._store, self._who, self._makers = store, who, makers
        self._given = defaultdict[str, list[ImageName]](list)
        for each in names:
            self._given[each.image_id].append(each)
        own = [each for each in names if who and is_same_person(each.owner, who)]
        common = [each for each in names if not each.owner]
        shared = [each for each in names if each.owner and is_name_shared(store, each, who)]
        self._meant = {each.name: each for each in reversed((*own, *common, *shared))}

    @classmethod
    async def read(
        cls,
        store: Store,
        who: str,
        images: Sequence[str] | None = None,
        *,
        with_makers: bool = True,
    ) -> ImageNames:
        """Read those of some images, or of all. A build need not wait for the makers."""
        makers = await store.image_owners.makers(images) if with_makers else {}
        return cls(store, who, await store.image_owners.names(images), makers)

    def thing(self, image: str) -> Thing:
        """Describe an image for the rule of access."""
        return thing_of(image, self._makers.get(image, ()))

    def names_of(self, image: str, *, with_private: bool = False) -> list[str]:
        """Return the names of an image, as ``OWNER/NAME`` where the bare one means another.

        Args:
            with_private: also the names of colleagues who do not share the image.
        """
        found = set()
        for each in self._given[image]:
            meant = self._meant.get(each.name)
            if meant is not None and meant.image_id == image:
                found.add(each.name)
            elif each.owner and (with_private or is_name_shared(self._store, each, self._who)):
                found.add(f"{each.owner}/{each.name}")
        return sorted(found)

    def owners_of(self, image: str) -> list[str]:
        """Return who has made an image, and then who has named it."""
        namers = (each.owner for each in reversed(self._given[image]) if each.owner)
        return list(dict.fromkeys((*self._makers.get(image, ()), *namers)))

    def shadow_warning(self, name: str) -> str:
        """Return what giving a name does if it means an image that is not one's own, or nothing."""
        meant = self._meant.get(name)
        if meant is None or is_same_person(meant.owner, self._who) or not self._who:
            return ""
        return f"{name} means your own image now; for others it still means {meant.image_id}"

    def colleague_behind(self, ref: str) -> str:
        """Return the colleague whose shared image a bare name means, or an empty text."""
        bare = ref.removesuffix(LATEST)
        meant = next((self._meant[e] for e in (ref, bare, bare + LATEST) if e in self._meant), None)
        return "" if meant is None or is_same_person(meant.owner, self._who) else meant.owner
