"""The caches of one host: gives them to containers, serves the mirror, and keeps them in bounds."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import shutil
import socket
from collections.abc import Awaitable, Callable, Collection
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path
from typing import TYPE_CHECKING, Final

from aiohttp import web

from hostd.caches import variables
from hostd.caches.answers import Answers
from hostd.caches.fetched import FetchedModels
from hostd.caches.hub import Hub, HubFile
from hostd.caches.lab import Lab
from hostd.caches.link_rules import LinkRules
from hostd.caches.links import link_into, link_place
from hostd.caches.mirror import Mirror, refusal
from hostd.caches.model_index import ModelIndex
from hostd.caches.scopes import COMPILED, COMPILED_TARGET, MODELS, MODELS_TARGET, Scopes
from hostd.caches.served_models import PREFIX, pass_to_models
from hostd.caches.supply import Supply
from hostd.carrier.client import Carrier
from hostd.clock import scaled
from hostd.config import CacheConfig
from hostd.errors import Error
from hostd.fs import Fetcher, ImageStore
from hostd.ids import Digest, HostId, is_guest
from hostd.log import get_logger
from hostd.model.served_models import base_path
from hostd.runtime.allocation import Allocation, Allocations, Setup, Workload
from hostd.runtime.finishing import finish_in_thread
from hostd.runtime.oci import rootfs
from hostd.runtime.python_hook import with_copied_hook, with_hook
from hostd.runtime.shim import HELD_FOR_HOST
from hostd.runtime.spec import BindMount, ContainerSpec
from hostd.store import Store

if TYPE_CHECKING:
    from hostd.peer import Peers

log = get_logger(__name__)

MIRROR_PORT: Final = 490
"""The port of the model mirror on the containers' gateway. Only root can listen on it, and NFS
takes ports from 512 on."""
HELD_AS: Final = f"{HELD_FOR_HOST}model-mirror"
"""The name under which the shim keeps the socket open between two daemons."""
CHECK_DISK_S, TIDY_EVERY = scaled(10.0), 30
"""Free space is checked so often, and the caches are measured at every thirtieth check."""
GIB: Final = 1 << 30
MODELS_SHARE, COMPILED_SHARE, FREE_SHARE = 3, 20, 10
COMPILED_BYTES_MAX, FREE_BYTES_MAX = 10 * GIB, 50 * GIB
"""Without settings, each limit is one part in so many of the disk, and at most so much."""


class Caches:
    """The cache of models and those of compilers. Methods run on the event loop."""

    def __init__(  # noqa: PLR0913 - one for each part that it uses
        self,
        config: CacheConfig,
        directory: Path,
        *,
        host_id: HostId,
        allocations: Allocations,
        store: Store,
        images: ImageStore,
        fetcher: Fetcher,
        certificates: Callable[[], bytes],
        web_socket: Path | None,
        carrier: Carrier,
    ) -> None:
        self._carrier = carrier
        self._web_socket = None if is_guest(host_id) else web_socket
        self._config = config
        self._user_names = store.user_names
        self._directory = directory
        self._allocations = allocations
        self._runtime = allocations.runtime
        self._scopes = Scopes(directory / "scopes")
        self.models = ModelIndex(directory / "models", images.cas, self._scopes, self._runtime.has)
        self._hub = Hub(config.hub_url, self._runtime.site, certificates)
        self._lab = Lab(host_id)
        self._answers = Answers(self._hub, self._lab, directory / "answers")
        self._supply = Supply(
            hub=self._hub,
            lab=self._lab,
            index=self.models,
            fetched=None if is_guest(host_id) else FetchedModels(store, images, fetcher),
            cas=images.cas,
            fetcher=fetcher,
        )
        self._listener: socket.socket | None = None
        self._url = ""
        self._is_held = False
        self._trimming = asyncio.Lock()
        self.delete_blobs: Callable[[Collection[Digest]], Awaitable[object]] | None = None
        """Deletes those of the blobs that nothing else needs."""
        self.free_store: Callable[[int], Awaitable[None]] | None = None
        self.release_attempts: Callable[[int], Awaitable[None]] | None = None
        """This is called before ``release_versions``, with the bytes that should be free."""
        self.release_versions: Callable[[int, bool], Awaitable[None]] | None = None
        """Is called after the caches have given way, with the bytes that should be free, and
        whether that is urgent."""

    async def start(self) -> None:
        """Take the mirror's port. If another program has it, containers ask the hub themselves."""
        self._directory.mkdir(mode=0o700, exist_ok=True)
        network, shim = self._runtime.network, self._runtime.shim
        assert network.block is not None, "the runtime has not started"
        address = (str(network.block[1]), MIRROR_PORT)
        if (held := shim.found.pop(HELD_AS, None)) is not None:
            self._listener, self._is_held = socket.socket(fileno=held.fds[0]), True
            if not self._config.models or self._listener.getsockname() != address:
                self.close()
                shim.drop(HELD_AS)
        if not self._config.models:
            return
        if not (self._runtime.site.proxy_for("https", "") or "http").startswith("http"):
            log.warning("models are not cached, because the site's proxy is not one for HTTP")
            self.close()
            await network.close_gateway_port()
            return
        try:
            self._listener = self._listener or socket.create_server(address, backlog=1024)
        except OSError as error:
            log.warning("the port for cached models is not free", port=MIRROR_PORT, why=str(error))
            await network.close_gateway_port()
        else:
            self._url = f"http://{address[0]}:{MIRROR_PORT}"

    def close(self) -> None:
        """Close this daemon's copy of the mirror's socket."""
        if self._listener is not None:
            self._listener.close()
        self._listener, self._is_held = None, False

    def offer(self, peers: Peers) -> None:
        """Share models with the other hosts of the lab."""
        for part in (self._lab, self._answers, self._supply):
            part.offer(peers)

    async def run(self) -> None:
        """Serve the mirror and keep the caches within their limits, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._answers.run())
            tasks.create_task(self._supply.run())
            tasks.create_task(self._keep_limits())
            if self._listener is not None:
                tasks.create_task(self._serve(self._listener))

    # --- containers ------------------------------------------------------------------------------

    async def equip(
        self, allocation: Allocation, setup: Setup, spec: ContainerSpec, workload: Workload
    ) -> ContainerSpec:
        """Return a container with the variables and mounts of the caches that it may use.

        A sandbox runs code that nobody trusts, and its files may become an image. So it only
        downloads through the mirror, and shares no directory.
        """
        for notice in variables.notices(spec.env):
            workload.notify(notice)
        spec = replace(spec, env=variables.without_inherited(spec.env))
        is_reachable = bool(self._url) and spec.network != "none"
        has_mirror = is_reachable and variables.wants_mirror(spec.env, self._runtime.site.proxies)
        own = variables.mirror_variables(self._url) if has_mirror else {}
        if is_reachable and self.models_origin():
            own[variables.MODELS_URL] = self.models_origin() + base_path(setup.environment)
        if own and not variables.has_own_proxy(spec.env, self._runtime.site.proxies):
            own |= variables.past_proxies(spec.env, self._url)
        spec = replace(spec, env={**spec.env, **own})
        spec = with_hook(spec) if has_mirror else spec
        if allocation.held.kind == "sandbox":
            return await finish_in_thread(partial(with_copied_hook, spec)) if has_mirror else spec
        # A function's container is held for its caller, and runs its author's code.
        author = allocation.held.owner if setup.author is None else setup.author
        person = await self._user_names.cache_key(author)
        prepare = partial(
            self._with_directories, allocation, setup, spec, person, has_mirror=has_mirror
        )
        try:
            return await finish_in_thread(prepare)
        except (Error, OSError) as error:  # An unknown user is reported by the start itself.
            log.info("a container gets no cache", container=allocation.id, why=str(error))
            return spec

    def _with_directories(
        self,
        allocation: Allocation,
        setup: Setup,
        spec: ContainerSpec,
        person: str,
        *,
        has_mirror: bool,
    ) -> ContainerSpec:
        prepare = partial(self._scopes.prepare, allocation.held, setup, person)
        env, mounts = spec.env, list(spec.mounts)
        if has_mirror:
            mounts.append(BindMount(source=prepare(MODELS), target=MODELS_TARGET))
        if self._config.compiled and (compiled := variables.compiled_variables(spec)):
            uid = 0
            if spec.user:
                with rootfs.opened(spec.rootfs) as root:
                    uid = rootfs.resolve_user(root, spec.user).uid
            source = prepare(f"{COMPILED}-{uid}", uid)
            mounts.append(BindMount(source=source, target=COMPILED_TARGET, read_only=False))
            env = {**env, **compiled}
        return replace(spec, env=env, mounts=mounts)

    def models_origin(self) -> str:
        """Return where this host's containers reach the served models; empty if they do not."""
        return self._url + PREFIX if self._url and self._web_socket is not None else ""

    def _running_at(self, address: str) -> list[Allocation]:
        return [
            each
            for each in self._allocations.unclosed.values()
            if each.container and each.container.is_running and each.container.address == address
        ]

    def _takes_link(self, address: str, file: HubFile) -> bool:
        return any(link_place(each, file) for each in self._running_at(address))

    async def _link(self, address: str, file: HubFile, digest: Digest) -> None:
        link = partial(link_into, index=self.models, scopes=self._scopes)
        for allocation in self._running_at(address):
            try:
                await finish_in_thread(partial(link, allocation, file, digest))
            except OSError as error:  # Its client will ask for a copy.
                log.info("model file not linked", container=allocation.id, why=str(error))

    # --- the mirror ------------------------------------------------------------------------------

    async def _serve(self, listener: socket.socket) -> None:
        mirror = Mirror(
            url=self._url,
            hub=self._hub,
            answers=self._answers,
            supply=self._supply,
            rules=LinkRules(self._answers),
            takes_link=self._takes_link,
            link=self._link,
        )

        async def handle(request: web.Request) -> web.StreamResponse:
            if not self._is_container(IPv4Address(request.remote or 0)):
                return refusal(403, "it serves only the containers of its own host")
            if not self._is_held:  # Not before, since an idle host needs no shim.
                self._runtime.shim.hold(HELD_AS, [listener.fileno()])
                self._is_held = True
            if self._web_socket is not None and request.raw_path.startswith(f"{PREFIX}/"):
                senders = self._running_at(request.remote or "")
                caller = senders[0].id if len(senders) == 1 else ""
                return await pass_to_models(request, self._web_socket, caller, self._carrier)
            return await mirror.handle(request)

        application = web.Application(handler_args={"auto_decompress": False})
        application.router.add_route("*", "/{path:.*}", handle)
        runner = web.AppRunner(
            application, access_log=None, handler_cancellation=True, shutdown_timeout=0.1
        )
        await runner.setup()
        try:
            await web.SockSite(runner, listener).start()
            await asyncio.Event().wait()
        finally:
            await runner.cleanup()
            await self._hub.close()

    def _is_container(self, address: IPv4Address) -> bool:
        """A container on the host's own network comes from the gateway's address."""
        block = self._runtime.network.block
        assert block is not None
        return self._runtime.config.host_network if address == block[1] else address in block

    # --- disk space ------------------------------------------------------------------------------

    async def _keep_limits(self) -> None:
        for check in itertools.count(1):
            await asyncio.sleep(CHECK_DISK_S)
            try:
                disk = await asyncio.to_thread(shutil.disk_usage, self._directory)
                usual = min(disk.total // FREE_SHARE, FREE_BYTES_MAX)
                wanted = self._config.keep_free_bytes or usual
                lacking = wanted - disk.free
                if lacking > 0 or check % TIDY_EVERY == 0:
                    await self._trim(lacking, is_urgent=False)
                await self._release(wanted, is_urgent=False)
                if check % TIDY_EVERY == 0:
                    await asyncio.to_thread(self._remove_leftovers, self._pids())
            except (Error, OSError) as error:
                log.warning("the caches are not kept within their limits", why=str(error))

    async def blobs(self) -> Collection[Digest]:
        """Return the blobs of the cached models."""
        return (await self.models.needed()).blobs

    def compiled_bytes(self) -> int:
        """Return the disk space of all compiled kernels. Blocks."""
        return self._scopes.compiled_bytes()

    async def make_room(self, size_bytes: int) -> None:
        """Free so many bytes if the caches have them: the alternative is to end a container."""
        with contextlib.suppress(Error, OSError):  # The caller measures what has come of it.
            wanted = shutil.disk_usage(self._directory).free + size_bytes
            if self.free_store is not None:  # Other hosts give these back faster than the hub.
                await self.free_store(wanted)
            await self._trim(wanted - shutil.disk_usage(self._directory).free, is_urgent=True)
            await self._release(wanted, is_urgent=True)

    async def make_room_ahead(self, free_bytes: int) -> None:
        """Try to have so many bytes free for a job that is about to write them."""
        with contextlib.suppress(Error, OSError):  # The job may well need less.
            disk = await asyncio.to_thread(shutil.disk_usage, self._directory)
            if disk.free < free_bytes and self.release_attempts is not None:
                await self._trim(free_bytes - disk.free, is_urgent=False)
                await self.release_attempts(free_bytes)

    async def _release(self, free_bytes: int, *, is_urgent: bool) -> None:
        if self.release_attempts is not None:
            await self.release_attempts(free_bytes)
        if self.release_versions is not None:
            await self.release_versions(free_bytes, is_urgent)

    async def _trim(self, lacking_bytes: int, *, is_urgent: bool) -> None:
        async with self._trimming:
            drop = partial(self._drop, self._pids(), lacking_bytes, is_urgent=is_urgent)
            released = await finish_in_thread(drop)
            if released and self.delete_blobs is not None:
                await self.delete_blobs(released)

    def _drop(self, pids: list[int], lacking_bytes: int, *, is_urgent: bool) -> Collection[Digest]:
        """Models go first: they free much more for the time that it takes to get them again."""
        config, total = self._config, shutil.disk_usage(self._directory).total
        used = self.models.used_bytes()
        over = used - (config.models_bytes_max or total // MODELS_SHARE)
        released = self.models.drop(max(over, lacking_bytes), is_urgent=is_urgent)
        self._scopes.trim_compiled(
            self._scopes.mounted_by(pids, COMPILED_TARGET),
            config.compiled_bytes_max or min(total // COMPILED_SHARE, COMPILED_BYTES_MAX),
            lacking_bytes - (used - self.models.used_bytes()) if is_urgent else 0,
        )
        return released

    def _remove_leftovers(self, pids: list[int]) -> None:
        self.models.remove_strays()
        self._answers.prune()
        mounted = partial(self._scopes.mounted_by, pids)
        self._scopes.remove_unused(mounted(MODELS_TARGET) | mounted(COMPILED_TARGET))

    def _pids(self) -> list[int]:
        containers = (each.container for each in self._allocations.unclosed.values())
        return [each.pid for each in containers if each is not None and each.is_running]
