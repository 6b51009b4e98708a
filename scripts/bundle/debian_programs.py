"""Copies Debian 12's crun, nft and catatonit into the runtime, with their libraries and loader.

They then need no library of a host, not even glibc. Any other system than Debian 12 installs them
into a temporary root first, so that every machine makes the same bundle.
"""

from __future__ import annotations

import asyncio
import platform
import re
import shutil
import subprocess
from pathlib import Path

from hostd.build import base
from hostd.peer.upgrade import PROGRAMS
from scripts.base_image import build_settings
from scripts.bundle.relocate import PLACEHOLDER

OWN_LIBRARIES = "lib/debian"
CATATONIT, CRUN, NFT = Path("/usr/bin/catatonit"), Path("/usr/bin/crun"), Path("/usr/sbin/nft")
_PACKAGES = ("catatonit", "crun", "nftables")


def debian_root(scratch: Path) -> Path:
    """Return a root of Debian 12 that has the programs: this machine's, or a new one."""
    system = platform.freedesktop_os_release()
    is_debian = (system["ID"], system.get("VERSION_CODENAME")) == ("debian", base.SUITE)
    if is_debian and all(each.exists() for each in (CATATONIT, CRUN, NFT)):
        return Path("/")
    config = build_settings()
    site, fallback = base.read_site(config), base.official_image_of(config)
    asyncio.run(
        base.install_system(site, _PACKAGES, scratch=scratch, line=print, fallback=fallback)
    )
    return scratch / "root"


def copy_programs(root: Path, tree: Path, *, patchelf: Path) -> list[str]:
    """Copy the programs and their licences, and return their lines for the list of parts."""
    libraries, programs = tree / OWN_LIBRARIES, tree / PROGRAMS
    libraries.mkdir()
    sources = [CATATONIT]
    _copy(root, CATATONIT, programs / CATATONIT.name)  # It is static.
    for source, directory in ((CRUN, programs), (NFT, libraries)):
        needed = [Path(each) for each in re.findall(r"(/\S+) \(0x", _output(root, "ldd", source))]
        for library in needed:
            _copy(root, library, libraries / library.name)
        _copy(root, source, directory / source.name)
        loader = next(each.name for each in needed if each.name.startswith("ld-"))
        place = f"{PLACEHOLDER}/{OWN_LIBRARIES}"
        changes = ("--set-interpreter", f"{place}/{loader}", "--force-rpath", "--set-rpath", place)
        subprocess.run([patchelf, *changes, directory / source.name], check=True, timeout=60)
        sources += [source, *needed]
    shutil.copy(Path(__file__).with_name("nft.sh"), programs / "nft")
    (programs / "nft").chmod(0o755)
    owners = _output(root, "dpkg-query", "--search", *(f"*/{each.name}" for each in sources))
    packages = set(re.findall(r"^[\w.+-]+(?=[:,])", owners, re.MULTILINE))
    for package in packages:
        if (text := root / "usr/share/doc" / package / "copyright").exists():
            shutil.copy(text, tree / f"share/licenses/debian-{package}.txt")
    # Debian's copyright files refer to these for the full texts.
    shutil.copytree(root / "usr/share/common-licenses", tree / "share/licenses/debian-common")
    form = "--showformat=debian ${Package} ${Version} ${source:Package}=${source:Version}\n"
    return _output(root, "dpkg-query", "--show", form, *packages).splitlines()


def _copy(root: Path, path: Path, target: Path) -> None:
    """Copy a file of the root. Its links are resolved there, because some are absolute."""
    shutil.copy(root / _output(root, "realpath", path).strip().lstrip("/"), target)


def _output(root: Path, *command: str | Path) -> str:
    env = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
    return subprocess.check_output(["chroot", root, *command], env=env, text=True, timeout=60)
