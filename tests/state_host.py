"""The real API over a real store, on a unix socket of this process: for what needs no containers."""

from __future__ import annotations

import asyncio
import copy
import inspect
import threading
from concurrent.futures import Future
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from aiohttp import web

from hostd.agent.functions.credentials import ContainerCredentials
from hostd.api.gateway.web_leader import WebLeader
from hostd.api.server import application
from hostd.assembly.api import api_parts
from hostd.assembly.control import Control
from hostd.assembly.storage import Storage
from hostd.build.replication import Replication
from hostd.clock import Clock, SystemClock
from hostd.config import Config
from hostd.control.access.identities import Identities
from hostd.control.lifecycle import Lifecycle
from hostd.control.settings.follower import SettingsFollower
from hostd.control.storage.external.monitor import ExternalMonitor
from hostd.fs import CAS, Fetcher, ImageStore
from hostd.fs.streaming.reader import ContentReader
from hostd.functions import Scheduler
from hostd.runtime.volumes.live.requests import LiveRequests
from hostd.runtime.volumes.volumes import VolumeWriter
from hostd.runtime.volumes.writers.commit_waits import CommitWaits
from hostd.scheduler.loop import Allocator
from hostd.store import History, Sealer, Store

TOKEN = "the-token-of-this-host"


class Local:
    """The file system service of a host whose blobs are all there."""

    def __init__(self, cas: CAS) -> None:
        self.reader = ContentReader(cas, Fetcher(cas, [], 20))

    async def have_blob(self, digest: object) -> None:
        pass


class NoContainers:
    """The attachments of a host without containers."""

    def users_of(self, volume_id: str) -> list[str]:
        return []


class Alone:
    """The cluster of a host that always leads."""

    leads = is_alone = True
    is_guest = False
    peers = trust = None
    is_elected = True
    host_id = "ho-alone"

    @property
    def hosts(self):
        return {}

    @property
    def conditions(self):
        return {}

    def unwell_hosts(self):
        return frozenset()

    def offer(self, _register):
        """No other host will ever ask."""

    def has_leader(self):
        return True

    def leader(self):
        return self.host_id

    async def wait_leader(self, **_):
        return self.host_id


class Parts(SimpleNamespace):
    """Stands for every area of ``hostd.assembly``. A part that this host lacks is None."""

    def __getattr__(self, name: str) -> None:
        return None


class StateHost:
    """A context manager; ``restart`` closes the store and opens it again, as a daemon would."""

    def __init__(self, data_dir: Path, *, clock: Clock | None = None, **parts: Any) -> None:
        self.data_dir = data_dir
        self.socket = data_dir / "hostd.sock"
        self.clock = clock or SystemClock()
        self.parts: Parts
        self.control: Control
        self._parts = parts
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)

    def do(self, coroutine: Any) -> Any:
        """Run something on the host's loop."""
        future: Future[Any] = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
        return future.result(30)

    def __enter__(self) -> StateHost:
        self._thread.start()
        self.do(self._open())
        return self

    def __exit__(self, *_: object) -> None:
        self.do(self._close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def restart(self) -> None:
        self.do(self._close())
        self.do(self._open())

    async def _open(self) -> None:
        cas = CAS(self.data_dir / "cas")
        store = await Store.open(self.data_dir / "state.db", clock=self.clock, ballast_bytes=0)
        cluster, images = Alone(), ImageStore(cas, self.data_dir / "images")
        given = dict(self._parts)
        lifecycle = Lifecycle(0, given.pop("restart", lambda: None))
        lifecycle.restored.set()
        parts = self.parts = Parts(
            config=Config(data_dir=self.data_dir, run_dir=self.data_dir),
            clock=self.clock,
            store=store,
            cluster=cluster,
            lifecycle=lifecycle,
            identities=Identities(store, self.clock, TOKEN, Sealer("5e" * 32)),
            history=History(self.data_dir / "history.db", clock=self.clock),
            cas=cas,
            images=images,
            credentials=ContainerCredentials(TOKEN),
            fs=Local(cas),
            attachments=NoContainers(),
            live_requests=LiveRequests(store, None),
            fetcher=Fetcher(cas, [], 20),
            sealer=Sealer("5e" * 32),
            allocator=Allocator(self.clock),
            volumes=VolumeWriter(store=store, images=images, fs=None, clock=self.clock),
        )
        # The guards ask every kind of work, so apps and builds must be able to say "none".
        parts.dispatcher = Scheduler(launcher=None, clock=self.clock, allocator=parts.allocator)
        parts.builder = SimpleNamespace(
            image_architectures=None, open_builds=list, running=list, replication=Replication(None)
        )
        parts.commit_waits = CommitWaits(store, lambda _: asyncio.sleep(0, []), int)
        parts.job_results = Parts(saving=parts)
        vars(parts).update(given)
        parts.config = copy.copy(parts.config)
        parts.settings = SettingsFollower(
            parts.config, store, self.clock, parts.sealer, cluster.host_id
        )
        await parts.settings.start(joins=False)
        parts.storage = Storage(
            parts.config,
            store,
            self.clock,
            cluster,
            images=images,
            fetcher=parts.fetcher,
            external=None,
            deleted=lambda: asyncio.sleep(0),
        )
        parts.bucket_monitor = ExternalMonitor(parts.config.peer, store, self.clock, cluster, None)
        parts.copies = parts.copies or parts.storage.copies
        self.control = Control(parts, parts, parts, parts, parts, None, None, None)
        areas = dict.fromkeys(("state", "content", "host", "scheduling", "work"), parts)
        web_client = Parts(leader=WebLeader(cluster, lifecycle, parts.dispatcher))
        self._runner = web.AppRunner(
            application(api_parts(Parts(control=self.control, web_client=web_client, **areas))),
            handler_cancellation=True,
            shutdown_timeout=1,
        )
        await self._runner.setup()
        self.socket.unlink(missing_ok=True)
        await web.UnixSite(self._runner, str(self.socket)).start()
        await web.TCPSite(self._runner, "127.0.0.1", 0).start()
        address = next(each for each in self._runner.addresses if len(each) == 2)
        self.url = f"http://{address[0]}:{address[1]}"

    async def _close(self) -> None:
        await self._runner.cleanup()
        await self.parts.store.close()
        self.parts.history.close()


def with_parts(kind: Any, **parts: Any) -> Any:
    """Make a class of ``control/`` with only the parts that a test needs; the others are None."""
    required = [e.name for e in inspect.signature(kind).parameters.values() if e.default is e.empty]
    return kind(**dict.fromkeys(required) | parts)
