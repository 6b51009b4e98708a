"""What an instance is sent to install this version of hostd: a bundle's archive, else the wheel."""

from __future__ import annotations

import platform
import tarfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from hostd.cloud.bootstrap.boot import BootError
from hostd.model.cloud import Finding
from hostd.peer import installer

ARCHITECTURES = {"x86_64": "x86_64", "aarch64": "aarch64", "arm64": "aarch64"}
"""From the clouds' names to those of uname."""
BASE_IMAGE = "base-image.tar.zst"
PIECE_BYTES = 2**20


@dataclass(frozen=True, slots=True, kw_only=True)
class Payload:
    """A file for ``install.sh --source``: the beginning of one of this host, then some bytes."""

    name: str
    path: Path | None = None
    head_bytes: int = 0
    tail: bytes

    @property
    def size(self) -> int:
        """In bytes."""
        return self.head_bytes + len(self.tail)

    def pieces(self) -> Iterator[bytes]:
        """Its content. Blocks."""
        if self.path is not None:
            with self.path.open("rb") as file:
                for at in range(0, self.head_bytes, PIECE_BYTES):
                    yield file.read(min(PIECE_BYTES, self.head_bytes - at))
        yield self.tail


def payload_for(architecture: str, bundle_dir: str) -> Payload:
    """What to send to such a machine. Blocks.

    Raises:
        BootError: hostd does not run there, or the archive for it is damaged.
    """
    return _of_archive(architecture, bundle_dir) or Payload(
        name=installer.wheel_name(), tail=installer.wheel()
    )


def check_payload(architecture: str, bundle_dir: str) -> Finding:
    """How hostd gets onto such a machine, for ``hostctl cloud check``."""
    subject = f"hostd for {architecture}"
    try:
        found = _of_archive(architecture, bundle_dir)
    except BootError as error:
        return Finding(subject=subject, level="error", text=error.text, hint=error.hint or "")
    if found is not None:
        text = f"{found.size / 1e6:.0f} MB of {found.path} are sent, unless the image is baked"
        return Finding(subject=subject, level="ok", text=text)
    name = installer.archive_name(architecture=ARCHITECTURES[architecture])
    return Finding(
        subject=subject,
        level="warning",
        text=f"this host has no {name}: unless its image is baked, an instance installs hostd"
        " with its package manager and pip, which takes minutes and needs the internet",
        hint="hostctl cloud bake, or make bundle on such a machine and set cloud.bundle_dir",
    )


def _of_archive(architecture: str, bundle_dir: str) -> Payload | None:
    """An archive with an empty base image, which is half of it: images come from the lab."""
    if architecture not in ARCHITECTURES:
        raise BootError(
            f"hostd does not run on {architecture}", hint="choose types with x86_64 or arm64"
        )
    machine = ARCHITECTURES[architecture]
    name = installer.archive_name(architecture=machine)
    path = Path(bundle_dir, name)
    if not (bundle_dir and path.exists()):
        kept = installer.kept_archive()
        if kept is None or machine != platform.machine():
            return None
        path = kept.path
    try:
        with tarfile.open(path, "r:") as archive:
            head_bytes = archive.getmember(BASE_IMAGE).offset
            manifest = archive.extractfile("manifest")
            facts = set(manifest.read().decode().split()) if manifest else set()
    except OSError, tarfile.TarError, KeyError, ValueError:
        facts = set()
        head_bytes = 0
    if not facts >= {f"version={installer.VERSION}", f"architecture={machine}"}:
        raise BootError(
            f"{path} is no whole bundle of hostd {installer.VERSION} for {machine}",
            hint="make bundle writes one",
        )
    tail = tarfile.TarInfo(BASE_IMAGE).tobuf() + bytes(2 * tarfile.BLOCKSIZE)
    return Payload(name=name, path=path, head_bytes=head_bytes, tail=tail)
