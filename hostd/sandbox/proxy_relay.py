"""The relay through which sandboxes use the site's proxy.

The firewall redirects their connections to the proxy here. The relay adds the proxy's password,
which a sandbox never sees, and refuses destinations in the lab, which the proxy might reach.

A connection carries one tunnel or one request. The relay writes that request anew and passes on
nothing behind its body, so the proxy never gets a request that was not checked.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import socket
import ssl
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from hostd.log import get_logger
from hostd.model import Denial
from hostd.runtime import Runtime
from hostd.runtime.firewall.firewall import CLOSED_IPV4, RELAY_PORT
from hostd.runtime.network.open_addresses import is_openable
from hostd.runtime.shim import HELD_FOR_HOST
from hostd.sandbox import dns
from hostd.sandbox.policy import NetworkPolicy
from hostd.sandbox.proxy_requests import PIECE_BYTES, ProxyRequest, pass_all, pass_body
from hostd.sandbox.site_proxy import (
    END_OF_HEAD,
    Refusal,
    SiteProxy,
    Streams,
    refused_by_proxy,
    status_of,
)

log = get_logger(__name__)

HELD_AS: Final = f"{HELD_FOR_HOST}proxy-relay"
"""The name under which the shim keeps the socket open between two daemons."""
CONNECTIONS_MAX: Final = 256
"""The most connections of one sandbox, since each takes two descriptors of the daemon."""
OPENING_S: Final = 60.0
"""The time for a request's head to arrive, and again for the proxy to take the connection."""
LINGER_S: Final = 60.0
"""The time for an answer to end after the sandbox has closed its side of the connection."""
_CLOSED: Final = tuple(map(IPv4Network, CLOSED_IPV4))
_OWN_ERROR: Final = re.compile(rb"\r\n(x-squid-error:|proxy-status:[^\r]*error=)", re.IGNORECASE)
"""Marks an error page that the proxy has made itself."""
_KEEP_ALIVE: Final = re.compile(rb"\r\n((proxy-)?connection|keep-alive):[^\r]*", re.IGNORECASE)


@dataclass(slots=True)
class _Client:
    """A sandbox, and the tasks of its connections."""

    policy: NetworkPolicy
    tasks: set[asyncio.Task[None]] = field(default_factory=set)


