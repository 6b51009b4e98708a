"""Gives a web endpoint a port of its own, where no host name can give it an origin of its own.

Most apps assume that they own the root of their origin, and browsers keep apps apart only by
origin. So in a lab without ``web.domain``, a browser is moved from ``/web/<label>/`` to a port at
which that endpoint alone answers. The host opens the port when the first browser comes.

A port is never given to another label, also after a restart: a tab that is still open there could
otherwise use the next endpoint as its visitor.
"""

from __future__ import annotations

import asyncio
import html
import json
import zlib
from itertools import chain
from pathlib import Path
from typing import Final

from aiohttp import web

from hostd.api.auth.endpoint_passes import MARK
from hostd.api.gateway.web_browsers import BY_PATH, SHARED, Moving
from hostd.errors import ConfigError
from hostd.log import get_logger
from hostd.peer.listener import Listener, is_on_port
from hostd.peer.trust import write_secret
from hostd.proxy import scheme_of
from hostd.runtime.finishing import finish_in_thread

log = get_logger(__name__)

PORTS: Final = range(17_000, 18_000)
PROBE: Final = f"{MARK}probe/"
"""With the label after it, this path tells a browser that it reaches the endpoint's own port."""
_HEADERS: Final = {
    "Cache-Control": "no-store",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Opener-Policy": "same-origin",
}
# A redirect would strand a browser that a firewall or an SSH tunnel lets through to one port only.
_PAGE: Final = """<!doctype html>
<html lang="en"><meta charset="utf-8"><meta name="color-scheme" content="light dark">
<title>{label}</title><link rel="icon" href="data:,">
<main id="closed" hidden>
<h1>{label}</h1>
<p>This browser does not reach port {port}, which is this app's own. Ask an admin to open the
ports {first} to {last}. If only the certificate is new to your browser,
<a id="own" href="{own}">open that port and accept it</a>.</p>
<p>In a moment you <a id="shared" href="{shared}">continue at the address that all apps share</a>,
where some of the app's links may not work.</p>
</main>
<script>
const own = document.getElementById("own"), shared = document.getElementById("shared");
const follow = (link) => location.replace(link.href + location.hash);
fetch(own.origin + "{probe}", {{ signal: AbortSignal.timeout(5000) }})
  .then((answer) => answer.status === 204, () => false)
  .then((isOpen) => {{
    if (isOpen) return follow(own);
    document.getElementById("closed").hidden = false;
    const timer = setTimeout(follow, 5000, shared);
    own.onclick = () => clearTimeout(timer);
  }});
</script></html>
"""


class WebPorts:
    """The ports that this host has given to endpoints. Use it from the event loop."""

    def __init__(self, path: Path) -> None:
        """``path`` is the file that has the port of each label."""
        self._path = path
        self._ports: dict[str, int] = {}
        self._labels: dict[int, str] = {}
        """By port, for those at which this host listens."""
        self._listener: Listener | None = None
        self._name = ""
        self._opening = asyncio.Lock()

    async def start(self, listener: Listener, address: str) -> None:
        """Listen at the ports that were given earlier, on the interface of ``host:port``.

        Raises:
            ConfigError: the file cannot be read.
        """
        self._listener, self._name = listener, address.rpartition(":")[0]
        self._ports = await finish_in_thread(self._read)
        for label, port in self._ports.items():
            await self._listen(label, port)

    def label_of(self, request: web.BaseRequest) -> str:
        """Return the endpoint at whose own port a request has arrived; empty if there is none."""
        if not self._labels or not is_on_port(request):
            return ""
        return self._labels.get(request.get_extra_info("sockname", ("", 0))[1], "")

    async def move(self, request: web.BaseRequest, moving: Moving) -> web.Response:
        """Return what leads a browser to an endpoint's own port, or else to the shared one."""
        label = moving.label
        shared = f"{BY_PATH}{label}{MARK}{SHARED}{moving.rest}"
        # A request that another host has passed on would look for the port on that host.
        port = await self.open(label) if is_on_port(request) else None
        if port is None:
            return web.Response(status=303, headers={**_HEADERS, "Location": shared})
        own = f"{scheme_of(request)}://{moving.host_name}:{port}{moving.rest}"
        if "text/html" not in request.headers.get("Accept", ""):
            return web.Response(status=303, headers={**_HEADERS, "Location": own})
        page = _PAGE.format(
            label=html.escape(label),
            port=port,
            first=PORTS[0],
            last=PORTS[-1],
            own=html.escape(own),
            shared=html.escape(shared),
            probe=PROBE + html.escape(label),
        )
        body = page.encode(errors="replace")
        return web.Response(body=body, content_type="text/html", headers=_HEADERS)

    async def open(self, label: str) -> int | None:
        """Return the port at which an endpoint now answers, or None if no port is free."""
        async with self._opening:
            if (known := self._ports.get(label)) is not None:
                is_open = known in self._labels or await self._listen(label, known)
                return known if is_open else None
            # Beginning at the label's checksum gives it the same port on most hosts.
            first, given = zlib.crc32(label.encode()) % len(PORTS), set(self._ports.values())
            for port in chain(PORTS[first:], PORTS[:first]):
                if port not in given and await self._listen(label, port):
                    self._ports[label] = port
                    await finish_in_thread(self._write)
                    return port
        log.warning("no port is left for a web endpoint", label=label, given_in=str(self._path))
        return None

    async def _listen(self, label: str, port: int) -> bool:
        assert self._listener is not None, "not started"
        # Noted first, so that no request at this port is ever taken for one at the shared port.
        self._labels[port] = label
        try:
            await self._listener.add(f"{self._name}:{port}")
        except BaseException as error:
            del self._labels[port]
            if not isinstance(error, OSError):
                raise
            log.info("a port for a web endpoint is taken", label=label, port=port)
        return port in self._labels

    def _read(self) -> dict[str, int]:
        try:
            return {label: int(port) for label, port in json.loads(self._path.read_text()).items()}
        except FileNotFoundError:
            return {}
        except (OSError, ValueError) as error:
            hint = "delete it, and web endpoints get new ports"
            raise ConfigError(f"{self._path} cannot be read: {error}", hint=hint) from None

    def _write(self) -> None:
        write_secret(self._path, json.dumps(self._ports))


def answer_probe(request: web.BaseRequest, label: str) -> web.Response:
    """Tell the page of ``WebPorts.move`` whether this port is the one that it is looking for."""
    status = 204 if request.path == PROBE + label else 404
    headers = {"Access-Control-Allow-Origin": "*", "Cache-Control": "no-store"}
    return web.Response(status=status, headers=headers)
