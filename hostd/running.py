"""Running a host's parts: start, the leader's work, a clean stop.

SIGTERM and SIGINT stop it cleanly: open calls end with ``daemon_stopped``, containers stop, mounts
go. A leader hands over first, and ends its own containers only. A host that joins a cluster starts
again in the same process. One that loses the lead goes on: it votes, keeps its sandboxes, and
forgets what is another host's business now.

SIGHUP begins anew and leaves functions and sandboxes running, and so does SIGTERM when systemd says
that the service is being restarted. A leader hands over first. The rest is a crash with good
manners: the next daemon finds everything as after kill -9, so there is one way to go on, not two.
A bug in a part ends the daemon in that way too, and not by a clean stop, which would end every job.
So does a start that fails, as on a port that is taken, if an earlier daemon has left any work.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import uvloop

from hostd import ids
from hostd.agent.agent import DRAIN_TIMEOUT_S
from hostd.assembly import Assembly
from hostd.assembly.api import servers
from hostd.backup.pause import run_when_resumed
from hostd.clock import SystemClock, use_retention_lag
from hostd.cloud.controller.instance_boot import InstanceBoot
from hostd.cloud.controller.lab_addresses import AddressWatch
from hostd.config import Config
from hostd.control.gpus.gpu_watch import GPUWatch
from hostd.control.hosts.audit_copies import AuditCopies
from hostd.control.hosts.cloud_lab import LeaderLab, keep_cloud, restore_cloud
from hostd.control.hosts.conditions import ConditionAlerts
from hostd.control.hosts.draining import drain_hosts
from hostd.control.hosts.late_upgrades import LateUpgrades
from hostd.control.hosts.only_vote import OnlyVote
from hostd.control.hosts.past import Past
from hostd.control.hosts.shortages import tell_shortages
from hostd.control.hosts.stuck_starts import requeue_stuck_starts
from hostd.control.notify.copy_alerts import CopyAlerts
from hostd.control.notify.disk_alerts import DiskAlerts
from hostd.control.notify.file_alerts import FileAlerts
from hostd.control.notify.pace_alerts import PaceAlerts
from hostd.control.objects.writer_list import WriterList
from hostd.control.storage.away_data import AwayData
from hostd.control.storage.missing_commits import CommitWatch
from hostd.control.usage.usage import keep_usage, restore_usage
from hostd.errors import Error
from hostd.idle.rounds import give_back
from hostd.idle.threads import ShrinkingThreads
from hostd.log import configure, get_logger
from hostd.migrations.online.privacy import begin_privacy
from hostd.peer import program
from hostd.peer.agreed_clock import AgreedClock
from hostd.peer.storage.layout_updates import keep_layout
from hostd.runtime.mount_guard import guard_mounts
from hostd.runtime.read_guard import ReadGuard
from hostd.runtime.saving.set_aside import keep_expiring_unsaved
from hostd.sandbox.snapshots import expire_snapshots
from hostd.store import Housekeeper
from hostd.store.recovery import extra_start_s
from hostd.store.rollback.copies import RollbackCopies

log = get_logger(__name__)

Loop = Callable[[], Awaitable[None]]

THREADS = 64
SETTLE_S = 0.1
"""For results and lines that were read to reach their clients before a restart."""
HAND_OVER_S = 5.0
"""A leader that stops waits this long for a successor: enough to ask each of four voters."""
SYSTEMCTL_TIMEOUT_S = 15.0
"""systemd allows a stop 60 s, unless the daemon asks for more within that time."""
START_S = 300.0
"""The unit's ``TimeoutStartSec``. A large state gets more, for a restore or a migration."""
AFTER_DRAIN_S = 120.0
"""A stop needs this time besides the drain, mostly to unmount on a busy disk."""
SHUTDOWN_MARK = Path("/run/nologin")
"""systemd-user-sessions(8) creates this file when the machine begins to shut down."""
ENDING_SIGNALS = (signal.SIGINT, signal.SIGTERM)
HELD_SIGNALS = (*ENDING_SIGNALS, signal.SIGHUP)
"""A restarting daemon blocks these signals before its exec. They stay blocked until the next daemon
listens for them, which takes seconds."""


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

    def listen(self, loop: asyncio.AbstractEventLoop) -> None:
        """Install the signal handlers.

        The loop's own handlers would drop a signal that arrives while the loop closes, which takes
        as long as the slowest DNS lookup. The daemon would then start again in spite of SIGTERM.
        """

        def end(number: int, _frame: object) -> None:
            self.is_told_to_end = True
            order = self.interrupt if number == signal.SIGINT else self.terminate
            if not loop.is_closed():
                loop.call_soon_threadsafe(order)

        for number in ENDING_SIGNALS:
            signal.signal(number, end)
            signal.siginterrupt(number, False)
        loop.add_signal_handler(signal.SIGHUP, self.restart)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, HELD_SIGNALS)

    def interrupt(self) -> None:
        """SIGINT."""
        self.is_told_to_end = True
        self.stop.set()

    def terminate(self) -> None:
        """SIGTERM."""
        self.is_told_to_end = True
        if not (unit := own_unit()):
            self.stop.set()
            return
        # The daemon keeps answering meanwhile. The shared threads may all be busy.
        thread = ThreadPoolExecutor(1, "hostd-systemctl")
        answer = asyncio.get_running_loop().run_in_executor(thread, is_restarted, unit)
        answer.add_done_callback(lambda done: (self.leave if done.result() else self.stop).set())
        thread.shutdown(wait=False)

    def restart(self) -> None:
        """SIGHUP; from a terminal that was closed it means the end."""
        if sys.stdin is not None and sys.stdin.isatty():
            self.interrupt()
        else:
            self.begin_anew()

    def begin_anew(self) -> None:
        """Start again at once; functions and sandboxes go on."""
        if self.is_told_to_end:
            log.info("hostd does not restart itself, because it is stopping")
            return
        self.begins_anew = True
        self.leave.set()


