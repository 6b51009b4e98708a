"""Installs a Debian system from Debian's official container image, where mmdebstrap cannot.

Rocky has no mmdebstrap, and the keyring of an old Ubuntu lacks the keys of the base image's
release. The official image has apt and those keys, so it can install the other packages itself.
"""

from __future__ import annotations

import asyncio
import contextlib
import shlex
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path

from hostd.build import aptsources
from hostd.build import site as site_settings
from hostd.build.aptsources import AptSource
from hostd.build.debian import base_apt, mmdebstrap
from hostd.build.http import HTTPClient
from hostd.build.pulling import credentials_for
from hostd.build.reference import Reference
from hostd.build.registry import Registry
from hostd.build.site import CA_FILE, SITE_DIR, Site
from hostd.errors import AuthError, ImageBuildError, NotFoundError, RegistryError
from hostd.model import architectures

_HINT = (
    "build.registries can name a mirror of Docker Hub, and build.mirror one of Debian's packages;"
    " hostd's bundle has the image, and needs neither"
)


async def install(
    image: Reference,
    packages: Sequence[str],
    *,
    site: Site,
    dpkg_options: Sequence[str],
    scratch: Path,
    line: Callable[[str], None],
) -> list[AptSource]:
    """Fill ``scratch/root`` and ``scratch/lists``, and return Debian's public archives.

    Raises:
        ImageBuildError: the image or the packages cannot be fetched.
    """
    root = scratch / "root"
    root.mkdir()
    root.chmod(0o755)
    for layer in await _download_layers(image, site, scratch):
        await _run(["tar", "--numeric-owner", "-xf", str(layer), "-C", str(root)], scratch, line)
    public = [
        AptSource(uri=each.uri, suite=each.suite, components=("main",))
        for each in await asyncio.to_thread(aptsources.read_sources, root / "etc/apt")
    ]
    if not site.sources:
        site = site_settings.with_sources(site, public)
    await asyncio.to_thread(_configure, root, site)
    env = {**mmdebstrap.proxies(site.env), "APT_CONFIG": f"{SITE_DIR}/{site_settings.APT_FILE}"}
    await _run(["sh", "-ec", _script(root, site, packages, dpkg_options)], scratch, line, env)
    await asyncio.to_thread(shutil.rmtree, root / SITE_DIR.lstrip("/"))
    (root / base_apt.LISTS).rename(scratch / "lists")
    return public


async def _download_layers(image: Reference, site: Site, scratch: Path) -> list[Path]:
    files: list[Path] = []
    try:
        async with HTTPClient(site) as client:
            registry = Registry(client, image, await credentials_for(image, {}))
            manifest, _ = await registry.image(architectures.own())
            for number, layer in enumerate(manifest.layers):
                files.append(scratch / f"layer-{number}")
                with files[-1].open("wb") as file:
                    async with contextlib.aclosing(registry.blob(layer)) as pieces:
                        async for piece in pieces:
                            await asyncio.to_thread(file.write, piece)
    except (AuthError, NotFoundError, RegistryError) as error:
        raise ImageBuildError(f"the base image cannot be made: {error.text}", hint=_HINT) from error
    return files


def _configure(root: Path, site: Site) -> None:
    """Replace the image's settings for apt by those of the site."""
    for pattern in ("apt/sources.list.d/*", "apt/apt.conf.d/docker*", "dpkg/dpkg.cfg.d/docker*"):
        for path in (root / "etc").glob(pattern):
            path.unlink()
    (root / "etc/resolv.conf").unlink(missing_ok=True)
    for name in ("resolv.conf", "hosts"):
        with contextlib.suppress(FileNotFoundError):  # A host behind a proxy needs neither.
            shutil.copyfile(f"/etc/{name}", root / "etc" / name)
    site_directory = root / SITE_DIR.lstrip("/")
    site_settings.stage(site, site_directory.parent).rename(site_directory)


def _script(root: Path, site: Site, packages: Sequence[str], dpkg_options: Sequence[str]) -> str:
    """Return the commands that install the packages. Their mounts end with their namespace."""
    apt = ["chroot", str(root), "apt-get", "-qq", "-oAPT::Sandbox::User=root"]
    apt += ["-oAcquire::Languages=none", "-oAcquire::GzipIndexes=true", "-oDpkg::Use-Pty=false"]
    apt += [f"-oDpkg::Options::=--{option}" for option in dpkg_options]
    if CA_FILE in site.files:
        apt.append(f"-oAcquire::https::CaInfo={SITE_DIR}/{CA_FILE}")
    local_mirrors = [
        each for each in site.directories if any(str(each) in one.uri for one in site.sources)
    ]
    commands = [["unset", "TMPDIR"]]
    for directory in ("/dev", "/proc", *map(str, local_mirrors)):
        commands.append(["mkdir", "-p", f"{root}{directory}"])
        commands.append(["mount", "--bind", "-o", "ro", directory, f"{root}{directory}"])
    commands.append([*apt, "--error-on=any", "update"])
    commands.append([*apt, "install", "--no-install-recommends", *packages])
    return "\n".join(map(shlex.join, commands))


async def _run(
    command: Sequence[str],
    scratch: Path,
    line: Callable[[str], None],
    env: dict[str, str] | None = None,
) -> None:
    status, tail = await mmdebstrap.run_isolated(command, scratch=scratch, env=env or {}, line=line)
    if status != 0:
        raise ImageBuildError(
            f"the base image cannot be made: installing its packages ended with status {status}",
            hint=_HINT,
            exit_code=status,
            output=tail,
        )
