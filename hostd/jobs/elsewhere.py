"""Chooses which files a job keeps outside its working directory, ``$HOSTD_OUTPUT`` and home.

It keeps all of them, except installed software, caches and logins, which can be had again. A
temporary directory may hold a model or a staged copy of a data set, so it is kept up to a size.
"""

from __future__ import annotations

import contextlib
import os
import re
import stat
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from hostd.fs.saving.walk import Scope
from hostd.jobs.input_changes import KEPT_AT
from hostd.jobs.not_results import CACHES_AND_LOGINS
from hostd.jobs.saved_state import SavedPaths
from hostd.shared.limits import TREE_DEPTH_MAX

TEMPORARY: Final = ("/tmp", "/var/tmp", "/run")
SHARED_MEMORY_COPY: Final = "/run/dev-shm"
"""``shared_memory.py`` puts the files of /dev/shm here when an attempt has ended."""
TEMPORARY_BYTES_MAX: Final = 5 << 30
TEMPORARY_FILES_MAX: Final = 20_000
"""Both limits are for all that one attempt writes to the temporary directories."""
TEMPORARY_DISK_SHARE: Final = 20
"""A save of a running job makes copies. Those of temporary files get one part in so many of the
store's disks, so that they do not take the room in which the job works."""

_SYSTEM_PARTS: Final = b"bin include lib lib32 lib64 libx32 libexec sbin".split()
_INSTALLED_DATA: Final = b"""
    aclocal applications bash-completion ca-certificates doc emacs fish fonts icons info jupyter
    licenses locale man perl perl5 pkgconfig sgml texmf xml zsh
    """.split()
"""Installers write these in /usr/local/share, where programs also keep their own data."""
_SYSTEM_CACHES: Final = b"""
    PackageKit adduser apk app-info apparmor apt cracklib debconf dictionaries-common dnf fontconfig
    ldconfig libdnf5 man nginx pacman private swcatalog yum zypp
    """.split()
"""The system's part of /var/cache. A program's own part is kept, as it is in ~/.cache."""
_SYSTEM: Final = frozenset(
    (
        *(top + name for top in (b"/usr/", b"/usr/local/") for name in _SYSTEM_PARTS),
        *(b"/usr/local/share/" + name for name in _INSTALLED_DATA),
        *(b"/var/cache/" + name for name in _SYSTEM_CACHES),
        *b"""
        /bin /boot /dev /etc /lib /lib32 /lib64 /libx32 /proc /sbin /sys /nix /opt/conda /opt/venv
        /usr/games /usr/local/cargo /usr/local/etc /usr/local/go /usr/local/man /usr/local/rustup
        /run/hostd /run/lock /run/systemd /run/user /usr/share /var/lock /tmp/ray
        /var/lib/alternatives /var/lib/apk /var/lib/apt /var/lib/dbus /var/lib/dnf /var/lib/dpkg
        /var/lib/pam /var/lib/python /var/lib/rpm /var/lib/systemd /var/lib/ucf /var/lib/yum
        /var/log/alternatives.log /var/log/apt /var/log/dpkg.log /var/log/faillog
        /var/log/fontconfig.log /var/log/lastlog
        """.split(),
    )
)
_SYSTEM_PREFIXES: Final = tuple(path + b"/" for path in _SYSTEM)
NOT_SEARCHED: Final = frozenset((*map(os.fsdecode, _SYSTEM), *TEMPORARY, "/var"))
"""No metrics are read here. A temporary directory often has a staged data set with its tables."""
_CACHE_NAME: Final = re.compile(
    rb"(site|dist)-packages|node_modules|__pycache__|\.locks|(models|datasets|spaces)--.+"
    rb"|cache-[0-9a-f]+(_\d+_of_\d+)?\.arrow|(archive|builds|interpreter|sdists|simple|wheels)-v\d+"
    rb"|http-v2|torch_extensions|torchinductor_.+|CACHEDIR\.TAG"
)
"""These mark packages and caches wherever a job has moved them."""
_LEFTOVER_NAME: Final = re.compile(
    rb".*\.pid|\.X\d+-lock|_remote_module_non_scriptable\.py|__autograph_generated_file.*"
    rb"|(hsperfdata_|ompi\.|pip-[a-z-]+-|pymp-|torchelastic_|tmpxft_|uv-).+"
)
"""Running programs have these in temporary directories, and they would mislead the next attempt."""
_CACHES_AND_LOGINS: Final = tuple(os.fsencode(f"/{each}") for each in CACHES_AND_LOGINS)
_ENVIRONMENT_MARKS: Final = (b"pyvenv.cfg", b"conda-meta")
_ENVIRONMENT_PARTS: Final = frozenset(
    (
        *_ENVIRONMENT_MARKS,
        *_SYSTEM_PARTS,
        *b"""
        .gitignore .lock .condarc LICENSE.txt _conda cmake compiler_compat condabin envs etc man
        pkgs share shell ssl targets aarch64-conda-linux-gnu x86_64-conda-linux-gnu
        x86_64-conda_cos6-linux-gnu x86_64-conda_cos7-linux-gnu
        """.split(),
    )
)
"""Only these are left out of a virtual environment, since results may lie beside them."""


def is_temporary(path: bytes) -> bool:
    """Return whether a path lies in a temporary directory, and is not hostd's own."""
    is_inside = path.startswith(tuple(os.fsencode(f"{each}/") for each in TEMPORARY))
    return is_inside and not path.startswith(b"/run/hostd/")


