"""Names the objects whose content is on no host, and the secrets that no key opens."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

import msgspec

from hostd.backup.restoring import named
from hostd.build.replication import Replication
from hostd.control.storage import saves
from hostd.control.storage.copy_reports import CopyReports
from hostd.errors import Error, InvalidError
from hostd.model import DoctorCheck
from hostd.peer import Peers
from hostd.peer.storage.holders import ask_all
from hostd.store import Sealer, Store

NAMED_MAX = 50
FINDINGS = "storage.findings"
LEADER_WAIT_S, DOCTOR_WAIT_S = 3.0, 20.0
"""``doctor`` is wanted most when there is no leader, and must answer within hostctl's timeout."""


class _Findings(msgspec.Struct, frozen=True):
    checks: list[DoctorCheck] = []


@dataclass(frozen=True)
class ContentCheck:
    """Gathers the findings of ``cluster check`` about what is stored."""

    store: Store
    sealer: Sealer
    reports: CopyReports
    replication: Replication

    async def findings(self, *, is_fresh: bool, with_paths: bool) -> list[DoctorCheck]:
        """Return the findings. Unless they must be fresh, they are those of the last count."""
        report = await self.reports.report(is_fresh=is_fresh, with_paths=with_paths)
        return [
            *self.reports.findings(report),
            *(await self._damaged_copies() if is_fresh else []),
            *self._new_images(),
            *await saves.findings(self.store),
            *await self._keys(),
        ]

    async def _damaged_copies(self) -> list[DoctorCheck]:
        """Name the hosts that have found rot, also if the repair has replaced those copies."""
        holders = self.reports.holders
        summaries = await ask_all(holders.placements.present(), holders.summary)
        counts = sorted(
            f"{summary.quarantined:,} on host {holders.placements.name_of(host)}"
            for host, summary in summaries.items()
            if summary is not None and summary.quarantined
        )
        if not counts:
            return []
        return [
            DoctorCheck(
                id="damaged_copies",
                status="warn",
                found=f"damaged copies were found and set aside: {', '.join(counts)}",
                why="a disk that has damaged one file may have damaged others",
                fix="run hostctl cas verify on each such host, and check its disks",
            )
        ]

    def _new_images(self) -> list[DoctorCheck]:
        if not (images := sorted(self.replication.copying)):
            return []
        holders = self.reports.holders
        host = holders.placements.name_of(holders.host_id)
        return [
            DoctorCheck(
                id="new_images",
                status="warn",
                found=f"being copied from host {host}, which built it:"
                f" image {named(images[:NAMED_MAX], len(images))}",
                why="if that host is lost first, the jobs that use it need another build",
                fix="wait for the copies",
            )
        ]

    def offer(self, peers: Peers) -> None:
        """Let other hosts ask the leader for its findings."""
        peers.answer(FINDINGS, _Findings, lambda _host, _asked: self._count())

    async def for_doctor(self) -> list[DoctorCheck]:
        """Return the leader's findings on any host. A lack of copies does not fail this host."""
        holders = self.reports.holders
        try:
            leader = await asyncio.wait_for(holders.placements.cluster.wait_leader(), LEADER_WAIT_S)
            if leader == holders.host_id:
                found = await asyncio.wait_for(self._count(), DOCTOR_WAIT_S)
            else:
                found = await holders.peers.request(
                    leader, FINDINGS, _Findings(), _Findings, timeout_s=DOCTOR_WAIT_S
                )
        except (Error, OSError) as error:
            text = f"not checked: {str(error) or 'the leader did not answer in time'}"
            fix = "hostctl cluster check waits for the count"
            found = _Findings([DoctorCheck(id="content", status="warn", found=text, fix=fix)])
        unsaved = await saves.findings(self.store)
        warnings = [msgspec.structs.replace(each, status="warn") for each in unsaved]
        return [*found.checks, *warnings, *await self._keys()]

    async def _count(self) -> _Findings:
        content, copies = self.reports.findings(await self.reports.report(is_fresh=True))
        if copies.status == "fail":
            copies = msgspec.structs.replace(copies, status="warn")
        return _Findings([content, copies])

    async def _keys(self) -> list[DoctorCheck]:
        closed = []
        for row in await self.store.objects.all("secret"):
            if (secret := await self.store.secrets.find(row.id)) is not None:
                try:
                    self.sealer.open(secret.sealed)
                except InvalidError:
                    closed.append(row.name)
        if not closed:
            return []
        return [
            DoctorCheck(
                id="keys",
                status="fail",
                found=f"made with another key: secret {named(closed[:NAMED_MAX], len(closed))}",
                why="work that uses them cannot start",
                fix="put the former secret-key into the data directory and restart,"
                " or set them again",
            )
        ]
