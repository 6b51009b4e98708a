"""Turns the leader's count of copies into reports and findings, and guards a host's last copies."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from hostd.backup.restoring import named
from hostd.clock import Clock
from hostd.config import Config
from hostd.control.storage.lost_files import lost_objects, paths_of_lost
from hostd.errors import ConflictError
from hostd.fs.fetching.away import not_answering
from hostd.fs.reclaim.partitions import PARTITIONS
from hostd.model import DoctorCheck
from hostd.model.copies import CopyReport, HostCopies, LostObject
from hostd.peer.storage.counting import CopyCounter, Count
from hostd.peer.storage.holders import Holders
from hostd.peer.storage.lab_inventory import LabInventory
from hostd.peer.storage.repair import Repair
from hostd.shared.units import size_text
from hostd.store import HostRow, Store

OBJECTS_NAMED_MAX, PATHS_NAMED_MAX = 50, 5
FIRST_COUNT_S: Final = 2.0
"""``hostctl status`` must not wait while a million blobs are listed."""
REMOVAL_WAIT_S: Final = 15.0
"""The removal of a host waits so long for the repair to copy what only that host has."""
_FIX = "hostd restore brings back a backup; or write, build or deploy these again, or delete them"


@dataclass
class CopyReports:
    """Reports on the lab's copies. It runs on the leader."""

    config: Config
    store: Store
    clock: Clock
    holders: Holders
    inventory: LabInventory
    counter: CopyCounter
    repair: Repair
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    _named: tuple[object, list[LostObject]] = (None, [])
    """The last lost objects, and what they were found from."""

    async def report(self, *, is_fresh: bool = False, with_paths: bool = False) -> CopyReport:
        """Describe the last count, or a new one. Raises the errors of the state."""
        count = self.counter.last
        if is_fresh or count is None:
            count = await self.counter.count(is_thorough=is_fresh)
            if count.total.moves:
                self.repair.count_soon()
        total, placement = count.total, count.conditions.placement
        objects = await self._lost(count, is_fresh=is_fresh)
        if not with_paths:
            objects = [replace(each, paths=[]) for each in objects]
        # Nothing is called lost while a holder has not answered.
        away_holders = self.away_holders(count)
        lost = [] if away_holders else objects
        away = objects if away_holders else []
        report = CopyReport(
            counted_at_us=self.clock.wall_us() - int((time.monotonic() - count.began_s) * 1e6),
            copies=placement.copies,
            hosts_may_fail=min(total.fewest or placement.copies, placement.copies) - 1,
            blobs=total.blobs["needed"],
            bytes=total.bytes["needed"],
            lacking_blobs=total.blobs["lacking"],
            lacking_bytes=total.bytes["lacking"],
            # A digest in somebody's dict is worth keeping, but it is not missed.
            lost_blobs=max(total.blobs["lost"], 1) if lost else 0,
            lost_bytes=total.bytes["lost"] if lost else 0,
            moving_bytes=total.bytes["moving"],
            copied_bytes=self.repair.copied_bytes,
            obstacles=[*self.repair.obstacles(count), *await self.external_problems(count)],
            lost=lost,
            away_holders=away_holders,
            away_bytes=total.bytes["lost"] if away else 0,
            away=away,
            hosts=self._hosts(count),
            summary="",
        )
        return replace(report, summary=self._summary(report))

    async def require_count(self) -> None:
        """Wait briefly for a new leader's first count, and raise ConflictError if it takes long."""
        deadline_s = time.monotonic() + FIRST_COUNT_S
        if self.counter.last is None:
            self.repair.count_soon()
        while self.counter.last is None:
            if time.monotonic() > deadline_s:
                raise ConflictError(
                    "the leader is still counting", hint="hostctl cluster check waits for it"
                )
            await asyncio.sleep(0.05)

    async def last_report(self) -> CopyReport | None:
        """Describe the last count, without waiting for the first."""
        return None if self.counter.last is None else await self.report()

    def _hosts(self, count: Count) -> list[HostCopies]:
        placement, placements = count.conditions.placement, self.holders.placements
        owned = Counter(host for number in range(PARTITIONS) for host in placement.owners(number))
        return [
            HostCopies(
                id=host,
                name=placements.name_of(host),
                is_away=host in count.away,
                capacity_bytes=size if (size := placement.capacities.get(host, 0)) > 1 else 0,
                owned_share=owned[host] / PARTITIONS,
                held_bytes=count.total.held_bytes[host],
            )
            for host in sorted(placements.members())
        ]

    def away_holders(self, count: Count) -> list[str]:
        """Return the names of the holders that have not answered a count."""
        placements = self.holders.placements
        found = [f"host {placements.name_of(host)}" for host in count.away]
        if count.external_problem and placements.external is not None:
            found.append(placements.external.name)
        return sorted([*found, *count.silent_disks])

    async def external_problems(self, count: Count) -> list[str]:
        """Return a sentence for each host that cannot use a bucket which the leader has listed."""
        placements = self.holders.placements
        if placements.external is None or count.external_problem:
            return []
        views = await self.store.external_store.views()
        return [
            f"host {placements.name_of(host)} cannot use {view.address}: {view.problem}"
            for host in sorted(placements.present())
            if (view := views.get(host)) is not None and view.problem
        ]

    async def unreadable(self, count: Count) -> set[str]:
        """Return the blobs and images that none of the holders which have answered has."""
        names = {*count.total.lost, *self.inventory.unreadable - self.inventory.unfetched.keys()}
        if directory := self.config.fs.source_dir:
            return await asyncio.to_thread(_not_in, directory, names)
        return names

    async def _lost(self, count: Count, *, is_fresh: bool) -> list[LostObject]:
        lost = await self.unreadable(count)
        async with self._lock:
            if lost and (is_fresh or self._named[0] != lost):
                images, names = self.holders.here.local.images, await self.store.holders.names()
                paths = await asyncio.to_thread(paths_of_lost, images, names, lost)
                self._named = lost, lost_objects(await self.store.holders.of(paths), paths)
            return self._named[1] if lost else []

    def _summary(self, report: CopyReport) -> str:
        external, size = self.holders.placements.external, size_text(report.bytes)
        if report.lacking_blobs:
            lacking = size_text(report.lacking_bytes)
            text = f"{lacking} of {size} have fewer than {report.copies} copies"
        elif external is not None and external.role == "owner" and not report.moving_bytes:
            text = f"{size} are in {external.name}"
        elif report.copies == 1:
            text = f"{size} have one copy, so no disk may fail"
        else:
            spare = report.copies - 1
            text = f"{size} have {report.copies} copies, so any {spare} of the hosts may fail"
        if unreadable := report.lost or report.away:
            rest = f"; {text}" if report.lacking_blobs else ""
            objects = named([each.name for each in unreadable[:3]], len(unreadable))
            text = f"some content of {objects} is {'lost' if report.lost else 'away'}{rest}"
        if report.moving_bytes:
            done, left = size_text(report.copied_bytes), size_text(report.moving_bytes)
            text += f"; the repair has copied {done}, and {left} are left"
        return "; ".join((text, *report.obstacles))

    def findings(self, report: CopyReport) -> list[DoctorCheck]:
        """Return what ``cluster check`` says about content and its copies."""
        away = [each.name for each in report.hosts if each.is_away]
        content = DoctorCheck(id="content", status="ok", found="every object has its content")
        if report.lost:
            content = DoctorCheck(
                id="content",
                status="fail",
                found=f"on no host: {lost_text(report.lost)}",
                why="reading them fails, and no backup is whole",
                fix=_FIX,
            )
        elif report.away:
            fix = f"bring back {', '.join(report.away_holders)}"
            content = DoctorCheck(
                id="content",
                status="fail",
                found=f"away while {not_answering(report.away_holders)}: {lost_text(report.away)}",
                why="work that needs it waits, and downloads fail",
                fix=f"{fix}, or remove a dead host: hostctl host remove" if away else fix,
            )
        elif unfetched := self.inventory.unfetched:
            content = DoctorCheck(
                id="content",
                status="fail",
                found=f"the leader lacks {len(unfetched):,} indexes: {min(unfetched.values())}",
                why="the copies of their files are neither counted nor repaired",
                fix="make room on the leader, or let another host lead: hostctl cluster leader",
            )
        copies = DoctorCheck(id="copies", status="ok", found=report.summary)
        if report.lacking_blobs:
            fix = "wait for the repair; if hosts have no room, free space or add a host"
            if away:
                fix = f"start {', '.join(away)}, or remove a dead host: hostctl host remove"
            elif report.away_holders:
                fix = f"bring back {', '.join(report.away_holders)}"
            why = f"content is lost if {report.hosts_may_fail + 1} more of the disks fail"
            copies = replace(copies, status="fail", why=why, fix=fix)
        elif report.lost or report.obstacles:
            copies = replace(copies, status="warn")
        return [content, copies]

    async def require_other_copies(self, host: HostRow) -> None:
        """Raise ConflictError if removing a host would give up the last copy of something."""
        force = "hostctl host remove --force gives that content up"
        deadline_s = time.monotonic() + REMOVAL_WAIT_S
        while size := (count := await self.counter.count()).total.only_on[host.id]:
            if not count.total.moves or time.monotonic() > deadline_s:
                raise ConflictError(
                    f"host {host.name} has the last copy of {size_text(size)}",
                    hint=f"hostd leave on that host copies it to the others first; {force}",
                )
            self.repair.count_soon()
            await asyncio.sleep(1.0)
        if host.id in count.away and (lost := await self._lost(count, is_fresh=True)):
            raise ConflictError(
                f"host {host.name} is away, and may have the last copy of {lost_text(lost)}",
                hint=f"start it and run hostd leave there; if its disk is gone, {force}",
            )


def lost_text(lost: Sequence[LostObject]) -> str:
    """Name lost objects, and the first files of each."""

    def describe(each: LostObject) -> str:
        paths = [repr(path) for path in each.paths[:PATHS_NAMED_MAX]]
        return f"{each.name} [{named(paths, each.count)}]" if paths else each.name

    return f"content of {named(list(map(describe, lost[:OBJECTS_NAMED_MAX])), len(lost))}"


def _not_in(directory: str, names: set[str]) -> set[str]:
    return {name for name in names if not Path(directory, name[7:9], name[9:]).exists()}
