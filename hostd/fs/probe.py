"""Finds out by doing how this host can serve images: a tiny image is mounted and read through.

Kernel versions do not tell: distributions leave modules out, containers hide devices, and file
systems differ in what they allow as an upper directory. So the real stack is set up once at the
daemon's start, about 3 ms, with one file whose bytes lie in a blob. Four questions are answered:

    mode        does a redirect from an EROFS image into a data-only layer deliver the blob's bytes?
                if not, does one from a tmpfs? (many clouds' kernels come without EROFS)
    metacopy    only with metacopy=on? (before Linux 6.16; uppers may then hold files without data)
    scratch     which directory may hold upper directories: the first one that works
    hidden      in the FUSE way: does a redirect into an ordinary layer that whiteouts hide deliver?
"""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal

from hostd.errors import ContainerStartError
from hostd.fs import erofs, metatree, mounting, whiteouts
from hostd.fs.erofs_format import LABEL_BYTES_MAX, with_label
from hostd.fs.shifted import Shift
from hostd.fs.tree import Tree, blob_file, directory
from hostd.ids import digest

KernelMode = Literal["erofs", "tmpfs"]
"""The ways in which the kernel alone serves what is local."""
FSMode = Literal[KernelMode, "fuse"]

_SOURCES: Mapping[KernelMode, str] = {"erofs": "EROFS", "tmpfs": "a tmpfs"}

