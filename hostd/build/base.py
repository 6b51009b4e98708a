"""The base image: Debian's minimal system with Python and a C compiler.

It comes from the bundle (``base_archive.py``). On a host without one, mmdebstrap installs it into a
directory of the data disk, from the archives that this host's apt uses, else from Debian's own. The
directory is ingested and then cleaned as a tree: whatever the site or the moment left in it is
taken out (source list, resolver, host name, options for apt, logs, times), so that the same
packages give the same image everywhere. A host on which mmdebstrap cannot work starts from Debian's
official container image instead (``debian/official_image.py``).
"""

from __future__ import annotations

import asyncio
import os
import shlex
import shutil
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

from blake3 import blake3

from hostd.build import aptsources
from hostd.build import site as site_settings
from hostd.build.aptsources import AptSource
from hostd.build.debian import base_apt, base_archive, mmdebstrap, official_image
from hostd.build.reference import Reference, parse_reference
from hostd.build.site import Site
from hostd.build.steps import DEFAULT_PATH
from hostd.config import BuildConfig
from hostd.errors import Error, ImageBuildError, InvalidError
from hostd.fs import (
    CAS,
    Node,
    Tree,
    directory,
    ingest_directory,
    merge_layer,
    place,
    small_file,
    symlink,
    whiteout,
)
from hostd.model import ImageConfig, architectures
from hostd.shared.default_image import DEBIAN_PYTHON

SUITE = "bookworm"
NAMES = frozenset({"debian_slim", "debian:bookworm-slim", "debian:bookworm", "debian:12-slim"})
"""What a recipe may call this image."""
PACKAGES = (
    *("ca-certificates", "python3", "python3-pip", "python3-venv", "python-is-python3"),
    # Source packages compile when they are installed, Triton when a kernel first runs.
    *("gcc", "g++", "make", "python3-dev"),
    # Requirements name repositories, and training scripts record their commit.
    "git",
)
VERSION = 3
"""Of what is done with the packages; a change makes every base image again."""
CONFIG = ImageConfig(
    env={
        "PATH": DEFAULT_PATH,
        "LANG": "C.UTF-8",
        # Debian forbids pip outside a virtual environment (PEP 668); a container is one.
        "PIP_BREAK_SYSTEM_PACKAGES": "1",
    },
    cmd=("/bin/bash",),
)
EPOCH_S = 1_686_355_200
"""2023-06-10, the day of the release: time of every file that no package brought."""

_DPKG_OPTIONS = (
    "path-exclude=/usr/share/man/*",
    "path-exclude=/usr/share/info/*",
    "path-exclude=/usr/share/doc/*",
    "path-include=/usr/share/doc/*/copyright",
    "path-exclude=/usr/share/locale/*",
    # As large as a compiler, and only for those who debug gcc itself.
    "path-exclude=/usr/bin/*lto-dump*",
)
_WHILE_INSTALLING = (*_DPKG_OPTIONS, "force-unsafe-io")
"""dpkg need not sync each file, because the store syncs the finished image."""
_APT_SLIM = b"""\
// Packages are installed once and not kept: caches would only make layers larger.
Dir::Cache::pkgcache "";
Dir::Cache::srcpkgcache "";
DPkg::Post-Invoke { "rm -f /var/cache/apt/archives/*.deb || true"; };
Acquire::Languages "none";
Acquire::GzipIndexes "true";
Apt::AutoRemove::SuggestsImportant "false";
"""
_FILES: dict[bytes, Node] = {
    b"/usr/local/bin/apt-get": small_file(base_apt.WRAPPER, 0o755),
    b"/usr/local/bin/apt": symlink(b"apt-get"),
    b"/etc/apt/apt.conf.d/90slim": small_file(_APT_SLIM),
    b"/etc/dpkg/dpkg.cfg.d/90slim": small_file("".join(f"{o}\n" for o in _DPKG_OPTIONS).encode()),
    # Services must not start when a package is installed (Debian policy 9.3.3.1).
    b"/usr/sbin/policy-rc.d": small_file(b"#!/bin/sh\nexit 101\n", 0o755),
    b"/etc/hostname": small_file(b"localhost\n"),
    b"/etc/hosts": small_file(b"127.0.0.1 localhost\n::1 localhost\n"),
    b"/etc/resolv.conf": small_file(b""),
    b"/etc/mtab": symlink(b"/proc/self/mounts"),
}
"""What lies over the installed system; the times are set with all others."""
_REMOVED = (
    b"/etc/apt/apt.conf.d/99mmdebstrap",
    b"/etc/dpkg/dpkg.cfg.d/99mmdebstrap",
    b"/etc/machine-id",
    b"/etc/.pwd.lock",
    b"/etc/passwd-",
    b"/etc/group-",
    b"/etc/shadow-",
    b"/etc/gshadow-",
    b"/var/lib/dpkg/status-old",
    b"/var/lib/dpkg/diversions-old",
    b"/var/lib/dpkg/statoverride-old",
    b"/var/lib/dpkg/lock",
    b"/var/lib/dpkg/lock-frontend",
    b"/var/lib/apt/lists/lock",
    b"/var/lib/apt/lists/partial",
    b"/var/lib/apt/lists/auxfiles",
    b"/var/lib/dbus/machine-id",
    b"/var/cache/ldconfig/aux-cache",
)
_EMPTIED = (
    b"/dev",
    b"/etc/apt/sources.list.d",
    b"/var/cache/apt",
    b"/var/cache/debconf",
    b"/var/log",
)
"""Directories that stay, with nothing in them."""


