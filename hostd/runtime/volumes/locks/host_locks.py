"""Brings trapped calls and other hosts' questions to the volumes of this host's containers."""

from __future__ import annotations

import asyncio
import errno
from typing import TYPE_CHECKING, Final

from hostd.errors import Error
from hostd.ids import HostId, now_us
from hostd.log import get_logger
from hostd.runtime.saving.pending import PendingSaves
from hostd.runtime.volumes.locks.lab_locks import SERVICE, LockAnswer, LockQuestion
from hostd.runtime.volumes.locks.lock_trap import LockTrap
from hostd.runtime.volumes.locks.mount_locks import MountLocks, Obtain
from hostd.runtime.volumes.locks.trap_program import Call
from hostd.store import Store
from hostd.store.files.volume_locks import ReleaseLocks

if TYPE_CHECKING:
    from hostd.peer import Peers
    from hostd.runtime.volumes.attached_volume import AttachedVolume

log = get_logger(__name__)

RELEASE_TIMEOUT_S: Final = 5.0


class HostLocks:
    """Used on the event loop."""

    def __init__(self, store: Store, trap: LockTrap, pending: PendingSaves, obtain: Obtain) -> None:
        self._store, self._trap, self._pending, self._obtain = store, trap, pending, obtain
        self._mounts: dict[str, MountLocks] = {}

    def add(self, name: str, volume: AttachedVolume) -> MountLocks:
        """Share the locks on a volume that is about to be mounted or adopted."""
        locks = self._mounts[name] = MountLocks(name, volume, self._trap, self._obtain)
        return locks

    def remove(self, container_id: str) -> None:
        """Forget the volumes of a container that has ended."""
        for locks in self._of(container_id):
            del self._mounts[locks.name]
            self._trap.forget(locks.name)

    async def release(self, container_id: str) -> None:
        """Free the rows of a container after its last commits."""
        for locks in self._of(container_id):
            await self._release(locks)

    def _of(self, container_id: str) -> list[MountLocks]:
        return [e for e in self._mounts.values() if e.volume.author.container_id == container_id]

    async def _release(self, locks: MountLocks) -> None:
        volume_id, container_id = locks.volume.mount.volume_id, locks.volume.author.container_id
        if not locks.may_have_rows or self._unsaved(volume_id, container_id):
            return
        try:
            async with asyncio.timeout(RELEASE_TIMEOUT_S):
                version = await self._newest(volume_id) if locks.has_written else 0
                await self._store.propose(
                    ReleaseLocks(
                        at_us=now_us(),
                        volume_id=volume_id,
                        container_id=container_id,
                        version=version,
                    )
                )
        except (Error, TimeoutError) as error:  # Whoever wants one of them asks this host.
            log.info("the locks of an ended container stay listed", why=str(error))

    def offer(self, peers: Peers) -> None:
        """Let other hosts ask."""

        async def answer(_host_id: HostId, question: LockQuestion) -> LockAnswer:
            return await self.answer(question)

        peers.answer(SERVICE, LockQuestion, answer)
        peers.watch(self._note_connection)

    def _note_connection(self, _host_id: HostId, is_up: bool) -> None:
        """A host that could not reach this one may have taken rows without asking."""
        if is_up:
            for each in self._mounts.values():
                each.doubt_rows()
            self._trap.close_all_gates()

    async def answer(self, question: LockQuestion) -> LockAnswer:
        """Have a holder give way, whether it runs or has ended."""
        for each in self._of(question.holder):
            if each.volume.mount.volume_id == question.volume_id:
                return await each.give_way(question)
        if self._unsaved(question.volume_id, question.holder):
            return LockAnswer(state="later", why="has ended, and its files are not committed yet")
        await self._store.barrier()
        return LockAnswer(state="free", version=await self._newest(question.volume_id))

    async def run(self) -> None:
        """Decide the trapped calls, for ever."""
        self._trap.remove_other_mounts(
            [device for each in self._mounts.values() for device in each.devices.values()]
        )
        calls = asyncio.Queue[Call]()
        self._trap.serve(calls.put_nowait)
        async with asyncio.TaskGroup() as tasks:
            while True:
                tasks.create_task(self._decide(await calls.get()))

    async def _decide(self, call: Call) -> None:
        try:
            if (locks := self._mounts.get(call.volume)) is not None:
                await locks.decide(call)
                return
        except Exception:  # The next daemon would be asked the same, and would end too.
            log.exception("a lock is refused because of a bug", volume=call.volume)
        self._trap.answer(call, errno.ENOLCK)

    def _unsaved(self, volume_id: str, container_id: str) -> bool:
        saves = self._pending.last_saves_of(volume_id)
        return any(state.subject.container_id == container_id for state, _ in saves)

    async def _newest(self, volume_id: str) -> int:
        row = await self._store.volumes.latest(volume_id)
        return 0 if row is None else row.version