WRITABLE_LAYERS_FIX = "put data_dir on ext4, XFS, Btrfs or ZFS 2.2 or newer, and not on NFS"
_CONTENT = b"hostd can serve images from here\n" * 128
_LABEL = b"p" * LABEL_BYTES_MAX
"""The index of a volume has a label of this length (``flats.py``)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Findings:
    """How to serve on this host, and why so."""

    mode: FSMode
    why: str
    metacopy: bool
    scratch: Path
    hidden: KernelMode | None = None
    """In the FUSE way: how the kernel serves images that are all here (``whiteouts.py``)."""


def probe(
    directory_: Path, scratches: Sequence[Path], *, wanted: str, may_hide: bool = False
) -> Findings:
    """Try the EROFS way, then the tmpfs way, then settle for FUSE.

    Args:
        directory_: an own, empty place for the experiment; removed afterwards.
        scratches: candidates for upper directories, best first; they exist.
        wanted: ``auto``, or the mode that the configuration demands.
        may_hide: also find out ``Findings.hidden``.

    Raises:
        ContainerStartError: there is no /dev/fuse, no place for uppers, or the demanded way does
            not work.
    """
    if not Path("/dev/fuse").exists():
        raise ContainerStartError("/dev/fuse is missing", hint="load the kernel module fuse")
    bench = _Bench(directory_)
    try:
        scratch = bench.find_scratch(scratches)
        if wanted == "fuse":
            found = Findings(mode="fuse", why="fs.mode = fuse", metacopy=False, scratch=scratch)
        else:
            found = _try_kernel(bench, scratch, wanted)
        if found.mode == "fuse" and may_hide:
            working = (mode for mode in _SOURCES if bench.can_hide(mode, scratch))
            return replace(found, hidden=next(working, None))
        return found
    finally:
        bench.clear()


def problem_with_shift(directory_: Path, found: Findings, shift: Shift) -> str:
    """Return why a root cannot have shifted owners in the way that was found, or else nothing."""
    assert found.mode != "fuse"
    bench = _Bench(directory_, shift)
    try:
        return bench.problem_with(found.mode, found.scratch, metacopy=found.metacopy)
    finally:
        bench.clear()


def _try_kernel(bench: _Bench, scratch: Path, wanted: str) -> Findings:
    problems: dict[str, str] = {}
    for mode, source in _SOURCES.items():
        if wanted not in ("auto", mode):
            continue
        for metacopy in (False, True):
            problems[mode] = bench.problem_with(mode, scratch, metacopy=metacopy)
            if not problems[mode]:
                why = f"a redirect from {source} into a data layer was read"
                why += ", with metacopy=on" if metacopy else ""
                if mode != "erofs" and "erofs" in problems:
                    why += f"; not from EROFS: {problems['erofs']}"
                return Findings(mode=mode, why=why, metacopy=metacopy, scratch=scratch)
    if wanted != "auto":
        raise ContainerStartError(
            f"fs.mode = {wanted} does not work here: {problems[wanted]}",
            hint="set fs.mode to auto",
        )
    why = "; ".join(f"{mode}: {problem}" for mode, problem in problems.items())
    return Findings(mode="fuse", why=why, metacopy=False, scratch=scratch)


def mount_index(index: Path, target: Path, mode: KernelMode) -> None:
    """Mount an image's index as a lower directory for overlays.

    Raises:
        OSError: the kernel refuses.
    """
    if mode == "erofs":
        mounting.mount_erofs(index, target)
    else:
        metatree.mount_tree(index, target)


class _Bench:
    """The place of the experiment: an image with one file, a CAS with one blob, a mount point."""

    def __init__(self, top: Path, shift: Shift | None = None) -> None:
        self._mount_overlay = shift.mount_overlay if shift else mounting.mount_overlay
        self._top = top
        self._image = top / "image.erofs"
        self._objects = top / "objects"
        self._late = top / "late"
        self._index = top / "index"
        self._root = top / "root"
        self.clear()
        for path in (top, self._objects, self._late, self._index, self._root):
            path.mkdir(parents=True)
        # The name only has to look like a digest: nothing here asks what it hashes to.
        digits = hashlib.sha256(_CONTENT).hexdigest()
        blob = self._objects / digits[:2] / digits[2:]
        blob.parent.mkdir()
        blob.write_bytes(_CONTENT)
        root = directory()
        # Before Linux 6.6 a tmpfs refuses such an attribute, which images may have.
        xattrs = {b"user.probe": b"1"}
        root.children[b"file"] = blob_file(digest(digits), len(_CONTENT), xattrs=xattrs)
        self._image.write_bytes(with_label(erofs.write_index(Tree(root)), _LABEL))
        root = directory()
        root.children[b"file"] = blob_file(digest(digits), len(_CONTENT))
        self._bare_image = top / "bare.erofs"
        self._bare_image.write_bytes(with_label(erofs.write_index(Tree(root)), _LABEL))

    def clear(self) -> None:
        """Unmount and remove everything."""
        mounting.sweep(self._top)
        shutil.rmtree(self._top, ignore_errors=True)

    def find_scratch(self, candidates: Sequence[Path]) -> Path:
        """The first directory that overlayfs takes for uppers."""
        problems = []
        for candidate in candidates:
            try:
                self._overlay([self._index], [], candidate, metacopy=False)
            except OSError as error:
                problems.append(f"{candidate}: {error.strerror}")
            else:
                return candidate
        raise ContainerStartError(
            f"overlayfs takes no upper directory: {'; '.join(problems)}",
            hint=WRITABLE_LAYERS_FIX,
        )

    def problem_with(self, mode: KernelMode, scratch: Path, *, metacopy: bool) -> str:
        """What goes wrong in this way; empty when nothing does."""
        try:
            mount_index(self._image, self._index, mode)
            data = [self._objects, self._late]
            content = self._overlay([self._index], data, scratch, metacopy=metacopy)
        except OSError as error:
            return error.strerror or str(error)
        finally:
            mounting.sweep(self._top)
        return "" if content == _CONTENT else "the file behind the redirect has other bytes"

    def can_hide(self, mode: KernelMode, scratch: Path) -> bool:
        """Whether the file is read through an overlay without data-only layers."""
        lower = [self._top / whiteouts.NAME, self._index, self._objects]
        try:
            whiteouts.mount_whiteouts(lower[0])
            mount_index(self._bare_image, self._index, mode)
            return self._overlay(lower, [], scratch, metacopy=True) == _CONTENT
        except OSError:
            return False
        finally:
            mounting.sweep(self._top)

    def _overlay(
        self, lower: list[Path], data: list[Path], scratch: Path, *, metacopy: bool
    ) -> bytes:
        """What the file holds when it is read through an overlay that was also written to."""
        own = scratch / ".probe"
        shutil.rmtree(own, ignore_errors=True)
        upper, work = own / "upper", own / "work"
        upper.mkdir(parents=True)
        work.mkdir()
        layers = mounting.OverlayLayers(lower=lower, data=data, upper=upper, work=work)
        try:
            self._mount_overlay(self._root, layers, metacopy=metacopy)
            (self._root / "written").write_bytes(b"")
            if not (data or metacopy):
                return b""
            # With metacopy, a rename puts a redirect into the upper, which not every disk takes.
            return (self._root / "file").rename(self._root / "renamed").read_bytes()
        finally:
            mounting.sweep(self._root)
            shutil.rmtree(own, ignore_errors=True)
