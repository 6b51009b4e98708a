"""Functions of deployed apps, found by name."""

from __future__ import annotations

import threading
import time
from typing import TYPE_CHECKING
from urllib.parse import quote

from hostd.errors import InvalidError, NotFoundError
from hostd.sdk.app import App
from hostd.sdk.asking import ask
from hostd.sdk.calling import Target
from hostd.sdk.context import current_input_id, environment_of, is_local
from hostd.sdk.function import Function
from hostd.sdk.options import check_name, check_owned_name, whole_number
from hostd.sdk.shared import shared_client, shared_stream

if TYPE_CHECKING:
    from typing import Any, NoReturn

    from hostd.sdk.client import Client

FRESH_S = 30.0
"""Ids stay when an app is deployed again, but not when it was stopped in between."""


def find_deployment(
    client: Client, environment: str, app_name: str, version: int | None = None
) -> dict[str, Any]:
    """What the host says of a deployed app, or of an earlier version, which runs from then on.

    Raises:
        NotFoundError: there is none of this name in this environment.
    """
    path = f"/api/v1/deployments/{quote(environment, safe='')}/{quote(app_name, safe='')}"
    if version is not None:
        path += f"?version={version}"
    found: dict[str, Any] = ask(client, "GET", path)
    return found


class DeployedFunction(Function["Any", "Any", "Any"]):
    """A function that is known by its name alone."""

    def __init__(
        self,
        app_name: str,
        name: str,
        *,
        version: int | None = None,
        environment: str | None = None,
        client: Client | None = None,
    ) -> None:
        if version is not None:
            whole_number("version", version, 1, 1 << 53)
        self._app_ref = check_owned_name("app name", app_name)
        self._version = version
        self._environment = environment
        self._client = client
        self._lock = threading.Lock()
        self._info: dict[str, Any] = {}
        self._found_at = 0.0
        super().__init__(
            self._refuse,
            app=App(app_name.rpartition("/")[2]),
            name=check_name("function name", name),
            is_generator=False,
        )

    def _refuse(self, *_: Any, **__: Any) -> NoReturn:
        raise InvalidError(
            f"function {self.name} was found by name: its code is not here",
            hint=f"{self.name}.remote(...) runs it in a container",
        )

    def info(self) -> dict[str, Any]:
        """What the host says of it; asked again when that is old."""
        with self._lock:
            if self._info and time.monotonic() - self._found_at < FRESH_S:
                return self._info
            environment = environment_of(self._environment)
            app_name = self._app_ref
            client = self._client or shared_client()
            deployment = find_deployment(client, environment, app_name, self._version)
            functions = {each["name"]: each for each in deployment["app"]["functions"]}
            if self.name not in functions:
                raise NotFoundError(
                    f"app {app_name} in environment {environment} has no function {self.name}",
                    hint=f"it has {', '.join(sorted(functions)) or 'none'}",
                )
            found: dict[str, Any] = functions[self.name]
            self._info, self._found_at = found, time.monotonic()
            return found

    @property
    def target(self) -> Target:
        """Where its calls go."""
        function_id = str(self.info()["id"])
        if is_local():
            return Target(shared_stream(self._client), function_id)
        from hostd.sdk.nested import connection

        return Target(connection().stream, function_id, parent=current_input_id() or "")

    @target.setter
    def target(self, _: Target | None) -> None:
        """It is found by name, whatever an app's run says."""

    @property
    def is_generator(self) -> bool:
        """Whether it streams values."""
        return bool(self.info()["is_generator"])

    @is_generator.setter
    def is_generator(self, _: bool) -> None:
        """The host knows better."""
