"""Notices when a step replaces or hides an image's PyTorch.

A vendor compiles the other libraries of its image against its own build of PyTorch. With another
build, they fail only when a job imports them.
"""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from hostd.build.python.image_files import ImageFiles
from hostd.errors import Error
from hostd.fs import ImageStore
from hostd.fs.versions.patching import view_of
from hostd.ids import Digest, ImageId

_METADATA = r"torch-([^-]+)(?:-py[\d.]+)?\.(?:dist|egg)-info"


class _Torch(NamedTuple):
    site: str
    version: str


def torch_warning(images: ImageStore, before: ImageId, after: ImageId) -> str:
    """Return a warning if Python no longer finds the PyTorch of the image before a step. Blocks."""
    old = _imported(images, before)
    if old is None or (new := _imported(images, after)) == old:
        return ""
    if new is None:
        return (
            f"this step hides the image's PyTorch {old.version}, because it sets up another Python"
            " or environment; --pip and a requirements.txt install beside the image's packages"
        )
    verb = "replaces" if new.site == old.site else "hides"
    return (
        f"this step {verb} the image's PyTorch {old.version} with {new.version} in {new.site}, so"
        " the libraries that were compiled for the image's may not load"
    )


def _imported(images: ImageStore, image: ImageId) -> _Torch | None:
    def read_blob(digest: Digest) -> bytes:
        with suppress(Error):
            return images.cas.read(digest)
        return b""

    files = ImageFiles([view_of(images, image).tree], read_blob)
    config = images.manifest(image).config
    prefixes = files.prefixes(config.env)
    if not files.matches(prefixes[-1], r"(pyvenv\.cfg)"):
        usual = "/root" if config.user in ("", "root", "0") else f"/home/{config.user}"
        prefixes.insert(0, f"{config.env.get('HOME', usual)}/.local")
    for site in files.sites(prefixes):
        if versions := files.matches(site, _METADATA):
            return _Torch(site, versions[-1])
    return None
