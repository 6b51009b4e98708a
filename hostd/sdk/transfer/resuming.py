"""Downloads one file through broken connections, by asking for the range that is left."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hostd.errors import ConflictError, ConnectionError, TimeoutError
from hostd.sdk.asking import repeat
from hostd.sdk.client import DOWNLOAD_TIMEOUT_S, _Exchange
from hostd.sdk.waiting import finish, values

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hostd.sdk.client import Client


def resumed_chunks(client: Client, path: str) -> Iterator[bytes]:
    """Yield the answer to a GET request, and resume it after a lost connection.

    Raises:
        ConflictError: the file was replaced between two requests.
    """
    received = 0
    headers: dict[str, str] = {}
    while True:
        connection, response = repeat(
            client, lambda: finish(client._send("GET", path, None, headers, DOWNLOAD_TIMEOUT_S))
        )
        before, tag = received, response.getheader("ETag")
        try:
            with _Exchange(client, connection, DOWNLOAD_TIMEOUT_S):
                if received and response.status != 206:
                    raise ConflictError(
                        "the file was replaced while it was downloaded", hint="download it again"
                    )
                for piece in values(connection.pieces(response)):
                    received += len(piece)
                    yield piece
            return
        except (ConnectionError, TimeoutError):
            if tag is None or received == before:
                raise
            headers.update({"Range": f"bytes={received}-", "If-Range": tag})
