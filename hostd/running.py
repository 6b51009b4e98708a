"""Running a host's parts: start, the leader's work, a clean stop.

SIGTERM and SIGINT stop it cleanly: open calls end with ``daemon_stopped``, containers stop, mounts
go. A leader hands over first, and ends its own containers only. A host that joins a cluster starts
again in the same process. One that loses the lead goes on: it votes, keeps its sandboxes, and
forgets what is another host's business now.

SIGHUP begins anew and leaves functions and sandboxes running, and so does SIGTERM when systemd says
that the service is being restarted. A leader hands over first. The rest is a crash with good
manners: the next daemon finds everything as after kill -9, so there is one way to go on, not two.
A bug in a part ends the daemon in that way too, and not by a clean stop, which would end every job.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import NoReturn

import uvloop

from hostd import ids
from hostd.api.gateway.web_server import WebServer
from hostd.api.server import APIServer
from hostd.assembly import Assembly
from hostd.clock import SystemClock
from hostd.config import Config
from hostd.control.apps import deployments
from hostd.control.apps.custom_domains import keep_certificates
from hostd.control.apps.problems import alert_owners
from hostd.control.calls_as_jobs import carry_over_jobs
from hostd.control.cloud.cloud_access import keep_credentials
from hostd.control.cloud.cloud_lab import keep_cloud, restore_cloud
from hostd.control.cloud.cloud_trials import end_abandoned
from hostd.control.gpus.gpu_watch import GPUWatch
from hostd.control.hosts import past
from hostd.control.hosts.draining import drain_hosts
from hostd.control.hosts.shortages import tell_shortages
from hostd.control.images.image_expiry import expire_images
from hostd.control.notify import callbacks
from hostd.control.notify.notifier import notify_owners
from hostd.control.services import Services
from hostd.control.storage.backups import make_backups, schedule_backups
from hostd.control.storage.holdings import StateRoots
from hostd.control.usage.usage import keep_usage, restore_usage
from hostd.control.work.sandbox_places import keep_sandboxes
from hostd.errors import Error
from hostd.log import configure, get_logger
from hostd.peer import program
from hostd.peer.agreed_clock import AgreedClock
from hostd.peer.upgrade import next_version
from hostd.runtime.firewall import xfrm
from hostd.runtime.naming import Names
from hostd.runtime.volumes.unsaved import keep_expiring_unsaved
from hostd.store import Housekeeper

log = get_logger(__name__)

THREADS = 64
SETTLE_S = 0.1
"""For results and lines that were read to reach their clients before a restart."""
SYSTEMCTL_TIMEOUT_S = 5.0
VERSION_WITHOUT_GATE = "0.1.0"
"""Its rules mark no packets: behind the gate its containers would have no network."""


class Orders:
    """What signals ask the daemon to do."""

    def __init__(self) -> None:
        self.stop = asyncio.Event()
        """End everything."""
        self.leave = asyncio.Event()
        """End, or begin anew, without a word to anybody."""
        self.begins_anew = False
        self.is_told_to_end = False
        """Counts also while the daemon is about to begin anew for reasons of its own."""

    def interrupt(self) -> None:
        """SIGINT."""
        self.is_told_to_end = True
        self.stop.set()

    def terminate(self) -> None:
        """SIGTERM."""
        self.is_told_to_end = True
        (self.leave if is_restarted() else self.stop).set()

    def restart(self) -> None:
        """SIGHUP; from a terminal that was closed it means the end."""
        if sys.stdin is not None and sys.stdin.isatty():
            self.interrupt()
        else:
            self.begin_anew()

    def begin_anew(self) -> None:
        """Start again at once; functions and sandboxes go on."""
        self.begins_anew = True
        self.leave.set()


def is_restarted() -> bool:
    """Whether systemd stops this service only to start it again; blocking, some milliseconds."""
    # With cgroup v1, only some of the hierarchies name the unit.
    names = [line.rpartition("/")[2] for line in Path("/proc/self/cgroup").read_text().splitlines()]
    units = [name for name in names if name.endswith(".service")]
    if "INVOCATION_ID" not in os.environ or not units:
        return False
    command = ["systemctl", "list-jobs", "--no-legend", "--no-pager", units[-1]]
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=SYSTEMCTL_TIMEOUT_S, check=True
        )
    except (OSError, subprocess.SubprocessError) as error:
        log.warning("systemd does not tell why hostd has to stop", why=str(error))
        return False
    return any("restart" in line.split() for line in done.stdout.splitlines())


async def leave(services: Services, orders: Orders) -> None:
    """When told so, go and let containers live: the next daemon finds them."""
    await orders.leave.wait()
    log.info("restarting; functions and sandboxes go on")
    services.runtime.pause_output()
    services.container_service.close()
    await asyncio.sleep(SETTLE_S)
    await services.meter.record()
    await hand_over(services)
    services.launcher.note_inputs()
    services.logs.close()
    services.history.close()
    if next_version() == VERSION_WITHOUT_GATE:
        xfrm.remove_gate(Names.of(services.config.run_dir))
    if orders.begins_anew:
        begin_anew()
    os._exit(0)


def begin_anew() -> NoReturn:
    """Start again as the same process, for systemd and for whoever waits for it.

    An installed hostd starts the version that was installed last.
    """
    command = [*program(), *sys.argv[1:]]
    os.execv(command[0], command)  # noqa: S606


async def lead(services: Services, ready: asyncio.Event) -> None:
    """Do the leader's work whenever this host leads; a host alone leads always.

    Args:
        services: the daemon's parts.
        ready: set when the apps are back for the first time.
    """
    await services.sandboxes.begun.wait()
    while True:
        term = await services.cluster.wait_elected()
        services.cluster.leads = True
        async with asyncio.TaskGroup() as tasks:
            work = tasks.create_task(_work_while_leading(services, ready))
            await services.cluster.wait_deposed(term)
            log.warning("this host leads no more", term=term)
            step_down(services)
            work.cancel()


async def _work_while_leading(services: Services, ready: asyncio.Event) -> None:
    """A cancel takes some turns of the loop to reach all loops, which may meet forgotten state."""
    try:
        await _work_as_leader(services, ready)
    except Exception as error:
        if services.cluster.leads and ready.is_set():
            raise RuntimeError("a loop of the leader has ended") from error
        if services.cluster.leads:
            raise  # At the start: its message tells the admin what to do.
        log.debug("the work of a leader that has stepped down ended in an error", exc_info=True)


async def _work_as_leader(services: Services, ready: asyncio.Event) -> None:
    await asyncio.gather(services.monitor.rebuild(), services.attempts.begin())
    await restore_usage(services)
    await restore_cloud(services)
    await deployments.restore(services)
    services.restored.set()
    ready.set()
    needed = StateRoots(services.store, services.clock).needed
    async with asyncio.TaskGroup() as tasks:
        parts: list[Callable[[], Awaitable[None]]] = [
            partial(services.copies.run, needed),
            partial(services.copies.fill_vault, needed),
            services.sites.run,
            partial(drain_hosts, services.scheduler, services.cluster, services.clock),
            partial(keep_usage, services),
            partial(keep_cloud, services),
            partial(end_abandoned, services),
            services.guests.run,
            services.durable.run,
            services.attempts.run,
            services.job_log_copies.run,
            services.jobs.run,
            partial(carry_over_jobs, services),
            partial(callbacks.deliver, services),
            partial(notify_owners, services),
            partial(alert_owners, services),
            GPUWatch(services).run,
            partial(
                keep_sandboxes,
                services.store,
                services.cluster,
                services.clock,
                services.attempts.patience_of,
            ),
            services.schedules.run,
            partial(schedule_backups, services),
            services.metrics.run,
            partial(past.gather, services),
            Housekeeper(services.store, services.clock).run,
            partial(expire_images, services),
            partial(deployments.tend, services),
            partial(keep_certificates, services),
        ]
        for part in parts:
            tasks.create_task(_run_part(part))


def step_down(services: Services) -> None:
    """Forget what is another host's business now; clients ask there again.

    No await until all is forgotten: nobody may change it any more.
    """
    services.cluster.leads = False
    services.restored.clear()
    services.attempts.forget()
    services.jobs.forget()
    services.scheduler.forget()
    services.custody.lose_leader()
    services.allocator.reset()
    services.pinned.clear()
    for transport in tuple(services.led):
        transport.abort()


async def hand_over(services: Services) -> None:
    """Let another voter lead before this host stops, so that work on the others goes on."""
    await services.attempts.finish_writing()
    if not services.cluster.leads or services.cluster.is_alone:
        return
    try:
        await services.store.transfer_leadership()
    except Error as error:
        log.warning("no other host takes the lead", why=str(error))
    else:
        step_down(services)


def _clock_of(config: Config) -> AgreedClock:
    clock = AgreedClock(SystemClock(), config.data_dir)
    ids.use_clock(clock.wall_us)
    return clock


async def run_daemon(config: Config, orders: Orders, ready: Callable[[], None]) -> bool:
    """Run until it is told to stop or a part fails; whether it shall start again."""
    restarts = False
    stop = orders.stop

    def restart() -> None:
        nonlocal restarts
        restarts = True
        stop.set()

    async with AsyncExitStack() as stack:
        assembly = Assembly(config, _clock_of(config), stack, restart, orders.begin_anew)
        services = await assembly.build()
        async with asyncio.TaskGroup() as tasks:
            endpoints = WebServer(services)
            leads = asyncio.Event()
            parts: list[Callable[[], Awaitable[None]]] = [
                endpoints.run,
                services.fs.run,
                assembly.host.runtime.watch_network,
                services.keeper.run,
                partial(keep_expiring_unsaved, config, services.clock),
                services.launcher.run,
                services.custody.run,
                services.builder.run,
                services.scheduler.run,
                services.allocator.run,
                services.monitor.run,
                services.meter.run,
                services.everywhere.run,
                services.attachments.run,
                assembly.host.deferred.run,
                assembly.host.disk_guard.run,
                services.gpu_guard.run,
                partial(tell_shortages, services, assembly.host.allocations),
                services.sandboxes.run,
                services.job_agent.run,
                services.cluster.run,
                services.tls.run,
                services.upgrades.run,
                partial(keep_credentials, services),
                partial(make_backups, services),
                partial(lead, services, leads),
                partial(leave, services, orders),
            ]
            running = [tasks.create_task(_run_or_crash(services, part)) for part in parts]
            server = APIServer(services)
            try:
                await services.builder.begun.wait()
                await services.sandboxes.adopted.wait()
                if services.cluster.is_alone:
                    await _wait_restored(services, leads)
                await endpoints.start()
                await server.start()  # Last: when the API answers, everything listens.
                log.info("ready", socket=str(config.socket), fs=services.fs.mode)
                ready()
                await stop.wait()
                log.info("stopping")
                services.stopping.set()
                assembly.host.deferred.stop_waiting()
                services.reporter.is_stopping = True
                services.monitor.refresh_here()
                await hand_over(services)
                async with asyncio.TaskGroup() as ends:
                    ends.create_task(services.scheduler.drain())
                    ends.create_task(services.launcher.drain())
                    ends.create_task(services.sandboxes.drain())
                    ends.create_task(services.job_agent.drain())
                await services.attempts.note_stopped()
                await services.meter.record()
            finally:
                await endpoints.close()
                await server.close()
                for task in reversed(running):
                    task.cancel()
    return restarts


async def _wait_restored(services: Services, restored: asyncio.Event) -> None:
    """Until the apps are back, or the lead is gone: on etcd, even a host alone can lose it."""
    while services.cluster.is_elected and not restored.is_set():
        with suppress(TimeoutError):
            await asyncio.wait_for(restored.wait(), SETTLE_S)


async def _run_part(part: Callable[[], Awaitable[None]]) -> None:
    await part()


async def _run_or_crash(services: Services, part: Callable[[], Awaitable[None]]) -> None:
    try:
        await part()
    except Exception as error:
        is_bug = ExceptionGroup("", [error]).split(Error)[1] is not None
        if not is_bug or services.stopping.is_set():
            raise
        try:
            log.exception("hostd ends because of a bug; containers go on for the next daemon")
        finally:
            os._exit(os.EX_SOFTWARE)


def notify_ready() -> None:
    """Tell systemd that the service is ready (sd_notify(3)); nothing without systemd."""
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sender:
        sender.connect("\0" + address[1:] if address.startswith("@") else address)
        sender.sendall(b"READY=1")


def agent(config: Config) -> int:
    """Run the daemon in the foreground until a signal stops it."""
    configure(config.log_level)

    orders = Orders()

    async def main() -> bool:
        loop = asyncio.get_running_loop()
        # Threads that read a container's files may wait for blobs to arrive.
        loop.set_default_executor(ThreadPoolExecutor(THREADS, "hostd"))
        loop.add_signal_handler(signal.SIGINT, orders.interrupt)
        loop.add_signal_handler(signal.SIGTERM, orders.terminate)
        loop.add_signal_handler(signal.SIGHUP, orders.restart)
        return await run_daemon(config, orders, notify_ready)

    if uvloop.run(main()) and not orders.is_told_to_end:
        begin_anew()
    return 0
