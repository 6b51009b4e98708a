"""The door to this package: makes containers, and leaves nothing behind.

``Runtime.start`` first removes everything an earlier daemon of the same run directory left, except
containers that shall go on; then it prepares what does not depend on a container: the network,
namespaces, the OCI runtime's figures.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import itertools
import json
import os
import re
import shutil
import socket
import stat
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import msgspec

from hostd.clock import Clock
from hostd.config import RuntimeConfig
from hostd.errors import (
    AlreadyExistsError,
    ConfigError,
    ConflictError,
    ContainerStartError,
    Error,
    InvalidError,
)
from hostd.idle.threads import ShrinkingThreads
from hostd.linux import libc
from hostd.log import get_logger
from hostd.runtime import small_files, sweep, syscalls
from hostd.runtime.adoption import KeptContainer, is_alive, made_before, namespace_of
from hostd.runtime.cgroup import Cgroup, CgroupTree, leave_visible_root
from hostd.runtime.container import Container, Host, Made
from hostd.runtime.finishing import finish
from hostd.runtime.host_share import check_desktop, containers_limit_bytes
from hostd.runtime.logs.held_secrets import held_secrets, hold_secrets
from hostd.runtime.logs.mask import Mask
from hostd.runtime.logs.output import ContainerOutput
from hostd.runtime.naming import Names
from hostd.runtime.network.inner_ports import connect_inside
from hostd.runtime.network.netns import NetworkNamespace
from hostd.runtime.network.network import Network
from hostd.runtime.network.refusals import Refusals
from hostd.runtime.network.resolver import RESOLV_CONF
from hostd.runtime.network.site_network import SiteNetwork
from hostd.runtime.oci import linker_cache, login_path, rootfs
from hostd.runtime.oci.account_spec import why_not_confined, with_linked_sources
from hostd.runtime.oci.apparmor import AppArmor
from hostd.runtime.oci.bundle import (
    INIT_TARGET,
    HostLimits,
    Placement,
    make_config,
    mount_targets,
)
from hostd.runtime.oci.crun import PROC_REMOUNT
from hostd.runtime.oci.oci import (
    OCIRuntime,
    RuntimeProgram,
    find_program,
    find_programs,
    gvisor_options,
)
from hostd.runtime.oci.pty import console_socket
from hostd.runtime.orphans import OrphanReaper
from hostd.runtime.shim import HELD_CONTAINERS, HELD_SECRETS, Shim
from hostd.runtime.spawn import Process, Stdio, adopt_orphans
from hostd.runtime.spec import BindMount, ContainerSpec, Isolation, OutputSink, Silence
from hostd.runtime.volumes.locks.lock_trap import LockTrap
from hostd.runtime.volumes.locks.trap_program import CALL_NUMBERS

log = get_logger(__name__)

CREATING_PER_CPU = 4
"""Containers that are created at the same time: best at 2-4 per core (measured); more only queue in
the kernel."""

THREADS = 8
"""For file work that may wait for the image's file system."""

TRIAL_TIMEOUT_S = 20.0
"""A container without anything in it takes 20 ms; a machine that has just booted is slower."""
TRIAL_TOO_SLOW = f"an empty container did not run within {TRIAL_TIMEOUT_S:g} s"

REFUSALS_EVERY_S = 2.0
RESOLVE_EVERY_S, RESOLVE_AGAIN_S = 60.0, 10.0
"""How often the names of open servers and of the proxy are looked up, and while one is unknown."""

GVISOR = "runsc"
"""The program's name."""
GVISOR_NETWORKS = ("sandbox", "host")
"""gVisor's own network stack, or where that does not work that of the container's namespace."""

PREPARATION_PATIENCE_S = 5.0
"""A cancelled creation waits so long for the thread that writes its bundle, before it removes the
bundle. That thread reads the container's root, which can hang."""
SYSFS = "sys"
"""In a bundle: where the sysfs for a container with a user namespace is mounted."""

NODES = "dev"
"""In a bundle: where devices are made for ``ContainerSpec.needs_device_nodes``. The OCI
runtime would bind the host's nodes, with their owners and modes."""

_ID = re.compile(r"[a-z0-9][a-z0-9-]{0,63}")


@dataclass(frozen=True, slots=True)
class RuntimeStatistics:
    """Counts since the start."""

    containers: int
    created: int
    failed: int


