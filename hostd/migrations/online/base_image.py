"""The base image of hostd 0.1.0 has no package sources, and clusters still store it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from hostd.build.aptsources import parse_lines
from hostd.build.debian.base_apt import EMPTY_SOURCES
from hostd.build.site import Site, with_sources
from hostd.errors import ImageBuildError
from hostd.fs import Tree
from hostd.ids import ImageId
from hostd.log import get_logger

log = get_logger(__name__)


async def with_missing_sources(
    site: Site,
    parent: ImageId,
    *,
    tree_of: Callable[[ImageId], Awaitable[Tree]],
    make_base: Callable[[], Awaitable[ImageId]],
) -> Site:
    """Return the settings for a build step, with package sources if it would have none.

    A step on that base image, on a host without Debian's sources, gets those of today's base image.
    """

    async def source_list(image: ImageId) -> bytes:
        node = (await tree_of(image)).lookup(b"/etc/apt/sources.list")
        return (node and node.inline) or b""

    if site.sources or await source_list(parent) != EMPTY_SOURCES:
        return site
    try:
        listed = await source_list(await make_base())
    except ImageBuildError as error:  # The step may need no packages.
        log.warning("build step has no package sources", error=error.text)
        return site
    return with_sources(site, parse_lines(listed.decode()))
