"""A process with one store of a cluster, driven by JSON lines on a Unix socket.

Writes are ``RecordLayer`` (a key gets a value), reads ask for the value of a key.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from functools import partial
from pathlib import Path
from typing import Any

import uvloop

from hostd.clock import SystemClock
from hostd.config import StoreConfig
from hostd.errors import Error
from hostd.ids import AppId, CallId, FunctionId, ImageId, new_id
from hostd.log import configure
from hostd.store import RecordLayer, Store
from hostd.store.calls import ChangeCalls, NewCall, NewInputs, Payload
from hostd.store.etcd import EtcdStore
from hostd.store.raft import Membership
from tests.fakes.socket_transport import SocketTransport


async def answer(store: Store, request: dict[str, Any]) -> object:
    match request["do"]:
        case "write":
            command = RecordLayer(at_us=1, key=request["key"], image_id=ImageId(request["value"]))
            return await store.propose(command, timeout_s=request.get("timeout_s", 10))
        case "read":
            await store.barrier(timeout_s=request.get("timeout_s", 10))
            return await store.images.layer(request["key"])
        case "read here":
            return await store.images.layer(request["key"])
        case "load":
            return await load(store, request["in_flight"], request["seconds"])
        case "count":
            return (await store._reader.rows("SELECT count(*) FROM layers"))[0][0]
        case "change":
            new = Membership(tuple(request["voters"]), tuple(request["learners"]))
            return await store.change_members(request["at"], new)
        case "transfer":
            return await store.transfer_leadership(request.get("to", ""))
        case _:
            view = store.cluster
            return {
                "processor_s": time.process_time(),
                "member": view.member,
                "leader": view.leader,
                "term": view.term,
                "voters": view.membership.voters,
                "learners": view.membership.learners,
                "at": view.membership_index,
                "applied": store.statistics().applied,
                "log_first": store._disk.log_first,
            }


async def load(store: Store, in_flight: int, seconds: float) -> list[float]:
    """Spawn calls with arguments of 1 KB, so many at a time; how long each took."""
    latencies: list[float] = []
    end = time.perf_counter() + seconds
    payloads = (Payload(b"x" * 1_000),)

    async def work() -> None:
        while (begin := time.perf_counter()) < end:
            call_id = CallId(new_id("fc"))
            call = NewCall(call_id, AppId("ap-x"), FunctionId("fu-x"), "noop")
            inputs = NewInputs(call_id, 0, payloads, True)
            await store.propose(ChangeCalls(at_us=1, calls=(call,), inputs=(inputs,)))
            latencies.append(time.perf_counter() - begin)

    await asyncio.gather(*(work() for _ in range(in_flight)))
    return latencies


async def serve(folder: Path, name: str, etcd: str, *, joins: bool) -> None:
    (folder / name).mkdir(exist_ok=True)
    on_etcd = partial(EtcdStore.open_on, StoreConfig(engine="etcd", endpoints=etcd))
    store = await (on_etcd if etcd else Store.open)(
        folder / name / "state.db",
        clock=SystemClock(),
        transport=SocketTransport(folder),
        joins=joins,
        ballast_bytes=0,
    )

    async def one(request: dict[str, Any], writer: asyncio.StreamWriter) -> None:
        try:
            result = {"id": request["id"], "value": await answer(store, request)}
        except Error as error:
            result = {"id": request["id"], "error": error.code, "text": str(error), **error.fields}
        writer.write(json.dumps(result).encode() + b"\n")

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async with asyncio.TaskGroup() as tasks:
            while line := await reader.readline():
                tasks.create_task(one(json.loads(line), writer))

    path = folder / f"{name}.control"
    path.unlink(missing_ok=True)
    async with await asyncio.start_unix_server(accept, path, limit=2**22):
        print("ready", flush=True)
        await asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)
    await store.close()


if __name__ == "__main__":
    configure("info")
    uvloop.run(serve(Path(sys.argv[1]), *sys.argv[2:4], joins="joins" in sys.argv[4:]))
