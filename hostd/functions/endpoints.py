"""Which functions answer HTTP requests, by their label."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from dataclasses import dataclass

from hostd.functions.apps import Apps
from hostd.functions.dispatch import Pool
from hostd.ids import FunctionId
from hostd.model import WebSpec

LABEL_CHARS_MAX = 63
"""Of one part of a host name (RFC 1035)."""


def label_of(*words: str, environment: str = "main") -> str:
    """Names as one part of a host name; long ones end in a hash, so that they stay apart.

    An environment other than main follows after two hyphens, which no words can make.
    """
    text = "-".join(word for word in words if word)
    label = re.sub(r"[^a-z0-9]+", "-", text.lower()).strip("-") or "web"
    if environment != "main":
        text = label = f"{label}--{label_of(environment)}"
    if len(label) <= LABEL_CHARS_MAX:
        return label
    return f"{label[:54].rstrip('-')}-{hashlib.blake2b(text.encode(), digest_size=4).hexdigest()}"


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A function, or a method of a class, that answers HTTP requests."""

    label: str
    pool: Pool
    spec: WebSpec
    method: str = ""

    @property
    def reference(self) -> FunctionId:
        """What a call of it names."""
        own = self.pool.function.id
        return FunctionId(f"{own}:{self.method}") if self.method else own

    @property
    def name(self) -> str:
        """The function, as lists show it."""
        own = self.pool.function.spec.name
        return f"{own}.{self.method}" if self.method else own


def endpoints_of(pool: Pool) -> Iterator[Endpoint]:
    """What a function serves; variants of a function have no address of their own."""
    function = pool.function
    if function.variant_of is not None:
        return
    if function.spec.web is not None and function.spec.web.label is not None:
        yield Endpoint(function.spec.web.label, pool, function.spec.web)
    for method in function.spec.methods:
        if method.web is not None and method.web.label is not None:
            yield Endpoint(method.web.label, pool, method.web, method.name)


class Endpoints:
    """The web functions of running apps. Where two have one label, the newer app has it."""

    def __init__(self, apps: Apps) -> None:
        self._apps = apps
        self._known: dict[str, Endpoint] = {}
        self._newest: FunctionId | None = None

    def all(self) -> list[Endpoint]:
        """By label."""
        self._look()
        return [each for name, each in sorted(self._known.items()) if name == each.label]

    def domains(self) -> list[str]:
        """All custom domains."""
        self._look()
        return [name for name, each in self._known.items() if name != each.label]

    def find(self, label: str) -> Endpoint | None:
        """The function with this label, or custom domain: only those have a dot."""
        pools = self._apps.pools
        found = self._known.get(label)
        is_old = next(reversed(pools), None) != self._newest
        if found is None or is_old or pools.get(found.pool.function.id) is not found.pool:
            self._look()
            found = self._known.get(label)
        return found

    def _look(self) -> None:
        pools = self._apps.pools
        self._newest = next(reversed(pools), None)
        self._known = {
            name: each
            for pool in pools.values()
            for each in endpoints_of(pool)
            for name in (each.label, *each.spec.custom_domains)
        }
