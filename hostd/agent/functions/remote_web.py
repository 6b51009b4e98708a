"""Web requests for containers on other hosts.

The host that has the client's request expects the container that takes it up, under a key that
names this host (``web_hub``). A container on another host connects to that host, which opens a
channel to the named one, and both sides carry the bytes from then on. If the two are not connected,
the channel goes to the leader, which passes it on. A long answer leaves the channel
(``web_shortcut``).
"""

from __future__ import annotations

import asyncio
import socket

from hostd.agent.functions.web_hub import FarConnection, WebHub, WritingConnection, names_host
from hostd.agent.functions.web_shortcut import GREETING, Shortcuts
from hostd.errors import Error, NotFoundError
from hostd.ids import HostId, is_guest
from hostd.log import get_logger
from hostd.peer import Channel, Cluster, Peers
from hostd.peer.relay import carry

log = get_logger(__name__)

TAKE = "web.take"


def host_named_by(key: str, cluster: Cluster) -> HostId | None:
    """Return the other host of the lab that a key names, if it is connected."""
    connected = cluster.peers.connected if cluster.peers is not None else ()
    return next((each for each in connected if names_host(key, each) and not is_guest(each)), None)


class RemoteWeb:
    """Carries connections of containers to whoever expects them."""

    def __init__(self, hub: WebHub, cluster: Cluster, shortcuts: Shortcuts) -> None:
        self._hub = hub
        self._shortcuts = shortcuts
        self._cluster = cluster
        hub.elsewhere = self._bring

    def offer(self, peers: Peers) -> None:
        """Let other hosts bring connections of their containers."""
        peers.serve(TAKE, self._take)
        peers.takers[GREETING] = self._shortcuts.take

    async def _bring(self, key: str, connection: socket.socket) -> None:
        """Carry a connection of a container to the host that expects it, or else to the leader."""
        cluster = self._cluster
        peers, named = cluster.peers, host_named_by(key, cluster)
        is_ours = names_host(key, cluster.host_id) or (named is None and cluster.leads)
        if peers is None or is_ours:
            connection.close()  # The request was given up meanwhile.
            return
        connection.setblocking(False)
        try:
            channel = peers.open(named or await cluster.wait_leader(), TAKE)
        except Error as error:
            log.info("a web request lost its container", why=str(error))
            connection.close()
            return
        channel.send_nowait(key.encode())
        wait = connection.wait_committed if isinstance(connection, WritingConnection) else None
        try:
            # Under a later leader, this is all that tells the app that its client has left.
            if named is None or is_guest(cluster.host_id):
                await carry(channel, connection, ends_both=True, before_first=wait)
            else:
                with self._shortcuts.sending(named, key, connection) as after_piece:
                    await carry(
                        channel,
                        connection,
                        ends_both=True,
                        before_first=wait,
                        after_piece=after_piece,
                    )
        finally:
            channel.reset()

    async def _take(self, channel: Channel) -> None:
        key = (await channel.receive() or b"").decode()
        ours, other_end = socket.socketpair()
        theirs = FarConnection(fileno=other_end.detach())
        ours.setblocking(False)
        theirs.setblocking(False)
        if self._cluster.leads and not self._hub.expects(key) and host_named_by(key, self._cluster):
            with ours, theirs:
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(self._bring(key, theirs))
                    await carry(channel, ours)
            return
        if not self._hub.hand_over(key, theirs):
            ours.close()
            raise NotFoundError("nobody waits for this web request any more")

        def on_end() -> None:
            theirs.has_ended = True

        with self._shortcuts.receiving(key, ours, theirs) as receive_rest:
            await carry(channel, ours, receive_rest=receive_rest, on_end=on_end)
