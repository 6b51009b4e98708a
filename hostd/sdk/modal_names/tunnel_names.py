"""Lets programs written for Modal reach an encrypted tunnel as ``https://{tunnel.host}/``.

On Modal each tunnel has a host name of its own, port 443 and a certificate that everybody trusts.
Here tunnels share the address of their host, and the cluster's own CA usually signs for them.
So a tunnel's ``host`` formats as a name of its own, and in this process that name resolves to the
tunnel and is verified against the tunnel's CA. All other names are treated as before, and no
context of the program comes to trust that CA.
"""

from __future__ import annotations

import os
import re
import socket
import ssl
import sys
import threading
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

    from hostd.sdk.sandbox_network import Tunnel

HTTPS_PORT = 443
_LOCAL, _REMOTE = ".hostd.localhost", ".hostd.invalid"
"""Browsers and curl resolve the first to the loopback by themselves; nobody resolves the second."""

_tunnels: dict[str, Tunnel] = {}
"""By name. The ports of the cluster's hosts bound its size."""
_lock = threading.Lock()


class TunnelHost(str):
    """The address of a tunnel's host, which an f-string shows as the tunnel's name."""

    tunnel: Tunnel

    def __format__(self, spec: str) -> str:
        return format(_name_of(self.tunnel), spec)

    def __reduce__(self) -> tuple[Any, ...]:
        return str, (str(self),)


def host_of(tunnel: Tunnel) -> str:
    """Return the ``host`` of an encrypted tunnel under the name ``modal``."""
    # With the site's certificate, host and port work in every process, and a name would not.
    # smolagents is known to drop the port, and to keep the address to itself.
    if not tunnel.ca and "smolagents" not in sys.modules:
        return tunnel[0]
    host = TunnelHost(tunnel[0])
    host.tunnel = tunnel
    return host


def _name_of(tunnel: Tunnel) -> str:
    address = tunnel[0]
    suffix = _LOCAL if address == "127.0.0.1" else _REMOTE
    name = f"{tunnel.port}.{re.sub(r'[^a-z0-9]', '-', address.lower())[:63].strip('-')}{suffix}"
    with _lock:
        if not _tunnels:
            _install()
        _tunnels[name] = tunnel
    return name


def _install() -> None:
    resolve = socket.getaddrinfo

    def getaddrinfo(host: Any, port: Any, *args: Any, **kwargs: Any) -> Any:
        if (tunnel := _named(host)) is not None:
            host = tunnel[0]
            port = tunnel.port if port in (HTTPS_PORT, str(HTTPS_PORT), "https") else port
        return resolve(host, port, *args, **kwargs)

    socket.getaddrinfo = getaddrinfo
    for method in ("wrap_socket", "wrap_bio"):
        setattr(ssl.SSLContext, method, _verifying(getattr(ssl.SSLContext, method)))
    # A proxy could not resolve these names.
    if any(name.lower() in ("https_proxy", "all_proxy") for name in os.environ):
        exempt = os.environ.get("no_proxy") or os.environ.get("NO_PROXY")
        if exempt != "*":
            listed = ",".join(filter(None, [exempt, _LOCAL, _REMOTE]))
            os.environ.update(no_proxy=listed, NO_PROXY=listed)


def _verifying(wrap: Callable[..., Any]) -> Callable[..., Any]:
    """Return a method of ``SSLContext`` that verifies a tunnel's name as the tunnel says."""

    def wrapped(context: ssl.SSLContext, *args: Any, **kwargs: Any) -> Any:
        if (tunnel := _named(kwargs.get("server_hostname"))) is not None:
            kwargs["server_hostname"] = tunnel[0]
            # A context that checks no names is the tunnel's own, or verifies nothing.
            if tunnel.ca and context.check_hostname:
                context = tunnel.ssl_context()
        return wrap(context, *args, **kwargs)

    return wrapped


def _named(host: object) -> Tunnel | None:
    name = host.decode("ascii", "replace") if isinstance(host, bytes) else host
    return _tunnels.get(name) if isinstance(name, str) else None
