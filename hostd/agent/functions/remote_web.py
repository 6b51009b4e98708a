"""Web requests for containers on other hosts.

The leader has the client's request and expects the container that takes it up, under a key
(``web_hub``). A container on another host connects to that host, which does not know the key: it
asks the leader, and both sides carry the bytes from then on.
"""

from __future__ import annotations

import socket

from hostd.agent.functions.web_hub import WebHub
from hostd.errors import Error, NotFoundError
from hostd.log import get_logger
from hostd.peer import Channel, Cluster, Peers
from hostd.peer.relay import carry

log = get_logger(__name__)

TAKE = "web.take"


class RemoteWeb:
    """Carries connections of containers to whoever expects them."""

    def __init__(self, hub: WebHub, cluster: Cluster) -> None:
        self._hub = hub
        self._cluster = cluster
        hub.elsewhere = self._bring

    def offer(self, peers: Peers) -> None:
        """Let other hosts bring connections of their containers."""
        peers.serve(TAKE, self._take)

    async def _bring(self, key: str, connection: socket.socket) -> None:
        """Carry a connection of a container here to the leader."""
        peers = self._cluster.peers
        if peers is None or self._cluster.leads:
            connection.close()  # The request was given up meanwhile.
            return
        connection.setblocking(False)
        try:
            channel = peers.open(await self._cluster.wait_leader(), TAKE)
        except Error as error:
            log.info("a web request lost its container", why=str(error))
            connection.close()
            return
        channel.send_nowait(key.encode())
        try:
            await carry(channel, connection)
        finally:
            channel.reset()

    async def _take(self, channel: Channel) -> None:
        key = (await channel.receive() or b"").decode()
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        theirs.setblocking(False)
        if not self._hub.hand_over(key, theirs):
            ours.close()
            raise NotFoundError("nobody waits for this web request any more")
        await carry(channel, ours)
