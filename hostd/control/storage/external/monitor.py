"""Checks on every host that the bucket or NAS works, and that all hosts mean the same one.

It becomes the owner of everything only once all hosts reach it with equal settings. From then on
it stays the owner: one host with wrong settings must not make the lab copy everything back.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import shlex
import time
from collections import defaultdict
from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from hostd.clock import Clock, scaled
from hostd.cloud.buckets.blob_bucket import BlobBucket
from hostd.cloud.buckets.blob_place import (
    COLLECTOR_MARK,
    MOUNT_MARK,
    PROBE,
    BlobPlace,
)
from hostd.cloud.buckets.nas_directory import NASDirectory
from hostd.config import PeerConfig
from hostd.errors import Error
from hostd.ids import is_guest
from hostd.log import get_logger
from hostd.model import DoctorCheck
from hostd.model.disk import BucketCollected
from hostd.peer import Cluster
from hostd.peer.storage.external import Role
from hostd.shared.units import size_text
from hostd.store import Store
from hostd.store.files.external_store import ExternalView, ReportExternalView

log = get_logger(__name__)

CHECK_EVERY_S, RETRY_EVERY_S = scaled(30.0), scaled(3.0)
AGREE_EVERY_S: Final = 0.5
GARBAGE_BYTES_MIN: Final = 100 << 30
"""Less garbage is not worth a warning."""
FOREIGN: Final = "another cluster collects garbage there, and would delete this one's content"
TAKE_OVER: Final = "if the other cluster is gone for good: hostctl cas bucket-gc on --take-over"
_ROLES: Final = {
    "extra": "an extra copy",
    "replica": "one of the copies",
    "owner": "the owner of everything",
}


def read_collector_mark(place: BlobPlace) -> str | None:
    """Return the mark's token, which is empty while nobody collects; None if nobody ever has."""
    if place.stat(COLLECTOR_MARK) is None:
        return None
    text = b"".join(place.pieces(COLLECTOR_MARK, 0, None, lambda _: None))
    return text.decode(errors="replace").strip()


