"""Asks which jobs have written a local file."""

from __future__ import annotations

import os
import stat
from functools import partial
from typing import TYPE_CHECKING

from hostd.errors import InvalidError
from hostd.sdk.api import API, routes
from hostd.sdk.api.replies import OriginList

if TYPE_CHECKING:
    from hostd.sdk.client import Client

READ_BYTES = 1 << 20


def origins_of(client: Client, path: str) -> OriginList:
    """Return the OriginList record of a file's content.

    The cluster names content by BLAKE3, which Python does not have. Without the package ``blake3``
    the file is sent to the cluster, which hashes it and keeps nothing.

    Raises:
        InvalidError: it is no file that can be read, or it is empty.
    """
    try:
        status = os.stat(path)
        if not stat.S_ISREG(status.st_mode):
            raise InvalidError(
                f"{path} is not a regular file", hint="name one file, such as weights"
            )
        if not status.st_size:
            raise InvalidError(f"{path} is empty, so its content cannot tell who wrote it")
        file = open(path, "rb", buffering=0)  # noqa: SIM115 - errors of the connection are others
    except OSError as error:
        raise InvalidError(f"{path} cannot be read: {error.strerror}") from None
    with file:
        pieces = iter(partial(file.read, READ_BYTES), b"")
        try:
            from blake3 import blake3
        except ImportError:
            return API(client).upload(routes.find_origins_of_content(), pieces)
        hasher = blake3()
        for piece in pieces:
            hasher.update(piece)
    return API(client).call(routes.find_origins(digest=f"blake3:{hasher.hexdigest()}"), retry=True)
