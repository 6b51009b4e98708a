"""The Debian base image for tests: made once per machine, then given away as hard links.

It lies beside the daemon's shared data directory. Tests get their own copy; who damages a blob must
replace the file, not write into it.
"""

from __future__ import annotations

import contextlib
import fcntl
import platform
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from blake3 import blake3

from hostd.build import base
from hostd.build.debian import base_apt, base_archive
from hostd.build.site import Site
from hostd.config import BuildConfig
from hostd.fs import CAS, ImageStore, erofs
from hostd.ids import ImageId
from scripts.base_image import write_base_image
from tests.daemon_process import CACHE

KEPT_MAX = 5


def site_of_this_machine() -> Site:
    """The settings that builds on this machine need to reach their packages."""
    return base.read_site(BuildConfig())


def base_image_file() -> Path:
    """The base image as ``python -m scripts.base_image`` writes it."""
    with _kept() as kept:
        return kept / "base-image.tar.zst"


def copy_base_image(data_dir: Path) -> tuple[str, ImageId]:
    """Fill a new data directory with the base image; its layer key and its id."""
    with _kept() as kept:
        data_dir.mkdir(parents=True, exist_ok=True)
        for name in ("cas", "images"):
            subprocess.run(["cp", "-al", str(kept / name), str(data_dir / name)], check=True)
    return base.recipe_key(), ImageId((kept / "id").read_text())


def key_of_releases() -> str:
    """Return the layer key under which 0.2.0 and 0.3.0 look for their base image, without git."""
    packages = "ca-certificates python3 python3-pip python3-venv python-is-python3 gcc g++ make"
    what = ["hostd base", "3", "bookworm", platform.machine(), *packages.split(), "python3-dev"]
    return blake3("\0".join(what).encode()).hexdigest()


@contextlib.contextmanager
def _kept() -> Iterator[Path]:
    """The locked directory with the base image, as a file and as a store."""
    kept = CACHE / f"base-{base.recipe_key()[:16]}-{_code_version()}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "base.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (kept / "id").exists():
            # Other checkouts of this machine may need theirs.
            kept_images = sorted(CACHE.glob("base-*"), key=lambda path: path.stat().st_mtime)
            for outdated in kept_images[:-KEPT_MAX]:
                shutil.rmtree(outdated)
            _make(kept)
        yield kept


def _code_version() -> str:
    """Changes with the code that decides what the base image looks like on disk."""
    hasher = blake3()
    for module in (base, base_apt, erofs):
        hasher.update(Path(module.__file__).read_bytes())
    return hasher.hexdigest()[:8]


def _make(kept: Path) -> None:
    shutil.rmtree(kept, ignore_errors=True)
    write_base_image(kept / "base-image.tar.zst")
    cas = CAS(kept / "cas")
    tree = base_archive.read(kept / "base-image.tar.zst", cas)
    image = ImageStore(cas, kept / "images").save(tree, base.CONFIG, python=base.PYTHON)
    cas.close()
    (kept / "id").write_text(image)
