"""Which CUDA software runs on which GPU and driver. The daemon and the client share these rules.

They follow NVIDIA's "CUDA Compatibility" guide and the support matrix in PyTorch's RELEASE.md. They
name only certain obstacles: whatever is not known about a GPU or a build counts as suitable.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from functools import lru_cache
from typing import NamedTuple

Version = tuple[int, ...]

DRIVER_FOR_CUDA = {11: 450, 12: 525, 13: 580}
"""The oldest driver for each major version of CUDA. It runs the later minor versions too, but
cannot compile their PTX, which is the portable form of a kernel."""
CURRENT_CUDA = 13
"""The major version for which the default packages of PyTorch and vLLM are built."""
VOLTA, TURING, HOPPER = (7, 0), (7, 5), (9, 0)
"""These are compute capabilities."""
_OLDEST_CAPABILITY = {11: (3, 5), 12: (5, 0), 13: TURING}
"""Each major version of CUDA has dropped the GPUs below this."""
_LAST_RELEASE = {10: (10, 2), 11: (11, 8), 12: (12, 9)}
_FIRST_CUDA = {7: (9, 0), 8: (11, 0), 9: (11, 8), 10: (12, 8)}
"""The first CUDA that compiles for each major compute capability."""
TORCH = "PyTorch"
TORCH_VERSION = "2.13.0"
"""This release is published for the first three in ``_TORCH_RELEASES``."""
TORCH_INDEX = "https://download.pytorch.org/whl"
_TORCH_RELEASES = {
    (13, 0): ((2, 9), (2, 14)),
    (12, 6): ((2, 6), (2, 14)),
    (12, 9): ((2, 13), (2, 13)),
    (12, 8): ((2, 7), (2, 10)),
    (11, 8): ((2, 0), (2, 7)),
    (11, 3): ((1, 10), (1, 12)),
}
"""The first and last release that is known to be published for each CUDA, in order of choice."""


def numbers(text: str) -> Version:
    """Return the leading numbers of a version such as ``2.14.1+cu130``, which may be none."""
    found = re.match(r"[0-9]{1,6}(\.[0-9]{1,6}){0,3}", text)
    return tuple(map(int, found[0].split("."))) if found else ()


def dotted(version: Version) -> str:
    """Return a version as text."""
    return ".".join(map(str, version))


class Card(NamedTuple):
    """The facts about a GPU that decide what runs on it. An unknown one is empty."""

    model: str
    driver_version: str
    cuda_version: str
    compute_capability: str

    @property
    def cuda_major(self) -> int:
        """The newest major version of CUDA that its driver runs, or 0 if that is not known."""
        if reported := numbers(self.cuda_version):
            return reported[0]
        if not (driver := numbers(self.driver_version)):
            return 0
        return max((key for key, n in DRIVER_FOR_CUDA.items() if driver[0] >= n), default=10)

    def driver_in_words(self) -> str:
        """Return a text such as ``driver 570.10, CUDA 12.8``."""
        cuda = self.cuda_version or self.cuda_major or "unknown"
        return f"driver {self.driver_version or 'unknown'}, CUDA {cuda}"

    def in_words(self) -> str:
        """Return the same with the compute capability."""
        capability = self.compute_capability or "unknown"
        return f"{self.driver_in_words()}, compute capability {capability}"


class Build(NamedTuple):
    """A piece of software, with the CUDA that it was compiled for."""

    name: str
    cuda: Version
    """It is empty for a build that uses no GPU."""
    version: str = ""
    companions: tuple[str, ...] = ()
    """The requirements of installed packages that must be built for the same CUDA."""
    compat_driver: int = 0
    """The driver series of the libcuda that its image carries for forward compatibility."""
    architectures: tuple[str, ...] = ()
    """What its own files say that it has: machine code as ``sm_90``, and PTX as ``compute_90``."""
    compat_branches: tuple[int, ...] | None = None
    """The driver series on which its image's libcuda runs, if that library lists them."""

    @property
    def title(self) -> str:
        """A text such as ``PyTorch 2.14.1 for CUDA 13.0``."""
        target = f"CUDA {dotted(self.cuda)}" if self.cuda else "the CPU"
        return f"{f'{self.name} {self.version}'.strip()} for {target}"


def is_driver_too_old(build: Build, card: Card) -> bool:
    """Return whether a build needs a newer driver than a GPU has."""
    if not (build.cuda and 0 < card.cuda_major < build.cuda[0]):
        return False
    return not (
        _takes_compat(build, card) and build.compat_driver >= DRIVER_FOR_CUDA.get(build.cuda[0], 1)
    )


def compiles_ptx(build: Build, card: Card) -> bool:
    """Return False if a GPU's driver is older than the compiler of a build's PTX."""
    if build.compat_driver and _takes_compat(build, card):
        return True
    return not () < numbers(card.cuda_version) < build.cuda


def _takes_compat(build: Build, card: Card) -> bool:
    driver = numbers(card.driver_version)
    if driver and build.compat_branches is not None and driver[0] not in build.compat_branches:
        return False
    return not re.search("geforce|titan", card.model, re.IGNORECASE)