def own_unit() -> str:
    """Return the systemd service that this process runs in, or an empty string."""
    # With cgroup v1, only some of the hierarchies name the unit.
    names = [line.rpartition("/")[2] for line in Path("/proc/self/cgroup").read_text().splitlines()]
    units = [name for name in names if name.endswith(".service")]
    return units[-1] if units and "INVOCATION_ID" in os.environ else ""


def is_restarted(unit: str) -> bool:
    """Return whether systemd stops a service only to start it again. Blocks."""
    command = ["systemctl", "list-jobs", "--no-legend", "--no-pager", unit]
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=SYSTEMCTL_TIMEOUT_S, check=True
        )
    except subprocess.TimeoutExpired:
        # Work that is left running can still be ended later, but ended work cannot be brought back.
        keeps_work = not SHUTDOWN_MARK.exists()
        log.warning("systemd has not said in time whether hostd restarts", keeps_work=keeps_work)
        return keeps_work
    except (OSError, subprocess.SubprocessError) as error:
        log.warning("systemd does not tell why hostd has to stop", why=str(error))
        return False
    return any("restart" in line.split() for line in done.stdout.splitlines())


async def leave(daemon: Assembly, orders: Orders) -> None:
    """When told so, go and let containers live: the next daemon finds them."""
    state, host, work = daemon.state, daemon.host, daemon.work
    await orders.leave.wait()
    log.info("restarting; functions and sandboxes go on")
    # The process's exit would release them one by one, while no daemon answers.
    with suppress(TimeoutError):
        await asyncio.wait_for(asyncio.to_thread(daemon.content.fs.retired.release), HAND_OVER_S)
    host.runtime.pause_output()
    work.container_service.close()
    await asyncio.sleep(SETTLE_S)
    if not state.store.is_switching:  # Then the state takes nothing more, and all hosts restart.
        await host.meter.record()
        await hand_over(daemon)
    work.launcher.note_inputs()
    state.logs.close()
    state.history.close()
    if orders.begins_anew:
        begin_anew(orders, has_containers=True)
        log.warning("hostd was stopped during a restart; containers may still run")
    os._exit(0)


