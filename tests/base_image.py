"""The Debian base image for tests: made once per machine, then given away as hard links.

It lies beside the daemon's shared data directory. Tests get their own copy; who damages a blob must
replace the file, not write into it.
"""

from __future__ import annotations

import contextlib
import fcntl
import platform
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from blake3 import blake3

from hostd.build import base
from hostd.build.debian import base_apt, base_archive
from hostd.build.site import Site
from hostd.config import BuildConfig
from hostd.fs import CAS, ImageStore, Node, Tree, erofs, ingest_directory, merge_layer
from hostd.ids import ImageId
from hostd.sdk.pythons.image_choice import OWN_PYTHON
from hostd.shared.default_image import DEBIAN_PYTHON
from scripts.base_image import write_base_image
from tests.daemon_process import CACHE
from tests.small_rootfs import put_python
from tests.support.pythons import python_of

KEPT_MAX = 5
GIVES_SMALL_IMAGE = False
"""Tests turn this on, because a lab copies its base image to other hosts, which check each file."""
HAS_OWN_PYTHON = False
"""The small image then runs the tests' version of Python, to which they can send bytecode."""
NOT_IN_SMALL_IMAGE = re.compile(
    rb"""/usr/include | /var/lib/(apt|dpkg/info) | /usr/lib/(gcc|git-core|apt) | .*\.a
    | /usr/share/(doc|perl5?|lintian|bash-completion|python-wheels|zoneinfo/(?!Etc|UTC).*)
    | /usr/bin/(git.*|scalar|perl.*|pip.*|gcc.*|g\+\+.*|cc|c\+\+|\w+-linux-gnu-.*)
    | /usr/lib/python3/dist-packages/.* | /usr/lib/python3\.\d+/(lib2to3|distutils|test|config-.*)
    | /usr/lib/\w+-linux-gnu/(perl.*|gconv|ldscripts|gprofng|lib(\w+san|perl|gprofng|isl|bfd)\b.*)
    """,
    re.VERBOSE,
)
"""The small image keeps Python and the shell's tools. It lacks pip, apt, git, Perl and compilers."""


def site_of_this_machine() -> Site:
    """The settings that builds on this machine need to reach their packages."""
    return base.read_site(BuildConfig())


def base_image_file() -> Path:
    """The base image as ``python -m scripts.base_image`` writes it."""
    with _kept() as kept:
        return kept / "base-image.tar.zst"


def copy_base_image(data_dir: Path, *, is_whole: bool = False) -> tuple[str, ImageId]:
    """Fill a new data directory with the base image; its layer key and its id."""
    with _kept() as whole:
        kept = _small_image(whole) if GIVES_SMALL_IMAGE and not is_whole else whole
        data_dir.mkdir(parents=True, exist_ok=True)
        for name in ("cas", "images"):
            subprocess.run(["cp", "-al", str(kept / name), str(data_dir / name)], check=True)
        # A daemon appends to this file. Through a link, each would load the stamps of all others.
        if (stamps := data_dir / "cas/verified").exists():
            stamps.unlink()
            shutil.copy(kept / "cas/verified", stamps)
    return base.recipe_key(), ImageId((kept / "id").read_text())


def copy_small_image(cache: Path) -> None:
    """Give another cache of the tests the small base image, such as that of a guest."""
    with _kept() as whole:
        (cache / whole.name).mkdir()
        parts = whole / "id", _small_image(whole)
        subprocess.run(["cp", "-a", *parts, cache / whole.name], check=True)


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


def _small_image(whole: Path) -> Path:
    """Return the directory of a store with the small image. The caller holds the lock."""
    python = OWN_PYTHON if HAS_OWN_PYTHON else DEBIAN_PYTHON
    small = whole / f"small-{python}-{blake3(NOT_IN_SMALL_IMAGE.pattern).hexdigest()[:8]}"
    if (small / "id").exists():
        return small
    shutil.rmtree(small, ignore_errors=True)
    source, cas = CAS(whole / "cas"), CAS(small / "cas")
    with contextlib.closing(source), contextlib.closing(cas):
        root = ImageStore(source, whole / "images").tree(ImageId((whole / "id").read_text())).root
        tree = Tree(_pruned(root, b""))
        for digest in {node.digest for _, node in tree.walk() if node.digest}:
            cas.put_bytes(source.path(digest).read_bytes(), sync=False)
        if HAS_OWN_PYTHON:
            tree = merge_layer(tree, _layer_of_own_python(cas))
        image = ImageStore(cas, small / "images").save(tree, base.CONFIG, python=python)
        cas.sync()
    (small / "id").write_text(image)
    return small


def _layer_of_own_python(cas: CAS) -> Tree:
    """Return conda-forge's interpreter in /usr/local, as a lab without a network cannot build it."""
    with tempfile.TemporaryDirectory(dir=CACHE) as top:
        Path(top).chmod(0o755)
        put_python(Path(top), Path(python_of(OWN_PYTHON)).parents[1])
        compiling = ("-I", "-m", "compileall", "-qq", "--invalidation-mode", "unchecked-hash")
        subprocess.run([f"{top}/usr/local/bin/python3", *compiling, f"{top}/usr"], check=True)
        return ingest_directory(Path(top), cas, sync=False)


def _pruned(node: Node, path: bytes) -> Node:
    if not node.is_dir:
        return node
    children = {
        name: _pruned(child, path + b"/" + name)
        for name, child in node.children.items()
        if not NOT_IN_SMALL_IMAGE.fullmatch(path + b"/" + name)
    }
    return node.replace(children=children)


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
    image = ImageStore(cas, kept / "images").save(tree, base.CONFIG, python=DEBIAN_PYTHON)
    cas.close()
    (kept / "id").write_text(image)
