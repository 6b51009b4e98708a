"""The files of a sandbox, read and changed from the host.

Every path is looked up with the sandbox's root as ``/`` (openat2, RESOLVE_IN_ROOT): no link leads
out of it. New files belong to the sandbox's user. What is mounted inside (``/proc``, ``/dev/shm``)
is not seen from here. These calls wait for the disk: run them in a thread.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import stat
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Literal

from hostd.errors import FileError, InvalidError
from hostd.fs import RootFS
from hostd.fs.shifted import host_id, inner_id
from hostd.model import FileInfo, FileRequest
from hostd.runtime import syscalls
from hostd.runtime.accounts import file_rights_of
from hostd.runtime.oci import rootfs

LISTED_MAX = 50_000
"""Entries of one directory that are told."""
LINKS_MAX = 40
"""The kernel follows so many links in one path."""
WRITE_FLAGS = os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY


@dataclass(frozen=True, slots=True)
class Files:
    """The tree of one root."""

    root: Path
    uid: int
    gid: int
    first_id: int = 0
    """Of the container's ids on this host."""
    rights: rootfs.User | None = None
    """The kernel checks every access as this user's, because the tree has host directories."""
    unseen: tuple[str, ...] = ()
    """The mount points that only the container has. Paths in them are refused, because from here
    they lead to the directory that the mount hides."""

    @classmethod
    def of(cls, root: RootFS, user: rootfs.User, unseen: Sequence[str] = ()) -> Files:
        """For a mounted root and the user of its container."""
        uid, gid = (host_id(each, root.first_id) for each in (user.uid, user.gid))
        return cls(root.path, uid, gid, root.first_id, unseen=tuple(unseen))

    def open_read(self, path: str) -> tuple[int, int]:
        """A descriptor of a regular file, and its size; the caller closes it."""
        with self.entered(path) as root_fd:
            fd = syscalls.open_in_root(root_fd, path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY)
            return fd, self._regular(fd, path).st_size

    def open_write(self, path: str, *, append: bool) -> int:
        """A descriptor of a file that is empty now, or open at its end; the caller closes it."""
        flags = WRITE_FLAGS | (os.O_APPEND if append else 0)
        with self.entered(path) as root_fd:
            try:
                fd = syscalls.open_in_root(root_fd, path, flags)
            except FileNotFoundError:
                fd = syscalls.open_in_root(root_fd, path, flags | os.O_CREAT, 0o644)
                os.fchown(fd, self.uid, self.gid)
            self._regular(fd, path)
            if not append:
                os.ftruncate(fd, 0)
            return fd

    def _regular(self, fd: int, path: str) -> os.stat_result:
        status = os.fstat(fd)
        if stat.S_ISREG(status.st_mode):
            return status
        os.close(fd)
        if stat.S_ISDIR(status.st_mode):
            raise IsADirectoryError(21, "Is a directory", path)
        raise InvalidError(f"{path} is no regular file")

    def info(self, path: str) -> FileInfo:
        """What a path names; a link is told as such."""
        with self.entered(path) as root_fd:
            fd = syscalls.open_in_root(root_fd, path, os.O_PATH | os.O_NOFOLLOW)
            try:
                return self._info(PurePosixPath(path), os.fstat(fd))
            finally:
                os.close(fd)

    def list(self, path: str) -> list[FileInfo]:
        """What a directory holds, by name."""
        with self.entered(path) as root_fd:
            fd = syscalls.open_in_root(root_fd, path, os.O_RDONLY | os.O_DIRECTORY)
            found = []
            try:
                for name in sorted(os.listdir(fd))[:LISTED_MAX]:
                    with contextlib.suppress(FileNotFoundError):  # Gone since.
                        status = os.stat(name, dir_fd=fd, follow_symlinks=False)
                        found.append(self._info(PurePosixPath(path, name), status))
            finally:
                os.close(fd)
            return found

    def change(self, request: FileRequest) -> None:
        """Do what the request says."""
        with self.entered(request.path) as root_fd:
            match request.op:
                case "mkdir":
                    self._make_directory(root_fd, request)
                case "remove":
                    self._remove(root_fd, request)
                case "rename":
                    self._rename(root_fd, request)
                case "chmod":
                    fd = syscalls.open_in_root(root_fd, request.path, os.O_PATH)
                    try:
                        os.chmod(f"/proc/self/fd/{fd}", request.mode or 0)
                    finally:
                        os.close(fd)

    def _make_directory(self, root_fd: int, request: FileRequest) -> None:
        path = PurePosixPath(request.path)
        wanted = [path]
        if request.recursive:
            wanted = [*reversed(path.parents), path]
        for each in wanted[1:] if request.recursive else wanted:
            with self._parent(root_fd, each) as parent:
                try:
                    os.mkdir(each.name, request.mode or 0o755, dir_fd=parent)
                except FileExistsError:
                    if not request.recursive:
                        raise
                else:
                    os.chown(each.name, self.uid, self.gid, dir_fd=parent, follow_symlinks=False)

    def _remove(self, root_fd: int, request: FileRequest) -> None:
        path = PurePosixPath(request.path)
        with self._parent(root_fd, path) as parent:
            status = os.stat(path.name, dir_fd=parent, follow_symlinks=False)
            if not stat.S_ISDIR(status.st_mode):
                os.unlink(path.name, dir_fd=parent)
            elif request.recursive:
                shutil.rmtree(path.name, dir_fd=parent)
            else:
                os.rmdir(path.name, dir_fd=parent)

    def _rename(self, root_fd: int, request: FileRequest) -> None:
        if request.target is None:
            raise InvalidError(f"rename of {request.path} names no target")
        self._refuse_unseen(root_fd, request.target)
        source, target = PurePosixPath(request.path), PurePosixPath(request.target)
        with self._parent(root_fd, source) as here, self._parent(root_fd, target) as there:
            os.rename(source.name, target.name, src_dir_fd=here, dst_dir_fd=there)

    @contextlib.contextmanager
    def _parent(self, root_fd: int, path: PurePosixPath) -> Iterator[int]:
        if path.name in ("", ".."):
            raise InvalidError(f"{path} names no entry of a directory")
        flags = os.O_PATH | os.O_DIRECTORY
        fd = syscalls.open_in_root(root_fd, str(path.parent), flags)
        try:
            yield fd
        finally:
            os.close(fd)

    @contextlib.contextmanager
    def entered(self, path: str) -> Iterator[int]:
        """The root's descriptor; what the kernel refuses inside becomes a FileError."""
        try:
            with rootfs.opened(self.root) as root_fd, contextlib.ExitStack() as stack:
                if (user := self.rights) is not None:
                    stack.enter_context(file_rights_of(user.uid, user.gid, user.groups))
                self._refuse_unseen(root_fd, path)
                yield root_fd
        except OSError as error:
            text = f"{path}: {(error.strerror or str(error)).lower()}"
            raise FileError(text, errno=error.errno, path=path) from error

    def _refuse_unseen(self, root_fd: int, path: str) -> None:
        if not self.unseen:
            return
        resolved = _resolved(root_fd, path)
        for point in self.unseen:
            if resolved.is_relative_to(_resolved(root_fd, point)):
                raise InvalidError(
                    f"{path} is in the mount {point}, which only the sandbox's commands can reach",
                    hint="use exec; or mount a volume at a directory of its own, such as /data",
                )

    def _info(self, path: PurePosixPath, status: os.stat_result) -> FileInfo:
        kinds: dict[int, Literal["file", "dir", "symlink"]] = {
            stat.S_IFREG: "file",
            stat.S_IFDIR: "dir",
            stat.S_IFLNK: "symlink",
        }
        return FileInfo(
            name=path.name,
            path=str(path),
            kind=kinds.get(stat.S_IFMT(status.st_mode), "other"),
            size_bytes=status.st_size,
            mode=stat.S_IMODE(status.st_mode),
            uid=inner_id(status.st_uid, self.first_id),
            gid=inner_id(status.st_gid, self.first_id),
            modified_at_us=status.st_mtime_ns // 1000,
        )


def _resolved(root_fd: int, path: str) -> PurePosixPath:
    """Return a path of a root with its links followed. It need not exist."""
    done, pending, links = PurePosixPath("/"), path.split("/")[::-1], 0
    while pending:
        name = pending.pop()
        inner = done.parent if name == ".." else done / name
        if links < LINKS_MAX and (target := _link_target(root_fd, inner)):
            links += 1
            pending += target.split("/")[::-1]
            inner = PurePosixPath("/") if target.startswith("/") else done
        done = inner
    return done


def _link_target(root_fd: int, path: PurePosixPath) -> str:
    """Return what a link leads to, or nothing if the path is no link."""
    with contextlib.suppress(OSError):
        fd = syscalls.open_in_root(root_fd, str(path), os.O_PATH | os.O_NOFOLLOW)
        try:
            return os.readlink("", dir_fd=fd)
        finally:
            os.close(fd)
    return ""