def begin_anew(orders: Orders, *, has_containers: bool = False) -> None:
    """Start again as the same process, for systemd and for whoever waits for it.

    An installed hostd starts the version that was installed last. This function returns only if
    the daemon was told to end. One that ``has_containers`` has let go of them already, so it passes
    that order on to the next daemon, which takes them over and stops cleanly.
    """
    command = [*program(), *sys.argv[1:]]
    if has_containers:
        signal.pthread_sigmask(signal.SIG_BLOCK, HELD_SIGNALS)
    # A signal between the check and the exec must end the process, since nothing would recall it.
    for number in ENDING_SIGNALS:
        signal.signal(number, signal.SIG_DFL)
    if orders.is_told_to_end:
        if not has_containers:
            return
        signal.raise_signal(signal.SIGTERM)  # A blocked signal stays pending across the exec.
    os.execv(command[0], command)  # noqa: S606


async def lead(daemon: Assembly, ready: asyncio.Event) -> None:
    """Do the leader's work whenever this host leads; a host alone leads always.

    Args:
        daemon: the daemon's parts.
        ready: set when the apps are back for the first time.
    """
    state = daemon.state
    await daemon.work.agent.adopted.wait()
    while True:
        term = await state.cluster.wait_elected()
        state.cluster.leads = True
        async with asyncio.TaskGroup() as tasks:
            leading = tasks.create_task(_work_while_leading(daemon, ready))
            await state.cluster.wait_deposed(term)
            log.warning("this host leads no more", term=term)
            step_down(daemon)
            leading.cancel()


async def _work_while_leading(daemon: Assembly, ready: asyncio.Event) -> None:
    """A cancel takes some turns of the loop to reach all loops, which may meet forgotten state."""
    state = daemon.state
    try:
        await _work_as_leader(daemon, ready)
    except Exception as error:
        if state.cluster.leads and ready.is_set():
            raise RuntimeError("a loop of the leader has ended") from error
        if state.cluster.leads:
            raise  # At the start: its message tells the admin what to do.
        log.debug("the work of a leader that has stepped down ended in an error", exc_info=True)


async def _work_as_leader(daemon: Assembly, ready: asyncio.Event) -> None:
    state, scheduling, control = daemon.state, daemon.scheduling, daemon.control
    await asyncio.gather(scheduling.monitor.rebuild(), daemon.work.attempts.begin())
    await state.settings.refresh()
    await restore_usage(state.store, state.clock, scheduling.allocator, control.shares)
    await control.live_places.tell_scheduler()
    await _restore_cloud(daemon)
    await control.deployments.restore()
    await control.work_guards.release_removed_hosts()
    state.lifecycle.restored.set()
    ready.set()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(begin_privacy(state.store, state.clock.wall_us()))
        for part in _leader_loops(daemon):
            tasks.create_task(_run_part(part))


async def _restore_cloud(daemon: Assembly) -> None:
    """Give the cloud's controller of this term its links to the leader and to the instances."""
    state, scheduling, work, control = daemon.state, daemon.scheduling, daemon.work, daemon.control
    lab = LeaderLab(
        state.store,
        state.clock,
        state.cluster,
        state.sealer,
        state.history,
        scheduling.allocator,
        scheduling.monitor,
        work.dispatcher,
        work.jobs,
        work.single_attempts,
        control.cloud_credentials,
        daemon.host.volumes,
    )
    boot = InstanceBoot(state.config, state.store, state.clock, state.cluster)
    await restore_cloud(state.store, state.clock, scheduling.allocator, control.leading, lab, boot)