class _Entry(NamedTuple):
    """A file or directory at the top of a temporary directory, with all that is below it."""

    size: int
    files: int
    path: bytes
    is_directory: bool

    @property
    def is_empty(self) -> bool:
        """Whether it is an empty file, a pipe or a socket."""
        return not (self.size or self.is_directory)


class JobScope(Scope):
    """The part of a job's root that is saved. Its methods may block."""

    def __init__(self, paths: SavedPaths, views: Sequence[Path] = ()) -> None:
        """Describe the part.

        Args:
            views: the writable layer and the mounted root, which show where environments are.
        """
        private = [KEPT_AT, paths.home] if paths.home else [KEPT_AT]
        results = paths.directory, paths.output
        optional = [*private, *paths.elsewhere]
        super().__init__(results, paths.dropped, is_plain=True, optional=optional)
        self._own = Scope((*results, *private))
        self._views = [os.fsencode(each) for each in views]
        self.left_out: frozenset[bytes] = frozenset()
        """The entries of temporary directories that are left out for their size."""
        self.too_large = 0
        """So many of them are too large. The others are empty."""

    def contains(self, directory: bytes) -> bool:
        """Return whether the files of a directory are saved."""
        if self._own.contains(directory):
            return True
        return super().contains(directory) and not (directory + b"/").startswith(_SYSTEM_PREFIXES)

    def select(self, directory: bytes, names: Iterable[bytes]) -> list[bytes]:
        """Return those names of a directory that are saved, or lead to a kept directory."""
        selected = self._select_at_any_size(directory, names)
        return [name for name in selected if directory + b"/" + name not in self.left_out]

    def saves(self, path: bytes) -> bool:
        """Return whether the file at a path is saved."""
        directory, name = os.path.split(path)
        if directory == b"/":
            return bool(self.select(b"", [name]))
        return bool(self.select(directory, [name])) and self.saves(directory)

    def measure_temporary(self, upper: Path, bytes_max: int) -> None:
        """Choose the entries of the temporary directories that are kept. Small ones go first.

        An entry is kept whole or not at all: the next attempt must not find half of a data set.
        An empty file is a lock or a flag, which may promise a data set that is left out.
        """
        top = os.fsencode(upper)
        entries = [each for path in TEMPORARY for each in self._entries(top, os.fsencode(path))]
        size, files, too_large = 0, 0, []
        for each in sorted((e for e in entries if not e.is_empty), key=_share_of_limits):
            if size + each.size > bytes_max or files + each.files > TEMPORARY_FILES_MAX:
                too_large.append(each.path)
            else:
                size += each.size
                files += each.files
        self.left_out = frozenset((*too_large, *(e.path for e in entries if e.is_empty)))
        self.too_large = len(too_large)

    def _select_at_any_size(self, directory: bytes, names: Iterable[bytes]) -> list[bytes]:
        selected = super().select(directory, names)
        if self._own.contains(directory) or not self.contains(directory):
            return selected
        if directory.count(b"/") >= TREE_DEPTH_MAX:  # Deeper directories would make the job fail.
            return []
        on_the_way = set(self._own.select(directory, selected))
        parts = _ENVIRONMENT_PARTS.intersection(selected)
        installed = parts if parts and self._is_environment(directory) else frozenset()
        return [
            name
            for name in selected
            if name in on_the_way or not (name in installed or is_no_result(directory, name))
        ]

    def _is_environment(self, directory: bytes) -> bool:
        marks = (view + directory + b"/" + e for view in self._views for e in _ENVIRONMENT_MARKS)
        return any(map(os.path.lexists, marks))

    def _entries(self, top: bytes, directory: bytes) -> Iterator[_Entry]:
        """Yield the entries of a temporary directory. The job's own directories have no limit."""
        if self._own.contains(directory) or not self.contains(directory):
            return
        if os.path.realpath(top + directory) != os.path.realpath(top) + directory:
            return  # The job has put a link there.
        try:
            names = self._select_at_any_size(directory, os.listdir(top + directory))
        except OSError:  # The job has written nothing there.
            return
        on_the_way = self._own.select(directory, names)
        for name in names:
            if name in on_the_way:
                yield from self._entries(top, directory + b"/" + name)
            else:
                yield self._measured(top, directory + b"/" + name)

    def _measured(self, top: bytes, path: bytes) -> _Entry:
        """Count an entry until it is over a limit by itself."""
        size, files, pending, is_directory = 0, 0, [path], False
        while pending and size <= TEMPORARY_BYTES_MAX and files <= TEMPORARY_FILES_MAX:
            inner = pending.pop()
            with contextlib.suppress(OSError):  # The job has just deleted it.
                status = os.lstat(top + inner)
                # A whiteout is a device. It counts, so that the deletion is saved.
                size += stat.S_ISCHR(status.st_mode)
                files += 1
                if stat.S_ISDIR(status.st_mode):
                    is_directory = True
                    names = self._select_at_any_size(inner, os.listdir(top + inner))
                    pending += (inner + b"/" + name for name in names)
                else:
                    size += status.st_size
        return _Entry(size, files, path, is_directory)


def _share_of_limits(entry: _Entry) -> tuple[float, bytes]:
    return max(entry.size / TEMPORARY_BYTES_MAX, entry.files / TEMPORARY_FILES_MAX), entry.path


def is_no_result(directory: bytes, name: bytes) -> bool:
    """Return whether a name is that of installed software, a cache, or a program's leftover."""
    path = directory + b"/" + name
    if path in _SYSTEM or path.endswith(_CACHES_AND_LOGINS) or _CACHE_NAME.fullmatch(name):
        return True
    return is_temporary(path) and bool(_LEFTOVER_NAME.fullmatch(name))