class ExternalMonitor:
    """Sets the role of this host's ``BlobBucket``, and tells the state what it finds."""

    def __init__(
        self,
        config: PeerConfig,
        store: Store,
        clock: Clock,
        cluster: Cluster,
        bucket: BlobBucket | None,
    ) -> None:
        self._store, self._clock, self._cluster, self._bucket = store, clock, cluster, bucket
        self._lesser_role: Role = "replica" if config.bucket_counts else "extra"
        self._role: Role = "owner" if config.bucket_owns else self._lesser_role
        parts = (each.rstrip("/") for each in (config.bucket, config.bucket_endpoint) if each)
        own = ExternalView(address=" at ".join(parts), role=self._role)
        self._view = ExternalView() if bucket is None else own
        self._has_written = False

    async def start(self) -> None:
        """Take up the role that the lab has agreed on. This does not touch the place."""
        if self._bucket is not None:
            await self._update_role(self._bucket)

    async def run(self) -> None:
        """Check and report until cancelled."""
        checked_s, bucket = -CHECK_EVERY_S, self._bucket
        has_failed = asyncio.Event() if bucket is None else bucket.has_failed
        while not self._cluster.is_guest:
            every_s = RETRY_EVERY_S if self._view.problem or has_failed.is_set() else CHECK_EVERY_S
            try:
                if bucket is not None and time.monotonic() >= checked_s + every_s:
                    has_failed.clear()
                    await self.check()
                    checked_s = time.monotonic()
                await self.report()
            except Error as error:  # There is no leader at the moment.
                log.debug("the bucket's state is not reported", why=str(error))
            is_settled = bucket is None or (self._view.was_agreed and not self._view.problem)
            await asyncio.sleep(AGREE_EVERY_S)
            if is_settled:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(CHECK_EVERY_S):
                        await has_failed.wait()

    async def check(self) -> None:
        """Try the place. While it fails, the bucket refuses at once, so no save waits for it."""
        bucket = self._bucket
        assert bucket is not None
        refusal = problem = ""
        try:
            await self._mark_if_new(bucket)
            await self._check_reading(bucket)
        except OSError as error:
            refusal = problem = error.strerror or str(error)
        if not refusal:
            try:
                await self._check_writing(bucket)
            except OSError as error:  # What it has still counts.
                problem = f"it takes no writes: {error.strerror or error}"
        if problem and not self._view.problem:
            log.warning("the bucket cannot be used", bucket=bucket.name, why=problem)
        bucket.refusal = refusal
        was_reached = self._view.was_reached or not refusal
        self._view = replace(self._view, problem=problem[:300], was_reached=was_reached)

    async def _mark_if_new(self, bucket: BlobBucket) -> None:
        """Only the leader marks a directory, so the others notice when theirs is not the same."""
        place = bucket.place
        if not isinstance(place, NASDirectory) or place.store_id:
            return
        await self._store.barrier()
        await self._update_role(bucket)
        if not place.store_id:
            if not self._cluster.is_elected:
                raise OSError(errno.EAGAIN, "the leader has not begun to use it")
            place.store_id = await bucket.requests.run(lambda _: place.mark())

    async def _check_reading(self, bucket: BlobBucket) -> None:
        # Only a listing tells a missing bucket from a missing file.
        await bucket.requests.run(lambda _: next(bucket.place.entries(""), None))
        mark = await bucket.requests.run(lambda _: read_collector_mark(bucket.place))
        bucket.may_have_trash = mark is not None
        if mark and mark != (await self._store.external_store.collector()).token:
            await self._store.barrier()
            if mark != (await self._store.external_store.collector()).token:
                raise OSError(errno.EPERM, FOREIGN)

    async def _check_writing(self, bucket: BlobBucket) -> None:
        """A bucket is tried once, and only as an owner: it may keep every version for ever."""
        is_due = self._role == "owner" and not self._has_written
        if is_due or isinstance(bucket.place, NASDirectory):
            await bucket.requests.run(lambda _: bucket.place.write(PROBE, b"\n"))
            self._has_written = True

    async def _update_role(self, bucket: BlobBucket) -> None:
        own, known = self._view, await self._store.external_store.views()
        members = self._of_members(known).values()
        was_agreed = (
            own.was_agreed
            or any(e.was_agreed and e.settings == own.settings for e in known.values())
            or all(e.settings == own.settings and e.was_reached and not e.problem for e in members)
        )
        self._view = replace(self._view, was_agreed=was_agreed)
        if isinstance(place := bucket.place, NASDirectory):
            ids = (e.store_id for e in known.values() if e.store_id and e.address == own.address)
            place.store_id = next(ids, place.store_id)
            self._view = replace(self._view, store_id=place.store_id)
        bucket.role = self._role if was_agreed else self._lesser_role

    def _of_members(self, known: Mapping[str, ExternalView]) -> dict[str, ExternalView]:
        lab = (each for each in self._cluster.hosts if not is_guest(each))
        views: dict[str, ExternalView] = {each: known.get(each, ExternalView()) for each in lab}
        return views | {self._cluster.host_id: self._view}

    async def report(self) -> None:
        """Update the role from the other hosts' views, and record this host's if it has changed."""
        if self._bucket is not None:
            await self._update_role(self._bucket)
        store, host_id = self._store, self._cluster.host_id
        reported = (await store.external_store.views()).get(host_id, ExternalView())
        if reported != self._view:
            at_us = self._clock.wall_us()
            await store.propose(ReportExternalView(at_us=at_us, host_id=host_id, view=self._view))

    async def findings(self) -> list[DoctorCheck]:
        """Return what ``doctor`` and ``cluster check`` say, which is nothing without a bucket."""
        if self._cluster.is_guest:
            return []
        views = self._of_members(await self._store.external_store.views())
        names: dict[str, str] = {key: row.name for key, row in self._cluster.hosts.items()}
        by_setting, by_problem = defaultdict(list), defaultdict(list)
        for host_id, view in sorted(views.items()):
            setting = f"{view.address} as {_ROLES[view.role]}" if view.address else "no bucket"
            by_setting[setting].append(name := names.get(host_id, "this host"))
            if view.problem:
                by_problem[view.address, view.store_id, view.problem].append(name)
        found = [_failure(*problem, hosts) for problem, hosts in by_problem.items()]
        if len(by_setting) > 1:
            owns = any(each.role == "owner" for each in views.values())
            found.append(_disagreement(by_setting, is_serious=owns))
        if found or self._bucket is None:
            return found
        found.append(await self._summary(self._bucket))
        if self._bucket.uploads_problem:
            found.append(_abandoned_uploads(self._bucket.uploads_problem))
        return found

    async def _summary(self, bucket: BlobBucket) -> DoctorCheck:
        collector = await self._store.external_store.collector()
        found = f"{bucket.name} is {_ROLES[bucket.role]}"
        if bucket.role != self._role:
            why = "it owns everything once all hosts have reached it"
            return DoctorCheck(id="bucket", status="warn", found=found, why=why)
        if collector.is_restored:
            found += "; its garbage has not been collected since the restore"
            why = "if the cluster of the backup still runs, it deletes what this one stores there"
            return DoctorCheck(id="bucket", status="warn", found=found, why=why, fix=TAKE_OVER)
        return _with_garbage(found, bucket.last_count, is_collected=bool(collector.token))


