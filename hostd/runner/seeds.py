"""Random numbers in the copies of a template, as ordinary containers have them.

A generator that took its seed from the system gets a new one in each copy; one that the user's code
has seeded goes on from where it is. Known are those of ``random``, numpy and PyTorch.
"""

from __future__ import annotations

import gc
import os
import random
import sys
from contextlib import contextmanager
from typing import Any, Iterator
from weakref import WeakSet

_GLOBAL: random.Random = vars(random)["_inst"]
TORCH_SEED_OF_USER_MAX = 2**32
"""PyTorch draws 53 bits or more for a seed of its own."""


class Seeds:
    """Made before any code of the user's runs."""

    def __init__(self) -> None:
        self._unseeded: WeakSet[random.Random] = WeakSet([_GLOBAL])
        self._entropy: set[int] = set()
        """What numpy has drawn from the system."""
        self._of_numpy: list[Any] = []
        self._global_state: Any = None

    @contextmanager
    def watched(self) -> Iterator[None]:
        """Note where the generators get their seeds that are made or seeded in the block."""
        seed, urandom = random.Random.seed, os.urandom

        def noting_seed(generator: random.Random, a: Any = None, version: int = 2) -> None:
            if type(generator).__hash__ is not None:
                (self._unseeded.add if a is None else self._unseeded.discard)(generator)
            seed(generator, a, version)

        def noting_urandom(size: int) -> bytes:
            drawn = urandom(size)
            self._entropy.add(int.from_bytes(drawn, "big"))
            return drawn

        def use(for_seed: Any, for_urandom: Any) -> None:
            random.Random.seed = for_seed  # type: ignore[method-assign]
            vars(random).update(seed=_GLOBAL.seed, _urandom=for_urandom)

        use(noting_seed, noting_urandom)
        try:
            yield
        finally:
            use(seed, urandom)
        if _GLOBAL not in self._unseeded:
            self._global_state = _GLOBAL.getstate()
        if (numpy := sys.modules.get("numpy.random")) and hasattr(numpy, "BitGenerator"):
            found = [each for each in gc.get_objects() if numpy.BitGenerator in type(each).__mro__]
            self._of_numpy = [each for each in found if self._is_drawn(each._seed_seq)]

    def _is_drawn(self, sequence: object) -> bool:
        entropy = getattr(sequence, "entropy", None)
        return isinstance(entropy, int) and entropy in self._entropy

    def renew(self) -> None:
        """In the runner of a copy."""
        for generator in list(self._unseeded):
            generator.seed()
        if self._global_state is not None:  # Python has seeded it anew at the fork.
            _GLOBAL.setstate(self._global_state)
        for bits in self._of_numpy:
            bits.__init__()
        of_torch = getattr(sys.modules.get("torch"), "default_generator", None)
        if of_torch is not None and of_torch.initial_seed() >= TORCH_SEED_OF_USER_MAX:
            of_torch.seed()