def check_python(version: str | None) -> None:
    """Refuse a Python that this Debian does not have.

    Raises:
        InvalidError: with the way out.
    """
    if version not in (None, "3", DEBIAN_PYTHON):
        raise InvalidError(
            f"python_version is {version!r}, debian_slim has {DEBIAN_PYTHON}",
            hint=f"leave python_version out, or run this client with Python {DEBIAN_PYTHON}",
        )


def read_site(config: BuildConfig) -> Site:
    """The settings of this host, with its package sources for the base image. Blocking."""
    return site_settings.gather(config, suite=SUITE, environ=os.environ, home=Path.home())


def recipe_key(architecture: str = "") -> str:
    """The key of the base image for an architecture, by default this machine's.

    Where it comes from is no part of it: the first one that a cluster has is that of all its hosts,
    whatever their mirrors and bundles are.
    """
    what = ["hostd base", str(VERSION), SUITE, architecture or architectures.own(), *PACKAGES]
    return blake3("\0".join(what).encode()).hexdigest()


def recipe_keys() -> list[str]:
    """Return the keys of the base images of all architectures."""
    return [recipe_key(each) for each in architectures.OF_HOSTS]


def obstacle(config: BuildConfig) -> Error | None:
    """Why this host could not get the base image, as far as that shows offline. Blocking."""
    archive = base_archive.bundled()
    if archive is not None:
        return base_archive.obstacle(archive)
    return _obstacle_to_making(read_site(config))


def _obstacle_to_making(site: Site) -> Error | None:
    way_out = "or install hostd from its bundle, which has the image"
    if not mmdebstrap.is_installed():
        return ImageBuildError(
            "the base image cannot be made: mmdebstrap is not installed",
            hint=f"apt-get install mmdebstrap debian-archive-keyring; {way_out}",
        )
    has_own_keys = all(each.is_trusted or each.key or each.signed_by for each in site.sources)
    if site.sources and has_own_keys:
        return None
    keyring = Path(aptsources.DEBIAN_KEYRING)
    if not keyring.exists():
        return ImageBuildError(
            f"the base image cannot be made: {keyring} is missing",
            hint=f"apt-get install debian-archive-keyring; {way_out}",
        )
    # The name of each of Debian's keys contains its release. A site's own sources bring more keys.
    if not site.sources and SUITE.encode() not in keyring.read_bytes():
        return ImageBuildError(
            f"the base image cannot be made: {keyring} has no key for {SUITE}",
            hint=f"install a newer debian-archive-keyring; {way_out}",
        )
    return None


def official_image_of(config: BuildConfig) -> Reference:
    """Return where this site gets Debian's official container image."""
    return parse_reference(f"docker.io/library/debian:{SUITE}-slim", places=config.registries)


async def get_tree(
    site: Site,
    *,
    scratch: Path,
    cas: CAS,
    line: Callable[[str], None],
    fallback: Reference | None = None,
) -> Tree:
    """The tree of the bundle's base image, or else as ``make_tree``; its blobs are stored."""
    archive = base_archive.bundled()
    if archive is None:
        return await make_tree(site, scratch=scratch, cas=cas, line=line, fallback=fallback)
    line(f"unpacking {archive}")
    return await asyncio.to_thread(base_archive.read, archive, cas)


async def make_tree(
    site: Site,
    *,
    scratch: Path,
    cas: CAS,
    line: Callable[[str], None],
    fallback: Reference | None = None,
) -> Tree:
    """Install the packages and give the cleaned tree; its blobs are stored.

    Args:
        scratch: a directory on the disk of the store, for this call alone; it is removed.
        line: takes what mmdebstrap says.
        fallback: the image to start from where mmdebstrap cannot work.

    Raises:
        ImageBuildError: mmdebstrap or Debian's keyring is missing; mmdebstrap ended with an error,
            or took too long.
        StorageFullError: no space is left.
    """
    try:
        public = await install_system(site, PACKAGES, scratch=scratch, line=line, fallback=fallback)
        return await asyncio.to_thread(_ingest, scratch, public, cas)
    finally:
        await asyncio.to_thread(shutil.rmtree, scratch, ignore_errors=True)


