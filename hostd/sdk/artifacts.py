"""Artifacts: what a function wrote to ``$HOSTD_OUTPUT``, on its way to the call and back."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from urllib.parse import quote

from hostd.errors import ConfigError, InvalidError, ResourceExhaustedError
from hostd.sdk.asking import ask
from hostd.sdk.client import Client
from hostd.sdk.output import PlainOutput
from hostd.sdk.transfer.resuming import resumed_chunks
from hostd.sdk.transfer.walk import Found, walk
from hostd.sdk.twin import both, both_iterate
from hostd.sdk.upload import Contents
from hostd.shared.file_names import spell

FILES_MAX = 1_000
"""Of one input; the same figure as in hostd/model."""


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
    """Upload the files of inputs, and remove them whatever happens; for the runner."""
    own = os.path.join(directory, input_ids[0]) if is_shared else directory
    try:
        if paths := list(islice(_files(own), FILES_MAX + 1)):
            _upload(own, paths, input_ids)
    finally:
        if is_shared:
            shutil.rmtree(own, ignore_errors=True)
        else:
            _empty(own)


def _files(directory: str) -> Iterator[str]:
    """Regular files only: links are not followed, and a pipe would never end."""
    for found in walk(Found(directory), unreadable=lambda *_: None):
        if found.is_link:
            continue
        if found.is_directory():
            found.enter()
        elif found.is_file():
            yield found.local


def _upload(directory: str, paths: list[str], input_ids: list[str]) -> None:
    if "HOSTD_TOKEN" not in os.environ:
        raise InvalidError("a function with restrict_modal_access cannot upload")
    if len(paths) > FILES_MAX:
        raise ResourceExhaustedError(f"an input may leave {FILES_MAX}; more belong in a Volume")
    client, contents = Client.shared(), Contents()
    files = {spell(os.path.relpath(path, directory)): contents.add_file(path) for path in paths}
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
