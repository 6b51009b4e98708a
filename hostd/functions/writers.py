"""Records the containers of functions that can write to volumes, so that any leader can fence them.

Short inputs have no record, so a new leader cannot know what runs on a host that it does not hear,
and it starts such inputs again at once. It therefore *suspends* that host's writers. When the host
has said what they run, each of them is either fenced or free again.

Everything here runs between two awaits; ``attempt_log.py`` reads and writes the store.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from hostd.agent.functions.remote_wire import LeftContainer
from hostd.functions.attempts import Attempts
from hostd.functions.calls import Input
from hostd.functions.container import Container
from hostd.functions.ports import Survivor
from hostd.functions.volume_writers import places_of, writable_volumes
from hostd.ids import ContainerId, HostId
from hostd.model import HeldInput
from hostd.store.files.fences import Writer, WriterState

REPEATED_MAX: Final = 1_000
"""Beyond this number of inputs that may run twice, their ids are not compared any more."""


@dataclass(slots=True)
class _Group:
    """Holds what the leader knows of one container, or of all ranks of a gang."""

    rows: list[Writer] = field(default_factory=list)
    is_sent: bool = False
    """The state has its record, or is about to get it."""
    is_stored: bool = False
    is_suspended: bool = False
    repeated: set[str] | None = field(default_factory=set)
    """Callers have asked for these inputs during the suspension. None stands for any input."""
    reports: dict[ContainerId, Sequence[HeldInput] | None] = field(default_factory=dict)
    """The hosts have reported these inputs for the ranks. None means that a rank has ended."""
    recorded: set[int] = field(default_factory=set)
    """The state has an attempt for each of these tokens of the reported inputs."""
    is_occupied: bool = False
    """An input with an open attempt has had the container to itself since it was recorded."""

    @property
    def ids(self) -> list[ContainerId]:
        return [each.container_id for each in self.rows]


class Writers:
    """Keeps the writers of one leader. Each dictionary has the id of rank 0 as its key."""

    def __init__(self, attempts: Attempts) -> None:
        self._attempts = attempts
        self._write: Callable[[Writer], None] = lambda _: None
        self._is_needed: Callable[[], bool] = lambda: False
        self._followed: dict[ContainerId, _Group] = {}
        self._lost: dict[ContainerId, _Group] = {}
        """This leader has lost these, so it knows their inputs and fences them one by one."""
        self.inherited: dict[ContainerId, _Group] = {}
        """An earlier leader has started these, and this one has not adopted them."""

    def start(
        self, rows: Iterable[Writer], write: Callable[[Writer], None], is_needed: Callable[[], bool]
    ) -> None:
        """Begin to lead, after ``Attempts.start``.

        Args:
            rows: the writers that the state has.
            write: brings a writer into the state.
            is_needed: returns whether the state takes writers, and the lab has several hosts.
        """
        self._write, self._is_needed = write, is_needed
        for row in rows:
            group = self.inherited.setdefault(row.first_id, _Group(is_sent=True, is_stored=True))
            group.rows.append(row)
            if row.state == "suspended":
                group.is_suspended, group.repeated = True, None
        for attempt in self._attempts.open.values():
            if (found := self.inherited.get(attempt.row.container_id)) is not None:
                attempt.ranks = found.ids

    # --- the containers that this leader follows -------------------------------------------------

    def follow(self, container: Container) -> None:
        """Record a container that was launched or adopted, if it can write to a volume."""
        function = container.pool.function
        if not writable_volumes(container):
            return
        places = places_of(container)
        group = self.inherited.pop(container.id, None) or self._lost.pop(container.id, None)
        if group is None:
            group = _Group([Writer(*each, container.id, function.id) for each in places])
        self._followed[container.id] = group
        if group.is_suspended or (not group.is_sent and self._is_needed()):
            self._set(group, "active")

    def delays(self, container: Container, then: Callable[[], None]) -> bool:
        """Return whether a container must wait for its record, after which ``then`` is called."""
        group = self._followed.get(container.id)
        if group is None or group.is_stored or not group.is_sent:
            return False
        self._attempts.when_written(then)
        return True

    def gone(self, container: Container, *, may_live: bool) -> None:
        """Drop the record of a container, unless it may live on without a connection."""
        if (group := self._followed.pop(container.id, None)) is None:
            return
        if may_live and group.is_sent:
            group.reports.clear()
            self._lost[container.id] = group
        elif group.is_sent:
            self._set(group, "ended")

    def _set(self, group: _Group, state: WriterState) -> None:
        def note_stored() -> None:
            group.is_stored = True

        group.is_suspended = state == "suspended"
        for row in group.rows:
            self._write(replace(row, state=state))
        if not group.is_sent:
            group.is_sent = True
            self._attempts.when_written(note_stored)

    # --- the others ------------------------------------------------------------------------------

    def reconcile(
        self, connected: Collection[HostId], is_removed: Callable[[HostId], bool]
    ) -> None:
        """Suspend inherited writers whose hosts are not heard, and add the missing records."""
        for key, group in (*self.inherited.items(), *self._lost.items()):
            for row in group.rows:
                if row.host_id not in connected:
                    group.reports.pop(row.container_id, None)
            if any(is_removed(row.host_id) for row in group.rows):
                self._attempts.fence(group.ids, 0)
                self._drop(key, group)
            elif key in self.inherited and not (group.is_suspended or _is_reported(group)):
                self._set(group, "suspended")
        if self._is_needed():  # A second host may have joined.
            for group in self._followed.values():
                if not group.is_sent:
                    self._set(group, "active")

    def note_asked(self, entries: Sequence[Input]) -> None:
        """Note inputs of one call that a suspended writer may have run already."""
        if not entries or not ((call := entries[0].call).is_durable or call.origin != call.id):
            return
        for group in self.inherited.values():
            is_its = group.is_suspended and group.rows[0].function_id == call.pool.function.id
            if is_its and group.repeated is not None:
                group.repeated.update(each.id for each in entries)
                if len(group.repeated) > REPEATED_MAX:
                    group.repeated = None

    def heard(
        self,
        host_id: HostId,
        survivors: Mapping[ContainerId, Survivor],
        recorded: Collection[int],
        others: Collection[ContainerId] = (),
    ) -> bool:
        """Decide on the writers of a host that has said what it runs, before they are adopted.

        Args:
            recorded: the tokens of all recorded attempts of the survivors' inputs.
            others: the containers that are being ended, or that the host has yet to let go of.

        Returns:
            Whether the host must be asked again, because one of the others is suspended.
        """
        is_unclear = False
        for key, group in (*self.inherited.items(), *self._lost.items()):
            here = [row.container_id for row in group.rows if row.host_id == host_id]
            if group.is_suspended and any(each in others for each in here):
                is_unclear = True
                continue
            for container_id in here:
                if container_id in others:
                    group.reports[container_id] = ()
                    continue
                survivor = survivors.get(container_id)
                held = group.reports[container_id] = None if survivor is None else survivor.inputs
                group.recorded.update(each.token for each in held or () if each.token in recorded)
                if container_id == key:
                    group.is_occupied = survivor is not None and self._is_occupied(survivor)
            if here and _is_reported(group):
                self._decide(key, group)
        return is_unclear

    def _is_occupied(self, survivor: Survivor) -> bool:
        answered = survivor.answered if isinstance(survivor, LeftContainer) else []
        running = {each.token for each in survivor.inputs}.difference(answered)
        return survivor.function.spec.inputs_max == 1 and not running.isdisjoint(
            self._attempts.open
        )

    def _decide(self, key: ContainerId, group: _Group) -> None:
        held = {e.token: e.input_id for inputs in group.reports.values() for e in inputs or ()}
        if None in group.reports.values():  # A gang cannot go on without one of its ranks.
            if group.is_suspended or held:
                self._attempts.fence(group.ids, 0)
            self._drop(key, group)
        elif group.is_suspended:
            # Adoption lifts the fence of an input as soon as its caller is bound to it again.
            for token in held.keys() - group.recorded:
                self._attempts.fence(group.ids, token)
            # An input that has ended leaves no trace but its files, which may not be committed.
            may_be_stale = group.repeated is None or not group.repeated <= set(held.values())
            if may_be_stale and not group.is_occupied:
                self._attempts.fence(group.ids, 0)
            self._set(group, "active")

    def _drop(self, key: ContainerId, group: _Group) -> None:
        self.inherited.pop(key, None)
        self._lost.pop(key, None)
        self._set(group, "ended")


def _is_reported(group: _Group) -> bool:
    return len(group.reports) == len(group.rows)
