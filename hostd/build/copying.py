"""What COPY and ADD take: files, the sources that they belong to, and a step's whole work."""

from __future__ import annotations

import stat
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from hostd.build.patterns import EVERYTHING, Selection
from hostd.build.permissions import Permissions
from hostd.errors import InvalidError
from hostd.fs import Node
from hostd.model import SourceFile


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """One file, directory or link to put into the image."""

    path: str
    """Below its source; ``""`` for the source itself."""
    kind: str = "file"
    mode: int = 0o644
    digest: str | None = None
    """As the client named it; None when ``data`` is the content."""
    data: bytes | None = None
    size_bytes: int = 0
    target: str = ""
    mtime_ns: int | None = None
    """The modification time is in no cache key. None stands for the time of the copying."""
    node: Node | None = None
    """What it is in another image: kind ``node``, and all else stands there."""

    @property
    def is_file(self) -> bool:
        """Whether it is a regular file."""
        return self.kind == "file" if self.node is None else stat.S_ISREG(self.node.mode)


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """What one word of a COPY stands for: a single file, or the contents of a directory."""

    name: str
    is_directory: bool
    entries: tuple[Entry, ...]
    is_download: bool = False
    """ADD does not unpack it."""
    mtime_ns: int | None = None
    """The time of a directory itself, if it is known."""
    has_client_times: bool = False
    """Its files have the times of the client's files, or come from a stage that has seen those."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteSource:
    """Files that are known only when another stage, an image or a download is there."""

    origin: int | str
    """A stage's number, an image's name, or the address of a file."""
    pattern: str
    position: tuple[int, int]
    """Line and column of the word."""
    checksum: str = ""
    """Of a download: ``sha256:…``."""
    selection: Selection = EVERYTHING
    is_repository: bool = False
    keeps_git: bool = False
    """Of a repository: its ``.git`` comes along."""
    is_unpacked: bool = False
    """Of a download: an archive is unpacked."""

    @property
    def is_download(self) -> bool:
        """Whether the origin is an address."""
        return isinstance(self.origin, str) and "://" in self.origin


AnySource = Source | RemoteSource


@dataclass(frozen=True, slots=True, kw_only=True)
class CopyWork:
    """A COPY with everything decided that can be decided without the image."""

    sources: tuple[AnySource, ...]
    destination: str
    """Absolute, without ``.`` and ``..``."""
    into_directory: bool
    """It ended in a slash: a directory, made when absent."""
    owner: str | None = None
    mode: Permissions | None = None
    """Permissions for all files and new directories; None: those of the context."""
    unpack: bool = False
    """ADD: a tar archive is unpacked."""
    is_linked: bool = False
    """``--link``: copied as into an empty image, which is then laid over the real one."""


def entry_of(file: SourceFile, path: str, mtime_ns: int | None = None) -> Entry:
    """A file of a client as an entry at another path.

    Raises:
        InvalidError: a file without a digest, or a link without a target.
    """
    if file.kind == "file" and file.digest is None:
        raise InvalidError(f"file {file.path!r} has no digest")
    if file.kind == "symlink" and (not file.target or "\0" in file.target):
        raise InvalidError(f"link {file.path!r} has no target")
    return Entry(
        path=path,
        kind=file.kind,
        mode=file.mode,
        digest=file.digest if file.kind == "file" else None,
        size_bytes=file.size_bytes if file.kind == "file" else 0,
        target=file.target or "" if file.kind == "symlink" else "",
        mtime_ns=mtime_ns,
    )


def selected(
    source: Source,
    wanted: str,
    path: Sequence[str],
    selection: Selection,
    directory_at: Callable[[Sequence[str]], Entry] | None = None,
) -> Source | None:
    """What the flags of a COPY leave of a source, below the names that it keeps.

    Args:
        wanted: the source as the instruction has it.
        path: where it was found.
        directory_at: a directory on the way, without what it holds; for ``with_parents``.
    """
    if selection.with_parents and directory_at is not None:
        first = selection.dropped(wanted)
        last = len(path) + 1 if source.is_directory else len(path)
        above = [directory_at(path[:end]) for end in range(first + 1, last)]
        entries = [*_moved(above, first), *_below(source.entries, "/".join(path[first:]))]
        source = replace(source, name="", is_directory=True, entries=tuple(entries), mtime_ns=None)
    if not source.is_directory:
        return None if selection.is_excluded(source.name) else source
    kept = (entry for entry in source.entries if not selection.is_excluded(entry.path))
    return replace(source, entries=tuple(kept)) if selection.excluded else source


def _moved(directories: Sequence[Entry], dropped: int) -> list[Entry]:
    return [replace(d, path="/".join(d.path.split("/")[dropped:])) for d in directories]


def _below(entries: Sequence[Entry], top: str) -> list[Entry]:
    return [replace(entry, path=f"{top}/{entry.path}".strip("/")) for entry in entries]
