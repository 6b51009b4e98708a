"""The laptop's side of signing in at the lab's OpenID Connect provider (RFC 8252).

The provider sends the browser back to this machine's loopback. The host exchanges the code and
checks the result, so the laptop needs no library and never sees the client's secret.
"""

from __future__ import annotations

import sys
import threading
import time
import webbrowser
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import ClassVar, cast
from urllib.parse import parse_qsl, urlsplit

from hostd.errors import AuthError, ConflictError, Error, TimeoutError
from hostd.sdk.client import Client

CALLBACK = "/login/callback"
WAIT_S = 15 * 60.0


def has_provider(client: Client) -> bool:
    """Return whether the lab has a provider."""
    return bool(client.request("GET", "/api/v1/sign-in")["provider"])


class _Server(HTTPServer):
    """Waits for the browser that comes back from one attempt."""

    timeout: float | None = 1.0
    client: Client
    attempt = state = ""
    outcome: str | Error | None = None
    """The token, or why there is none."""

    def finish(self, answer: dict[str, str]) -> str | Error:
        """Return the token for the provider's answer, or the refusal."""
        if "code" not in answer:
            why = answer.get("error_description") or answer.get("error") or "it gave no reason"
            return AuthError(f"the provider has not signed you in: {why[:200]!r}")
        body = {name: answer.get(name) for name in ("code", "state", "iss")}
        body.update(attempt=self.attempt, wanted="token")
        try:
            return str(self.client.request("POST", "/api/v1/sign-in/finish", body)["token"])
        except Error as error:
            return error


class _Callback(BaseHTTPRequestHandler):
    timeout: ClassVar[float | None] = 2  # Browsers open connections on which they ask nothing.

    def do_GET(self) -> None:
        address, server = urlsplit(self.path), cast("_Server", self.server)
        answer = dict(parse_qsl(address.query))
        if address.path != CALLBACK or answer.get("state") != server.state:
            self._say(400, "This is not the answer that hostctl login is waiting for.")
            return
        outcome = server.outcome = server.finish(answer)
        if isinstance(outcome, Error):
            self._say(403, f"You are not signed in: {outcome.text}.\n{outcome.hint or ''}")
        else:
            self._say(200, "hostctl is signed in. You can close this tab.")

    def _say(self, status: int, text: str) -> None:
        self.send_response(status)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.send_header("X-Content-Type-Options", "nosniff")
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_: object) -> None:
        """Print nothing."""


def token_from_provider(client: Client, local_port: int) -> str:
    """Let the person sign in with their browser, and return their new token."""
    try:
        server = _Server(("127.0.0.1", local_port), _Callback)
    except OSError as error:
        raise ConflictError(
            f"port {local_port} of this machine cannot be used: {error.strerror}",
            hint="end the other hostctl login, or give a --local-port that the provider allows",
        ) from error
    with server:
        wanted = {"redirect_uri": f"http://127.0.0.1:{server.server_port}{CALLBACK}"}
        begun = client.request("POST", "/api/v1/sign-in/start", wanted)
        server.client, server.attempt = client, begun["attempt"]
        server.state = dict(parse_qsl(urlsplit(begun["url"]).query))["state"]
        print(f"Sign in with your browser. If none opens, go to\n{begun['url']}", file=sys.stderr)
        # Some browsers do not return until they are closed.
        threading.Thread(target=webbrowser.open, args=(begun["url"],), daemon=True).start()
        give_up = time.monotonic() + WAIT_S
        while server.outcome is None:
            if time.monotonic() > give_up:
                raise TimeoutError(
                    "the browser has not come back from the provider in 15 minutes",
                    hint=f"over SSH, forward the port: ssh -L {local_port}:127.0.0.1:{local_port}",
                )
            server.handle_request()
    if isinstance(server.outcome, Error):
        raise server.outcome
    return server.outcome