def _leader_loops(daemon: Assembly) -> list[Loop]:
    """Return the loops that run while this host leads. Each term gets new ones."""
    state, content, scheduling = daemon.state, daemon.content, daemon.scheduling
    work, control = daemon.work, daemon.control
    store, clock, cluster = state.store, state.clock, state.cluster
    storage = content.storage
    past = Past(
        store, cluster, state.history, daemon.metrics, control.build_history, scheduling.monitor
    )
    gpu_watch = GPUWatch(
        state.config,
        store,
        clock,
        state.host_id,
        cluster,
        state.history,
        daemon.host.gpu_guard,
        scheduling.allocator,
        scheduling.monitor,
        work.jobs,
    )

    def when_resumed(loop: Loop) -> Loop:
        return partial(run_when_resumed, store, loop)

    return [
        partial(keep_layout, store, clock, storage.holders, storage.counter),
        storage.repair.repair_copies,
        CopyAlerts(store, clock, state.history, control.copy_reports).run,
        ConditionAlerts(store, clock, state.history, cluster).run,
        OnlyVote(store, cluster).give_when_drained,
        partial(requeue_stuck_starts, store, clock, scheduling.monitor, work.jobs),
        AwayData(store, scheduling.allocator, control.copy_reports).run,
        CommitWatch(store, scheduling.allocator, daemon.host.commits).run,
        content.sites.run,
        partial(drain_hosts, work.dispatcher, cluster, clock),
        partial(keep_usage, store, scheduling.allocator, control.shares),
        partial(keep_cloud, control.leading),
        when_resumed(AddressWatch(cluster, control.leading, control.cloud_pools).run),
        when_resumed(control.pool_trials.end_abandoned),
        work.guests.run,
        work.guest_consent.run,
        work.durable.run,
        work.attempts.run,
        work.jobs.run,
        partial(scheduling.stager.run, content.prefetcher.stage),
        when_resumed(control.callbacks.deliver),
        when_resumed(control.notifier.notify_owners),
        control.problem_alerts.alert_owners,
        FileAlerts(store, clock, state.history).run,
        DiskAlerts(
            store,
            clock,
            state.history,
            control.storage_accounts,
            lambda: scheduling.monitor.reports,
        ).run,
        gpu_watch.run,
        PaceAlerts(
            state.config,
            store,
            clock,
            scheduling.monitor,
            scheduling.allocator,
            work.jobs,
            gpu_watch.note_in_log,
        ).run,
        control.cuda_reader.run,
        work.single_attempts.run,
        WriterList(
            store, clock, cluster, daemon.host.commits, work.dispatcher.listed_writers.container_ids
        ).run,
        control.workspaces.run,
        control.live_volumes.run,
        control.job_origins.run,
        control.job_inputs.run,
        when_resumed(control.job_images.run),
        control.rereader.run,
        partial(expire_snapshots, store, clock),
        when_resumed(control.schedules.run),
        control.backups.schedule_backups,
        daemon.metrics.run,
        past.gather,
        Housekeeper(store, clock).run,
        when_resumed(control.bucket_garbage.run),
        control.storage_accounts.run,
        control.image_expiry.expire_images,
        control.upload_expiry.expire_uploads,
        control.history_limit.limit_histories,
        control.deployments.tend,
        control.custom_domains.keep_certificates,
    ]


def step_down(daemon: Assembly) -> None:
    """Forget what is another host's business now; clients ask there again.

    No await until all is forgotten: nobody may change it any more.
    """
    state, work = daemon.state, daemon.work
    state.cluster.leads = False
    state.lifecycle.restored.clear()
    work.attempts.forget()
    work.jobs.forget()
    work.dispatcher.forget()
    work.custody.lose_leader()
    daemon.scheduling.allocator.reset()
    daemon.control.deployments.pinned.clear()
    while state.lifecycle.led:
        _, interrupt = state.lifecycle.led.popitem()
        interrupt()


async def hand_over(daemon: Assembly, *, stays_away: bool = False) -> None:
    """Let another host lead before this one stops, so that work on the others goes on.

    The only voter of a lab gives its vote away if it ``stays_away``, and keeps it for a restart.
    """
    state = daemon.state
    await daemon.work.attempts.finish_writing()
    if not state.cluster.leads or state.cluster.is_alone:
        return
    try:
        if not (stays_away and await OnlyVote(state.store, state.cluster).give(is_stopping=True)):
            await state.store.transfer_leadership(timeout_s=HAND_OVER_S)
    except Error as error:
        log.warning("no other host takes the lead", why=str(error))
    else:
        step_down(daemon)


