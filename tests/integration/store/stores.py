"""Clusters of real stores in one process, on either engine, with a network that tests can cut."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

from hostd.clock import SystemClock
from hostd.config import StoreConfig
from hostd.errors import ConnectionError, Error
from hostd.ids import ImageId
from hostd.store import RecordLayer, Store
from hostd.store.etcd import EtcdStore
from hostd.store.raft import Membership

DEADLINE_S = 120.0


async def until(holds: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + DEADLINE_S
    while not (found := holds()):
        assert time.monotonic() < deadline, "it never came true"
        await asyncio.sleep(0.01)
    return found


class Proxy:
    """Between one host and etcd."""

    def __init__(self, url: str) -> None:
        self._port = int(url.rpartition(":")[2])
        self.passes = asyncio.Event()
        """While it is not set, requests wait here; they arrive even if their sender has gone."""
        self.passes.set()
        self.delay_s = 0.0
        """Before each answer."""
        self.held: list[bytes] = []
        self.loses = b""
        """The answer to the next request that has these bytes is lost, with its connection."""
        self.for_root: tuple[bytes, ...] = ()
        """Requests with these paths become one that every version of etcd reserves for root."""
        self._tasks: set[asyncio.Task[Any]] = set()

    async def start(self) -> str:
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        return f"http://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    async def close(self) -> None:
        self._server.close()
        await asyncio.sleep(0)  # Connections that were just accepted get their task.
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _accept(self, client: asyncio.StreamReader, back: asyncio.StreamWriter) -> None:
        self._tasks.add(asyncio.current_task())
        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(back):
            server, forth = await asyncio.open_connection("127.0.0.1", self._port)
            is_lost = False

            async def requests() -> None:
                nonlocal is_lost
                while data := await client.read(2**20):
                    if not self.passes.is_set():
                        self.held.append(data)
                        await self.passes.wait()
                    if self.loses and self.loses in data:
                        self.loses, is_lost = b"", True
                    for path in self.for_root:
                        data = data.replace(b"POST " + path, b"POST /v3/maintenance/hash")
                    forth.write(data)

            async def answers() -> None:
                while (data := await server.read(2**20)) and not is_lost:
                    if data.startswith(b"HTTP/"):
                        await asyncio.sleep(self.delay_s)
                    if self.passes.is_set() and not back.is_closing():
                        back.write(data)
                back.close()

            with contextlib.closing(forth):
                await asyncio.gather(requests(), answers(), return_exceptions=True)


class Host:
    """One member, and its transport."""

    store: Store

    def __init__(self, cluster: Stores, path: Path) -> None:
        self._cluster, self.path = cluster, path
        self.proxy: Proxy | None = None
        self.is_cut = self.is_open = False
        self.copies = 0
        """Of the state, which it was sent."""

    async def open(self, *, joins: bool = False) -> Host:
        config = self._cluster.etcd
        options = {"clock": SystemClock(), "transport": self, "joins": joins, "ballast_bytes": 0}
        if config is None:
            self.store = await Store.open(self.path, **options)
        else:
            if self._cluster.has_proxies:
                self.proxy = Proxy(config.urls[0])
                config = dataclasses.replace(config, endpoints=await self.proxy.start())
            self.store = await EtcdStore.open_on(config, self.path, **options)
        self.is_open = True
        return self

    async def close(self) -> None:
        if self.is_open:
            await self.store.close()
        self.is_open = False
        if self.proxy is not None:
            await self.proxy.close()

    def cut(self) -> None:
        """From the other hosts and from etcd."""
        self.is_cut = True
        if self.proxy is not None:
            self.proxy.passes.clear()

    def heal(self) -> None:
        self.is_cut = False
        if self.proxy is not None:
            self.proxy.passes.set()

    async def write(self, key: str, value: str = "x", timeout_s: float = DEADLINE_S) -> None:
        command = RecordLayer(at_us=1, key=key, image_id=ImageId(value))
        await self.store.propose(command, timeout_s=timeout_s)

    async def read(self, key: str) -> str | None:
        await self.store.barrier(timeout_s=DEADLINE_S)
        return await self.store.images.layer(key)

    async def written(self) -> list[str]:
        """The key of each write in the log, in order."""
        await self.store.barrier(timeout_s=DEADLINE_S)
        rows = await self.store._reader.rows(
            "SELECT json_extract(CAST(command AS TEXT), '$.key') FROM log"
            " WHERE kind = 0 AND log_index <= (SELECT applied FROM meta) ORDER BY log_index"
        )
        return [key for (key,) in rows]

    def _reaches(self, member: str) -> Host | None:
        others = (each for each in self._cluster.hosts if each.is_open and not each.is_cut)
        found = next((each for each in others if each.store.identity == member), None)
        return found if self.is_open and not self.is_cut else None

    def attach(self, receiver: object) -> None:
        pass

    def send(self, member: str, frame: bytes) -> None:
        if other := self._reaches(member):
            other.store.receive(self.store.identity, frame)

    def reaches(self, member: str) -> bool:
        return self._reaches(member) is not None

    async def send_snapshot(self, member: str, path: Path) -> None:
        async def chunks() -> AsyncIterator[bytes]:
            yield path.read_bytes()

        if (other := self._reaches(member)) is None:
            raise ConnectionError(f"{member} is away")
        other.copies += 1
        await other.store.receive_snapshot(self.store.identity, chunks())


class Stores:
    """One cluster; an asynchronous context manager that closes its hosts."""

    def __init__(self, folder: Path, etcd: StoreConfig | None, *, proxies: bool = False) -> None:
        self._folder, self.etcd, self.has_proxies = folder, etcd, proxies
        self.hosts: list[Host] = []

    async def __aenter__(self) -> Stores:
        return self

    async def __aexit__(self, *_: object) -> None:
        for host in self.hosts:
            host.heal()
        # The leader first, so that it does not wait for a successor in vain.
        leaders = [each for each in self.hosts if each.is_open and each.store.cluster.is_leader]
        await asyncio.gather(*(host.close() for host in leaders))
        await asyncio.gather(*(host.close() for host in self.hosts))

    def new(self) -> Host:
        """One that is not open yet."""
        self.hosts.append(Host(self, self._folder / str(len(self.hosts)) / "state.db"))
        self.hosts[-1].path.parent.mkdir(parents=True)
        return self.hosts[-1]

    async def grow(self, count: int, *, votes: bool = True) -> list[Host]:
        """Add so many hosts; the first of all founds the cluster."""
        for _ in range(count):
            host = await self.new().open(joins=len(self.hosts) > 1)
            if len(self.hosts) > 1:
                await self._admit(host, votes=votes)
        return self.hosts[-count:]

    async def _admit(self, host: Host, *, votes: bool) -> None:
        new = host.store.identity
        await self.change(lambda now: Membership(now.voters, (*_without(now.learners, new), new)))
        await until(lambda: new in host.store.cluster.membership.everyone)
        if votes:
            await self.change(
                lambda now: Membership(
                    (*_without(now.voters, new), new), _without(now.learners, new)
                )
            )

    async def remove(self, host: Host) -> None:
        gone = host.store.identity
        await self.change(
            lambda now: Membership(_without(now.voters, gone), _without(now.learners, gone))
        )

    async def change(self, edit: Callable[[Membership], Membership]) -> None:
        """Tried until a leader has done it."""

        async def change(leader: Store) -> None:
            view = leader.cluster
            await leader.change_members(view.membership_index, edit(view.membership))

        await self._as_leader(change)

    async def hand_over(self, to: Host) -> None:
        """Tried until that host leads."""

        async def hand_over(leader: Store) -> None:
            if leader is not to.store:
                await leader.transfer_leadership(to.store.identity)
                raise ConnectionError("look again")

        await self._as_leader(hand_over)

    async def _as_leader(self, work: Callable[[Store], Any]) -> None:
        async with asyncio.timeout(DEADLINE_S):
            while True:
                with contextlib.suppress(Error):
                    return await work((await self.leader()).store)
                await asyncio.sleep(0.01)

    async def leader(self) -> Host:
        """Of those that are not cut off."""
        there = [each for each in self.hosts if each.is_open and not each.is_cut]
        return await until(lambda: next((h for h in there if h.store.cluster.is_leader), None))


def _without(members: tuple[str, ...], member: str) -> tuple[str, ...]:
    return tuple(each for each in members if each != member)
