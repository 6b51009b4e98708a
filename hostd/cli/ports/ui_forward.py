"""Forwards the web UI to this machine's loopback, where a browser needs no certificate.

The browser's bytes travel unchanged over a TLS connection that hostctl has checked. hostctl adds no
credential, so another user of this machine gains nothing from the port.
"""

from __future__ import annotations

import hashlib
import os
import secrets
import socket
import ssl
import sys
import threading
import time
import webbrowser
from contextlib import suppress
from functools import partial

import click

from hostd.cli.browser import WHICH_BROWSERS, open_privately
from hostd.cli.output import print_record
from hostd.cli.ports.port_forward import CHUNK_BYTES, served_port
from hostd.cli.settings import Settings
from hostd.errors import NotFoundError
from hostd.sdk.client import Client

TEXT_BROWSERS = ("www-browser", "links", "elinks", "lynx", "w3m")


def _fingerprint(settings: Settings) -> str:
    """Return that of the cluster's own CA, or nothing if the host has its site's certificate."""
    try:
        certificate = ssl.PEM_cert_to_DER_cert(settings.client().read("/ca.crt").decode())
    except NotFoundError:
        return ""
    return f"sha256:{hashlib.sha256(certificate).hexdigest()}"


def is_forward_needed(settings: Settings, address: str) -> bool:
    """Return whether this machine has a browser, and that would not trust the host."""
    try:
        name = os.path.basename(getattr(webbrowser.get(), "name", ""))  # Older macOS has none.
    except webbrowser.Error:
        return False
    is_usable = name not in TEXT_BROWSERS
    return is_usable and address.startswith("https:") and bool(_fingerprint(settings))


def forward_ui(
    settings: Settings, address: str, target: str, local_port: int, *, starts_browser: bool
) -> None:
    """Print the local link to ``target``, and carry the browser's connections until Ctrl-C."""
    client = settings.client()
    if not client.url:  # Never the host's socket, where every connection is an admin's.
        client = Client(url=address, ca=_fingerprint(settings))
    # Cookies go to every port of a name, so other users of this machine must not know the name.
    name = f"hostd.{secrets.token_hex(8)}.localhost"
    with served_port(partial(_carry, client), local_port) as port:
        url = f"http://{name}:{port}{target}"
        print_record(settings, {"id": url, "url": url}, [("open", url)])
        sys.stdout.flush()
        if not settings.quiet:
            click.echo("Keep this running while you use the web UI. Ctrl-C ends it.", err=True)
            click.echo(WHICH_BROWSERS, err=True)
        if starts_browser:
            open_privately(url, address + target, "It may warn about the host's certificate.")
        with suppress(KeyboardInterrupt):
            while True:
                time.sleep(3600)  # On Windows, Ctrl-C would not end the wait for a lock.


def _carry(client: Client, local: socket.socket) -> None:
    with local:
        try:
            remote = client._connect()
        except OSError as error:
            print(f"hostd at {client.where} cannot be reached: {error}", file=sys.stderr)
            return
        with remote:
            remote.settimeout(None)
            local.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sending = threading.Thread(target=_copy, args=(local, remote), daemon=True)
            sending.start()
            _copy(remote, local)
            sending.join()


def _copy(source: socket.socket, target: socket.socket) -> None:
    """Copy until either side ends, then wake the thread of the other direction."""
    with suppress(OSError):
        while data := source.recv(CHUNK_BYTES):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
