"""Functions made of functions: other options, or the parameters of a class.

A variant is not registered anywhere. The reference by which its calls name it says what is
different (``hostd/functions/variants.py``), so it exists on the host from its first call on.
"""

from __future__ import annotations

import base64
import json
from typing import TYPE_CHECKING, NamedTuple, Optional

from hostd.sdk.attached import resolved
from hostd.sdk.calling import target_of
from hostd.sdk.function import Function
from hostd.sdk.logs import Logs
from hostd.sdk.twin import both

if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

    from hostd.sdk.calling import Target
    from hostd.sdk.client import Client


class FunctionStats(NamedTuple):
    """How a function does now."""

    backlog: int
    """Inputs that wait for a container."""
    num_total_runners: int
    num_running_inputs: int
    input_headroom: int
    """Inputs that would begin at once."""


class FunctionAutoscalerSettings(NamedTuple):
    """How many containers a function may have."""

    min_containers: int
    max_containers: Optional[int]
    scaledown_window: float
    buffer_containers: int


class FunctionAutoscalerManager:
    """``function.autoscaler``."""

    def __init__(self, function: Function[Any, Any, Any]) -> None:
        self._function = function
        self.update = function.update_autoscaler

    @both
    def settings(self) -> FunctionAutoscalerSettings:
        """What holds now."""
        function = self._function
        found = function.client.request("GET", f"/api/v1/functions/{function.object_id}")
        found["scaledown_window"] = found["scaledown_window_s"]
        return FunctionAutoscalerSettings(*map(found.get, FunctionAutoscalerSettings._fields))


class Variant(Function["Any", "Any", "Any"]):
    """A function with options of its own; containers and limits are its own, too."""

    def __init__(
        self,
        base: Function[Any, Any, Any],
        *,
        options: Mapping[str, object],
        parameters: Mapping[str, object],
    ) -> None:
        super().__init__(
            base.get_raw_f(),
            app=base.app,
            name=base.name,
            fields={**base.fields, **options},
            is_generator=False,
            is_serialized=base.is_serialized,
            includes_source=base.includes_source,
        )
        self.base = base
        self.options = dict(options)
        self.parameters = dict(parameters)
        self._text = ""

    @property
    def is_generator(self) -> bool:
        """As the function that it is a variant of; asked late, since that may be known by name."""
        assert self.base is not None
        return self.base.is_generator

    @is_generator.setter
    def is_generator(self, _: bool) -> None:
        """It is not for the variant to say."""

    def suffix(self, client: Client) -> str:
        """What its reference says beyond the function's."""
        if not self._text:
            difference = {
                "options": resolved(self.options, client),
                "parameters": self.parameters,
            }
            text = json.dumps(difference, sort_keys=True, separators=(",", ":"))
            self._text = "+" + base64.urlsafe_b64encode(text.encode()).decode().rstrip("=")
        return self._text


def client_of(target: Target) -> Client:
    """The client behind a target's stream."""
    client = target.stream.client
    assert client is not None, "the stream of an app has its client"
    return client


def varied(
    function: Function[Any, Any, Any],
    options: Mapping[str, object],
    parameters: Mapping[str, object],
) -> Variant:
    """The function with more options or parameters; those of a variant are kept."""
    if isinstance(function, Variant):
        assert function.base is not None
        return Variant(
            function.base,
            options={**function.options, **options},
            parameters={**function.parameters, **parameters},
        )
    return Variant(function, options=options, parameters=parameters)


def derived_target(function: Function[Any, Any, Any]) -> Target:
    """Where calls go of a variant, or of a method."""
    assert function.base is not None
    target = target_of(function.base)
    return target.extended(function.suffix(client_of(target)))


def update_autoscaler(function: Function[Any, Any, Any], fields: Mapping[str, object]) -> None:
    """Change a running function's limits."""
    target = target_of(function)
    path = f"/api/v1/functions/{target.function_id}/autoscaler"
    client_of(target).request("PATCH", path, dict(fields))


def current_stats(function: Function[Any, Any, Any]) -> FunctionStats:
    """How a running function does."""
    target = target_of(function)
    path = f"/api/v1/functions/{target.function_id}/stats"
    found = client_of(target).request("GET", path)
    return FunctionStats(*(found[name] for name in FunctionStats._fields))


def logs_of(function: Function[Any, Any, Any]) -> Logs:
    """The lines of a running function and of all that is made of it."""
    while function.base is not None:
        function = function.base
    target = target_of(function)
    return Logs(target.function_id, client_of(target))
