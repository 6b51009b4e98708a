"""Which private addresses build steps must reach: those of the site's proxies and package mirrors.

Containers reach the internet and nothing private. A mirror or proxy mostly is private, so the
hosts that the site's settings name are resolved here and opened for the containers of build steps,
and for no others. What an image or a recipe names is never opened.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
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