class Runtime:
    """Makes and keeps the containers of one daemon."""

    def __init__(
        self,
        *,
        config: RuntimeConfig,
        run_dir: Path,
        clock: Clock,
        proxies: Mapping[str, str] | None = None,
    ) -> None:
        check_desktop(config)
        self._config = config
        self._run_dir = run_dir
        self._clock = clock
        self._names = Names.of(run_dir)
        self._containers: dict[str, Container] = {}
        self._namespaces: dict[str, NetworkNamespace] = {}
        self._ids: set[str] = set()
        self._creating = asyncio.Semaphore(CREATING_PER_CPU * (os.cpu_count() or 1))
        self._executor = ShrinkingThreads(THREADS, thread_name_prefix="hostd-runtime")
        self._network = Network(
            names=self._names,
            run_dir=run_dir,
            subnet=config.subnet,
            is_router=config.host_is_router,
        )
        self.site = SiteNetwork(config, proxies or {})
        self.refusals = Refusals(self._network, self.site.how_to_open)
        self._opening = asyncio.Lock()
        self._opened_for = self.site.setting
        self._orphans = OrphanReaper()
        self.shim = Shim(run_dir, outlive_s=config.outlive_s)
        self.lock_trap = LockTrap(run_dir)
        self._traps_locks: bool | None = None
        self._trying_lock_traps = asyncio.Lock()
        self._init = shutil.which("catatonit")
        self._host: Host | None = None
        self._gvisor_host: Host | None = None
        """The same with another OCI runtime."""
        self._gvisor: bool | None = None
        self._trying_gvisor = asyncio.Lock()
        self._programs: list[RuntimeProgram] = []
        self._lock_fd = -1
        self._is_memory_limited = False
        self._first_cgroup: Cgroup | None = None
        self._is_paused = False
        self._created = self._failed = self._in_creation = 0

    @property
    def program(self) -> RuntimeProgram:
        """The OCI runtime in use."""
        return self._ready().oci.program

    @property
    def config(self) -> RuntimeConfig:
        """The host's settings."""
        return self._config

    @property
    def run_dir(self) -> Path:
        """The daemon's directory for what lasts until a reboot."""
        return self._run_dir

    @property
    def network(self) -> Network:
        """Addresses and namespaces."""
        return self._network

    def container(self, name: str) -> Container:
        """A container that runs, by its id.

        Raises:
            ConflictError: it is not created yet, or has ended.
        """
        try:
            return self._containers[name]
        except KeyError:
            raise ConflictError(f"container {name} does not run") from None

    def container_at(self, address: str) -> str:
        """Return the id of the one container with this IP address; empty if there is none."""
        found = [key for key, each in self._containers.items() if each.address == address]
        return found[0] if len(found) == 1 else ""

    async def open_more(self, container: Container, opened: Sequence[str]) -> None:
        """Add to ``ContainerSpec.opened`` of a container, unless it has ended. Raises OSError."""
        if (namespace := self._namespaces.get(container.id)) is not None:
            await self._network.open_more(namespace, opened)

    async def connect(self, container: Container, port: int) -> socket.socket:
        """Connect to a TCP port of a container, as ``connect_inside`` does. Raises OSError."""
        if (namespace := self._namespaces.get(container.id)) is None:
            raise ConnectionRefusedError(f"container {container.id} has ended")
        return await connect_inside(self._network, namespace, port)

    def has(self, name: str) -> bool:
        """Whether a container exists, be it one of an earlier daemon that is not adopted yet."""
        return name in self._ids

    def statistics(self) -> RuntimeStatistics:
        """Counts for status pages."""
        return RuntimeStatistics(len(self._containers), self._created, self._failed)

    async def start(self, kept: Sequence[KeptContainer] = ()) -> frozenset[str]:
        """Sweep, probe the OCI runtime, set up the network.

        Args:
            kept: containers of an earlier daemon that shall go on: ``adopt`` follows for each.

        Returns:
            The ids of those that live.

        Raises:
            ConflictError: another daemon runs on this run directory.
            ConfigError: the OCI runtime is missing.
            ContainerStartError: the network cannot be set up.
        """
        self._run_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        # Containers with a user namespace come to their roots as somebody else. What is private
        # here has modes of its own.
        self._run_dir.chmod(stat.S_IMODE(self._run_dir.stat().st_mode) | 0o011)
        self._lock_fd = _lock(self._run_dir / "runtime.lock")
        try:
            adopt_orphans()
            loop = asyncio.get_running_loop()
            host, live = await loop.run_in_executor(self._executor, self._prepare_host, kept)
            self._host = host
            await loop.run_in_executor(self._executor, self.lock_trap.find)
            self.lock_trap.begin()
            self._ids.update(each.id for each in live)
            self._namespaces.update({each.id: namespace_of(each) for each in live})
            await self.site.refresh_packages()
            await self._network.open_servers(await self.site.openings(), self.site.lab_addresses())
            await self._network.start([namespace_of(each) for each in live])
            self._orphans.begin()
            await self._choose_program(host)
            await self._try_apparmor()
        except BaseException:
            await self.close()
            raise
        return frozenset(self._ids)

    async def watch_network(self) -> None:
        """Report refused connections and follow the addresses of open servers, until cancelled."""
        await self._open_servers()  # The start does not wait for the names of package indexes.
        for look in itertools.count(1):
            await asyncio.sleep(REFUSALS_EVERY_S)
            await self.refusals.look()
            await self.follow_open_addresses()
            every_s = RESOLVE_AGAIN_S if self.site.unresolved else RESOLVE_EVERY_S
            if look % (every_s // REFUSALS_EVERY_S) == 0:
                await self.site.refresh_packages()
                await self._open_servers()
            elif self.site.have_hosts_changed:
                await self._open_servers()

    async def follow_open_addresses(self) -> None:
        """Bring the firewall up to date, if an admin has changed ``runtime.open_addresses``."""
        if self.site.read_setting and await self.site.read_setting() != self._opened_for:
            await self._open_servers()

    async def _open_servers(self) -> None:
        # The servers that are opened to work and those that are closed to sandboxes must come from
        # one value of the setting, although names are looked up in between.
        async with self._opening:
            if self.site.read_setting:
                self.site.take_setting(await self.site.read_setting())
            openings = (*await self.site.openings(), *await self.site.index_openings())
            try:
                await self._network.open_servers(
                    tuple(dict.fromkeys(openings)), self.site.lab_addresses()
                )
            except OSError as error:
                log.warning("addresses of open servers not updated", error=str(error))
            else:
                self._opened_for = self.site.setting

    def _prepare_host(self, kept: Sequence[KeptContainer]) -> tuple[Host, Sequence[KeptContainer]]:
        tree = CgroupTree.read()
        places = sweep.Places(self._names, tree, self._run_dir)
        live = [each for each in kept if each.is_held or is_alive(each, places)]
        spared = {each.id for each in live} | {Path(each.netns).name for each in live}
        swept = sweep.remove_everything(places, spared=spared)
        if swept != sweep.Swept():
            log.info("leftovers of an earlier daemon removed", processes=swept.processes,
                     cgroups=swept.cgroups, mounts=swept.mounts, directories=swept.directories,
                     complete=swept.complete)  # fmt: skip
        leave_visible_root(tree, self._names.cgroup)
        for directory in (places.states, places.bundles, places.consoles, places.netns):
            directory.mkdir(mode=0o700, exist_ok=True)
        self._programs = find_programs(self._config.oci)
        host = Host(
            oci=OCIRuntime(self._programs[0], root=places.states, tree=tree),
            places=places,
            limits=HostLimits.read(
                swap_accounting=tree.has_swap_accounting(),
                pure_v2=tree.version == "v2",
                pids_max=self._config.pids_max,
            ),
            executor=self._executor,
            shim=self.shim,
            apparmor=AppArmor.of_this_host(),
        )
        return host, live

    async def _choose_program(self, host: Host) -> None:
        """Keep the preferred OCI runtime only if a container runs on it; the last one stays."""
        for fallback in self._programs[1:]:
            problem = await self._trial()
            if problem == TRIAL_TOO_SLOW:  # The machine may only have been busy.
                problem = await self._trial()
            if problem is None:
                return
            log.warning("OCI runtime does not work here", program=host.oci.program.name,
                        instead=fallback.name, why=problem)  # fmt: skip
            host.oci.close()
            oci = OCIRuntime(fallback, root=host.places.states, tree=host.places.tree)
            self._host = host = replace(host, oci=oci)

    async def _try_apparmor(self) -> None:
        """Give up the AppArmor profile if containers run only without it."""
        host = self._ready()
        if host.apparmor is None or (problem := await self._trial()) in (None, TRIAL_TOO_SLOW):
            return
        self._host = replace(host, apparmor=None)
        if await self._trial() is None:
            host.apparmor.give_up(str(problem))
        self._host = host

    async def has_gvisor(self) -> bool:
        """Whether containers can have gVisor between them and this host; found out by trying."""
        async with self._trying_gvisor:
            if self._gvisor is None:
                self._gvisor = await self._try_gvisor()
            return self._gvisor

    async def can_checkpoint(self) -> bool:
        """Whether the memory of containers with gVisor can be saved."""
        return await self.has_gvisor() and (self._gvisor_host or self._ready()).oci.can_checkpoint

    async def _try_gvisor(self) -> bool:
        host = self._ready()
        try:
            program = await asyncio.to_thread(find_program, GVISOR)
            options = await asyncio.to_thread(gvisor_options, program)
        except ConfigError, OSError, subprocess.SubprocessError:
            return False
        problem = None
        for network in GVISOR_NETWORKS:
            oci = OCIRuntime(
                program,
                root=host.places.states,
                tree=host.places.tree,
                options=(*options, f"--network={network}"),
            )
            self._gvisor_host = replace(host, oci=oci)
            problem = await self._trial("gvisor")
            if problem is None:
                return True
        log.warning("gVisor is installed and does not work here", why=problem)
        return False

    async def _can_trap_locks(self) -> bool:
        """Find out by trying, because no container would start with traps that do not work."""
        async with self._trying_lock_traps:
            if self._traps_locks is None:
                problem = await self._try_lock_traps()
                if problem == TRIAL_TOO_SLOW:  # A start that fails is better than a stale file.
                    return True
                self._traps_locks = problem is None
                if problem is not None:
                    log.warning("locks on volumes exclude no other container", why=problem)
            return self._traps_locks

    async def _try_lock_traps(self) -> str | None:
        if os.uname().machine not in CALL_NUMBERS:
            return f"there are no traps for {os.uname().machine}"
        try:
            self.lock_trap.ensure()
            await asyncio.wait_for(self.lock_trap.is_ready.wait(), TRIAL_TIMEOUT_S)
        except TimeoutError:
            return TRIAL_TOO_SLOW
        except OSError as error:
            return str(error)
        if self.lock_trap.has_had_listener.is_set():
            return None
        if (problem := await self._trial(has_traps=True)) is not None:
            return problem
        try:
            await asyncio.wait_for(self.lock_trap.has_had_listener.wait(), TRIAL_TIMEOUT_S)
        except TimeoutError:
            return f"{self.program.name} {self.program.version} passes on no seccomp listener"
        return None

    async def _trial(self, isolation: Isolation = "oci", *, has_traps: bool = False) -> str | None:
        """Run the init alone in a container; why that did not work, or None."""
        if self._init is None:
            return None  # No container can start; each says so, and so does hostd doctor.
        root = self._run_dir / f"trial-{isolation}"
        root.mkdir(exist_ok=True)
        spec = ContainerSpec(
            # gVisor names an abstract socket after it, which all daemons of a machine share.
            id=f"trial-{isolation}-{self._names.tag}",
            isolation=isolation,
            rootfs=root,
            args=["/program", "-V"],
            mounts=[BindMount(source=Path(self._init), target="/program")],
            network="none",
            init=False,
            traps_locks=has_traps,
        )
        limit = asyncio.timeout(TRIAL_TIMEOUT_S)
        try:
            # The limit must not interrupt the deletion, because the next trial has the same id.
            async with contextlib.AsyncExitStack() as cleanup, limit:
                container = await self.create(spec, Silence())
                cleanup.push_async_callback(container.delete)
                await container.start()
                ended = await container.wait()
        except (Error, OSError) as error:
            return TRIAL_TOO_SLOW if limit.expired() else str(error)
        finally:
            await asyncio.to_thread(shutil.rmtree, root, ignore_errors=True)
        return None if ended.status == 0 else ended.describe()

    async def close(self) -> None:
        """End and remove all containers, then everything else; may be repeated."""
        if self._lock_fd < 0:
            return
        await self.shim.close()  # A container does not end while a command of it is a zombie.
        results = await asyncio.gather(
            *(c.delete() for c in list(self._containers.values())), return_exceptions=True
        )
        for error in results:
            if isinstance(error, BaseException):
                log.error("container not removed", error=str(error))
        await self.lock_trap.close()
        await self._network.close()
        if self._host is not None:
            await asyncio.to_thread(sweep.remove_everything, self._host.places)
            self._host.oci.close()
            self._host = None
        await self._orphans.end()
        self._executor.shutdown()
        os.close(self._lock_fd)
        self._lock_fd = -1

    async def create(
        self, spec: ContainerSpec, output: OutputSink, namespace: NetworkNamespace | None = None
    ) -> Container:
        """Make a container up to the point where only ``Container.start`` is missing.

        When this raises or is cancelled, nothing is left of the container. ``namespace`` is one
        from ``network`` that the caller has prepared.

        Raises:
            ContainerStartError: the rootfs, the user or the OCI runtime.
            ResourceExhaustedError: no address is free.
            AlreadyExistsError: a container of this id is there.
        """
        host = self._ready()
        if spec.isolation == "gvisor":
            if self._gvisor_host is None:
                raise ContainerStartError("gVisor (runsc) is not installed on this host")
            host = self._gvisor_host
        _check(spec)
        if spec.account and not why_not_confined(host.oci.program):
            spec = replace(spec, is_confined=True)
        if any(each.shares_locks for each in spec.mounts):
            # gVisor keeps its programs' locks to itself.
            has_traps = spec.isolation == "oci" and await self._can_trap_locks()
            spec = replace(spec, traps_locks=has_traps)
        if spec.id in self._ids:
            raise AlreadyExistsError(f"container {spec.id} exists")
        self._ids.add(spec.id)
        try:
            async with self._creating:
                container = await self._create_warm(spec, output, host, namespace)
        except BaseException:
            self._failed += 1
            self._ids.discard(spec.id)
            raise
        if spec.secrets and spec.outlives:
            hold_secrets(self.shim, spec.id, spec.secrets)
        self._register(container)
        self._created += 1
        return container

    def _register(self, container: Container) -> None:
        self._containers[container.id] = container
        if (owner := self._containers.get(container.spec.pids_of)) is not None:
            owner.pid_sharers.add(container)
            container.when_ended(lambda: owner.pid_sharers.discard(container))

    def keepsake(self, container: Container) -> KeptContainer:
        """What the next daemon must know of a container with ``ContainerSpec.outlives``."""
        namespace = self._namespaces[container.id]
        return KeptContainer(
            id=container.id,
            pid=container.pid,
            user=container.user,
            cwd=container.spec.cwd,
            profile=container.spec.profile,
            netns=str(namespace.path),
            address=str(namespace.address) if namespace.address is not None else None,
            interface=namespace.interface,
            helper_pid=container.helper_pid if container.spec.joins else 0,
            is_on_host_network=namespace.is_host,
            gang_hosts=namespace.gang_hosts,
            pids_of=container.spec.pids_of,
            memory_limit_bytes=container.spec.memory_limit_bytes,
        )

    async def adopt(
        self,
        kept: KeptContainer,
        output: OutputSink,
        spec: ContainerSpec | None = None,
        *,
        logged_until_us: int = 0,
    ) -> Container:
        """Go on with a container of an earlier daemon that ``start`` found alive.

        Without its ``spec``, the environment is read from its PID 1. ``logged_until_us`` is the
        time of the last line that the sink has from that daemon.

        Raises:
            ConflictError: it has ended since, and nothing is left of it.
        """
        host = self._ready()
        if spec is not None and spec.isolation == "gvisor" and await self.has_gvisor():
            host = self._gvisor_host or host
        secrets = held_secrets(self.shim, kept.id)
        try:
            found, made = made_before(
                kept,
                host.places,
                lambda directory: ContainerOutput(
                    output,
                    clock=self._clock,
                    bytes_max=self._config.log_bytes_max,
                    directory=directory,
                    is_adopted=True,
                    logged_until_us=logged_until_us,
                    mask=Mask(secrets),
                ),
            )
        except OSError as error:
            await self._abandon(kept.id, host, self._namespaces.pop(kept.id))
            self._ids.discard(kept.id)
            raise ConflictError(f"container {kept.id} ended while hostd was away") from error
        made.cgroup.thaw()  # The daemon may have gone in the middle of a snapshot.
        self._keep_memory_for_system(made.cgroup)
        spec = replace(spec or found, secrets=secrets)
        container = Container(spec, made, host=host, on_deleted=self._forget, is_started=True)
        self._register(container)
        if self._is_paused:
            container.pause_output()
        return container

    def pause_output(self) -> None:
        """Leave what containers write from now on to the next daemon."""
        self._is_paused = True
        for container in self._containers.values():
            container.pause_output()

    def mount_targets(self, spec: ContainerSpec, upper: Path | None = None) -> tuple[str, ...]:
        """Paths of the rootfs that starting this container makes; they are no part of a layer.

        A linker's cache that the container has renewed in its writable layer ``upper`` is its own.
        """
        placed = [path for path in spec.placed if path != linker_cache.PATH]
        if upper is not None and linker_cache.PATH in spec.placed:
            with rootfs.opened(upper) as upper_fd:
                if rootfs.is_as_placed(upper_fd, linker_cache.PATH):
                    placed.append(linker_cache.PATH)
        return (*mount_targets(spec), *placed)

    async def _create_warm(
        self,
        spec: ContainerSpec,
        output: OutputSink,
        host: Host,
        namespace: NetworkNamespace | None,
    ) -> Container:
        if not self._in_creation:
            self._executor.submit(host.places.tree.warm_up)
        self._in_creation += 1
        try:
            if spec.is_of_template:
                namespace = await self._network.reserve(spec.network)
            if spec.network_of:
                namespace = self._namespaces[self.container(spec.network_of).id]
            namespace = namespace or await self._network.take(
                spec.network, spec.opened, recycled=spec.is_held
            )
            try:
                container = await self._create(spec, output, host, namespace)
            except BaseException:
                await asyncio.shield(self._abandon(spec.id, host, namespace))
                raise
            self._namespaces[spec.id] = namespace
            return container
        finally:
            self._in_creation -= 1

    async def _create(
        self, spec: ContainerSpec, sink: OutputSink, host: Host, namespace: NetworkNamespace
    ) -> Container:
        loop = asyncio.get_running_loop()
        prepare = partial(self._prepare_container, spec, host, namespace)
        preparing = loop.run_in_executor(self._executor, prepare)
        user = await finish(preparing, patience_s=PREPARATION_PATIENCE_S)
        bundle = host.places.bundles / spec.id
        with contextlib.ExitStack() as mounted:  # The container gets its own copy of each mount.
            if spec.needs_device_nodes:
                mounted.callback(syscalls.unmount, bundle / NODES)
            if spec.has_own_ids:
                await self._network.mount_sysfs(namespace, bundle / SYSFS)
                mounted.callback(syscalls.unmount, bundle / SYSFS)
            return await self._create_prepared(spec, sink, host, namespace, user)

    async def _create_prepared(
        self,
        spec: ContainerSpec,
        sink: OutputSink,
        host: Host,
        namespace: NetworkNamespace,
        user: rootfs.User,
    ) -> Container:
        if spec.tty is not None:
            return await self._create_with_terminal(spec, host, user, namespace)
        output = ContainerOutput(
            sink,
            clock=self._clock,
            bytes_max=self._config.log_bytes_max,
            directory=host.places.bundles / spec.id if spec.outlives else None,
            mask=Mask(spec.secrets),
        )
        stdin = _stdin(spec.stdin)
        try:
            pid = await host.oci.create(
                spec.id,
                host.places.bundles / spec.id,
                stdio=spec.stdio or Stdio(stdin, *output.write_fds),
                console=None,
                parent=partial(self.shim.spawn, HELD_CONTAINERS + spec.id)
                if spec.is_held
                else None,
                has_own_keyring=spec.profile == "login",
            )
            if spec.is_held:
                self._hold(spec, pid, output)
            if spec.is_of_template:
                await self._network.take_over(namespace, pid)
            return self._adopt(spec, user, pid, namespace, host, output=output, master=None)
        except BaseException:
            output.discard()
            raise
        finally:
            if stdin >= 0:
                os.close(stdin)

    def _hold(self, spec: ContainerSpec, pid: int, output: ContainerOutput) -> None:
        """By the pidfd the shim kills the container when no daemon comes back.

        The zombie of a copy is kept by its template, which the shim kills too. That of the OCI
        runtime's process must be collected, because the copy's PID 1 cannot end before.
        """
        joins = spec.joins
        with contextlib.ExitStack() as stack:
            pidfds = []
            for each in (joins.init.pid, joins.template_pid) if joins else (pid,):
                pidfds.append(libc.pidfd_open(each))
                stack.callback(os.close, pidfds[-1])
            name, fds = HELD_CONTAINERS + spec.id, [*pidfds, *output.read_fds]
            self.shim.hold(name, fds, pid=0 if joins else pid)

    async def _create_with_terminal(
        self, spec: ContainerSpec, host: Host, user: rootfs.User, namespace: NetworkNamespace
    ) -> Container:
        bundle = host.places.bundles / spec.id
        with console_socket(host.places.consoles) as console:
            pid = await host.oci.create(spec.id, bundle, stdio=Stdio(), console=console.path)
            master = await console.receive()
        try:
            return self._adopt(spec, user, pid, namespace, host, output=None, master=master)
        except BaseException:
            os.close(master)
            raise

    def _adopt(
        self,
        spec: ContainerSpec,
        user: rootfs.User,
        pid: int,
        namespace: NetworkNamespace,
        host: Host,
        *,
        output: ContainerOutput | None,
        master: int | None,
    ) -> Container:
        if host.oci.crun is not None:
            host.oci.crun.learn(_filter_name(spec), host.oci.root / spec.id)
        cgroup = host.places.tree.of_process(pid, self._names.cgroup)
        if not cgroup:  # It has ended already: a zombie is in no group.
            cgroup = host.places.tree.named(self._names.cgroup, spec.id)
        self._keep_memory_for_system(cgroup)
        made = Made(
            process=spec.joins.init if spec.joins else Process(pid),
            helper=Process(pid) if spec.joins else None,
            cgroup=cgroup,
            user=user,
            address=namespace.reached_at,
            output=output,
            master=master,
        )
        return Container(spec, made, host=host, on_deleted=self._forget)

    def held_bytes(self) -> int:
        """Return the memory that all containers hold, without the cache of files."""
        return self._first_cgroup.held_by_all_containers() if self._first_cgroup else 0

    def limit_bytes(self) -> int:
        """Return how much memory the containers together may take."""
        return containers_limit_bytes(self._config)

    def spare_bytes(self) -> int:
        """Return how much more memory the containers together may take."""
        return self.limit_bytes() - self.held_bytes()

    def _keep_memory_for_system(self, cgroup: Cgroup) -> None:
        """Limit the group of all containers, which exists only once the first has been made."""
        if self._is_memory_limited:
            return
        self._first_cgroup = cgroup
        limit_bytes = containers_limit_bytes(self._config)
        try:
            self._is_memory_limited = cgroup.limit_all_containers(limit_bytes)
        except OSError as error:
            log.warning("containers can take the memory that the system needs", why=str(error))
            self._is_memory_limited = True

    def _prepare_container(
        self, spec: ContainerSpec, host: Host, namespace: NetworkNamespace
    ) -> rootfs.User:
        """Make the bundle and everything the OCI runtime would otherwise make in a hostile root."""
        bundle = host.places.bundles / spec.id
        bundle.mkdir(mode=0o700)
        files, own_files = self._name_files(spec, namespace, bundle)
        if spec.init:
            if self._init is None:
                raise ContainerStartError(
                    "catatonit is not installed", hint="install the package catatonit"
                )
            files.append(BindMount(source=Path(self._init), target=INIT_TARGET))
        with rootfs.opened(spec.rootfs) as root_fd:
            rootfs.check_pseudo_directories(root_fd)
            user = rootfs.resolve_user(root_fd, spec.user)
            user = replace(user, groups=tuple(spec.groups) or user.groups, account=spec.account)
            if spec.is_confined and spec.account_is_root:
                user = replace(user, is_root_inside=True)
            owner = user.uid if spec.account else 0
            for mount in (*files, *spec.mounts):
                directory = mount.is_directory()
                rootfs.ensure_mount_point(root_fd, mount.target, directory=directory, owner=owner)
            _place_all(root_fd, own_files, owner=spec.first_id)
            rootfs.make_directory(root_fd, "/tmp", 0o1777)
            for tmpfs in spec.tmpfs:
                rootfs.ensure_mount_point(root_fd, tmpfs.target, directory=True)
            rootfs.make_directory(root_fd, spec.cwd, owner=owner or spec.first_id)
            login_path.keep_at_login(root_fd, spec, owner=owner or spec.first_id)
            if spec.isolation == "gvisor" and rootfs.is_directory(root_fd, "tmp"):
                # It would mount an empty /tmp of its own, where the host sees no files.
                tmp = BindMount(
                    source=spec.rootfs / "tmp", target="/tmp", read_only=False, follows=spec.follows
                )
                files.append(tmp)
        sysfs = bundle / SYSFS
        if spec.has_own_ids:
            sysfs.mkdir()
        placement = Placement(
            cgroup=f"/{self._names.cgroup}/{spec.id}",
            user=user,
            netns=None if spec.is_of_template else namespace.path,
            nodes=_make_nodes(bundle / NODES, spec) if spec.needs_device_nodes else None,
            sysfs=sysfs if spec.has_own_ids else None,
            files=tuple(files),
            shared_init=self.container(spec.pids_of).pid if spec.pids_of else 0,
            apparmor_profile=host.apparmor.loaded_profile() if host.apparmor else "",
            lock_trap=self.lock_trap.address if spec.traps_locks else None,
        )
        if spec.is_confined:
            spec = with_linked_sources(spec, bundle)
        config = make_config(spec, placement, host.limits)
        if host.oci.crun is not None:
            if not host.limits.pure_v2:  # crun leaves the hierarchies of version 1 writable.
                points = (str(each.mount_point) for each in host.places.tree.hierarchies)
                config["linux"]["readonlyPaths"] += points
            config["annotations"] = host.oci.crun.annotations(_filter_name(spec))
            if spec.joins is not None or spec.pids_of:
                config["mounts"].append(PROC_REMOUNT)
        small_files.write_bytes(bundle / "config.json", _as_json(config))
        return user

    def _name_files(
        self, spec: ContainerSpec, namespace: NetworkNamespace, bundle: Path
    ) -> tuple[list[BindMount], dict[str, bytes]]:
        """Return those of ``NAME_FILES`` that are mounted, and the contents of the others."""
        # An account may not change them, and a template's copies share the files of its root.
        is_mounted = spec.account or spec.has_host_system or spec.is_of_template
        own = () if is_mounted else spec.own_files
        mounts, contents = [], {}
        has_hosts_resolver = namespace.is_host and RESOLV_CONF.exists()
        resolver = RESOLV_CONF if has_hosts_resolver else self._network.resolv_conf
        if "/etc/resolv.conf" in own:
            contents["/etc/resolv.conf"] = resolver.read_bytes()
        else:
            mounts.append(BindMount(source=resolver, target="/etc/resolv.conf"))
        hosts = _hosts(spec, namespace).encode()
        if "/etc/hosts" in own:
            contents["/etc/hosts"] = hosts
        else:
            small_files.write_bytes(bundle / "hosts", hosts)
            (bundle / "hosts").chmod(0o644)
            mounts.append(BindMount(source=bundle / "hosts", target="/etc/hosts"))
        if "/etc/hostname" in own:
            contents["/etc/hostname"] = f"{spec.node_name}\n".encode()
        return mounts, contents

    async def _abandon(self, container_id: str, host: Host, namespace: NetworkNamespace) -> None:
        self.shim.drop(HELD_CONTAINERS + container_id)
        self.shim.drop(HELD_SECRETS + container_id)
        loop = asyncio.get_running_loop()
        gone = await loop.run_in_executor(
            self._executor, sweep.remove_unfinished, host.places, container_id
        )
        if not gone:
            log.error("half-made container not removed", container=container_id)
        if not self._is_shared(namespace):
            self._network.release(namespace)

    def _is_shared(self, namespace: NetworkNamespace) -> bool:
        """Return whether a container still uses a namespace (``ContainerSpec.network_of``)."""
        return not namespace.is_host and namespace in self._namespaces.values()

    def _forget(self, container: Container) -> None:
        if container.spec.is_held:
            self.shim.drop(HELD_CONTAINERS + container.id)
        if container.spec.secrets:
            self.shim.drop(HELD_SECRETS + container.id)
        self._containers.pop(container.id, None)
        self._ids.discard(container.id)
        namespace = self._namespaces.pop(container.id, None)
        if namespace is None or self._is_shared(namespace):
            return
        # The namespace of a copy belongs to its template's user namespace: nobody else may get it.
        is_plain = container.spec.is_held and not container.spec.is_of_template
        if is_plain and namespace.address is not None and not namespace.gang_hosts:
            self._network.recycle(namespace)
        else:
            self._network.release(namespace)

    def _ready(self) -> Host:
        if self._host is None:
            raise ConflictError("the container runtime is not started")
        return self._host


def _filter_name(spec: ContainerSpec) -> str:
    return f"{spec.rights} with traps" if spec.traps_locks else spec.rights


def _check(spec: ContainerSpec) -> None:
    if _ID.fullmatch(spec.id) is None:
        raise InvalidError(f"container id {spec.id!r} is not lower-case letters, digits and '-'")
    if not spec.args:
        raise InvalidError("container has no command")
    rootfs.check_cwd(spec.cwd)


def _hosts(spec: ContainerSpec, namespace: NetworkNamespace) -> str:
    text = "127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n"
    own = {spec.node_name: str(namespace.address or "127.0.1.1")}
    if namespace.is_host:  # Its name is the host's or a rank's.
        own = {}
        with contextlib.suppress(OSError):
            text = Path("/etc/hosts").read_text(errors="replace") + "\n"
    return text + "".join(f"{ip} {name}\n" for name, ip in {**own, **spec.names}.items())


def _place_all(root_fd: int, contents: Mapping[str, bytes], *, owner: int) -> None:
    for path, content in contents.items():
        rootfs.place(root_fd, path, content, owner=owner)


def _make_nodes(directory: Path, spec: ContainerSpec) -> Path:
    """On a tmpfs of their own: the run directory's may forbid devices."""
    directory.mkdir()
    syscalls.mount("tmpfs", directory, "tmpfs", syscalls.MS_NOSUID | syscalls.MS_NOEXEC)
    for number, node in enumerate(spec.devices):
        os.mknod(directory / str(number), stat.S_IFCHR, os.makedev(node.major, node.minor))
        (directory / str(number)).chmod(0o666)
    return directory


def _as_json(config: object) -> bytes:
    try:
        return msgspec.json.encode(config)  # Ten times as fast.
    except UnicodeEncodeError:  # A text with bytes that are not UTF-8.
        return json.dumps(config).encode()


def _stdin(data: bytes | None) -> int:
    """A descriptor that yields these bytes; memory, so nothing has to be pumped."""
    if data is None:
        return Stdio().stdin
    fd = libc.memfd_create("stdin")
    with contextlib.ExitStack() as stack:
        stack.callback(os.close, fd)
        view = memoryview(data)
        while view:
            view = view[os.write(fd, view) :]
        os.lseek(fd, 0, os.SEEK_SET)
        stack.pop_all()
    return fd


def _lock(path: Path) -> int:
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(fd)
        raise ConflictError(f"another daemon runs on {path.parent}") from error
    return fd
