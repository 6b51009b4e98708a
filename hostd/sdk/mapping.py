"""Many inputs, many results: what is behind ``map``, ``starmap`` and ``for_each``.

This is the consumer's side: results in order, failures, the end. How inputs and results travel is
told in ``map_call.py``.
"""

from __future__ import annotations

from collections.abc import AsyncIterable
from typing import TYPE_CHECKING

from hostd.sdk import options
from hostd.sdk.calling import failure_of, refuse_generator, target_of
from hostd.sdk.failed_input import name_input
from hostd.sdk.flag import LoopFlag, ThreadFlag
from hostd.sdk.map_call import MapCall
from hostd.sdk.payload import pack_input, unpack
from hostd.sdk.pump import AsyncPump, ZippedLists, start_pump
from hostd.sdk.twin import warn_if_in_loop
from hostd.sdk.volume_sync import sync_volumes, sync_volumes_async

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
    from typing import Any

    from hostd.sdk.calling import Target
    from hostd.sdk.function import Function
    from hostd.sdk.map_call import Item
    from hostd.sdk.pump import AnyIterable, Pack


class _Order:
    """Turns results in the order of their arrival into values in the order that was asked for."""

    def __init__(self, name: str, *, is_ordered: bool, returns_exceptions: bool) -> None:
        self._name = name
        self._is_ordered = is_ordered
        self.returns_exceptions = returns_exceptions
        self._held: dict[int, Item] = {}
        self.count = 0
        """Values given so far; the index of the next one, when in order."""

    @property
    def held(self) -> int:
        """Results that wait for an earlier one."""
        return len(self._held)

    def values(self, call: MapCall, items: list[Item]) -> Iterator[Any]:
        """The values that may be given now.

        Raises:
            Exception: a failure, in its turn, unless exceptions are values.
        """
        items.reverse()
        while items:  # A result that was given must not stay in the list, since its credit is back.
            item: Item | None = items.pop()
            if item is not None and self._is_ordered and item[0] != self.count:
                self._held[item[0]] = item
                continue
            while item is not None:
                value = self._value(call, item)
                self.count += 1
                yield value
                item = self._held.pop(self.count, None) if self._held else None

    def _value(self, call: MapCall, item: Item) -> Any:
        index, status, fields = item
        call.receipts.note(fields)
        if status == "ok":
            return unpack(fields[0])
        failure = failure_of(status, fields)
        if self.returns_exceptions:
            return failure
        where = f"{self._name} in call {call.call_id}"
        raise name_input(failure, index, where, call.failed.get(index))


def map_inputs(
    function: Function[Any, Any, Any],
    inputs: Iterable[Any],
    *,
    kwargs: Mapping[str, Any],
    order_outputs: bool,
    return_exceptions: bool,
) -> Iterator[Any]:
    """Check now, run when the first result is asked for."""
    warn_if_in_loop(function.name, "map")
    target = _target_of_map(function, inputs)
    order = _order_of(function.name, order_outputs, return_exceptions)
    return _consume(target, inputs, _packer(function, kwargs), order)


def map_inputs_async(
    function: Function[Any, Any, Any],
    inputs: AnyIterable,
    *,
    kwargs: Mapping[str, Any],
    order_outputs: bool,
    return_exceptions: bool,
) -> AsyncIterator[Any]:
    """The same for ``async for``."""
    target = _target_of_map(function, inputs)
    order = _order_of(function.name, order_outputs, return_exceptions)
    return _consume_async(target, inputs, _packer(function, kwargs), order)


def _target_of_map(function: Function[Any, Any, Any], inputs: object) -> Target:
    target = target_of(function)
    refuse_generator(function, "map")
    if getattr(target.stream, "on_detached_map", None) is None:
        return target.of_list() if isinstance(inputs, (list, tuple, ZippedLists)) else target
    from hostd.sdk.detached_map import detached_target

    return detached_target(function, target)


def _order_of(name: str, order_outputs: object, return_exceptions: object) -> _Order:
    return _Order(
        name,
        is_ordered=options.flag("order_outputs", order_outputs),
        returns_exceptions=options.flag("return_exceptions", return_exceptions),
    )


def _packer(function: Function[Any, Any, Any], kwargs: Mapping[str, Any]) -> Pack:
    fixed = dict(kwargs)
    return lambda args: pack_input(function, args, fixed)


def _consume(target: Target, inputs: Iterable[Any], pack: Pack, order: _Order) -> Iterator[Any]:
    pump_flag, flag = ThreadFlag(), ThreadFlag()
    call = MapCall(
        target, pump=pump_flag, consumer=flag, stops_at_failure=not order.returns_exceptions
    )
    target.stream.add(call.call_id, call)
    try:
        start_pump(call, pump_flag, inputs, pack)
        while True:
            flag.lower()
            items = call.take(order.held)
            if call.is_over(order.count, items):
                return
            if items:
                sync_volumes()
                yield from order.values(call, items)
            else:
                flag.wait()
    finally:
        call.close(is_done=order.count == call.total)


async def _consume_async(
    target: Target, inputs: AnyIterable, pack: Pack, order: _Order
) -> AsyncIterator[Any]:
    flag = LoopFlag()
    thread_flag, loop_flag = ThreadFlag(), LoopFlag()
    is_async = isinstance(inputs, AsyncIterable)
    call = MapCall(
        target,
        pump=loop_flag if is_async else thread_flag,
        consumer=flag,
        stops_at_failure=not order.returns_exceptions,
    )
    pump: AsyncPump | None = None
    target.stream.add(call.call_id, call)
    try:
        if isinstance(inputs, AsyncIterable):
            pump = AsyncPump(call, loop_flag, inputs, pack)
        else:
            start_pump(call, thread_flag, inputs, pack)
        while True:
            flag.lower()
            items = call.take(order.held)
            if call.is_over(order.count, items):
                return
            await (sync_volumes_async() if items else flag.wait())
            for value in order.values(call, items):
                yield value
    finally:
        call.close(is_done=order.count == call.total)
        if pump is not None:
            await pump.stop()
