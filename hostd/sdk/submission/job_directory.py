"""The files that go with a job: those of the current directory, with times, modes and links."""

from __future__ import annotations

import os
import posixpath
import stat
from collections import Counter
from collections.abc import Collection, Sequence

from hostd.errors import InvalidError
from hostd.sdk.local_files import LocalCopy
from hostd.sdk.platform.files import upload_mode
from hostd.sdk.source import Entry
from hostd.sdk.submission import job_ignore
from hostd.sdk.submission.ignore_rules import IgnoreRules
from hostd.sdk.submission.job_ignore import IGNORE_FILE
from hostd.sdk.submission.job_script import (
    READ_BY_SHELLS,
    SCRIPT_BYTES_MAX,
    Script,
    Warn,
    converted_helper,
    is_below,
)
from hostd.sdk.submission.lfs_pointers import POINTER_BYTES, is_pointer, refuse_pointers
from hostd.sdk.transfer.outer_links import announce_found, announce_path, repository_of
from hostd.sdk.transfer.walk import Found, lies_in, walk
from hostd.sdk.units import is_utf8, size
from hostd.shared.limits import SOURCE_FILES_MAX
from hostd.shared.terminal_text import plain

DIRECTORY = "/root/job"
"""Where the current directory's files lie in the container."""
SCRIPT_DIRECTORY = "/root/.script"
"""Where a script lies that is not among them."""
MUCH_BYTES, MUCH_FILES = 20 * 2**20, 1_000
"""Of what git ignores: from here on a hint names ``--gitignore``."""
_LEAVE_OUT = f"a line in {IGNORE_FILE} leaves it out; --no-files brings nothing"
_UID = os.geteuid() if hasattr(os, "geteuid") else None
_RENAME = f"rename it, or leave it out with a line in {IGNORE_FILE}"


