"""Roots of containers that outlived their daemon, as the mount table shows them.

Nothing is written down when a root is made: the kernel knows the layers of each overlay for exactly
as long as it exists, and their paths name the images.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from hostd.fs import mounting, whiteouts
from hostd.fs.saving.overlay import stubs_of
from hostd.ids import ImageId


@dataclass(frozen=True, slots=True)
class Survivor:
    """One of them."""

    name: str
    path: Path
    upper: Path
    work: Path
    lower: Sequence[Path]
    data: Sequence[Path] = ()

    @property
    def images(self) -> Sequence[ImageId]:
        """Top first; a recorded one is served under its id, ``@`` and a number."""
        top, *rest = lower = [each for each in self.lower if each != stubs_of(self.upper).parent]
        if top.name == whiteouts.NAME:
            lower = [path for path in rest if path.parent == top.parent]
        return [ImageId(path.name.rpartition("+")[2].partition("@")[0]) for path in lower]

    @property
    def is_shifted(self) -> bool:
        """Whether it was made of views (``shifted``); their paths are gone."""
        return self.upper.parent.name != self.name

    @property
    def recorded(self) -> str | None:
        """The name of the image that hostd-fs serves to this root alone."""
        return next((path.name for path in self.lower if "@" in path.name), None)


def find(directory: Path, names: Collection[str]) -> Iterator[Survivor]:
    """Those of these roots that are still mounted in the directory."""
    for entry in mounting.mounts_below(directory):
        if entry.path.parent == directory and entry.path.name in names:
            layers = mounting.overlay_layers(entry)
            if layers.upper is not None and layers.work is not None:
                yield Survivor(
                    name=entry.path.name,
                    path=entry.path,
                    upper=layers.upper,
                    work=layers.work,
                    lower=layers.lower,
                    data=layers.data,
                )
