"""Reads from the state whether secrets and homes may go to a rented machine.

The scheduler gets these answers for the work that waits (``scheduler/private_data.py``). The leader
asks again whenever a machine wants one of those things, so that no mistake of placement sends it.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import OrderedDict
from typing import TYPE_CHECKING, Final

from hostd.clock import scaled
from hostd.errors import Error, PermissionDeniedError
from hostd.fs.versions.patching import view_of
from hostd.ids import HostId, ImageId
from hostd.jobs.input_changes import KEPT_AT
from hostd.jobs.saving import shared_scope
from hostd.log import get_logger
from hostd.scheduler import private_data
from hostd.scheduler.private_data import OWN, SAVED_HOME, UNREAD, PrivateData, Withheld
from hostd.shared.names import is_same_person

if TYPE_CHECKING:
    from hostd.fs import FileSystem, ImageStore
    from hostd.scheduler.loop import Allocator
    from hostd.store import Store
    from hostd.store.cloud.guests import Grant
    from hostd.store.hosts import HostRow
    from hostd.store.work.job_records import TaskRow

log = get_logger(__name__)

LOOK_S: Final = scaled(10.0)
"""The answers for waiting work are read again so often, since a secret can get another owner."""
LAYERS_KNOWN_MAX: Final = 20_000


async def rented_machine(store: Store, host_id: HostId, container_id: str = "") -> HostRow | None:
    """Return a guest's row if it is a rented machine, unless the container predates the rule."""
    row = await store.hosts.find(host_id)
    if row.rental is None or container_id in row.rental.earlier_work:
        return None
    return row


def names_of(machine: HostRow, hosts: tuple[str, ...]) -> tuple[str, ...]:
    """Return those of some names and ids that mean a machine."""
    return tuple(e for e in hosts if e in (machine.id, machine.name, *machine.former_names))


async def check_secrets(
    store: Store, machine: HostRow | None, grant: Grant, secrets: tuple[str, ...]
) -> None:
    """Raise PermissionDeniedError unless a container's machine may have these secrets.

    Args:
        machine: what ``rented_machine`` has returned.
        secrets: as ``PrivateData`` has them.
    """
    if machine is None:
        return
    sender = grant.held.owner if grant.function is None else grant.function.author
    data = PrivateData(sender, names_of(machine, grant.named_hosts), secrets)
    if withheld := private_data.without_word(data) or await _of_others(store, data):
        raise refusal(withheld, machine, grant.held.kind)


def refusal(withheld: Withheld, machine: HostRow, kind: str) -> PermissionDeniedError:
    """Return the error for something that a container's machine does not get."""
    return PermissionDeniedError(
        f"this is refused, because {private_data.reason(withheld, machine.name)}",
        hint=private_data.remedy(withheld, machine.name, kind),
    )


async def _of_others(store: Store, data: PrivateData) -> Withheld | None:
    """Find a secret that is only shared with the sender. One without an owner is everybody's."""
    for secret in data.secrets:
        row = None if secret == OWN else await store.objects.find(secret)
        if row and row.owner_name and not is_same_person(row.owner_name, data.sender):
            return Withheld(f"a secret of {row.owner_name}", is_senders=False)
    return None


class GuestConsent:
    """Finds saved homes, and answers the scheduler. It is used on the leader's event loop."""

    def __init__(
        self, store: Store, allocator: Allocator, fs: FileSystem, images: ImageStore
    ) -> None:
        self._store = store
        self._allocator = allocator
        self._fs = fs
        self._images = images
        self._has_home: OrderedDict[ImageId, bool] = OrderedDict()
        self._wake = asyncio.Event()

    def wake(self) -> None:
        """Read the answers for the waiting work soon."""
        self._wake.set()

    async def run(self) -> None:
        """Keep the scheduler's answers up to date until this is cancelled."""
        while True:
            self._wake.clear()
            asked = self._allocator.private_data_to_read()
            self._allocator.set_withheld({data: await self._withheld(data) for data in asked})
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(LOOK_S):
                    await self._wake.wait()

    async def _withheld(self, data: PrivateData) -> Withheld | None:
        try:
            if data.hosts or data.resumed is None:
                return await _of_others(self._store, data)
            tasks = await self._store.jobs.tasks([data.resumed.job_id])
            waiting = (each for each in tasks if each.position in data.resumed.positions)
            places = {await self.place_of_home(each) for each in waiting} - {None}
        except (Error, OSError) as error:
            log.info("work stays off rented machines until its data can be read", why=str(error))
            return UNREAD
        if not places:
            return None
        return Withheld(SAVED_HOME, but_on=(places.pop() or "") if len(places) == 1 else "")

    async def place_of_home(self, task: TaskRow) -> str | None:
        """Return the host that has last saved a task's home, or None if it has no saved home.

        The result is empty if that host is not known any more.
        """
        if task.files is None or not await self._is_with_home(task.files):
            return None
        attempts = await self._store.jobs.attempts(task.job_id, task.position)
        return next((each.host_id for each in reversed(attempts) if each.saved_at_us), "")

    async def _is_with_home(self, layer: ImageId) -> bool:
        if (found := self._has_home.get(layer)) is None:
            await self._fs.have_index(layer)
            found = self._has_home[layer] = await asyncio.to_thread(has_home, self._images, layer)
            if len(self._has_home) > LAYERS_KNOWN_MAX:
                self._has_home.popitem(last=False)
        return found


def has_home(images: ImageStore, layer: ImageId) -> bool:
    """Return whether a task has saved a file in its home or elsewhere, outside its results."""
    results = shared_scope(images.manifest(layer).config)
    left = [(b"", view_of(images, layer).tree.root)]
    while left:
        path, node = left.pop()
        if results.contains(path) or node.is_whiteout or path == KEPT_AT.encode():
            continue
        if not node.is_dir:
            return True
        left += [(path + b"/" + name, child) for name, child in node.children.items()]
    return False