@lru_cache(maxsize=4_096)
def obstacle(build: Build, card: Card) -> str:
    """Return why a CUDA build cannot run on a GPU, or an empty text if it can."""
    if build.cuda and numbers(card.compute_capability):
        why = _lacks_kernels(build, card) if build.architectures else _lacks_by_table(build, card)
        if why:
            return f"{card.model} has compute capability {card.compute_capability}, {why}"
    if is_driver_too_old(build, card):
        driver = f"driver {card.driver_version}" if card.driver_version else "the driver"
        return f"{driver} runs only CUDA {card.cuda_major} and older"
    return ""


def _lacks_kernels(build: Build, card: Card) -> str:
    """Machine code runs on the later GPUs of its major version, and PTX on all later ones."""
    capability = numbers(card.compute_capability)
    targets = {name: divmod(int(re.sub(r"\D", "", name)), 10) for name in build.architectures}
    has_ptx = False
    for name, target in targets.items():
        # The suffix "a" means that one GPU alone, and "f" means its family.
        if target > capability or (name.endswith("a") and target != capability):
            continue
        is_same_family = target[0] == capability[0]
        if name.startswith("sm_"):
            if is_same_family:
                return ""
        # Some builds have PTX only for their oldest GPU, which lacks the kernels for newer ones.
        elif is_same_family or (target[0] == max(targets.values())[0] and name[-1] != "f"):
            has_ptx = True
    if not has_ptx:
        listed = ", ".join(map(dotted, sorted(set(targets.values()))))
        return f"and that build has kernels only for {listed}"
    if compiles_ptx(build, card):
        return ""
    return f"for which that build has only PTX, which needs a driver for CUDA {dotted(build.cuda)}"


def _lacks_by_table(build: Build, card: Card) -> str:
    """Judge a build that names no architectures. Other software than PyTorch may have PTX."""
    capability = numbers(card.compute_capability)
    oldest: Version = _OLDEST_CAPABILITY.get(min(build.cuda[0], CURRENT_CUDA), ())
    if build.name == TORCH:
        first = _FIRST_CUDA.get(min(capability[0], max(_FIRST_CUDA)), ())
        if build.cuda < first:
            return f"which needs a build for CUDA {dotted(first)} or later"
        if build.cuda >= (12, 8):
            has_volta = (2, 8) <= numbers(build.version) < (2, 11)
            oldest = max(oldest, VOLTA if has_volta else TURING)
    return f"and that build needs {dotted(oldest)}" if capability < oldest else ""


def newest_cuda(cards: Collection[Card]) -> str:
    """Return the newest CUDA that suits all these GPUs and their drivers. It may be unknown."""
    limits = [numbers(each.cuda_version) for each in cards]
    for card in cards:
        for major, oldest in _OLDEST_CAPABILITY.items():
            if () < numbers(card.compute_capability) < oldest:
                limits.append(_LAST_RELEASE[major - 1])
    return dotted(min(filter(None, limits), default=()))


def newer_driver(cuda_major: int) -> str:
    """Return the words for the drivers that run a major version of CUDA."""
    if series := DRIVER_FOR_CUDA.get(cuda_major):
        return f"driver {series} or newer"
    return f"a driver for CUDA {cuda_major}"


def torch_for(cards: Collection[Card], version: str = TORCH_VERSION) -> Build | None:
    """Return a published build of PyTorch for all these GPUs, of this version if there is one."""
    for wanted in (version, TORCH_VERSION):
        for cuda, (first, last) in _TORCH_RELEASES.items():
            build = Build(TORCH, cuda, wanted)
            is_published = first <= numbers(wanted)[:2] <= last
            if is_published and not any(obstacle(build, each) for each in cards):
                return build
    return None


def torch_arguments(build: Build) -> list[str]:
    """Return the arguments with which pip installs a build of PyTorch in place of any other."""
    tag = f"cu{build.cuda[0]}{build.cuda[1]}" if build.cuda else "cpu"
    packages = (f"torch=={build.version}", *build.companions)
    pinned = [f"{each}+{tag}" if "==" in each else each for each in packages]
    return [*pinned, "--extra-index-url", f"{TORCH_INDEX}/{tag}"]


def trouble_with_defaults(card: Card) -> tuple[str, str]:
    """Return why ``pip install torch`` cannot use a GPU, and the remedy. Both may be empty."""
    default = Build(TORCH, (CURRENT_CUDA, 0), TORCH_VERSION)
    if not (why := obstacle(default, card)):
        return "", ""
    ways = []
    if not obstacle(default, card._replace(driver_version="", cuda_version="")):
        ways.append(f"install {newer_driver(CURRENT_CUDA)}")
    if other := torch_for([card]):
        ways.append(f"use pip install {' '.join(torch_arguments(other))}")
    fix = ", or ".join(ways) or f"install {newer_driver(CURRENT_CUDA - 1)}"
    return f"pip install torch gives a build for CUDA {CURRENT_CUDA}, but {why}", fix
