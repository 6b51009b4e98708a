"""Clusters of store processes on this machine, and a client that speaks with them."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

TOP = Path(__file__).parents[2]
DEADLINE_S = 60.0


class RefusedError(Exception):
    """The store's answer was an error; the argument is the whole answer."""


class Process:
    """One member: its process, and one connection to it."""

    def __init__(self, folder: Path, name: str, etcd: str) -> None:
        self.folder, self.name, self.etcd = folder, name, etcd
        self.process: subprocess.Popen[bytes] | None = None
        self._ids = itertools.count()
        self._waiting: dict[int, asyncio.Future[Any]] = {}
        self._writer: asyncio.StreamWriter | None = None
        self._reading: asyncio.Task[None] | None = None

    async def start(self, *, joins: bool = False) -> None:
        command = [sys.executable, "-m", "tests.cluster.member", str(self.folder), self.name]
        with (self.folder / f"{self.name}.log").open("ab") as log:
            self.process = subprocess.Popen(  # noqa: ASYNC220 - milliseconds, in a test
                [*command, self.etcd] + ["joins"] * joins,
                cwd=TOP,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                env={**os.environ, "PYTHONPATH": str(TOP)},
            )
        assert self.process.stdout is not None
        line = await asyncio.to_thread(self.process.stdout.readline)
        assert line == b"ready\n", (self.folder / f"{self.name}.log").read_text()
        reader, self._writer = await asyncio.open_unix_connection(
            self.folder / f"{self.name}.control", limit=2**22
        )
        self._reading = asyncio.get_running_loop().create_task(self._read(reader))

    async def _read(self, reader: asyncio.StreamReader) -> None:
        with contextlib.suppress(OSError):
            while line := await reader.readline():
                answer = json.loads(line)
                future = self._waiting.pop(answer["id"])
                if not future.done():
                    future.set_result(answer)
        waiting, self._waiting = self._waiting, {}
        for future in waiting.values():
            if not future.done():
                future.set_exception(ConnectionError(f"{self.name} is gone"))

    async def ask(self, do: str, *, wait_s: float = DEADLINE_S, **request: Any) -> Any:
        """Send a request; its value.

        Raises:
            RefusedError: the store answered with an error.
            OSError: the process is gone, or silent for too long: nobody knows.
        """
        if self._writer is None or self._reading is None or self._reading.done():
            raise ConnectionError(f"{self.name} is gone")
        number = next(self._ids)
        future = self._waiting[number] = asyncio.get_running_loop().create_future()
        self._writer.write(json.dumps({"id": number, "do": do, **request}).encode() + b"\n")
        answer = await asyncio.wait_for(future, wait_s)
        if "error" in answer:
            raise RefusedError(answer)
        return answer["value"]

    def signal(self, number: int) -> None:
        assert self.process is not None
        self.process.send_signal(number)

    async def kill(self) -> None:
        """kill -9, and wait for the end."""
        if self.process is not None:
            self.process.kill()
            await self._gone()

    async def stop(self) -> None:
        """End it cleanly."""
        if self.process is not None:
            assert self.process.stdin is not None
            self.process.stdin.close()
            await self._gone()

    async def _gone(self) -> None:
        assert self.process is not None
        await asyncio.to_thread(self.process.wait, DEADLINE_S)
        for pipe in (self.process.stdin, self.process.stdout):
            assert pipe is not None
            with contextlib.suppress(OSError):
                pipe.close()
        self.process = None
        if self._writer is not None:
            self._writer.close()
        if self._reading is not None:
            await self._reading

    def wipe(self) -> None:
        """Lose the disk."""
        shutil.rmtree(self.folder / self.name)


class Cluster:
    """Several members; the first founds the cluster, the others are added."""

    def __init__(self, folder: Path, etcd: str) -> None:
        self.folder, self.etcd = folder, etcd
        self.members: list[Process] = []

    async def grow(self, count: int) -> None:
        """Start processes until there are so many, each a voter."""
        while len(self.members) < count:
            member = Process(self.folder, f"m{len(self.members)}", self.etcd)
            self.members.append(member)
            await member.start(joins=len(self.members) > 1)
            if len(self.members) > 1:
                await self.admit(member)

    async def admit(self, member: Process) -> None:
        """Make it a learner, wait until it has caught up, make it a voter."""
        identity = (await member.ask("status"))["member"]
        await self.change(lambda voters, learners: (voters, [*learners, identity]))

        async def has_caught_up() -> bool:
            leader = await self.leader()
            applied = (await leader.ask("status"))["applied"]
            return (await member.ask("status"))["applied"] >= applied - 100

        await until(has_caught_up)
        await self.change(
            lambda voters, learners: ([*voters, identity], [x for x in learners if x != identity])
        )

    async def change(
        self, edit: Callable[[list[str], list[str]], tuple[list[str], list[str]]]
    ) -> None:
        """Change the members; tried until a leader takes it and it is in force."""

        async def is_done() -> bool:
            leader = await self.leader()
            view = await leader.ask("status")
            voters, learners = edit(view["voters"], view["learners"])
            if sorted(set(voters)) == sorted(view["voters"]) and set(learners) == set(
                view["learners"]
            ):
                return True
            with contextlib.suppress(RefusedError):
                await leader.ask("change", at=view["at"], voters=voters, learners=learners)
                return True
            return False

        await until(is_done)

    async def leader(self) -> Process:
        """Whoever leads, once somebody does."""
        found: list[Process] = []

        async def is_found() -> bool:
            for member in self.members:
                with contextlib.suppress(OSError):
                    view = await member.ask("status", wait_s=1)
                    if view["leader"] == view["member"]:
                        found.append(member)
                        return True
            return False

        await until(is_found)
        return found[0]

    async def close(self) -> None:
        for member in self.members:
            if member.process is not None:
                member.signal(signal.SIGCONT)
                await member.kill()


async def until(holds: Callable[[], Any]) -> None:
    """Wait for a condition, up to a generous deadline."""
    end = time.monotonic() + DEADLINE_S
    while not await holds():
        assert time.monotonic() < end, "it never came true"
        await asyncio.sleep(0.02)


@contextlib.asynccontextmanager
async def cluster(folder: Path, count: int, etcd: str = "") -> AsyncIterator[Cluster]:
    """A running cluster of so many voters, killed at the end; on the etcd of this URL, if any."""
    made = Cluster(folder, etcd)
    try:
        await made.grow(count)
        yield made
    finally:
        await made.close()
