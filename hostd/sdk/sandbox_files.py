"""Files of a sandbox, as Python knows files: ``open`` gives an object of the ``io`` module."""

from __future__ import annotations

import enum
import errno
import io
import os
from typing import TYPE_CHECKING, NamedTuple, Union
from urllib.parse import quote

from hostd import exception
from hostd.errors import ConnectionError, Error, FileError, InvalidError, TimeoutError
from hostd.sdk.arguments import Refused, checked_class
from hostd.sdk.asking import ask_sandbox_steps, sandbox_steps
from hostd.sdk.context import is_modal
from hostd.sdk.interrupting import is_final
from hostd.sdk.options import check_absolute
from hostd.sdk.twin import both, both_iterate, both_waiting
from hostd.sdk.waiting import Wait, consume, finish

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import IO, Any

    from hostd.sdk.client import Client
    from hostd.sdk.waiting import Steps, Stream

MODES = frozenset(["r", "w", "a", "x", "r+", "w+", "a+", "x+"])


WATCH_S_MAX = 7 * 86_400.0
"""A sandbox ends before."""


_ERRORS = {
    errno.ENOENT: exception.SandboxFilesystemNotFoundError,
    errno.EEXIST: exception.SandboxFilesystemPathAlreadyExistsError,
    errno.EISDIR: exception.SandboxFilesystemIsADirectoryError,
    errno.ENOTDIR: exception.SandboxFilesystemNotADirectoryError,
    errno.ENOTEMPTY: exception.SandboxFilesystemDirectoryNotEmptyError,
    errno.EFBIG: exception.SandboxFilesystemFileTooLargeError,
    errno.EACCES: exception.SandboxFilesystemPermissionError,
    errno.EPERM: exception.SandboxFilesystemPermissionError,
}


class FileType(enum.Enum):
    """Modal's names for ``FileInfo.kind``."""

    FILE = "file"
    DIRECTORY = "directory"
    SYMLINK = "symlink"


class FileWatchEventType(enum.Enum):
    """Modal's names for ``FileWatchEvent.kind``."""

    Unknown = "Unknown"
    Access = "Access"
    Create = "Create"
    Modify = "Modify"
    Remove = "Remove"


_TYPES = {"dir": FileType.DIRECTORY, "symlink": FileType.SYMLINK}
_EVENT_TYPES = {"created": "Create", "removed": "Remove", "lost": "Unknown"}


class FileInfo(NamedTuple):
    """A file or directory of a sandbox."""

    name: str
    path: str
    kind: str
    """``file``, ``dir``, ``symlink`` or ``other``."""
    size_bytes: int
    mode: int
    modified_at: float
    """Seconds since 1970."""

    @property
    def type(self) -> FileType:
        """Modal's name for ``kind``."""
        return _TYPES.get(self.kind, FileType.FILE)

    @property
    def size(self) -> int:
        """Modal's name for ``size_bytes``."""
        return self.size_bytes

    @property
    def permissions(self) -> str:
        """In octal."""
        return f"{self.mode & 0o7777:04o}"

    @property
    def modified_time(self) -> float:
        """Modal's name for ``modified_at``."""
        return self.modified_at

    @property
    def owner(self) -> None:
        """Refused: the host does not tell it."""
        _refuse("FileInfo.owner")

    @property
    def group(self) -> None:
        """Refused: the host does not tell it."""
        _refuse("FileInfo.group")

    @property
    def symlink_target(self) -> None:
        """Refused: the host does not tell it."""
        _refuse("FileInfo.symlink_target")

    def is_symlink(self) -> bool:
        """Whether it is a symbolic link."""
        return self.kind == "symlink"

    def is_dir(self) -> bool:
        """Whether it is a directory."""
        return self.kind == "dir"

    def is_file(self) -> bool:
        """Whether it is a regular file."""
        return self.kind == "file"


class FileWatchEvent(NamedTuple):
    """A change below a watched directory."""

    kind: str
    """``created``, ``modified``, ``removed``, ``moved``, ``attributes`` or ``lost``."""
    path: str

    @property
    def paths(self) -> list[str]:
        """Modal's name for ``path``."""
        return [self.path]

    @property
    def type(self) -> FileWatchEventType:
        """Modal's name for ``kind``."""
        return FileWatchEventType(_EVENT_TYPES.get(self.kind, "Modify"))


def _refuse(name: str) -> None:
    Refused(name)()