def _clock_of(config: Config) -> AgreedClock:
    clock = AgreedClock(SystemClock(), config.data_dir)
    ids.use_clock(clock.wall_us)
    use_retention_lag(clock.jumps.lag_us)
    return clock


def _host_loops(daemon: Assembly) -> list[Loop]:
    """Return the loops that run on every host, for as long as its daemon does."""
    state, host, scheduling = daemon.state, daemon.host, daemon.scheduling
    work, control = daemon.work, daemon.control
    job_days = partial(state.settings.retention_days, "limits.job_days")
    return [
        daemon.content.fs.run,
        host.runtime.watch_network,
        daemon.keeper.run,
        state.cluster.agreed_clock.jumps.run,
        daemon.spare_space.run,
        daemon.content.storage.repair.notify_leader,
        partial(state.settings.run, daemon.begin_anew),
        partial(keep_expiring_unsaved, state.config, state.clock, job_days),
        work.launcher.run,
        work.custody.run,
        work.builder.run,
        work.dispatcher.run,
        scheduling.allocator.run,
        scheduling.monitor.run,
        host.meter.run,
        host.loop_pauses.run,
        give_back,
        partial(host.health.run, daemon.begin_anew),
        work.everywhere.run,
        host.attachments.run,
        host.locks.run,
        host.live_keeper.run,
        host.live_mounts.run,
        host.pending.run,
        host.disk_guard.run,
        host.disk_guard.homes.run,
        host.caches.run,
        host.proxy_relay.run,
        daemon.content.bucket_monitor.run,
        control.model_usage.run,
        host.gpu_guard.run,
        partial(guard_mounts, host.allocations),
        ReadGuard(
            host.allocations, daemon.content.images, lambda: state.config.limits.read_wait_s
        ).run,
        partial(
            tell_shortages, state.store, state.clock, state.cluster, state.history, host.allocations
        ),
        work.agent.run,
        work.homes.run,
        control.shells.stop_abandoned,
        state.cluster.run,
        state.tls.run,
        daemon.upgrades.run,
        partial(daemon.upgrades.follow_switch, state.store),
        LateUpgrades(state.cluster, daemon.upgrades, state.clock).run,
        RollbackCopies(state.store, state.data, state.host_id, state.clock).run,
        control.rented.keep_tunnels,
        control.cloud_credentials.keep_credentials,
        control.backups.make_backups,
        AuditCopies(state.cluster, state.history, scheduling.monitor).run,
    ]


async def run_daemon(config: Config, orders: Orders, ready: Callable[[], None]) -> bool:
    """Run until it is told to stop or a part fails; whether it shall start again."""
    restarts = False

    def restart() -> None:
        nonlocal restarts
        restarts = True
        orders.stop.set()

    async with AsyncExitStack() as stack:
        daemon = Assembly(config, _clock_of(config), stack, restart, orders.begin_anew)
        _ask_for_start_time(config)
        await _start(daemon, daemon.build)
        state, host, work = daemon.state, daemon.host, daemon.work
        async with asyncio.TaskGroup() as tasks:
            server, endpoints = servers(daemon)
            leads = asyncio.Event()
            parts: list[Loop] = [
                endpoints.run,
                *_host_loops(daemon),
                partial(lead, daemon, leads),
                partial(leave, daemon, orders),
            ]
            running = [tasks.create_task(_run_or_crash(daemon, part)) for part in parts]
            try:
                await work.builder.begun.wait()
                await work.agent.adopted.wait()
                if state.cluster.is_alone:
                    await _wait_restored(daemon, leads)
                # The server comes last: when the API answers, everything listens.
                await _start(daemon, endpoints.start, server.start)
                log.info("ready", socket=str(config.socket), fs=daemon.content.fs.mode)
                ready()
                await orders.stop.wait()
                if orders.begins_anew and orders.is_told_to_end:
                    await running[-1]  # ``leave`` is under way, and passes the stop on.
                log.info("stopping")
                state.lifecycle.stopping.set()
                is_extended = ask_for_time(DRAIN_TIMEOUT_S + AFTER_DRAIN_S)
                host.reporter.is_stopping = True
                daemon.scheduling.monitor.refresh_here()
                await hand_over(daemon, stays_away=not restarts)
                async with asyncio.TaskGroup() as ends:
                    ends.create_task(work.dispatcher.drain())
                    ends.create_task(work.launcher.drain())
                    ends.create_task(work.agent.drain(is_extended=is_extended))
                await work.attempts.note_stopped()
                await host.meter.record()
                await daemon.control.model_usage.record()
            finally:
                await endpoints.close()
                await server.close()
                for task in reversed(running):
                    task.cancel()
    return restarts