class ProxyRelay:
    """The relay of one host. It does nothing if the site has no proxy."""

    def __init__(self, runtime: Runtime, certificates: Callable[[], bytes]) -> None:
        """``certificates`` returns those that the host trusts, and is called in a thread."""
        self._runtime = runtime
        self._certificates = certificates
        urls = runtime.site.relayed_proxies
        self._proxies = {name: SiteProxy.parse(url) for name, url in urls.items()}
        self._clients: dict[str, _Client] = {}
        self._listener: socket.socket | None = None
        self._is_held = False
        self._tls: ssl.SSLContext | None = None

    def listen(self) -> None:
        """Take the relay's port, after the runtime has started."""
        block, shim = self._runtime.network.block, self._runtime.shim
        assert block is not None, "the runtime has not started"
        address = (str(block[1]), RELAY_PORT)
        if (held := shim.found.pop(HELD_AS, None)) is not None:
            self._listener, self._is_held = socket.socket(fileno=held.fds[0]), True
            if not self._proxies or self._listener.getsockname() != address:
                self.close()
                shim.drop(HELD_AS)
        if self._proxies and self._listener is None:
            try:
                self._listener = socket.create_server(address, backlog=1024)
            except OSError as error:
                log.warning("sandboxes cannot use the proxy", port=RELAY_PORT, why=str(error))

    def close(self) -> None:
        """Close this daemon's copy of the socket."""
        if self._listener is not None:
            self._listener.close()
        self._listener, self._is_held = None, False

    @contextlib.contextmanager
    def serving(self, policy: NetworkPolicy) -> Iterator[None]:
        """Take the connections of a sandbox while the block runs, and end them with it."""
        if self._listener is not None and not self._is_held:  # An idle host needs no shim.
            self._runtime.shim.hold(HELD_AS, [self._listener.fileno()])
            self._is_held = True
        client = self._clients[policy.address] = _Client(policy)
        try:
            yield
        finally:
            if self._clients.get(policy.address) is client:
                del self._clients[policy.address]
            for task in client.tasks:
                task.cancel()

    async def run(self) -> None:
        """Serve the sandboxes until this is cancelled."""
        if self._listener is None:
            await asyncio.Event().wait()
        if any(each.scheme == "https" for each in self._proxies.values()):
            self._tls = await asyncio.to_thread(self._tls_context)
        server = await asyncio.start_server(self._serve, sock=self._listener, backlog=1024)
        with contextlib.closing(server):
            await asyncio.Event().wait()

    def _tls_context(self) -> ssl.SSLContext:
        context = ssl.create_default_context()
        with contextlib.suppress(ssl.SSLError, ValueError):  # What it has read so far counts.
            context.load_verify_locations(cadata=self._certificates().decode("ascii", "ignore"))
        if (bundle := self._runtime.site.ca_bundle) is not None:
            with contextlib.suppress(OSError):  # A request then fails, and names the certificate.
                context.load_verify_locations(bundle)
        return context

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task, peer = asyncio.current_task(), writer.get_extra_info("peername")
        assert task is not None
        client = self._clients.get(peer[0]) if peer else None
        try:
            if client is None:
                raise Refusal(403, "the relay serves only the sandboxes of its own host")
            if len(client.tasks) >= CONNECTIONS_MAX:
                raise Refusal(503, f"a sandbox has at most {CONNECTIONS_MAX} proxy connections")
            client.tasks.add(task)
            await self._relay(client.policy, (reader, writer))
        except Refusal as refusal:
            with contextlib.suppress(RuntimeError):  # The client has gone.
                writer.write(_answer(refusal))
        except (OSError, EOFError, RuntimeError, asyncio.LimitOverrunError) as error:
            log.debug("a connection through the proxy has broken", why=str(error))
        finally:
            writer.close()
            if client is not None:
                client.tasks.discard(task)

    async def _relay(self, policy: NetworkPolicy, sandbox: Streams) -> None:
        async with asyncio.timeout(OPENING_S):
            request = ProxyRequest.parse(await sandbox[0].readuntil(END_OF_HEAD))
        if not await self._may_reach(policy, request.host):
            policy.note(Denial(kind="outbound", target=f"{request.host}:{request.port}"))
            raise Refusal(403, f"{request.host} is not on the internet, so sandboxes cannot use it")
        names = (f"{request.scheme}_proxy", "all_proxy", *self._proxies)
        proxy = next(self._proxies[name] for name in names if name in self._proxies)
        with contextlib.ExitStack() as stack:
            try:
                async with asyncio.timeout(OPENING_S):
                    upstream = await proxy.connect(self._tls)
                    stack.callback(upstream[1].close)
                    if request.is_tunnel or proxy.is_socks:
                        await proxy.open_tunnel(upstream, request.host, request.port)
            except (OSError, EOFError) as error:
                why = str(error) or "it does not answer"
                raise Refusal(502, f"the site's proxy cannot be used: {why}") from None
            if request.is_tunnel:
                sandbox[1].write(b"HTTP/1.1 200 Connection established" + END_OF_HEAD)
            else:
                upstream[1].write(request.head_for(proxy))
            await _exchange(request, sandbox, upstream)

    async def _may_reach(self, policy: NetworkPolicy, host: str) -> bool:
        """Return whether a destination is on the internet, or was given to the sandbox."""
        site = self._runtime.site
        try:
            addresses = [IPv4Address(host)]
        except ValueError:
            # The proxy would complete a name without a dot with the site's own domain, and would
            # read one that ends in a number, such as 0x7f.1, as an address.
            rest, _, last = host.rpartition(".")
            if not rest or last[0].isdigit() or last == "localhost" or site.is_lab_name(host):
                return False
            # At some sites only the proxy resolves the internet's names, so an unknown name passes.
            _, addresses = await dns.resolve(host, self._runtime.network.name_servers)
        closed = (*_CLOSED, *site.lab_addresses().closed)
        given = [each for each in policy.kept.limit.given if is_openable(each)]
        return all(
            any(address in each for each in given) or not any(address in each for each in closed)
            for address in addresses
        )


async def _exchange(request: ProxyRequest, sandbox: Streams, upstream: Streams) -> None:
    """Pass bytes both ways until the answer has ended, or either side has failed."""

    async def send() -> None:
        # The server may answer without reading all of a request.
        with contextlib.suppress(OSError, RuntimeError):
            if request.is_tunnel:
                await pass_all(sandbox[0], upstream[1])
                if upstream[1].can_write_eof():
                    upstream[1].write_eof()
            else:
                await pass_body(request, sandbox[0], upstream[1])
                while await sandbox[0].read(PIECE_BYTES):  # This waits for the client to leave.
                    pass
        await asyncio.sleep(LINGER_S)
        raise TimeoutError("the answer has not ended long after the request's connection")

    try:
        async with asyncio.TaskGroup() as tasks:
            sending = tasks.create_task(send())
            if not request.is_tunnel:
                await _pass_head(upstream[0], sandbox[1])
            await pass_all(upstream[0], sandbox[1])
            sending.cancel()
    except ExceptionGroup as group:
        raise group.exceptions[0] from None


async def _pass_head(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Pass on the head of an answer, and tell the client not to use the connection again."""
    head = await reader.readuntil(END_OF_HEAD)
    while (status := status_of(head)) < 200:
        writer.write(head)
        await writer.drain()
        head = await reader.readuntil(END_OF_HEAD)
    if status == 407 or _OWN_ERROR.search(head):
        raise refused_by_proxy(status)
    head = _KEEP_ALIVE.sub(b"", head.removesuffix(END_OF_HEAD))
    writer.write(head + b"\r\nConnection: close" + END_OF_HEAD)


def _answer(refusal: Refusal) -> bytes:
    # For a tunnel, clients show only the status line.
    body = f"hostd: {refusal}\n".encode()
    lines = (
        f"HTTP/1.1 {refusal.status} {refusal}",
        "Content-Type: text/plain; charset=utf-8",
        f"Content-Length: {len(body)}",
        "Connection: close",
    )
    return "\r\n".join(lines).encode() + END_OF_HEAD + body