class _RemoteFile(io.BytesIO):
    """The content of a file here; it goes back when it was changed, with ``flush`` or ``close``."""

    def __init__(self, filesystem: SandboxFilesystem, path: str, content: bytes) -> None:
        super().__init__(content)
        self._filesystem = filesystem
        self._path = path
        self.is_changed = False

    def write(self, data: Any) -> int:
        self.is_changed = True
        return super().write(data)

    def truncate(self, size: int | None = None) -> int:
        self.is_changed = True
        return super().truncate(size)

    def flush(self) -> None:
        """Put it into the sandbox."""
        if self.is_changed:
            self.is_changed = False
            self._filesystem.write_bytes(self.getvalue(), self._path)

    def close(self) -> None:
        """Put it into the sandbox and forget it."""
        try:
            if not self.closed:
                self.flush()
        finally:
            super().close()


@checked_class
class SandboxFilesystem:
    """The files of a running sandbox. Errors are Python's own: FileNotFoundError and so on."""

    def __init__(self, client: Client, sandbox: str) -> None:
        self._client = client
        self._base = sandbox

    def open(self, path: str, mode: str = "r") -> IO[Any]:
        """Open a file, as ``open`` does; it is read as a whole, and written as a whole."""
        kind = mode.replace("b", "").replace("t", "")
        if kind not in MODES:
            raise InvalidError(f"mode {mode!r:.80} is none that open() knows")
        if kind[0] == "r":
            content = self.read_bytes(path)
        else:
            content = self._existing(path, kind[0])
        file = _RemoteFile(self, path, content)
        file.is_changed = kind[0] != "r"
        if kind[0] == "a":
            file.seek(0, os.SEEK_END)
        if "b" in mode:
            return file
        return io.TextIOWrapper(file, encoding="utf-8", write_through=True)

    def _existing(self, path: str, kind: str) -> bytes:
        if kind == "w":
            return b""
        try:
            content = self.read_bytes(path)
        except FileNotFoundError:
            return b""
        if kind == "x":
            raise _error(errno.EEXIST, path)
        return content

    @both_waiting
    def read_bytes(self, path: str) -> Steps[bytes]:
        """The content of a file."""
        content = io.BytesIO()
        yield from self._get(path, content)
        return content.getvalue()

    def _get(self, path: str, file: IO[bytes]) -> Steps[None]:
        route = self._at("file", path)
        has_written = False

        def write(piece: bytes) -> None:
            nonlocal has_written
            has_written = True
            file.write(piece)

        def download() -> Steps[None]:
            if has_written:  # The file may have changed, so all of it is read again.
                file.seek(0)
                file.truncate()
            yield from consume(self._client.chunk_steps("GET", route), write)

        with _errors():
            yield from sandbox_steps(self._client, download)

    @both_waiting
    def read_text(self, path: str) -> Steps[str]:
        """The content of a text file (UTF-8)."""
        return (yield from self.read_bytes.steps(path)).decode()

    @both_waiting
    def write_bytes(self, data: bytes, remote_path: str) -> Steps[None]:
        """Make a file, or replace its content; under the name ``modal`` its directory too."""
        try:
            yield from self._put(data, remote_path)
        except FileNotFoundError:
            if not is_modal():
                raise
            self.make_directory(os.path.dirname(remote_path))
            yield from self._put(data, remote_path)

    def _put(self, data: bytes, remote_path: str) -> Steps[None]:
        route = self._at("file", remote_path)

        def upload() -> Steps[None]:
            return consume(self._client.chunk_steps("PUT", route, bytes(data)), len)

        with _errors():
            yield from sandbox_steps(self._client, upload)

    @both_waiting
    def write_text(self, data: str, remote_path: str) -> Steps[None]:
        """The same with text (UTF-8)."""
        yield from self.write_bytes.steps(data.encode(), remote_path)

    @both_waiting
    def copy_from_local(self, local_path: Union[str, os.PathLike[str]], path: str) -> Steps[None]:
        """Put a file of this machine into the sandbox."""
        with open(local_path, "rb") as file:
            data = file.read()
        yield from self.write_bytes.steps(data, path)

    @both_waiting
    def copy_to_local(self, path: str, local_path: Union[str, os.PathLike[str]]) -> Steps[None]:
        """Save a file of the sandbox here."""
        if is_modal():
            os.makedirs(os.path.dirname(os.path.abspath(local_path)), exist_ok=True)
        with open(local_path, "wb") as file:
            yield from self._get(path, file)

    @both
    def list_files(self, path: str) -> list[FileInfo]:
        """What a directory holds, by name."""
        with _errors():
            reply = finish(ask_sandbox_steps(self._client, "GET", self._at("directory", path)))
            return [_info(record) for record in reply["items"]]

    @both
    def stat(self, path: str) -> FileInfo:
        """What a path names; a link is told as such."""
        with _errors():
            return _info(finish(ask_sandbox_steps(self._client, "GET", self._at("stat", path))))

    @both
    def make_directory(self, path: str, *, create_parents: bool = True) -> None:
        """Make a directory."""
        self._change(op="mkdir", path=check_absolute("path", path), recursive=create_parents)

    @both
    def remove(self, path: str, *, recursive: bool = False) -> None:
        """Remove a file, an empty directory, or with ``recursive`` a whole tree."""
        self._change(op="remove", path=check_absolute("path", path), recursive=recursive)

    @both
    def rename(self, path: str, target: str) -> None:
        """Move a file or directory; it replaces a file that is there."""
        there = check_absolute("target", target)
        self._change(op="rename", path=check_absolute("path", path), target=there)

    @both_iterate
    def watch(
        self,
        path: str,
        *,
        recursive: bool = False,
        timeout: float | None = None,
        filter: Sequence[FileWatchEventType] | None = None,
    ) -> Stream[FileWatchEvent]:
        """Changes below a directory, as they happen. They are noticed from the call on.

        Args:
            path: of the directory.
            recursive: also in the directories below it.
            timeout: stop after so many seconds without a change.
            filter: only changes of these types.
        """
        flag = "&recursive=1" if recursive else ""
        route = self._at("watch", path) + flag
        limit = WATCH_S_MAX if timeout is None else timeout

        def connect() -> Steps[Stream[dict[str, Any]]]:
            lines = self._client.line_steps("GET", route, timeout=limit)
            while isinstance(first := next(lines), Wait):  # The first line says that it is watched.
                yield first
            return lines

        def begin() -> Steps[Stream[dict[str, Any]]]:
            with _errors():
                return (yield from sandbox_steps(self._client, connect))

        return _events(_resuming(finish(begin()), begin, path), filter)

    def _change(self, **request: object) -> None:
        def is_done(error: Error) -> bool:
            number = errno.EEXIST if request["op"] == "mkdir" else errno.ENOENT
            return isinstance(error, FileError) and error.fields.get("errno") == number

        route = f"{self._base}/files"
        with _errors():
            finish(ask_sandbox_steps(self._client, "POST", route, request, done_if=is_done))

    def _at(self, what: str, path: str) -> str:
        return f"{self._base}/{what}?path={quote(check_absolute('path', path), safe='/')}"


