"""What hostd 0.1.0 left behind is brought up to date."""

from types import SimpleNamespace

import pytest

from hostd.build.debian.base_apt import EMPTY_SOURCES
from hostd.build.site import Site
from hostd.migrations.online.base_image import with_missing_sources

SOURCE_LISTS = {"old": EMPTY_SOURCES, "new": b"deb http://archive.example/debian stable main\n"}


@pytest.mark.parametrize(("parent", "suites"), [("old", ["stable"]), ("new", [])])
async def test_only_steps_on_the_base_image_of_0_1_get_package_sources(parent, suites):
    async def tree_of(image):
        return SimpleNamespace(lookup=lambda _: SimpleNamespace(inline=SOURCE_LISTS[image]))

    async def make_base():
        return "new"

    site = await with_missing_sources(Site(), parent, tree_of=tree_of, make_base=make_base)
    assert [source.suite for source in site.sources] == suites
