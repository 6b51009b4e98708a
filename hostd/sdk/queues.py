"""Queue: first in, first out, between functions and clients."""

from __future__ import annotations

from hostd.errors import InvalidError, QueueFullError
from hostd.sdk.arguments import refusing
from hostd.sdk.objects import StoredObject, objects_of_class
from hostd.sdk.options import number
from hostd.sdk.twin import both, both_iterate, both_waiting

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Any

    from hostd.sdk.waiting import Steps, Stream

WAIT_S_MAX = 50.0
"""The host answers after this time; a longer wait is several requests."""
PARTITION_TTL_S_MAX = 3_650 * 86_400
PARTITION_BYTES_MAX = 64
WAITS_S_MAX = float("inf")


@refusing("get_dashboard_url", "validate_partition_key")
class Queue(StoredObject):
    """Items are anything that can be pickled; each goes to one consumer.

    A partition is a queue of its own, made by putting something into it. It holds 5,000 items at
    most. They stay until they are taken, unless the last ``put`` has given ``partition_ttl``: then
    the partition is dropped when nothing was put for so many seconds.
    """

    _kind = "queue"
    objects = objects_of_class()

    @both_waiting
    def get(
        self, block: bool = True, timeout: float | None = None, *, partition: str | None = None
    ) -> Steps[Any]:
        """The item at the front, which is taken out.

        Args:
            block: wait for one; otherwise the answer is None when there is none.
            timeout: seconds to wait; None: for ever.
            partition: of this partition.

        Raises:
            queue.Empty: there was none in time.
        """
        items = yield from self._take(1, block=block, timeout=timeout, partition=partition)
        return items[0] if items else None

    @both_waiting
    def get_many(
        self,
        n_values: int,
        block: bool = True,
        timeout: float | None = None,
        *,
        partition: str | None = None,
    ) -> Steps[list[Any]]:
        """Up to ``n_values`` items: what is there, at least one of them when it may block.

        Raises:
            queue.Empty: there was none in time.
        """
        if not isinstance(n_values, int) or n_values < 1:
            raise InvalidError(f"n_values is {n_values!r:.80}, expected a whole number from 1 on")
        return (yield from self._take(n_values, block=block, timeout=timeout, partition=partition))

    @both_waiting
    def put(
        self,
        v: Any,
        block: bool = True,
        timeout: float | None = None,
        *,
        partition: str | None = None,
        partition_ttl: float | None = None,
    ) -> Steps[None]:
        """Append an item.

        Raises:
            queue.Full: there was no room (in time).
        """
        yield from self._put([v], block, timeout, partition, partition_ttl)

    @both_waiting
    def put_many(
        self,
        vs: Sequence[Any],
        block: bool = True,
        timeout: float | None = None,
        *,
        partition: str | None = None,
        partition_ttl: float | None = None,
    ) -> Steps[None]:
        """Append items; up to 1,000 or 2 MiB of them appear at the same moment.

        Raises:
            queue.Full: there was no room (in time).
        """
        yield from self._put(list(vs), block, timeout, partition, partition_ttl)

    @both
    def len(self, *, partition: str | None = None, total: bool = False) -> int:
        """How many items a partition has, or all of them together."""
        from urllib.parse import quote

        if total and partition is not None:
            raise InvalidError("len takes partition= or total=True, not both")
        query = "total=1" if total else f"partition={quote(_partition(partition), safe='')}"
        return int(self._ask("GET", f"{self._path('count')}?{query}")["count"])

    @both
    def clear(self, *, partition: str | None = None, all: bool = False) -> None:
        """Drop the items of a partition, or everything."""
        if all and partition is not None:
            raise InvalidError("clear takes partition= or all=True, not both")
        wanted = {"partition": _partition(partition), "everything": all}
        self._ask("POST", self._path("clear"), wanted)

    @both_iterate
    def iterate(
        self, *, partition: str | None = None, item_poll_timeout: float = 0.0
    ) -> Stream[Any]:
        """The items of a partition, which stay there.

        Args:
            partition: of this partition.
            item_poll_timeout: seconds to wait for a next item before the iteration ends.
        """
        import time

        wanted: dict[str, Any] = {"partition": _partition(partition), "after": 0}
        deadline = time.monotonic() + number("item_poll_timeout", item_poll_timeout, 0, WAITS_S_MAX)
        while True:
            left_s = max(0.0, deadline - time.monotonic())
            wanted["wait_s"] = min(left_s, WAIT_S_MAX)
            reply = yield from self._wait_for("items", wanted)
            for item in reply["items"]:
                yield self._value(item)
            if reply["items"]:
                wanted["after"] = reply["last"]
                deadline = time.monotonic() + item_poll_timeout
            elif left_s <= 0:
                return

    def __len__(self) -> int:
        return self.len()

    def __bool__(self) -> bool:
        """True, also when it is empty: asking the host would surprise."""
        return True

    # --- inside -------------------------------------------------------------------------------

    def _path(self, operation: str) -> str:
        return f"/api/v1/queues/{self.object_id}/{operation}"

    def _wait_for(self, operation: str, body: dict[str, Any]) -> Steps[Any]:
        from hostd.sdk.asking import ask_steps

        return ask_steps(self._client, "POST", self._path(operation), body, wait_s=body["wait_s"])

    def _value(self, record: dict[str, str]) -> Any:
        from hostd.sdk import asking, payload

        return payload.unpack(asking.unpack(self._client, record))

    def _take(
        self, count: int, *, block: bool, timeout: float | None, partition: str | None
    ) -> Steps[list[Any]]:
        import queue

        from hostd.sdk.asking import request_id
        from hostd.sdk.interrupting import if_unwanted

        waits = _Waits(block, timeout)
        wanted: dict[str, Any] = {"partition": _partition(partition)}
        requests: list[str] = []
        taken: list[Any] = []
        try:
            while True:
                wanted["request_id"] = request_id()
                requests.append(wanted["request_id"])
                wanted["count"] = min(count - len(taken), 5_000)
                wanted["wait_s"] = 0.0 if taken else waits.next_s()
                reply = yield from self._wait_for("take", wanted)
                taken += [self._value(item) for item in reply["items"]]
                if taken and (len(taken) == count or not reply["more"]):
                    break
                if not taken:
                    requests.clear()
                    if waits.are_over():
                        break
        except BaseException:
            # Ctrl-C, a cancelled task, a value that cannot be opened here: others shall have them.
            self._give_back(wanted["partition"], requests)
            raise
        if taken:
            if_unwanted(lambda: self._give_back(wanted["partition"], requests))
        elif block:
            raise queue.Empty(f"no item in {timeout:g} s" if timeout else "no item")
        return taken

    def _give_back(self, partition: str, requests: list[str]) -> None:
        """Put items back that requests took, or will have taken."""
        import contextlib

        from hostd.errors import Error
        from hostd.sdk.interrupting import uninterrupted

        with uninterrupted(), contextlib.suppress(Error):
            for each in reversed(requests):
                wanted = {"partition": partition, "request_id": each}
                self._client.request("POST", self._path("return"), wanted)

    def _put(
        self,
        values: list[Any],
        block: bool,
        timeout: float | None,
        partition: str | None,
        ttl_s: float | None,
    ) -> Steps[None]:
        import queue

        from hostd.sdk import asking, payload

        waits = _Waits(block, timeout)
        if ttl_s is not None:
            number("partition_ttl", ttl_s, 1, PARTITION_TTL_S_MAX)
        packed = [payload.pack_value("the item", value) for value in values]
        for group in asking.groups((len(data), data) for data in packed):
            body: dict[str, Any] = {
                "items": [asking.pack(self._client, data) for data in group],
                "partition": _partition(partition),
                "partition_ttl_s": ttl_s,
                "request_id": asking.request_id(),
            }
            while True:
                body["wait_s"] = waits.next_s()
                try:
                    yield from self._wait_for("put", body)
                    break
                except QueueFullError as error:
                    if waits.are_over():
                        raise queue.Full(str(error)) from None


class _Waits:
    """How long each of several requests waits, so that they end at one deadline."""

    def __init__(self, block: bool, timeout: float | None) -> None:
        import time

        # Not a number is no more than 0 either, and would wait without end.
        if timeout is not None and not (isinstance(timeout, (int, float)) and timeout >= 0):
            raise InvalidError(f"timeout is {timeout!r:.80}, expected 0 or more seconds")
        self._now = time.monotonic
        limit = (float("inf") if timeout is None else timeout) if block else 0.0
        self._deadline = self._now() + limit

    def next_s(self) -> float:
        return min(WAIT_S_MAX, max(0.0, self._deadline - self._now()))

    def are_over(self) -> bool:
        return self._now() >= self._deadline


def _partition(name: str | None) -> str:
    if name is None:
        return ""
    if not isinstance(name, str) or not 0 < len(name.encode()) <= PARTITION_BYTES_MAX:
        raise InvalidError(f"partition is {name!r:.100}, expected a str of 1 to 64 bytes")
    return name
