"""Finds the deployed apps that serve models.

A served model is a deployed web function whose variables name it, as
``hostctl model serve`` makes one.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

import msgspec

from hostd.control.apps.deployments import Deployments
from hostd.control.apps.model_weights import NAME, served_version
from hostd.functions import Scheduler
from hostd.functions.endpoints import Endpoint
from hostd.model.served_models import ServedModelInfo, base_path

SOURCE, ENGINE = "HOSTD_MODEL_SOURCE", "HOSTD_MODEL_ENGINE"
ADAPTERS = "HOSTD_MODEL_ADAPTERS"


def model_of(endpoint: Endpoint) -> str:
    """Return the name of the model that an endpoint serves; empty if it serves none."""
    return endpoint.pool.function.spec.env.get(NAME, "")


def adapters_of(endpoint: Endpoint) -> dict[str, str]:
    """Return each name by which requests ask for an adapter, with the engine's name for it."""
    text = endpoint.pool.function.spec.env.get(ADAPTERS, "{}")
    try:
        return msgspec.json.decode(text, type=dict[str, str])
    except msgspec.DecodeError:  # Any app can set the variable, and must not break the others.
        return {}


@dataclass(frozen=True)
class ServedModels:
    """The models of the leader's apps. Looking at them starts no container."""

    dispatcher: Scheduler
    deployments: Deployments

    def all(self) -> dict[tuple[str, str], Endpoint]:
        """Return the endpoint for each environment and model, without the names of adapters."""
        return {key: each for key, each in self.by_name().items() if key[1] == model_of(each)}

    def by_name(self) -> dict[tuple[str, str], Endpoint]:
        """Return the endpoint for each environment and each name that a request may give.

        Of two apps with one name the older has it, so that nobody can take over the requests.
        """
        running = self.deployments.running_versions
        serving = [
            each
            for each in self.dispatcher.endpoints.all()
            if model_of(each) and each.pool.function.app_id in running
        ]
        serving.sort(key=lambda each: each.pool.function.app_id, reverse=True)  # Ids sort by time.
        return {
            (each.pool.function.environment, name): each
            for each in serving
            for name in (model_of(each), *adapters_of(each))
        }

    def info(self, endpoint: Endpoint, *, origin: str, hint: str = "") -> ServedModelInfo:
        """Describe a model; ``origin`` is the address of the web port as the reader reaches it."""
        function = endpoint.pool.function
        app = self.dispatcher.app(function.app_id)
        counts = next(each for each in app.functions if each.id == function.id)
        state: Literal["asleep", "starting", "ready", "busy"] = "asleep"
        if counts.inputs_running:
            state = "busy"
        elif counts.inputs_queued:
            state = "starting"
        elif counts.containers:
            state = "ready"
        return ServedModelInfo(
            id=model_of(endpoint),
            adapters=[each for each in adapters_of(endpoint) if each != model_of(endpoint)],
            environment=function.environment,
            url=origin and origin + base_path(function.environment),
            hint=hint,
            source=function.spec.env.get(SOURCE, ""),
            engine=function.spec.env.get(ENGINE, ""),
            volume_version=served_version(function.spec),
            app_id=app.id,
            owner=app.owner,
            state=state,
            containers=counts.containers,
            requests_queued=counts.inputs_queued,
            requests_running=counts.inputs_running,
            created_at_us=app.created_at_us,
        )
