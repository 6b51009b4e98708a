"""Calls that code in containers makes: parents that wait never keep a child from running.

A container whose every input waits for a call of its own is *waiting*. Where an input of such a
nested call needs a place, waiting containers do not count against the host's limit or its promised
processors and memory. So there is always a place for the child that somebody waits for, however
many parents there are. Inputs of clients get no such favour, or a map over parents would fill the
host with them.

People use ``max_containers`` to keep inputs from running side by side, so it is exceeded only for
an input that is as deep as what a waiting container waits for. The inputs of a nested map thus stay
within the limit, while a function can call itself. There is no deadlock: the deepest queued input
is held up only by containers that wait for deeper inputs, and those are running.

A spawned call has no such parent. But while code in a container waits for its result, it is treated
as a nested one: its inputs go before others, and the container leaves its place.

What bounds it instead: ``DEPTH_MAX``, and no more waiting containers than the host may have in all.
Both end in an error that says so, never in a standstill.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from hostd.errors import NotFoundError, ResourceExhaustedError
from hostd.functions.calls import Call
from hostd.functions.container import Container
from hostd.functions.dispatch import Pool
from hostd.functions.fleet import Fleet
from hostd.ids import ContainerId

DEPTH_MAX = 100
"""Of calls within calls: each level holds a container. Only a recursion without end is deeper."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Parent:
    """The attempt of an input whose code makes a call."""

    container: Container
    token: int
    input_id: str
    depth: int
    """Of its own call: 0 when a client made it."""
    owner: str
    """Of its own call, and so of the root."""


class Nesting:
    """Keeps account of who waits for whom."""

    def __init__(
        self,
        fleet: Fleet,
        *,
        take_back_waiting: Callable[[Container], None],
        pump: Callable[[Pool], None],
    ) -> None:
        self._fleet = fleet
        self._pump = pump
        self._take_back_waiting = take_back_waiting

    def parent(self, container_id: ContainerId, input_id: str) -> Parent | None:
        """Who makes a call that comes from this container; None: code outside of any input.

        Raises:
            NotFoundError: the container has ended.
            ResourceExhaustedError: too deep, or too many containers wait.
        """
        container = self._fleet.find(container_id)
        if container is None:
            raise NotFoundError(f"container {container_id} has ended")
        for token, entry in container.in_flight.items():
            # Threads of the user's may not know their input: it is the one that runs.
            if input_id in ("", entry.id):
                self._check(entry.call)
                return Parent(
                    container=container,
                    token=token,
                    input_id=entry.id,
                    depth=entry.call.depth,
                    owner=entry.call.owner,
                )
        return None

    def _check(self, call: Call) -> None:
        if call.depth >= DEPTH_MAX:
            raise ResourceExhaustedError(
                f"{call.function_name} would make a call that is nested {DEPTH_MAX + 1} deep,"
                f" at most {DEPTH_MAX} may be",
                hint="does a function call itself without end? .local() calls need no container",
            )
        if self._fleet.waiting >= self._fleet.containers_max:
            raise ResourceExhaustedError(
                f"{self._fleet.waiting} containers wait for calls they made, at most"
                f" {self._fleet.containers_max} may",
                hint="call deeper functions with .local(), or raise limits.containers_max",
            )

    def begun(self, call: Call) -> None:
        """A nested call was opened: its parent waits from now on."""
        if call.parent is not None:
            # A new leader is asked for calls again in any order, so their depths may be wrong.
            self._waits(call.parent, depth=call.depth if call.origin == call.id else 0)

    def ended(self, call: Call) -> None:
        """A call has ended: its parent, if it has one, may go on."""
        if call.parent is not None:
            self._goes_on(call.parent)

    @contextmanager
    def waiting(self, parent: Parent, calls: Collection[Call]) -> Iterator[None]:
        """While this lasts, the parent's code waits for results of calls that were spawned."""
        depth = parent.depth + 1
        by_pool: dict[Pool, set[Call]] = {}
        for call in calls:
            if call.is_open and call.depth < depth:
                by_pool.setdefault(call.pool, set()).add(call)
        for pool, deeper in by_pool.items():
            pool.line.deepen(deeper, depth)
        self._waits(parent, depth=0)  # These calls may have made nested calls at any depth.
        for call in calls:
            self._pump(call.pool)
        try:
            yield
        finally:
            self._goes_on(parent)

    def _waits(self, parent: Parent, *, depth: int) -> None:
        container = parent.container
        if not container.children:
            container.awaited_depth = depth
        container.children[parent.token] = container.children.get(parent.token, 0) + 1
        self.look_at(container)
        for each in list(_with_ancestors(parent)):
            each.awaited_depth = min(each.awaited_depth, depth)
            if each.pool.line.nested:
                self._pump(each.pool)

    def _goes_on(self, parent: Parent) -> None:
        if parent.token not in parent.container.children:
            return  # It has ended itself.
        children = parent.container.children
        children[parent.token] -= 1
        if not children[parent.token]:
            del children[parent.token]
            self.look_at(parent.container)

    def answered(self, container: Container, token: int) -> None:
        """An input is answered; calls that its code left open hold nobody any more."""
        container.children.pop(token, None)
        self._fleet.set_waiting(container, waits=False)

    def look_at(self, container: Container) -> None:
        """See whether the container waits now."""
        if container.children and not container.is_waiting and len(container.in_flight) > 1:
            self._take_back_waiting(container)
        self._fleet.set_waiting(container, waits=container.is_all_waiting)


def _with_ancestors(first: Parent) -> Iterator[Container]:
    """Yield a parent's container, and those that wait for it through nested calls."""
    parent: Parent | None = first
    while parent is not None and parent.token in parent.container.children:
        yield parent.container
        entry = parent.container.in_flight.get(parent.token)
        parent = entry.call.parent if entry is not None else None
