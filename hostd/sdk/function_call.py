"""FunctionCall: a spawned call, from anywhere: its results, its end, its place among others.

Results are asked for with requests that the host answers when there is one. A host that restarts
meanwhile is waited for: the call goes on without this process.
"""

from __future__ import annotations

import enum
import json
import time

from hostd.errors import (
    ConnectionError,
    DaemonStoppedError,
    Error,
    InvalidError,
    OutputExpiredError,
    TimeoutError,
    from_problem,
)
from hostd.sdk.arguments import checked, checked_class
from hostd.sdk.context import current_input_id
from hostd.sdk.generic import Generic, R_co
from hostd.sdk.modal_names.timeouts import for_caller
from hostd.sdk.objects import Shareable
from hostd.sdk.options import whole_number
from hostd.sdk.twin import (
    also_awaited,
    both,
    both_iterate,
    both_static_waiting,
    both_waiting,
)
from hostd.sdk.volume_sync import sync_steps
from hostd.sdk.waiting import finish, pause, with_deadline

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from hostd.sdk.artifacts import Artifact
    from hostd.sdk.client import Client
    from hostd.sdk.logs import Logs
    from hostd.sdk.waiting import Steps, Stream

    Item = tuple[int, int, str, list[memoryview]]
    """Place of the call in the request, input, status, fields."""

WAIT_S = 50.0
"""Of one request; the host allows 55."""
AWAY_S = 120.0
"""How long a host that was there before may be away."""
INPUTS_MAX = 1 << 31
"""No call has as many."""
GATHER_MAX = 500
"""Calls that one request asks for."""


class InputStatus(enum.IntEnum):
    """How far a call of a call graph is."""

    PENDING = 0
    SUCCESS = 1
    FAILURE = 2
    TERMINATED = 3
    TIMEOUT = 4
    INIT_FAILURE = 5


class InputInfo(dict[str, "Any"]):
    """A call of a call graph: the API's record, with Modal's names as attributes."""

    def __init__(self, record: dict[str, Any]) -> None:
        self.children = [InputInfo(each) for each in record["children"]]
        super().__init__(record, children=self.children)
        self.input_id = self.function_call_id = record["id"]
        self.task_id = self.module_name = ""
        self.function_name = record["function"]
        self.status = InputStatus(
            ("open", "succeeded", "failed", "cancelled").index(record["state"])
        )


@checked_class
class FunctionCall(Shareable, Generic[R_co]):
    """A call that runs to its end, and whose results stay in the lab."""

    def __init__(self, object_id: str, *, client: Client | None = None) -> None:
        self.object_id = object_id
        """Give it to ``FunctionCall.from_id`` in any process."""
        self._client = client

    def _shared_thing(self) -> tuple[Client, str]:
        return self.client, self.object_id

    @property
    def client(self) -> Client:
        """Of the host that it runs on."""
        if self._client is None:
            from hostd.sdk.shared import shared_client

            self._client = shared_client()
        return self._client

    @property
    def logs(self) -> Logs:
        """What its code wrote, in all containers that worked on it."""
        from hostd.sdk.logs import Logs

        return Logs(self.object_id, self.client)

    @both
    def hydrate(self) -> FunctionCall[R_co]:
        """Ask the host now whether the call exists; NotFoundError."""
        self.num_inputs()
        return self

    @both
    def get_dashboard_url(self) -> str:
        """Its page in the web UI."""
        from hostd.sdk.dashboard import page_url

        return page_url(self.client, f"/calls/{self.object_id}")

    @also_awaited
    @classmethod
    @checked
    def from_id(cls, function_call_id: str, client: Client | None = None) -> FunctionCall[Any]:
        """The call with this id; asks nothing yet."""
        return cls(function_call_id, client=client)

    @both_waiting
    def get(self, timeout: float | None = None, *, index: int = 0) -> Steps[R_co]:
        """The result of one input.

        Args:
            timeout: seconds to wait; 0 asks only, None waits for ever.
            index: which input, for calls of ``spawn_map``.

        Raises:
            TimeoutError: it is not there yet.
            FunctionTimeoutError: it ran too long. With ``timeout``, no TimeoutError of Python's.
            OutputExpiredError: it was, and has been deleted since.
            Exception: what the function raised.
        """
        whole_number("index", index, 0, INPUTS_MAX)
        wanted = {"call": self.object_id, "first": index, "end": index + 1}
        call, items = yield from ask_for_results(self.client, [wanted], timeout)
        if items:
            return _value(items[0], is_polled=timeout is not None)  # type: ignore[no-any-return]  # a pickled R_co
        raise _why_nothing(call[0], index, is_polled=timeout is not None)

    @both_iterate
    def iter(self, start: int = 0, end: int | None = None) -> Stream[R_co]:
        """Results in the order of the inputs, as they come; raises the first failure."""
        position = whole_number("start", start, 0, INPUTS_MAX)
        waiting: dict[int, Item] = {}
        while end is None or position < end:
            if position in waiting:
                yield _value_in_map(self.object_id, waiting.pop(position))
                position += 1
                continue
            # With later ones here already, only the next one is worth a wait.
            until = position + 1 if waiting else end
            wanted = {"call": self.object_id, "first": position, "end": until}
            calls, items = yield from ask_for_results(self.client, [wanted], None)
            waiting.update({item[1]: item for item in items})
            call = calls[0]
            if not items:
                if call["is_last"] and position >= call["inputs"] and not call["is_expired"]:
                    return
                raise _why_nothing(call, position)

    @both
    def num_inputs(self) -> int:
        """How many inputs it has."""
        calls, _ = finish(
            ask_for_results(self.client, [{"call": self.object_id, "first": 0, "end": 0}], 0)
        )
        return int(calls[0]["inputs"])

    @both
    def cancel(self, terminate_containers: bool = False) -> None:
        """End it: waiting inputs are dropped, running ones interrupted.

        Args:
            terminate_containers: end the containers that work on it, too.
        """
        containers = []
        if terminate_containers:
            listed = self.client.request("GET", "/api/v1/containers")["items"]
            containers = [each["id"] for each in listed if each["call_id"] == self.object_id]
        self.client.request("POST", f"/api/v1/calls/{self.object_id}/cancel")
        for container in containers:
            self.client.request("POST", f"/api/v1/containers/{container}/stop")

    @both
    def get_call_graph(self) -> list[InputInfo]:
        """This call and those that its code made, each with its ``children``."""
        graph = self.client.request("GET", f"/api/v1/calls/{self.object_id}/graph")
        return [InputInfo(graph)]

    @both
    def artifacts(self) -> list[Artifact]:
        """The files that its answered inputs wrote to ``$HOSTD_OUTPUT``."""
        from hostd.sdk.artifacts import Artifact

        found = self.client.request("GET", f"/api/v1/calls/{self.object_id}/artifacts")["items"]
        return [
            Artifact(self.client, self.object_id, each["path"], each["size_bytes"])
            for each in found
        ]

    @both_static_waiting
    def gather(*function_calls: FunctionCall[Any]) -> Steps[list[Any]]:
        """The results of all these calls, in their order; raises the first failure that comes."""
        found: dict[int, Any] = {}
        left = list(range(len(function_calls)))
        while left:
            asked = left[:GATHER_MAX]
            wanted = [
                {"call": function_calls[place].object_id, "first": 0, "end": 1} for place in asked
            ]
            calls, items = yield from ask_for_results(
                function_calls[asked[0]].client, wanted, None, least=len(asked)
            )
            for item in items:
                found[asked[item[0]]] = _value(item)
            for place, call in zip(asked, calls):
                if place not in found and (call["has_ended"] or call["is_expired"]):
                    raise _why_nothing(call, 0)
            left = [place for place in left if place not in found]
        return [found[place] for place in range(len(function_calls))]

    def __repr__(self) -> str:
        return f"<hostd.FunctionCall {self.object_id}>"