class JobFiles(LocalCopy):
    """What lies over a job's image. Paths are relative to ``root``."""

    def __init__(self, mounts: Sequence[str], warn: Warn, root: str = ".") -> None:
        """``mounts``: the paths at which the job has volumes and directories of the host."""
        self.root = os.path.relpath(root)
        """The directory that goes along: the current one, or that of a project above it."""
        self.start = "" if self.root == "." else os.path.relpath(".", root).replace(os.sep, "/")
        """The path from there to the current directory."""
        self._prefix = "" if self.root == "." else f"{self.root}/"
        super().__init__("directory", ".", DIRECTORY, None)
        self.sizes: dict[str, int] = {}
        """Of the regular files, by their paths in the container."""
        self.times_ns: dict[str, int] = {}
        """When each entry was changed, by the same paths."""
        self.has_met_git = False
        """The directory has a repository or a ``.gitignore`` somewhere, or a link into one."""
        self.followed_links: set[str] = set()
        """The entries that may have the content of a link's target."""
        self._entries: dict[str, Entry] = {}
        self._mounts = mounts
        self._warn = warn
        self._rules = IgnoreRules(self.root, obeys_git=False)
        self._tracked: dict[str, frozenset[str]] = {}
        """The paths that git tracks, for each repository with a link that leads out of it."""
        self._links: list[tuple[Found, str]] = []
        """Links to something in the directory, each with the path of its target."""
        self._converted: list[str] = []
        self._pointers: list[str] = []

    def entries(self) -> list[Entry]:
        """All files, directories and links."""
        return list(self._entries.values())

    def remotes(self) -> Collection[str]:
        """Return the paths that the entries have in the container."""
        return self._entries.keys()

    def is_mounted(self, remote: str) -> bool:
        """Whether a path of the container lies in a mount."""
        return any(f"{remote}/".startswith(f"{mount}/") for mount in self._mounts)

    def add_directory(self, *, gitignore: bool) -> None:
        """Take the current directory.

        Raises:
            InvalidError: something in it cannot be read or named, or is a pointer of Git LFS; or
                it has too many files.
        """
        self._entries[DIRECTORY] = Entry(DIRECTORY, self.root, "dir", 0o755)
        self._rules = IgnoreRules(self.root, obeys_git=gitignore)
        try:
            self._read(Found(self.root))
            while self._links:
                self._add_inner_link(*self._links.pop())
        except OSError as error:
            raise InvalidError(
                f"{plain(os.path.normpath(str(error.filename)))} cannot be read: {error.strerror}",
                hint=_LEAVE_OUT,
            ) from None
        refuse_pointers(self.root, self._pointers)
        if self._converted:
            more = f" and {len(self._converted) - 1} more" if self._converted[1:] else ""
            self._warn(f"saved for Windows, sent as UTF-8 with LF: {self._converted[0]}{more}")

    def add_script(self, script: Script, *, is_program: bool) -> str:
        """Take the job's script, wherever it is; how the job's command names it."""
        path = script.path
        if os.path.isabs(path) and self.is_mounted(path):
            return path
        is_inside = DIRECTORY in self._entries
        if os.path.isabs(path) or ".." in path.split(os.sep):
            is_inside = is_inside and is_below(path, self.root)
            parent = os.path.realpath(os.path.dirname(path))
            path = os.path.join(
                os.path.relpath(parent) if is_inside else parent, os.path.basename(path)
            )
        word = posixpath.normpath(path.replace(os.sep, "/"))
        remote = posixpath.normpath(f"{DIRECTORY}/{self.start}/{word}")
        if not is_inside:
            word = remote = f"{SCRIPT_DIRECTORY}/{os.path.basename(path)}"
            if DIRECTORY in self._entries:
                self._warn(f"{script.path} is outside of this directory: it goes alone")
        elif os.path.realpath(path) != os.path.normpath(os.path.join(os.path.realpath("."), path)):
            remote = self._behind_links(path) or remote
            if self._has_link_above(remote):
                return word  # Into a mount.
        known = self._entries.get(remote)
        if script.converted is not None and (known is None or known.data is None):
            self._warn(f"saved for Windows, sent as UTF-8 with LF: {script.path}")
        announce_path(script.path)
        self.followed_links.add(remote)
        status = os.stat(path)
        mode = upload_mode(path, status) & 0o777 | (0o100 if is_program else 0)
        self._put(Entry(remote, path, mode=mode, data=script.converted), status)
        return f"./{word}" if word.startswith("-") or (is_program and "/" not in word) else word

    def for_linux(self, words: Sequence[str]) -> list[str]:
        """Return a command's words with the paths of uploaded files as the job must spell them."""
        start = posixpath.normpath(f"{DIRECTORY}/{self.start}")
        others = (each for each in words if f"{start}/{each}" not in self._entries)
        if not any("\\" in each or os.path.lexists(each.rpartition("=")[2]) for each in others):
            return list(words)  # Most jobs do not pay for the import.
        from hostd.sdk.platform.arguments import PathArguments

        return list(map(PathArguments(self._entries, start, self._warn).for_linux, words))

    def _behind_links(self, path: str) -> str | None:
        """Where the container has the file that a path with links leads to, if that goes along."""
        if not lies_in(real := os.path.realpath(path), os.path.abspath(self.root)):
            return None
        inside = os.path.relpath(real, self.root)
        remote = f"{DIRECTORY}/{inside.replace(os.sep, '/')}"
        return remote if remote in self._entries else None

    def _has_link_above(self, remote: str) -> bool:
        while (remote := posixpath.dirname(remote)) != "/":
            if remote in self._entries and self._entries[remote].kind == "symlink":
                return True
        return False

    def git_hint(self) -> str | None:
        """A sentence on what goes along although git ignores it, if that is much."""
        if sum(self.sizes.values()) < MUCH_BYTES and len(self.sizes) < MUCH_FILES:
            return None  # Most directories: git is not started.
        try:
            ignored = job_ignore.ignored_by_git(self.root) or frozenset()
        except InvalidError:
            return None
        sizes: Counter[str] = Counter()
        count = 0
        for remote, size_bytes in self.sizes.items():
            path = remote.removeprefix(f"{DIRECTORY}/")
            while path.strip("/") and path not in ignored:
                path = posixpath.dirname(path)
            if path in ignored:
                sizes[path] += size_bytes
                count += 1
        if sum(sizes.values()) < MUCH_BYTES and count < MUCH_FILES:
            return None
        most = ", ".join(plain(path) for path, _ in sizes.most_common(3))
        return (
            f"{size(sum(sizes.values()))} in {count:,} files that git ignores go along ({most});"
            " --gitignore leaves them out"
        )

    # --- reading the directory ----------------------------------------------------------------

    def _read(self, directory: Found) -> None:
        for found in walk(directory):
            self.has_met_git |= found.name in (".git", ".gitignore")
            if self._is_ignored(found):
                continue
            if not is_utf8(path := found.path):
                raise InvalidError(f"the name of {os.fsencode(path)!r} is not UTF-8", hint=_RENAME)
            if found.is_link:
                self._add_link(found)
            else:
                self._add(found)

    def _is_ignored(self, found: Found) -> bool:
        path, is_directory = self._rules.root + found.path, found.is_directory()
        if (verdict := self._rules.verdict(path, is_directory=is_directory)) is not None:
            return verdict
        is_behind_link = not found.is_link and found.real_path().replace(os.sep, "/") != path
        return (
            found.name in job_ignore.NAMES
            or found.path in job_ignore.TOP_NAMES
            or (is_behind_link and self._rules.leaves_out(found.real_path()))
            or (is_directory and job_ignore.is_environment(found.local))
        )

    def _add(self, found: Found) -> None:
        """Take a file or a directory, or what a link leads to."""
        path = self._prefix + found.path
        remote = f"{DIRECTORY}/{found.path}"
        try:
            status = os.stat(path)
        except FileNotFoundError:
            return  # Deleted since the directory was listed.
        if found.is_link:
            self.followed_links.add(remote)
            self.has_met_git |= repository_of(found.real_path()) is not None
        mode = upload_mode(path, status) & 0o777
        if stat.S_ISDIR(status.st_mode):
            self._put(Entry(remote, path, "dir", mode), status)
            found.enter()
        elif not stat.S_ISREG(status.st_mode):
            self._warn(f"{plain(path)} is a socket, a pipe or a device: it does not go along")
        elif not (status.st_uid == _UID and mode & stat.S_IRUSR) and not os.access(path, os.R_OK):
            raise InvalidError(f"{plain(path)} cannot be read: Permission denied", hint=_LEAVE_OUT)
        else:
            if status.st_size in POINTER_BYTES and is_pointer(path):
                self._pointers.append(found.path)
            may_run = mode & 0o111 or path.endswith(READ_BY_SHELLS)
            is_small = status.st_size <= SCRIPT_BYTES_MAX
            data = converted_helper(path, path) if may_run and is_small else None
            if data is not None:
                self._converted.append(plain(path))
            self._put(Entry(remote, path, "file", mode, None, data, status), status)

    def _add_link(self, link: Found) -> None:
        path, target = link.path, os.readlink(link.local)
        if os.path.isabs(target) and self.is_mounted(posixpath.normpath(target)):
            self._put_link(path, target)
        elif os.path.exists(link.local) and self._rules.leaves_out(link.real_path()):
            self._put_link(path, target)
            self._warn(f"{plain(path)} is a link to {plain(target)}, which is left out")
        elif (inside := link.path_inside()) is not None:
            self._links.append((link, inside))
        elif not os.path.exists(link.local):
            self._put_link(path, target)
            self._warn(
                f"{plain(path)} is a link to {plain(target)}, which is not here;"
                " --host-dir or --volume can put it there for the job"
            )
        elif any(lies_in(each, link.real_path()) for each in link.ancestors()):
            self._put_link(path, target)
            self._warn(f"{plain(path)} is a link to a directory above it: it goes as a link")
        elif self._leaves_its_repository(link):
            self._put_link(path, target)
            self._warn(
                f"git tracks the link {plain(path)}, which leads out of the repository, so its"
                f" target is not sent; --host-dir or --volume can put it at {plain(target)}"
            )
        else:
            announce_found(link)
            self._add(link)

    def _leaves_its_repository(self, link: Found) -> bool:
        """Return whether a link came with a clone, and so may be a stranger's way to our files."""
        directory = link.ancestors()[-1]
        if (top := repository_of(directory)) is None or lies_in(link.real_path(), top):
            return False
        if top not in self._tracked:
            self._tracked[top] = job_ignore.tracked_by_git(top)
        path = os.path.relpath(os.path.join(directory, link.name), top)
        return path.replace(os.sep, "/") in self._tracked[top]

    def _add_inner_link(self, link: Found, target: str) -> None:
        """A link stays one, unless it leads into a cache or an environment: that is copied."""
        remote = posixpath.normpath(f"{DIRECTORY}/{target}")
        path, is_loop = link.path, link.real_path() in link.ancestors()
        if remote not in self._entries and os.path.exists(link.local) and not is_loop:
            self._add(link)
            if link.is_directory():
                self._read(link)
            return
        written = os.readlink(link.local).replace(os.sep, "/")
        parent = posixpath.dirname(path)
        goes_to = posixpath.normpath(posixpath.join(parent, written))
        # Through another link it stays as it is written, so that the job may change that one.
        is_kept = goes_to == target or os.path.islink(os.path.join(self.root, goes_to))
        if not is_kept or goes_to.startswith(("/", "..")):
            written = posixpath.relpath(remote, f"{DIRECTORY}/{parent}")
        self._put_link(path, written)

    def _put_link(self, path: str, target: str) -> None:
        if not is_utf8(target):
            raise InvalidError(f"the target of the link {plain(path)} is not UTF-8", hint=_RENAME)
        local = self._prefix + path
        self._put(Entry(f"{DIRECTORY}/{path}", local, "symlink", 0o777, target), os.lstat(local))

    def _put(self, entry: Entry, status: os.stat_result) -> None:
        self._entries[entry.remote] = entry
        self.times_ns[entry.remote] = status.st_mtime_ns
        if entry.kind == "file":
            self.sizes[entry.remote] = status.st_size
        if len(self._entries) - 1 > SOURCE_FILES_MAX:  # The first is the directory itself.
            tops = Counter(remote.split("/")[3] for remote in list(self._entries)[1:])
            raise InvalidError(
                f"this directory has more than {SOURCE_FILES_MAX:,} files, most in"
                f" {plain(tops.most_common(1)[0][0])}",
                hint=f"{_LEAVE_OUT}; data belong in a --volume or --host-dir",
            )
