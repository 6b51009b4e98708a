"""The typed client of the daemon's API.

    job = API(client).call(routes.show_job("train"))  # mypy knows every key of the result.

``routes`` has a function for each route and ``replies`` a type for each record; both are generated.
Importing this package loads neither the HTTP client nor any table, so commands may import it at the
top.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, TypeVar, cast

from hostd.sdk.waiting import finish

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hostd.sdk.api.request import Call, Lines, Request
    from hostd.sdk.client import Client
    from hostd.sdk.waiting import Steps

T = TypeVar("T")


class API:
    """Sends the requests of ``routes``, and returns their typed replies.

    Args:
        timeout_s: how long the daemon may be silent; by default as long as for any request.
    """

    def __init__(self, client: Client, timeout_s: float | None = None) -> None:
        from hostd.sdk.client import REQUEST_TIMEOUT_S

        self.client = client
        self.timeout_s = REQUEST_TIMEOUT_S if timeout_s is None else timeout_s

    def call(self, request: Call[T], *, retry: bool = False, wait_s: float = 0.0) -> T:
        """Send a request and return its reply.

        Args:
            retry: send it again if the connection is lost. All attempts carry one idempotency key,
                so this is safe for reads and for routes that take effect only once.
            wait_s: how much longer than ``timeout_s`` the daemon may take.

        Raises:
            VersionMismatchError: this client is newer than the lab.
            Error: the daemon refuses the request, or cannot be reached.
        """
        return finish(self.steps(request, retry=retry, wait_s=wait_s))

    def steps(self, request: Call[T], *, retry: bool = False, wait_s: float = 0.0) -> Steps[T]:
        """Do the same as ``call`` in steps, between which an event loop can wait."""
        request.check()
        content = yield from self._send(request, retry, self.timeout_s + wait_s)
        return cast("T", json.loads(content) if content else None)

    def upload(self, request: Call[T], pieces: Iterator[bytes]) -> T:
        """Send a request whose body is raw bytes, and return its reply."""
        request.check()
        return cast("T", self.client.upload(request.path, pieces, method=request.method))

    def lines(self, request: Lines[T]) -> Iterator[T]:
        """Send a request whose reply is a stream, and yield its records as they arrive."""
        request.check()
        for line in self.client.lines(request.method, request.path, request.body):
            yield cast("T", line)

    def _send(self, request: Request, retry: bool, timeout_s: float) -> Steps[bytes]:
        def attempt(key: str = "") -> Steps[bytes]:
            return self.client.request_steps(
                request.method, request.path, request.body, timeout=timeout_s, key=key
            )

        if not retry:
            return attempt()
        from hostd.sdk.asking import repeat_steps, request_id

        key = "" if request.method == "GET" else request_id()
        return repeat_steps(self.client, lambda: attempt(key))
