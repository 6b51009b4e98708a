"""Gives each downloaded file a name that the local disk can hold and tell from the others.

What a disk can hold is probed, because it does not follow from the system: macOS has disks that
tell letter case apart, and Linux mounts exFAT and SMB. A substitute depends only on the original
name, so a repeated download finds its files again.
"""

from __future__ import annotations

import errno
import hashlib
import os
import posixpath
import re
import sys
import unicodedata
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, NamedTuple

from hostd.shared.file_names import unspell
from hostd.shared.terminal_text import plain

if TYPE_CHECKING:
    from collections.abc import Callable

WARNINGS_MAX = 20
_FORBIDDEN = r'[\x01-\x1f\\:*?"<>|]|[. ]\Z'
_DEVICE = r"(?i)\A(con|prn|aux|nul|conin\$|conout\$|(?:com|lpt)[0-9¹²³])(?= *(?:\.|\Z))"


class Disk(NamedTuple):
    """How a file system treats names. The defaults describe one of Linux."""

    ignores_case: bool = False
    ignores_accent_form: bool = False
    """A composed and a decomposed accent make the same name."""
    changes_case: bool = False
    changes_accent_form: bool = False
    """A listing may show another form than the one with which the file was made, as on HFS+."""
    has_windows_rules: bool = False
    needs_unicode: bool = False
    """It refuses a name that is not UTF-8, as APFS does."""

    def key(self, name: str) -> str:
        """Return a text that is equal for all names that the disk takes for the same one."""
        return _folded(name, case=self.ignores_case, accents=self.ignores_accent_form)

    def listed_key(self, name: str) -> str:
        """Return a text that is equal for all names that look the same in a listing."""
        return _folded(name, case=self.changes_case, accents=self.changes_accent_form)

    def allowed(self, name: str) -> str:
        """Return the local name for a spelled one, without what the disk refuses."""
        if not self.needs_unicode:
            name = _original(name)
        if not self.has_windows_rules:
            return name
        name = re.sub(_FORBIDDEN, lambda found: f"%{ord(found[0]):02X}", name)
        return re.sub(_DEVICE, r"\1_", name)


def _original(path: str) -> str:
    """Return the name or path that the cluster's spelling stands for."""
    return unspell(path).decode(errors="surrogateescape") if "\\x" in path else path


def _folded(name: str, *, case: bool, accents: bool) -> str:
    name = name.upper().casefold() if case else name
    return unicodedata.normalize("NFD", name) if accents else name


def probe(directory: str) -> Disk:
    """Find out how a directory treats names, by making some in it and removing them again."""
    is_windows, is_mac = sys.platform == "win32", sys.platform == "darwin"
    disk = Disk(is_windows or is_mac, is_mac, has_windows_rules=is_windows)
    disk = disk._replace(needs_unicode=is_windows or is_mac)
    top = os.path.join(directory, f".hostd-{os.urandom(4).hex()}.probe", "")
    # Where nothing can be written, the system's usual disk is assumed.
    with suppress(OSError, UnicodeError), ExitStack() as made:

        def make(name: str) -> None:
            os.mkdir(top + name)
            made.callback(os.rmdir, top + name)

        make("")
        make("Aa\xe9")
        listed = "".join(os.listdir(top))
        disk = Disk(
            ignores_case=os.path.lexists(top + "aA\xe9"),
            ignores_accent_form=os.path.lexists(top + "Aae\u0301"),
            changes_case="Aa" not in listed,
            changes_accent_form="\u0301" in listed,
            has_windows_rules=True,
            needs_unicode=True,
        )
        if not is_windows:
            make("a:?")
            disk = disk._replace(has_windows_rules=False)
            make("b\udce9")
            disk = disk._replace(needs_unicode="b\udce9" not in os.listdir(top))
    return disk


def is_refused_name(error: OSError) -> bool:
    """Return whether a call has failed because of a name, so that other names may still work."""
    is_too_long = getattr(error, "winerror", None) == 206  # ERROR_FILENAME_EXCED_RANGE
    return is_too_long or error.errno in (errno.EINVAL, errno.EILSEQ, errno.ENAMETOOLONG)


def download_name(remote: str, directory: str, warn: Callable[[str], object]) -> str:
    """Return the name that the last part of a remote path gets in a local directory."""
    name = posixpath.basename(remote.rstrip("/"))
    return name if name in ("", ".", "..") else LocalNames(directory, warn).local(name)


class LocalNames:
    """Maps the cluster's paths to local ones below a directory. Both have forward slashes."""

    def __init__(self, root: str, warn: Callable[[str], object], disk: Disk | None = None) -> None:
        self._root = root
        self._warn = warn
        self._disk = probe(root) if disk is None else disk
        self._holds_any_name = self._disk == Disk()
        self._paths = {"": ""}
        self._taken: dict[str, dict[str, str]] = {}
        """By local directory and key, the names that this download has given out."""
        self._existing: dict[str, dict[str, str]] = {}
        """Likewise, the names that were there before."""
        self._renamed = 0

    def local(self, path: str) -> str:
        """Return the local path of a file, and warn the first time if its name had to change."""
        if self._holds_any_name:
            return _original(path)
        if path not in self._paths:
            parent, _, name = path.rpartition("/")
            directory = self.local(parent)
            chosen, why = self._choose(directory, name)
            self._paths[path] = posixpath.join(directory, chosen)
            is_renamed = chosen != _original(name)
            self._renamed += is_renamed
            if is_renamed and self._renamed <= WARNINGS_MAX:
                self._warn(plain(f"{path} is saved as {self._paths[path]}, because {why}"))
        return self._paths[path]

    def link_target(self, link: str, target: str) -> str:
        """Return a link's target with the local names of what it passes through."""
        if self._holds_any_name or target.startswith("/"):
            return target if self._disk.needs_unicode else _original(target)
        place, names = posixpath.dirname(link), target.split("/")
        for index, name in enumerate(names):
            place = posixpath.normpath(posixpath.join(place, name))
            if place == "..":
                break
            if name not in ("", ".", ".."):
                names[index] = posixpath.basename(self.local(place))
        return os.sep.join(names)

    def finish(self) -> None:
        """Say how many names have changed, if they were too many to warn of each."""
        if self._renamed > WARNINGS_MAX:
            self._warn(f"{self._renamed:,} names are changed in all")

    def _choose(self, directory: str, name: str) -> tuple[str, str]:
        chosen, why = self._disk.allowed(name), "this disk does not allow its name"
        while rival := self._rival(directory, chosen):
            stem, suffix = posixpath.splitext(chosen)
            mark = hashlib.sha256(name.encode(errors="replace")).hexdigest()[:6]
            chosen, why = f"{stem}~{mark}{suffix}", f"this disk cannot tell it from {rival}"
        self._taken[directory][self._disk.key(chosen)] = chosen
        return chosen, why

    def _rival(self, directory: str, name: str) -> str:
        """Return the name of another file that a write to this name would replace, if any."""
        disk = self._disk
        if directory not in self._taken:
            self._taken[directory], self._existing[directory] = {}, {}
            with suppress(OSError):
                listed = os.listdir(os.path.join(self._root, *directory.split("/")))
                self._existing[directory] = {disk.key(each): each for each in listed}
        if (key := disk.key(name)) in self._taken[directory]:
            return self._taken[directory][key]
        there = self._existing[directory].get(key, name)
        return "" if disk.listed_key(there) == disk.listed_key(name) else there
