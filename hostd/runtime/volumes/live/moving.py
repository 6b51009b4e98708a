"""Brings a gang's shared directory to the host of its rank 0, at the start of each attempt.

The gang then depends on no host outside it. The directory is a plain one if all ranks are on that
host, and is served through NFS otherwise. Rank 0 makes the change, and the others wait for it.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Final

from hostd.clock import scaled
from hostd.errors import ConflictError, ConnectionError
from hostd.ids import ContainerId, ImageId, now_us
from hostd.runtime.homes.home_sizes import LIVE_VOLUMES
from hostd.runtime.volumes.live.parts import LiveParts
from hostd.runtime.volumes.live.requests import Request, age_text
from hostd.store.files.live_volumes import LiveRow, Place, PlaceVolume

POLL_S: Final = 0.05
EARLIER_WORK_S: Final = scaled(30.0)
"""Rank 0 waits so long for earlier work to end, and for a host that has unsaved files."""
MOVE_S_MAX: Final = 6 * 3_600.0
"""The other ranks wait so long for the old host's last save. The end of rank 0 ends that."""


async def placed_for(
    parts: LiveParts, row: LiveRow, container_id: str, notify: Callable[[str], None]
) -> LiveRow:
    """Return a volume as a container must mount it. Only a rank's own directory ever moves.

    Raises:
        ConnectionError: the directory has not come, so the gang is placed anew.
    """
    if not row.follows_gang:
        return row
    attempt = await parts.store.jobs.attempt(ContainerId(container_id))
    if attempt is None or attempt.gang is None or attempt.job_id != row.job_id:
        return row
    hosts = [each.host_id for each in attempt.gang.members]
    place = Place(hosts[0], is_one_host=False, is_shared=len(set(hosts)) > 1)
    began_s = time.monotonic()
    first_id = attempt.gang.members[0].container_id
    # Before its claim, rank 0 of a later attempt may still take the directory back to the code.
    follows = attempt.rank > 0 and attempt.number > 1
    while (row.host_id, row.is_shared) != (place.host_id, place.is_shared) or (
        follows and all(each.container_id != first_id for each in row.claims)
    ):
        waited_s = time.monotonic() - began_s
        is_unsettled = not row.is_saved if parts.requests.is_away(row) else bool(row.users)
        if attempt.rank == 0 and (not is_unsettled or waited_s > EARLIER_WORK_S):
            try:
                await _move(parts, row, place, container_id, notify)
            except ConflictError as error:
                raise ConnectionError(f"{row.title} cannot be moved: {error.text}") from None
        elif waited_s > MOVE_S_MAX:
            raise ConnectionError(f"{row.title} has not come to the host of rank 0")
        else:
            await asyncio.sleep(POLL_S)
        if (present := await parts.store.live_volumes.get(row.id)) is None:
            raise ConnectionError(f"{row.title} was deleted")
        row = present
    return row


async def start_over(
    parts: LiveParts, row: LiveRow, container_id: str, code: ImageId, notify: Callable[[str], None]
) -> None:
    """Bring a gang's directory to the host of this rank 0, and leave only the job's code in it."""
    row = await placed_for(parts, row, container_id, notify)
    _, newest = await parts.writer.newest(row.id)
    await parts.requests.send(row, Request("apply", row.id, row.epoch, (newest, code)))


async def _move(
    parts: LiveParts, row: LiveRow, place: Place, container_id: str, notify: Callable[[str], None]
) -> None:
    is_away = parts.requests.is_away(row)
    if not is_away:
        await parts.requests.ask(row, "hand_over")
    loss = loss_text(row) if is_away else ""
    command = PlaceVolume(
        at_us=now_us(),
        volume_id=row.id,
        epoch=row.epoch,
        place=place,
        is_forced=is_away or bool(row.users),
        loss=loss,
        container_id=container_id,
    )
    await parts.store.propose(command)
    await parts.store.barrier()
    if loss:
        notify(f"{row.title} was on a host that is away, so {loss}")


def loss_text(row: LiveRow) -> str:
    """Return what a forced move leaves behind, which is nothing if the volume is saved."""
    if row.is_saved:
        return ""
    saved_at = datetime.fromtimestamp(row.saved_at_us / 1e6, UTC)
    return (
        f"it went on from a copy that was {age_text(row)} old ({saved_at:%Y-%m-%d %H:%M:%S} UTC);"
        f" later changes are on host {row.host_name or row.host_id} alone, which keeps"
        f" {LIVE_VOLUMES}/{row.directory_name} in its data directory until an admin deletes it"
    )
