"""Which private addresses build steps must reach: those of the site's proxies and package mirrors.

Containers reach the internet and nothing private. A mirror or proxy mostly is private, so the
hosts that the site's settings name are resolved here and opened for the containers of build steps,
and for no others. What an image or a recipe names is never opened.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import socket
from collections.abc import Iterable, Iterator
from urllib.parse import urlsplit

from hostd.build.site import PIP_FILE, Site
from hostd.errors import InvalidError
from hostd.log import get_logger
from hostd.runtime.firewall import openable

log = get_logger(__name__)

RESOLVE_TIMEOUT_S = 5.0
"""For all names together: what a dead resolver costs the first build of a minute."""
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
    found: set[str] = set()
    try:
        async with asyncio.timeout(RESOLVE_TIMEOUT_S), asyncio.TaskGroup() as group:
            for name in names:
                group.create_task(_resolve(name, found))
    except TimeoutError:
        log.warning("hosts of the site do not all resolve in time", found=len(found))
    return tuple(sorted(found))


async def _resolve(name: str, found: set[str]) -> None:
    loop = asyncio.get_running_loop()
    # An unknown name is no fault of the build: the step that needs it will say so.
    with contextlib.suppress(OSError, UnicodeError):
        answers = await loop.getaddrinfo(name, None, family=socket.AF_INET)
        found.update(str(answer[4][0]) for answer in answers if _is_openable(str(answer[4][0])))


def _is_openable(address: str) -> bool:
    try:
        openable(address)
    except InvalidError:
        return False
    return True
