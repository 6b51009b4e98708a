"""Where the ranks of a gang wait for each other: their hosts talk over the gang's own network.

    each rank ── its name ─▶ rank 0     at once: so a firewall between hosts is found, and named
    each rank ── ready ────▶ rank 0     its image is mounted and its container created
    each rank ◀─ go ──────── rank 0     all are

It is on the port that rank 0's program gets as ``MASTER_PORT``, and over before that starts.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import socket
from collections.abc import AsyncIterator

from hostd.errors import ConnectionError
from hostd.model.gangs import Gang, digest, rank_name
from hostd.runtime.firewall.firewall import GANG_PORT
from hostd.runtime.network.gang_network import addresses_of, find_underlay
from hostd.runtime.network.netns import NetworkNamespace
from hostd.runtime.network.network import Network
from hostd.shared.backoff import backoff_s

MEET_S = 30.0
"""For all hosts to have heard of the gang. Images may take longer: whoever started it ends it."""
TRY_S_MIN, TRY_S_MAX = 0.005, 2.0
"""For one try to connect; a packet that comes before its device is lost."""
_READY, _GO = b"r", b"g"


class Meeting:
    """One rank's side."""

    def __init__(
        self, gang: Gang, rank: int, namespace: NetworkNamespace, names: dict[str, str]
    ) -> None:
        self.namespace = namespace
        """For its container."""
        self.name = rank_name(rank)
        self.names = names
        """Of the ranks, with their addresses."""
        self._gang = gang
        self._rank = rank
        self._links: dict[int, socket.socket] = {}
        self._loop = asyncio.get_running_loop()

    async def meet(self, network: Network) -> None:
        """Connect rank 0 with the others.

        Raises:
            ConnectionError: one does not come.
        """
        gang = self._gang
        try:
            async with asyncio.timeout(MEET_S):
                await (self._call(network) if self._rank else self._gather(network))
        except TimeoutError:
            wanted = [0] if self._rank else range(1, len(gang.members))
            absent = next(each for each in wanted if each not in self._links)
            port = f"UDP port {GANG_PORT}" if gang.network == "own" else "all TCP ports"
            raise ConnectionError(
                f"rank {absent} on host {gang.members[absent].address or 'localhost'} did not"
                f" answer within {MEET_S:g} s",
                hint=f"if that host is up, open {port} between the hosts",
            ) from None

    async def _gather(self, network: Network) -> None:
        members = self._gang.members
        awaited = {digest(each.container_id): n for n, each in enumerate(members) if n}
        if not awaited:
            return
        with await network.socket_in(self.namespace) as listener:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind(("", self._gang.master_port))
            listener.listen(len(members))
            while awaited:
                link, _ = await self._loop.sock_accept(listener)
                name = b""
                try:
                    with contextlib.suppress(OSError):  # Also the timeout: a stranger is silent.
                        async with asyncio.timeout(TRY_S_MAX * 2):
                            name = await self._loop.sock_recv(link, len(digest("")))
                finally:
                    if name in awaited:
                        self._links[awaited.pop(name)] = link
                    else:
                        link.close()

    async def _call(self, network: Network) -> None:
        place = (self.names[rank_name(0)], self._gang.master_port)
        name = digest(self._gang.members[self._rank].container_id)
        for tries in itertools.count(1):
            try_s = backoff_s(tries, TRY_S_MIN, TRY_S_MAX, factor=1.3)
            until = self._loop.time() + try_s
            with await network.socket_in(self.namespace) as link, contextlib.suppress(OSError):
                async with asyncio.timeout(try_s):
                    await self._loop.sock_connect(link, place)
                await self._loop.sock_sendall(link, name)
                self._links[0] = link.dup()
                return
            await asyncio.sleep(until - self._loop.time())

    async def wait_all(self) -> None:
        """This rank is ready: return when all are.

        Raises:
            ConnectionError: one has given up.
        """
        if self._rank:
            await self._send(0, _READY)
            await self._expect(0, _GO)
        else:
            for rank in self._links:
                await self._expect(rank, _READY)
            for rank in self._links:
                await self._send(rank, _GO)
            for rank in self._links:  # Who closes first keeps the port for a minute.
                await self._expect(rank, b"")
        self.close()

    async def _send(self, rank: int, word: bytes) -> None:
        with contextlib.suppress(OSError):  # The next read tells.
            await self._loop.sock_sendall(self._links[rank], word)

    async def _expect(self, rank: int, word: bytes) -> None:
        with contextlib.suppress(OSError):
            if await self._loop.sock_recv(self._links[rank], 1) == word:
                return
        raise ConnectionError(f"rank {rank} of its gang did not start")

    def close(self) -> None:
        """Hang up; may be repeated."""
        for link in self._links.values():
            link.close()


@contextlib.asynccontextmanager
async def meeting_of(gang: Gang, container_id: str, network: Network) -> AsyncIterator[Meeting]:
    """Give a rank its namespace, and meet the others there.

    Raises:
        Error, OSError: the network cannot be made, or another rank does not come.
    """
    rank = gang.rank_of(container_id)
    underlay = await asyncio.to_thread(find_underlay, gang, rank)
    namespace = await network.take("host" if gang.network == "host" else "bridge")
    with contextlib.ExitStack() as stack:
        stack.callback(network.release, namespace)
        if gang.network == "own":
            namespace = await network.join(namespace, gang, rank, underlay)
        meeting = Meeting(gang, rank, namespace, addresses_of(gang, underlay))
        stack.callback(meeting.close)
        await meeting.meet(network)
        yield meeting