async def install_system(
    site: Site,
    packages: Sequence[str],
    *,
    scratch: Path,
    line: Callable[[str], None],
    fallback: Reference | None,
) -> list[AptSource]:
    """Install Debian with these packages into ``scratch/root``, and return its public archives."""
    scratch.mkdir(mode=0o711, parents=True)
    if (error := _obstacle_to_making(site)) is not None:
        if fallback is None:
            raise error
        line(f"mmdebstrap cannot be used on this host, so Debian comes from {fallback}")
        return await official_image.install(
            fallback,
            packages,
            site=site,
            dpkg_options=_WHILE_INSTALLING,
            scratch=scratch,
            line=line,
        )
    public = await mmdebstrap.default_sources(SUITE, scratch)
    if not site.sources:
        site = replace(site, sources=tuple(public), keyrings=((),) * len(public))
    arguments = await asyncio.to_thread(_prepare, site, scratch, packages)
    env = {**mmdebstrap.proxies(site.env), "SOURCE_DATE_EPOCH": str(EPOCH_S)}
    await mmdebstrap.install(arguments, scratch=scratch, env=env, line=line)
    return public


def _prepare(site: Site, scratch: Path, packages: Sequence[str]) -> list[str]:
    """Write the files that mmdebstrap reads; its arguments."""
    target, sources = scratch / "root", scratch / "sources.list"
    target.mkdir(mode=0o755)
    staged = site_settings.stage(site, scratch)
    has_keyring = Path(aptsources.DEBIAN_KEYRING).exists()
    sources.write_text(site_settings.source_list(site, str(staged), has_keyring=has_keyring))
    options = [(k, v.replace(site_settings.SITE_DIR, str(staged))) for k, v in site.apt_options]
    options += [("Acquire::Languages", "none"), ("Acquire::GzipIndexes", "true")]
    # The store's directory is closed to apt's own user.
    options.append(("APT::Sandbox::User", "root"))
    if site_settings.PASSWORDS_FILE in site.files:
        options.append(("Dir::Etc::netrc", str(staged / site_settings.PASSWORDS_FILE)))
    return [
        f"--include={','.join(packages)}",
        *(f"--dpkgopt={option}" for option in _WHILE_INSTALLING),
        *(f'--aptopt={name} "{value}";' for name, value in options),
        f'--customize-hook=cp -r "$1/{base_apt.LISTS}" {shlex.quote(str(scratch / "lists"))}',
        *(SUITE, str(target), str(sources)),
    ]


def _ingest(scratch: Path, public: Sequence[AptSource], cas: CAS) -> Tree:
    base_apt.copy_lists(scratch / "lists", scratch / "root" / base_apt.LISTS, public)
    return cleaned(ingest_directory(scratch / "root", cas, move=True), public)


def cleaned(tree: Tree, public: Sequence[AptSource]) -> Tree:
    """The installed system without traces of where and when it was installed.

    Args:
        public: Debian's own archives, which become its package sources.
    """
    layer = directory(implicit=True)
    for path in _REMOVED:
        place(layer, path, whiteout())
    for path in _EMPTIED:
        existing = tree.lookup(path)
        if existing is not None and existing.is_dir:
            place(layer, path, existing.replace(children={}, opaque=True))
    for path, node in _FILES.items():
        place(layer, path, node)
    place(layer, b"/etc/apt/sources.list", small_file(base_apt.source_list(public)))
    newest_ns = _newest_package_time(tree)
    return Tree(_settled(merge_layer(tree, Tree(layer)).root, newest_ns, {}))


def _newest_package_time(tree: Tree) -> int:
    """Files of packages have the times of their packages; what is newer was made just now."""
    made = tree.lookup(b"/var/lib/dpkg/status")
    return made.mtime_ns - 86_400 * 10**9 if made is not None else EPOCH_S * 10**9


def _settled(node: Node, newest_ns: int, done: dict[int, Node]) -> Node:
    """The same tree with one time for everything that no package brought; links stay links."""
    known = done.get(id(node))
    if known is not None:
        return known
    children = {name: _settled(child, newest_ns, done) for name, child in node.children.items()}
    mtime_ns = node.mtime_ns if 0 < node.mtime_ns < newest_ns else EPOCH_S * 10**9
    settled = done[id(node)] = node.replace(mtime_ns=mtime_ns, children=children)
    return settled
