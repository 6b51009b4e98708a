"""A whole cluster of one on the loopback, without the rest of a daemon."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from hostd.clock import SystemClock
from hostd.config import Config, PeerConfig
from hostd.ids import HostId, new_id
from hostd.peer import Cluster, JoinToken, request_join
from hostd.store import Store


class Host:
    """A cluster of one that listens on the loopback."""

    def __init__(self, cluster: Cluster, store: Store, config: Config) -> None:
        self.cluster = cluster
        self.store = store
        self.config = config

    @property
    def address(self) -> str:
        port = self.cluster._port
        assert port is not None
        return f"127.0.0.1:{port.port}"

    async def token(self, **options: object) -> JoinToken:
        wanted = {"role": "member", "uses": 1, "valid_s": 60, "labels": {}, **options}
        token, command = await self.cluster.make_token(**wanted)  # type: ignore[arg-type]
        assert str(token) in command
        return token

    async def join(self, token: JoinToken) -> object:
        return await asyncio.to_thread(
            request_join, self.address, token, listen="0.0.0.0:7901", advertise="10.0.0.9"
        )


@asynccontextmanager
async def one_host(
    data: Path, *, joined: tuple[HostId, str] | None = None, **settings: object
) -> AsyncIterator[Host]:
    """A host with a state of its own, which leads; or one that has joined, with id and address."""
    host_id, listen = joined or (HostId(new_id("ho")), "127.0.0.1:0")
    data.mkdir(exist_ok=True)
    (data / "api-token").write_text("hd_token\n")
    store = await Store.open(
        data / "state.db", clock=SystemClock(), ballast_bytes=0, joins=bool(joined)
    )
    config = Config(
        data_dir=data, peer=PeerConfig(listen=listen, advertise="127.0.0.1"), **settings
    )  # type: ignore[arg-type]
    cluster = Cluster(config=config, store=store, host_id=host_id, clock=SystemClock())
    running = asyncio.get_running_loop().create_task(cluster.run())
    try:
        while not (cluster.hosts or cluster.other_releases()):
            await asyncio.sleep(0.01)
            await cluster.refresh()
        cluster.leads = not joined
        yield Host(cluster, store, config)
    finally:  # the threads of an open store keep pytest from ending
        running.cancel()
        await cluster.close()
        await store.close()
