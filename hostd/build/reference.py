"""Names of images in registries: ``[host[:port]/]path[:tag][@digest]``.

A name without a host belongs to the site's ``build.registry``, else to Docker Hub, whose images of
one word lie below ``library`` (the rules are those of Docker's ``distribution/reference``).
``build.registries`` leads names to mirrors and to registries without TLS.
"""

from __future__ import annotations

import ipaddress
import posixpath
import re
from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType

from hostd.dockerconfig import HUB, HUB_API, HUB_NAMES, split_registry
from hostd.errors import InvalidError

_HOST = re.compile(
    r"[A-Za-z0-9]([A-Za-z0-9.-]*[A-Za-z0-9])?(:\d{1,5})?|\[[0-9a-fA-F:]+\](:\d{1,5})?"
)
_PATH = re.compile(r"[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*(/[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*)*")
_TAG = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}")
_IMAGE_ID = re.compile(r"[0-9a-f]{64}")
"""What Docker calls an image without a name."""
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
    """Where to look next for a name of one word: a site's registry may have Docker's own images
    below ``library``, or not."""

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
        registry = HUB if self.registry == HUB_API else self.registry
        return f"{registry}/{self.path}:{self.tag}{digest}"


def parse_reference(
    text: str, *, default: str = "", places: Mapping[str, str] = MappingProxyType({})
) -> Reference:
    """Read a reference. A place is a registry's host, with ``http://`` before it if it has no TLS,
    and perhaps with a path behind it.

    Args:
        default: the place of names without a registry; "": Docker Hub.
        places: of registries that are not where their name says.

    Raises:
        InvalidError: it is none.
    """
    name, at, digest = text.partition("@")
    named, repository = split_registry(name)
    if named in HUB_NAMES or not (named or default):
        named = next((each for each in (named, *HUB_NAMES) if each in places), HUB)
    repository, colon, tag = repository.partition(":")
    scheme, _, place = (places.get(named, named) or default).rpartition("://")
    host, _, prefix = place.strip("/").partition("/")
    is_hub = host in HUB_NAMES
    host = HUB_API if is_hub else host
    path, other_path = posixpath.join(prefix, repository), ""
    if "/" not in repository and host != named and not is_hub:
        other_path = posixpath.join(prefix, "library", repository)
        if named in HUB_NAMES:
            path, other_path = other_path, path
    elif is_hub and "/" not in path:
        path = f"library/{path}"
    if (
        not _PATH.fullmatch(repository)
        or not _PATH.fullmatch(path)
        or _IMAGE_ID.fullmatch(text)
        or (colon and not _TAG.fullmatch(tag))
        or (at and not DIGEST.fullmatch(digest))
        or not _HOST.fullmatch(host)
    ):
        hint = None if repository == repository.lower() else "write its name in lower case"
        raise InvalidError(f"{text[:200]!r} is no reference of an image", hint=hint)
    is_plain = scheme == "http" or f"{default}/".startswith(f"http://{host}/")
    return Reference(
        registry=host,
        path=path,
        tag=tag or "latest",
        digest=digest,
        is_plain=is_plain or (not scheme and _is_loopback(host)),
        alias=named if host != named else "",
        official_path=other_path,
    )


def hub_spellings(text: str) -> list[str]:
    """The ways to write the name of an image of Docker Hub; none for another registry's."""
    named, rest = split_registry(text)
    if named and named not in HUB_NAMES:
        return []
    short = rest.removeprefix("library/") if rest.count("/") == 1 else rest
    paths = [short] if "/" in short else [short, f"library/{short}"]
    return [f"{host}{path}" for host in ("", f"{HUB}/", f"index.{HUB}/") for path in paths]


def _is_loopback(host: str) -> bool:
    name = host.rpartition(":")[0] or host if not host.endswith("]") else host
    if name == "localhost":
        return True
    try:
        return ipaddress.ip_address(name.strip("[]")).is_loopback
    except ValueError:
        return False