def ask_for_results(
    client: Client, wanted: list[dict[str, Any]], timeout: float | None, *, least: int = 1
) -> Steps[tuple[list[dict[str, Any]], list[Item]]]:
    """How far these calls are, and the results that are wanted, once there is one."""
    deadline = None if timeout is None else time.monotonic() + timeout
    away_since: float | None = None
    parent = current_input_id() or ""
    while True:
        left = WAIT_S if deadline is None else max(min(WAIT_S, deadline - time.monotonic()), 0)
        body = {"wanted": wanted, "wait_s": left, "least": least, "parent": parent}
        try:
            steps = client.request_steps("POST", "/api/v1/results", body, timeout=left + 30)
            data = yield from with_deadline(deadline, steps)
        except (ConnectionError, DaemonStoppedError) as error:
            # The call goes on when the host is back.
            from hostd.sdk.asking import lacks_leader
            from hostd.sdk.interrupting import is_final

            now = time.monotonic()
            away_since = now if lacks_leader(error) else away_since or now
            is_late = deadline is not None and now > deadline
            if now - away_since > AWAY_S or is_late or is_final(error):
                raise
            yield from pause(1.0 if lacks_leader(error) else 0.1)
            continue
        away_since = None
        calls, items = _parse(data)
        if items:
            yield from sync_steps()
        is_over = any(call["has_ended"] or call["is_expired"] for call in calls)
        if items or is_over or (deadline is not None and time.monotonic() >= deadline):
            return calls, items


def progress_of(
    client: Client, wanted: list[dict[str, Any]], timeout_s: float
) -> list[dict[str, Any]]:
    """Ask once how far these calls are, and do not wait for a host that is away."""
    body = {"wanted": wanted, "wait_s": 0}
    steps = client.request_steps("POST", "/api/v1/results", body, timeout=timeout_s)
    return _parse(finish(steps))[0]


def _parse(data: bytes) -> tuple[list[dict[str, Any]], list[Item]]:
    at = 4 + int.from_bytes(data[:4], "big")
    header = json.loads(data[4:at])
    view, items = memoryview(data), []
    for place, position, status, sizes in header["items"]:
        fields = []
        for size in sizes:
            fields.append(view[at : at + size])
            at += size
        items.append((place, position, status, fields))
    return header["calls"], items


def _value(item: Item, *, is_polled: bool = False) -> Any:
    from hostd.sdk.calling import failure_of
    from hostd.sdk.payload import unpack

    _, _, status, fields = item
    if status == "ok":
        return unpack(fields[0])
    raise failure_of(status, fields, is_polled=is_polled)


def _value_in_map(call_id: str, item: Item) -> Any:
    from hostd.sdk.calling import failure_of
    from hostd.sdk.failed_input import name_input

    _, position, status, fields = item
    if status == "ok":
        return _value(item)
    raise name_input(failure_of(status, fields), position, f"call {call_id}")


def _why_nothing(call: dict[str, Any], index: int, *, is_polled: bool = False) -> Error:
    if call["is_expired"]:
        text = f"results of call {call['id']} are gone: they were purged, or have expired"
        return for_caller(OutputExpiredError(text), is_polled=is_polled)
    if call["problem"]:
        return for_caller(from_problem(call["problem"]), is_polled=is_polled)
    if call["is_last"] and index >= call["inputs"]:
        return InvalidError(f"call {call['id']} has {call['inputs']} inputs, none at {index}")
    return TimeoutError(f"call {call['id']} has no result of input {index} yet")
