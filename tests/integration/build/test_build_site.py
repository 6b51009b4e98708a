"""Packages come through the site's settings, and no image has any of them."""

import os

import pytest

from hostd.build.debian.base_apt import is_unchanged
from hostd.config import BuildConfig
from hostd.model import From, Run
from hostd.sdk.installers import uv_command
from tests.base_image import site_of_this_machine
from tests.integration.build.test_build_private_mirror import PACKAGE, WHEEL, make_wheel
from tests.integration.build.workshop import open_workshop

pytestmark = pytest.mark.anyio
DEBIAN = From(image="debian_slim")
MARK = "hostd-site-mark"


def texts(workshop, image):
    """Every path, link and small or textual content of an image."""
    for path, node in workshop.images.tree(image).walk():
        data = node.inline or b""
        if node.digest is not None and node.size < 1 << 20:
            data = workshop.cas.read(node.digest)
        yield path, node.target + data


def assert_no_site(workshop, image):
    config = workshop.images.manifest(image).config
    assert set(config.env) == {"PATH", "LANG", "PIP_BREAK_SYSTEM_PACKAGES"}
    site = site_of_this_machine()
    marks = {MARK.encode(), b"/run/hostd", b"BEGIN OWN CA"}
    marks |= {os.fsencode(path) for path in site.directories}
    hosts = {source.uri.split("/")[2].encode() for source in site.sources if "//" in source.uri}
    public = workshop.read(image, "/etc/apt/sources.list")
    hosts = {host for host in hosts if host not in public}
    for path, text in texts(workshop, image):
        # Debian's own packages name Debian's hosts.
        is_package = path.startswith((b"/usr/lib/", b"/usr/share/"))
        for mark in marks if is_package else marks | hosts:
            assert mark not in path + text, f"{mark!r} is in {path!r}"
    assert is_unchanged(workshop.read(image, "/etc/apt/sources.list"))
    assert not workshop.has(image, "/run/hostd")


async def test_base_image_has_no_trace_of_its_making(workshop):
    assert_no_site(workshop, workshop.base)
    assert workshop.images.manifest(workshop.base).python == "3.11"
    assert workshop.read(workshop.base, "/etc/resolv.conf") == b""
    assert workshop.read(workshop.base, "/etc/hostname") == b"localhost\n"
    for path in ("/etc/apt/apt.conf.d/99mmdebstrap", "/etc/machine-id", "/dev/null"):
        assert not workshop.has(workshop.base, path)


async def test_pip_install_leaves_only_the_package(workshop):
    image = await workshop.build(DEBIAN, Run(command="pip install six"))
    assert_no_site(workshop, image)
    before = {path for path, _ in workshop.images.tree(workshop.base).walk()}
    new = {path for path, _ in workshop.images.tree(image).walk()} - before
    assert [path for path in new if not path.startswith(b"/usr/local/lib/python3.11/")] == []
    check = await workshop.build(
        DEBIAN, Run(command="pip install six"), Run(command="python -c 'import six' && touch /ok")
    )
    assert workshop.has(check, "/ok")


async def test_apt_install_leaves_no_lists_of_the_site(workshop):
    image = await workshop.build(
        DEBIAN,
        Run(command="apt-get update && apt-get install -y --no-install-recommends bc"
                    " && rm -rf /var/lib/apt/lists/*"),
        Run(command="test $(echo 6*7 | bc) = 42"),
    )  # fmt: skip
    assert_no_site(workshop, image)


async def test_step_sees_site_settings_but_the_image_wins(workshop, monkeypatch):
    image = await workshop.build(
        DEBIAN,
        Run(command="ls -d /run/hostd/site > /seen; env | cut -d= -f1 | sort >> /seen"),
    )
    seen = workshop.read(image, "/seen").decode().split()
    assert "/run/hostd/site" in seen
    assert "SSL_CERT_FILE" in seen
    assert not workshop.has(image, "/run/hostd")


async def test_base_image_compiles_an_extension_of_python(workshop):
    source = "#include <Python.h>\\n#include <string>\\nint n = std::string(PY_VERSION).size();"
    script = f"""set -e
    printf '{source}\\n' > a.cc; echo 'int main(void) {{ return 0; }}' > b.c
    make a.o b CXXFLAGS="$(python3-config --includes)" CC=gcc && ./b
    """
    assert workshop.has(await workshop.build(DEBIAN, Run(command=script)), "/a.o")


async def test_base_image_has_git(workshop):
    assert workshop.has(await workshop.build(DEBIAN, Run(command="git init /a")), "/a/.git/HEAD")


async def test_base_image_knows_debians_packages_without_a_network(workshop):
    image = await workshop.dockerfile(
        "FROM debian_slim\nRUN --network=none env -u APT_CONFIG apt-cache show bc > /found\n"
    )
    assert b"Package: bc\n" in workshop.read(image, "/found")


async def test_uv_installs_from_an_index_that_only_pip_was_told_of(tmp_path):
    project = tmp_path / "simple" / PACKAGE.replace("_", "-")
    project.mkdir(parents=True)
    (project / WHEEL).write_bytes(make_wheel())
    (project / "index.html").write_text(f'<a href="{WHEEL}">{WHEEL}</a>')
    config = BuildConfig(env={"PIP_EXTRA_INDEX_URL": project.parent.as_uri()})
    command = uv_command(["pip", "install", "--offline", "--target", "/packages", PACKAGE], None)
    async with open_workshop(tmp_path / "data", config) as workshop:
        image = await workshop.build(DEBIAN, Run(command=command))
        assert workshop.has(image, f"/packages/{PACKAGE}.py")
