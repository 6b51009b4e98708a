"""Starts a browser at an address that other users of this machine must not learn."""

from __future__ import annotations

import secrets
import threading
import time
import webbrowser
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import ClassVar

WAIT_S = 60.0


def open_privately(url: str) -> threading.Thread:
    """Open an address without putting it into a command line, where ``ps`` would show it.

    The browser gets an address on the loopback that redirects its first visitor. The returned
    thread ends when that has happened, or when no browser has come.
    """
    path, is_over = f"/{secrets.token_urlsafe(16)}", threading.Event()

    class Redirect(BaseHTTPRequestHandler):
        timeout: ClassVar[float | None] = 2  # Browsers open connections on which they ask nothing.

        def do_GET(self) -> None:
            if self.path != path:
                self.send_error(404)
                return
            is_over.set()
            self.send_response(302)
            self.send_header("Location", url)
            self.end_headers()

        def log_message(self, *_: object) -> None:
            """Print nothing."""

    server = HTTPServer(("127.0.0.1", 0), Redirect)
    server.timeout = 0.2

    def serve() -> None:
        give_up = time.monotonic() + WAIT_S
        with server:
            while not is_over.is_set() and time.monotonic() < give_up:
                server.handle_request()

    def start_browser() -> None:  # Some browsers do not return until they are closed.
        if not webbrowser.open(f"http://127.0.0.1:{server.server_port}{path}"):
            is_over.set()

    serving = threading.Thread(target=serve, daemon=True)
    serving.start()
    threading.Thread(target=start_browser, daemon=True).start()
    return serving