def _with_garbage(found: str, count: BucketCollected | None, *, is_collected: bool) -> DoctorCheck:
    found += "; its garbage, such as replaced checkpoints, is "
    found += "collected" if is_collected else "kept"
    if count is None:
        found += " (hostctl cas gc --bucket --dry-run counts it)"
        return DoctorCheck(id="bucket", status="ok", found=found)
    needed = count.kept_bytes - count.young_bytes
    garbage = count.trash_bytes + count.young_bytes + (count.deleted_bytes if count.dry_run else 0)
    found += f", and was {size_text(garbage)} of {size_text(garbage + needed)} at the last count"
    if is_collected or garbage <= max(needed, GARBAGE_BYTES_MIN):
        return DoctorCheck(id="bucket", status="ok", found=found)
    why = "nothing needs most of what is stored there"
    fix = "hostctl cas bucket-gc on"
    return DoctorCheck(id="bucket", status="warn", found=found, why=why, fix=fix)


def _abandoned_uploads(problem: str) -> DoctorCheck:
    return DoctorCheck(
        id="bucket",
        status="warn",
        found=f"abandoned multipart uploads cannot be aborted: {problem:.300}",
        why="their parts take space that no listing shows",
        fix="allow the keys s3:ListBucketMultipartUploads, s3:ListMultipartUploadParts and"
        " s3:AbortMultipartUpload",
    )


def _failure(address: str, store_id: str, problem: str, hosts: list[str]) -> DoctorCheck:
    fix = "check peer.bucket, peer.bucket_endpoint and the keys in /etc/hostd/hostd.env"
    if problem == FOREIGN:
        fix = f"give this cluster a place of its own; {TAKE_OVER}"
    elif "CERTIFICATE_VERIFY_FAILED" in problem:
        fix = "add the service's CA to the trust store of these hosts, and restart hostd there"
    elif address.startswith("/"):
        fix = "mount the same share on all hosts, writable for root"
        if store_id:
            fix += f"; if it was replaced: echo {store_id} >{shlex.quote(address)}/{MOUNT_MARK}"
    return DoctorCheck(
        id="bucket",
        status="fail",
        found=f"{', '.join(hosts)} cannot use {address}: {problem}",
        why="new content does not get there, and work that needs what only it has waits",
        fix=fix,
    )


def _disagreement(by_setting: Mapping[str, list[str]], *, is_serious: bool) -> DoctorCheck:
    found = "; ".join(f"{', '.join(hosts)}: {setting}" for setting, hosts in by_setting.items())
    return DoctorCheck(
        id="bucket",
        status="fail" if is_serious else "warn",
        found=f"the hosts' settings differ ({found})",
        why="a host cannot read what only another host's bucket has",
        fix="give all hosts the same peer.bucket settings, and restart them",
    )