async def _wait_restored(daemon: Assembly, restored: asyncio.Event) -> None:
    """Until the apps are back, or the lead is gone: on etcd, even a host alone can lose it."""
    while daemon.state.cluster.is_elected and not restored.is_set():
        with suppress(TimeoutError):
            await asyncio.wait_for(restored.wait(), SETTLE_S)


def _ask_for_start_time(config: Config) -> None:
    if (extra_s := extra_start_s(config.data_dir)) > START_S / 10:
        ask_for_time(START_S + extra_s)


async def _start(daemon: Assembly, *steps: Loop) -> None:
    with _sparing_inherited_work(daemon):
        for step in steps:
            await step()


@contextmanager
def _sparing_inherited_work(daemon: Assembly) -> Iterator[None]:
    """End the process at once if the block fails while an earlier daemon's work is here.

    An orderly end would kill those containers, and drop the statuses of the jobs that have exited.
    """
    try:
        yield
    except Exception as failure:
        if not daemon.has_inherited_work:
            raise
        cause: BaseException = failure
        while isinstance(cause, BaseExceptionGroup):
            cause = cause.exceptions[0]
        try:
            is_bug = not isinstance(cause, Error)
            log.warning("hostd cannot run; containers go on for the next daemon", exc_info=is_bug)
            if isinstance(cause, Error):
                hint = f"hint: {cause.hint}\n" if cause.hint else ""
                sys.stderr.write(f"error: {cause}\n{hint}")
                sys.stderr.flush()
        finally:
            os._exit(cause.exit_status if isinstance(cause, Error) else os.EX_SOFTWARE)


async def _run_part(part: Loop) -> None:
    await part()


async def _run_or_crash(daemon: Assembly, part: Loop) -> None:
    try:
        await part()
    except Exception as error:
        is_bug = ExceptionGroup("", [error]).split(Error)[1] is not None
        is_fault = is_bug or daemon.state.store.failure is not None
        if daemon.state.lifecycle.stopping.is_set():
            raise
        if not is_fault:
            with _sparing_inherited_work(daemon):
                raise
        try:
            if is_bug:
                log.exception("hostd ends because of a bug; containers go on for the next daemon")
            else:
                log.exception("the state has failed; containers go on for the next daemon")
        finally:
            os._exit(os.EX_SOFTWARE)


def notify_ready() -> None:
    """Tell systemd that the service is ready (sd_notify(3)); nothing without systemd."""
    _notify_systemd(b"READY=1")


def ask_for_time(seconds: float) -> bool:
    """Ask systemd to wait so long for this start or stop, and return whether it was asked."""
    try:
        return _notify_systemd(b"EXTEND_TIMEOUT_USEC=%d" % (seconds * 1e6))
    except OSError as error:
        log.warning("systemd may end hostd before it is done", why=str(error))
        return False


def _notify_systemd(message: bytes) -> bool:
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return False
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sender:
        sender.connect("\0" + address[1:] if address.startswith("@") else address)
        sender.sendall(message)
    return True


def agent(config: Config) -> int:
    """Run the daemon in the foreground until a signal stops it."""
    configure(config.log_level)

    orders = Orders()

    async def main() -> bool:
        loop = asyncio.get_running_loop()
        # Threads that read a container's files may wait for blobs to arrive.
        loop.set_default_executor(ShrinkingThreads(THREADS, "hostd"))
        orders.listen(loop)
        return await run_daemon(config, orders, notify_ready)

    if uvloop.run(main()):
        begin_anew(orders)
    return 0
