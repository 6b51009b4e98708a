"""Keeps the secrets of a build out of its files.

This guards against a tool or a command that repeats a token by accident. The step's code can read
the secrets, so it could always encode them or send them away.
"""

from __future__ import annotations

import base64
import os
import re
import stat
from collections.abc import Iterable, Mapping
from pathlib import Path

from hostd.build.order import StepOrder
from hostd.build.projects import REPORT
from hostd.errors import ImageBuildError
from hostd.runtime.logs.confidential import confidential_parts
from hostd.runtime.logs.mask import spellings
from hostd.shared.addresses import HIDDEN, Login, logins_in

FILE_BYTES_MAX = 64 << 20
"""Larger files are weights and libraries. Searching them would make a step much slower."""
_OF_PACKAGE = re.compile(rb"/(?:(?:site|dist)-packages|node_modules)/(?!.*/direct_url\.json$)")


def is_of_package(path: bytes) -> bool:
    """Return whether a file came with a package, whose addresses are examples."""
    return _OF_PACKAGE.search(path) is not None


def secrets_of(order: StepOrder) -> dict[str, str]:
    """Return the secrets of a step by their names, with the passwords in its addresses."""
    names = {mount.id: mount.variable or mount.id for mount, _ in order.mounts}
    found = {f"PASSWORD_{number}": each for number, each in enumerate(order.passwords)}
    for key, value in order.secrets.items():
        found[names[key]] = base64.b64decode(value).decode(errors="surrogateescape")
    return found


class Credentials:
    """The confidential texts that the files of an image must not have."""

    def __init__(self) -> None:
        self._passwords: set[bytes] = set()
        """These are removed from addresses."""
        self._names: dict[bytes, str] = {}
        """These may stand nowhere. Each has its description for the error."""

    @classmethod
    def of_secrets(cls, variables: Mapping[str, bytes]) -> Credentials:
        """Return the confidential parts of some variables or secret files."""
        found = cls()
        for name, value in variables.items():
            found.add(name, value, f"the secret {name}")
        return found

    @classmethod
    def of_step(cls, order: StepOrder) -> Credentials:
        """Return the secrets that a step has mounted."""
        ids = {mount.variable or mount.id: mount.id for mount, _ in order.mounts}
        given = {name: order.secrets[key] for name, key in ids.items() if key in order.secrets}
        return cls.of_secrets({name: base64.b64decode(value) for name, value in given.items()})

    def add(self, name: str, value: bytes, description: str) -> None:
        """Add a variable, whose name says whether it is a credential."""
        for part in confidential_parts(name, value):
            self.add_passwords([part.text])
            if part.is_distinctive:
                self._names |= dict.fromkeys(spellings(part.text), description)

    def add_passwords(self, passwords: Iterable[bytes]) -> None:
        """Add texts that are confidential only as the passwords of addresses."""
        for each in passwords:
            self._passwords |= {each, *spellings(each)}

    @property
    def is_empty(self) -> bool:
        """Whether no file needs to be searched."""
        return not self._passwords

    def description_in(self, data: bytes) -> str:
        """Return which secret a text has, or an empty string."""
        return next((name for text, name in self._names.items() if text in data), "")

    def without_logins(self, data: bytes, path: bytes = b"") -> bytes:
        """Return a file's content without the credentials of its addresses."""
        is_binary = b"\0" in data
        for login in {each.text: each for each in logins_in(data)}.values():
            if self._is_ours(login, path):
                # The offsets in a binary file must stay right.
                data = data.replace(login.text, login.blanked if is_binary else login.bare)
        return data

    def _is_ours(self, login: Login, path: bytes) -> bool:
        if self.description_in(login.text):
            return True
        return login.password in self._passwords and not is_of_package(path)

    def cleaned(self, data: bytes, path: bytes) -> bytes:
        """Return a file's content as an image may have it.

        Raises:
            ImageBuildError: it has a secret outside of an address, where nothing can replace it.
        """
        data = self.without_logins(data, path)
        if description := self.description_in(data):
            for text in self._names:
                path = path.replace(text, HIDDEN.encode())
            place = "the image's variables" if path == REPORT else path.decode(errors="replace")
            raise ImageBuildError(
                f"the build has written {description} into {place}",
                hint="whoever gets the image could read it, so none is made; let the same step"
                " delete that copy, or give a value that is no secret as a plain variable",
            )
        return data

    def clean_layer(self, upper: Path) -> None:
        """Apply ``cleaned`` to a writable layer. It blocks, and the container must have ended."""
        if self.is_empty:
            return
        for parent, _, files, directory_fd in os.fwalk(upper):
            for file in files:
                path = os.fsencode("/" / Path(parent, file).relative_to(upper))
                self._clean_file(file, directory_fd, path)

    def _clean_file(self, file: str, directory_fd: int, path: bytes) -> None:
        def opened(name: str, flags: int) -> int:
            return os.open(name, flags | os.O_NOFOLLOW, dir_fd=directory_fd)

        status = os.lstat(file, dir_fd=directory_fd)
        if not stat.S_ISREG(status.st_mode) or status.st_size > FILE_BYTES_MAX:
            return
        with open(file, "rb", opener=opened) as content:
            data = content.read()
        if (cleaned := self.cleaned(data, path)) != data:
            with open(file, "wb", opener=opened) as target:
                target.write(cleaned)
                target.flush()
                os.utime(target.fileno(), ns=(status.st_atime_ns, status.st_mtime_ns))
