"""The cluster's hosts: their states and labels, and their removal."""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from hostd import __version__
from hostd.allocations.single_attempts import SingleAttempts
from hostd.clock import Clock
from hostd.cloud.rented.machines import RentedMachines
from hostd.control.hosts.conditions import conditions_of
from hostd.control.objects.repeats import repeatable
from hostd.control.storage.copy_reports import CopyReports
from hostd.control.usage.metrics import Metrics
from hostd.control.work.guards import WorkGuards
from hostd.errors import ConflictError
from hostd.functions.attempt_log import AttemptRecords
from hostd.ids import HostId, is_guest
from hostd.jobs.controller import JobController
from hostd.model import DoctorCheck, HostChange, HostInfo
from hostd.peer import Cluster
from hostd.runtime.volumes.live.requests import age_text
from hostd.store import EMPTIED, DropToken, HostRow, LabelHost, SetHostState, Store
from hostd.store.files.volume_writers import ChangeWriters, WriterChange


@dataclass(frozen=True)
class Hosts:
    """Shows, changes and removes the hosts of the cluster."""

    store: Store
    clock: Clock
    host_id: HostId
    cluster: Cluster
    attempts: AttemptRecords
    job_controller: JobController
    single_attempts: SingleAttempts
    metrics: Metrics
    guards: WorkGuards
    copy_reports: CopyReports
    rented: RentedMachines

    def info_of(self, row: HostRow) -> HostInfo:
        """A host as the API shows it."""
        peers = self.cluster.peers
        is_connected = row.id == self.host_id or (peers is not None and row.id in peers.connected)
        other_release = self.cluster.other_releases().get(row.id, "")
        why_unreachable = "" if is_connected else self.rented.problem_of(row.id)
        if other_release:
            why_unreachable = f"it runs hostd {other_release:.40}; see hostctl upgrade status"
        view = self.store.cluster
        is_voter, is_learner = (
            row.member in view.membership.voters,
            row.member in view.membership.learners,
        )
        return HostInfo(
            id=row.id,
            name=row.name,
            address=row.address,
            role=row.role,
            state=row.state,
            joined_at_us=row.joined_at_us,
            is_connected=is_connected,
            is_leader=row.member == view.leader,
            vote="voter" if is_voter else "learner" if is_learner else "",
            reason=row.reason,
            labels=row.labels,
            drain_until_us=row.drain_until_us,
            conditions=conditions_of(self.cluster, row.id),
            usage=self.metrics.usage(row.id),
            version=__version__ if is_connected else other_release,
            users=list(row.rental.users) if row.rental is not None else None,
            why_unreachable=why_unreachable,
            bucket_problem=self.metrics.bucket_problem(row.id),
        )

    def bucket_findings(self) -> list[DoctorCheck]:
        """Return a line of ``cluster check`` for each guest that cannot read the lab's bucket."""
        return [
            DoctorCheck(
                id="guest-bucket",
                status="warn",
                found=f"guest {row.name} cannot read the lab's bucket: {problem}",
                why="all content that it needs crosses the lab's uplink",
                fix="let the guest reach that address, and let the bucket's policy allow reads from"
                " there; the guest tries again within five minutes, when it needs content",
            )
            for row in self.cluster.hosts.values()
            if (problem := self.metrics.bucket_problem(row.id))
        ]

    async def change(self, ref: str, wanted: HostChange) -> HostInfo:
        """Cordon, drain, let go, take back or label a host."""
        host = await self.store.hosts.find(ref)
        now_us = self.clock.wall_us()
        notes = await self.guards.drain_notes(host.id) if wanted.state == "draining" else []
        if wanted.labels:
            await self.store.propose(LabelHost(at_us=now_us, id=host.id, labels=wanted.labels))
        if wanted.state is not None:
            if wanted.state == "leaving":
                self._refuse_if_cut_off(host)
            is_emptied = wanted.state in EMPTIED
            until_us = now_us + round(wanted.drain_deadline_s * 1e6) if is_emptied else 0
            await self.store.propose(
                SetHostState(
                    at_us=now_us,
                    id=host.id,
                    state=wanted.state,
                    reason=wanted.reason,
                    drain_until_us=until_us,
                )
            )
        await self.cluster.refresh()  # The next request counts on the labels and the cordon.
        return replace(self.info_of(await self.store.hosts.find(host.id)), notes=notes)

    @repeatable
    async def remove(self, request_id: str, ref: str, *, force: bool = False) -> HostInfo:
        """Take a host out of the cluster; it may not come back without a new token."""
        host = await self.store.hosts.find(ref)
        if len(await self.store.hosts.all()) == 1:
            raise ConflictError(f"host {host.id} is the only one of its cluster")
        if not force and (host.rental is not None or not is_guest(host.id)):
            await self.guards.check_files_saved(host, "--force removes the host without them")
        if not force and not is_guest(host.id):
            await self.copy_reports.require_other_copies(host)
            for volume in await self.store.live_volumes.claimed():
                if volume.host_id == host.id and not volume.is_saved:
                    raise ConflictError(
                        f"host {host.name} has {volume.title}, whose saved copy is"
                        f" {age_text(volume)} old",
                        hint="hostd leave on that host loses nothing; --force takes the copy",
                    )
        await self.guards.release_host(host.id)
        notes = await self.rented.dismiss(host, keeps_data=force) if host.rental else []
        await self.cluster.remove(host, request_id, replace(self.info_of(host), notes=notes))
        if host.rental is not None:
            await self.rented.forget(host.id)
        return replace(self.info_of(host), notes=notes)

    @repeatable
    async def drop_token(self, request_id: str, token_id: str) -> None:
        """Make a join token useless."""
        command = DropToken(at_us=self.clock.wall_us(), id=token_id)
        await self.store.propose_once(command, request_id)

    async def declare_lost(self, ref: str, reason: str) -> HostInfo:
        """Wait no longer for a host: its attempts and sandboxes end. It may come back as it is.

        Raises:
            ConflictError: it is connected.
        """
        host = self.info_of(await self.store.hosts.find(ref))
        if host.is_connected:
            raise ConflictError(
                f"host {host.name} is connected, so it is not lost",
                hint=f"hostctl host drain {host.id} moves its work away",
            )
        why = "its host was declared lost" + (f" ({reason})" if reason else "")
        await self.attempts.declare_lost(HostId(host.id), why)
        if await self.store.jobs.open_on(host.id):
            (await self.job_controller.ready()).lose_host(HostId(host.id), why)
            await self.job_controller.written()
        await self.single_attempts.lose_host(HostId(host.id), why)
        # Work in the queue also waits for the last commits of functions' containers there.
        writers = await self.store.volume_writers.unsettled()
        ended = {e.container_id for e in writers if e.host_id == host.id and e.state == "ended"}
        if changes := tuple(WriterChange(each, "lost") for each in sorted(ended)):
            await self.store.propose(ChangeWriters(at_us=self.clock.wall_us(), changes=changes))
        return host

    def _refuse_if_cut_off(self, leaver: HostRow) -> None:
        """Somebody must be there who can take the state."""
        rows = self.cluster.hosts.values()
        others = [row for row in rows if row.id != leaver.id and row.role == "member"]
        if others and not any(self.info_of(row).is_connected for row in others):
            names = ", ".join(row.name for row in others)
            raise ConflictError(
                f"no other member can be reached that would take the state of host {leaver.id}",
                hint=f"start hostd on {names}, or remove what is gone for good:"
                " hostctl host remove",
            )