def _resuming(
    lines: Stream[dict[str, Any]], begin: Callable[[], Steps[Stream[dict[str, Any]]]], path: str
) -> Stream[dict[str, Any]]:
    """Watch again after a broken connection, and say that changes were lost in between."""
    while True:
        try:
            yield from lines
        except ConnectionError as error:
            if is_final(error):
                raise
        else:
            return
        lines = yield from begin()
        yield {"kind": "lost", "path": path}


def _events(
    lines: Stream[dict[str, Any]], kinds: Sequence[FileWatchEventType] | None
) -> Stream[FileWatchEvent]:
    try:
        for line in lines:
            each = line if isinstance(line, Wait) else FileWatchEvent(line["kind"], line["path"])
            if isinstance(each, Wait) or not kinds or each.type in kinds:
                yield each
    except TimeoutError:
        return


class _errors:
    """Raises what the sandbox's file system said as the OSError that it was there."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        number = error.fields.get("errno") if isinstance(error, FileError) else None
        if isinstance(number, int):
            assert isinstance(error, FileError)
            raise _error(number, error.fields.get("path")) from None


def _error(number: int, path: str | None) -> OSError:
    return _ERRORS.get(number, exception.SandboxFilesystemError)(number, os.strerror(number), path)


def _info(record: dict[str, Any]) -> FileInfo:
    return FileInfo(
        name=record["name"],
        path=record["path"],
        kind=record["kind"],
        size_bytes=record["size_bytes"],
        mode=record["mode"],
        modified_at=record["modified_at_us"] / 1e6,
    )
