"""Names of images in registries: ``[host[:port]/]path[:tag][@digest]``.

The first part is a host when it holds a dot or a colon, or is ``localhost`` (as Docker decides).
Which registry a name without a host means is the site's setting ``build.registry``, and
``build.registries`` leads names to mirrors and to registries without TLS.
"""

from __future__ import annotations

import ipaddress
import posixpath
import re
from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType

from hostd.errors import InvalidError

_HOST = re.compile(
    r"[A-Za-z0-9]([A-Za-z0-9.-]*[A-Za-z0-9])?(:\d{1,5})?|\[[0-9a-fA-F:]+\](:\d{1,5})?"
)
_PATH = re.compile(r"[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*(/[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*)*")
_TAG = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}")
DIGEST = re.compile(r"sha256:[0-9a-f]{64}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Reference:
    """A reference with its registry."""

    registry: str
    """Host and port."""
    path: str
    tag: str = "latest"
    digest: str = ""
    is_plain: bool = False
    """Spoken to without TLS."""
    alias: str = ""
    """The registry that was named, when the site's settings lead to another one."""
    official_path: str = ""
    """Where to look next for a name of one word: Docker's registry and its mirrors have their own
    images below ``library``."""

    @property
    def version(self) -> str:
        """What the registry is asked for: the digest, if there is one."""
        return self.digest or self.tag

    @property
    def base_url(self) -> str:
        """Where the registry has this image."""
        scheme = "http" if self.is_plain else "https"
        return f"{scheme}://{self.registry}/v2/{self.path}"

    def __str__(self) -> str:
        digest = f"@{self.digest}" if self.digest else ""
        return f"{self.registry}/{self.path}:{self.tag}{digest}"


def parse_reference(
    text: str, *, default: str = "", places: Mapping[str, str] = MappingProxyType({})
) -> Reference:
    """Read a reference. A place is a registry's host, with ``http://`` before it if it has no TLS,
    and perhaps with a path behind it.

    Args:
        default: the place of names without a registry.
        places: of registries that are not where their name says.

    Raises:
        InvalidError: it is none, or names no registry and the site has none.
    """
    name, at, digest = text.partition("@")
    first, slash, rest = name.partition("/")
    is_host = bool(slash) and (first == "localhost" or "." in first or ":" in first)
    named, repository = (first, rest) if is_host else ("", name)
    repository, colon, tag = repository.partition(":")
    scheme, _, place = (places.get(named, named) or default).rpartition("://")
    host, _, prefix = place.strip("/").partition("/")
    path = posixpath.join(prefix, repository)
    if (
        not _PATH.fullmatch(repository)
        or not _PATH.fullmatch(path)
        or (colon and not _TAG.fullmatch(tag))
        or (at and not DIGEST.fullmatch(digest))
        or (host and not _HOST.fullmatch(host))
    ):
        raise InvalidError(f"{text[:200]!r} is no reference of an image")
    if not host:
        raise InvalidError(
            "no registry is named, and this site has no default one",
            hint=f"write registry.example.org/{text}, or set build.registry",
        )
    is_plain = scheme == "http" or f"{default}/".startswith(f"http://{host}/")
    may_be_official = host != named and "/" not in repository
    return Reference(
        registry=host,
        path=path,
        tag=tag or "latest",
        digest=digest,
        is_plain=is_plain or (not scheme and _is_loopback(host)),
        alias=named if host != named else "",
        official_path=posixpath.join(prefix, "library", repository) if may_be_official else "",
    )


def _is_loopback(host: str) -> bool:
    name = host.rpartition(":")[0] or host if not host.endswith("]") else host
    if name == "localhost":
        return True
    try:
        return ipaddress.ip_address(name.strip("[]")).is_loopback
    except ValueError:
        return False
