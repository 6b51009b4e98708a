"""Which private addresses build steps must reach: those of the site's proxies and package mirrors.

Containers reach the internet and nothing private. A mirror or proxy mostly is private, so the
hosts that the site's settings name are resolved here and opened for the containers of build steps,
and for no others. What an image or a recipe names is never opened.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Iterable, Iterator
from urllib.parse import urlsplit

from hostd.build.site import PIP_FILE, Site
from hostd.runtime.network.open_addresses import resolve

HOSTS_MAX = 64
"""More are no settings any more; each is a question to the resolver."""

_URL = re.compile(r"\w[\w+.-]*://[^\s\"',;]+")
_PROXY = re.compile(r"(?im)^\s*(?:[\w.:-]*proxy)\s*=\s*([^\s/]+)/?\s*$")
"""``https_proxy=proxy.lab:3128``: an address may go without its scheme there."""


def hosts(site: Site) -> list[str]:
    """The hosts that the site's settings name, each once, in order."""
    return list(dict.fromkeys(_hosts(site)))[:HOSTS_MAX]


def _hosts(site: Site) -> Iterator[str]:
    settings = [f"{name}={value}" for name, value in site.env.items() if _is_named(name)]
    settings += [f"{name}={value}" for name, value in site.apt_options]
    settings += [address for source in site.sources for address in source.addresses]
    settings.append(site.files.get(PIP_FILE, b"").decode("utf-8", "replace"))
    for text in settings:
        urls = [*_URL.findall(text), *(f"//{address}" for address in _PROXY.findall(text))]
        for url in urls:
            try:
                host = urlsplit(url).hostname
            except ValueError:
                continue
            if host:
                yield host


def _is_named(variable: str) -> bool:
    return variable.lower() != "no_proxy"


async def addresses(names: Iterable[str]) -> tuple[str, ...]:
    """The IPv4 addresses of hosts that may be opened; names that do not resolve are left out."""
    return tuple(sorted(set[str]().union(*(await resolve(names)).values())))


class Lookups:
    """Resolves the site's hosts in the background. Use it from the event loop."""

    def __init__(self) -> None:
        self._found: dict[str, tuple[str, ...]] = {}
        self._running: dict[str, asyncio.Task[None]] = {}

    @property
    def found(self) -> tuple[str, ...]:
        """The addresses that are known so far."""
        return tuple(sorted(set[str]().union(*self._found.values())))

    def begin(self, names: Iterable[str]) -> None:
        """Look these names up, and forget all others. Each keeps its addresses until it has new."""
        self._found = {name: self._found.get(name, ()) for name in names}
        for name in self._found.keys() - self._running.keys():
            self._running[name] = asyncio.create_task(self._look_up(name))  # noqa: TID251 - it ends within the resolver's time limit

    async def wait(self, timeout_s: float | None = None) -> None:
        """Return when all lookups have ended, or after a time."""
        if self._running:
            await asyncio.wait(self._running.values(), timeout=timeout_s)

    async def beyond(self, known: Iterable[str]) -> AsyncIterator[list[str]]:
        """Yield further addresses as soon as they are found, until all lookups have ended."""
        given = set(known)
        while True:
            if new := [each for each in self.found if each not in given]:
                given.update(new)
                yield new
            elif self._running:
                await asyncio.wait(self._running.values(), return_when=asyncio.FIRST_COMPLETED)
            else:
                return

    async def _look_up(self, name: str) -> None:
        try:
            found = await addresses([name])
            if found and name in self._found:
                self._found[name] = found
        finally:
            del self._running[name]
