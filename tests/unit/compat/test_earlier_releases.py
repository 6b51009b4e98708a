"""What hostd 0.1.0 and 0.2.0 left behind is brought up to date."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from ipaddress import IPv4Interface
from types import SimpleNamespace

import psutil
import pytest

from hostd.build.debian.base_apt import EMPTY_SOURCES
from hostd.build.site import Site
from hostd.compat.v0_1.base_image import with_missing_sources
from hostd.compat.v0_2.bridge import add_missing_label
from hostd.runtime import syscalls
from hostd.runtime.network import rtnetlink

SOURCE_LISTS = {"old": EMPTY_SOURCES, "new": b"deb http://archive.example/debian stable main\n"}


@pytest.mark.parametrize(("parent", "suites"), [("old", ["stable"]), ("new", [])])
async def test_only_steps_on_the_base_image_of_0_1_get_package_sources(parent, suites):
    async def tree_of(image):
        return SimpleNamespace(lookup=lambda _: SimpleNamespace(inline=SOURCE_LISTS[image]))

    async def make_base():
        return "new"

    site = await with_missing_sources(Site(), parent, tree_of=tree_of, make_base=make_base)
    assert [source.suite for source in site.sources] == suites


@pytest.mark.root
def test_the_bridge_of_0_2_gets_its_label_once():
    def in_own_namespace():
        syscalls.unshare(syscalls.CLONE_NEWNET)
        with closing(rtnetlink.RouteSocket()) as kernel:
            kernel.run([rtnetlink.new_bridge("bridge", mtu=1500, mac=b"\2\0\0\0\0\1")])
            index, gateway = socket.if_nametoindex("bridge"), IPv4Interface("192.0.2.1/24")
            kernel.run([rtnetlink.add_address(index, gateway)])
            for _ in range(2):
                add_missing_label(kernel, index, gateway, "label")
            assert kernel.addresses() == [gateway]
            assert socket.if_nametoindex("label") == index
            assert psutil.net_if_addrs()["label"][0].address == "192.0.2.1"

    with ThreadPoolExecutor(1) as pool:
        pool.submit(in_own_namespace).result()
