"""Artifacts: what a function wrote to ``$HOSTD_OUTPUT``, on its way to the call and back."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import suppress
from urllib.parse import quote

from hostd.errors import ConfigError, Error, InvalidError
from hostd.sdk.asking import ask
from hostd.sdk.client import Client
from hostd.sdk.output import PlainOutput
from hostd.sdk.transfer.resuming import resumed_chunks
from hostd.sdk.transfer.walk import Found, walk
from hostd.sdk.twin import both, both_iterate
from hostd.sdk.upload import Contents
from hostd.shared.file_names import spell

FILES_AT_ONCE = 1_000
"""Of one request; the same figure as in hostd/model."""


class Artifact:
    """One file of a call."""

    def __init__(self, client: Client, call_id: str, path: str, size: int = 0) -> None:
        self._client = client
        self._route = f"/api/v1/calls/{quote(call_id, safe='')}/artifacts"
        self.path = path
        """Below ``$HOSTD_OUTPUT``; in a map after the number of its input."""
        self.size = size

    @both_iterate
    def read(self) -> Iterator[bytes]:
        """Its content, in pieces."""
        yield from resumed_chunks(self._client, f"{self._route}/file?path={quote(self.path)}")

    @both
    def public_url(self, expires: int = 3_600) -> str:
        """An address at which anybody can download it, for so many seconds."""
        client = self._client
        link = ask(
            client, "POST", f"{self._route}/links", {"path": self.path, "expires_s": expires}
        )
        if not (host := client.url or ask(client, "GET", "/api/v1/status")["url"]):
            raise ConfigError(
                "the host listens on its socket only, where no link can lead",
                hint='set api.listen = "0.0.0.0:7900" and restart hostd',
            )
        return f"{host}{link['path']}"

    def __repr__(self) -> str:
        return f"<hostd.Artifact {self.path}, {self.size} bytes>"


def attach(directory: str, input_ids: list[str], *, is_shared: bool) -> None:
    """Upload the files of inputs, and remove them whatever happens; for the runner.

    Raises:
        Error: some files are not kept. One such file does not keep the others from being uploaded.
    """
    own = os.path.join(directory, input_ids[0]) if is_shared else directory
    try:
        problems: list[str] = []
        paths = list(_files(own, problems)) if os.path.isdir(own) else []
        for start in range(0, len(paths), FILES_AT_ONCE):
            _upload(own, paths[start : start + FILES_AT_ONCE], input_ids, problems)
        if problems:
            more = f", and {len(problems) - 1:,} more" if len(problems) > 1 else ""
            raise InvalidError(f"{problems[0]}{more}; all other files are kept")
    finally:
        if is_shared:
            shutil.rmtree(own, ignore_errors=True)
        else:
            _empty(own)


def _files(directory: str, problems: list[str]) -> Iterator[str]:
    """Regular files only: links are not followed, and a pipe would never end."""

    def unreadable(found: Found, error: OSError) -> None:
        problems.append(f"{found.local!r:.200} cannot be read ({error.strerror})")

    for found in walk(Found(directory), unreadable=unreadable):
        if found.is_link:
            continue
        if found.is_directory():
            found.enter()
        elif found.is_file():
            yield found.local


def _printable(path: str) -> str:
    """Return a path in which characters such as a line break are written as the codes of bytes."""
    return "".join(
        each if each.isprintable() else "".join(f"\\x{byte:02x}" for byte in each.encode())
        for each in spell(path)
    )


def _upload(directory: str, paths: list[str], input_ids: list[str], problems: list[str]) -> None:
    if "HOSTD_TOKEN" not in os.environ:
        raise InvalidError("a function with restrict_modal_access cannot upload")
    client, contents, files = Client.shared(), Contents(), {}
    for path in paths:
        name = _printable(os.path.relpath(path, directory))
        try:
            files[name] = contents.add_file(path)
        except (Error, OSError) as error:
            problems.append(f"{name!r:.200} cannot be read ({error})")
    contents.upload(client, PlainOutput())
    ask(client, "POST", "/api/v1/artifacts", {"inputs": input_ids, "files": files})


def _empty(directory: str) -> None:
    """The directory itself stays: its user may not be allowed to make it again."""
    with suppress(OSError):
        for entry in list(os.scandir(directory)):
            if entry.is_dir(follow_symlinks=False):
                shutil.rmtree(entry.path, ignore_errors=True)
            else:
                os.unlink(entry.path)
