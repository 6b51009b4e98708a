"""Server: a class whose enter hooks start an HTTP server.

To the host it is a concurrent class with one ``@web_server`` method, which is added here.
"""

from __future__ import annotations

from hostd.errors import InvalidError
from hostd.sdk.arguments import checked_class, refusing
from hostd.sdk.cls import Cls, class_fields
from hostd.sdk.function import Function
from hostd.sdk.marks import INPUTS_MAX, Method, at_most, own_notes
from hostd.sdk.naming import class_name, is_from_prompt
from hostd.sdk.options import (
    TIMEOUT_S_MAX,
    check_name,
    flag,
    function_fields,
    ignore,
    number,
    refuse_unsupported,
    whole_number,
)
from hostd.sdk.service import methods_of, parameters_of
from hostd.sdk.twin import both
from hostd.sdk.web import web_server

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

    from hostd.sdk.app import App
    from hostd.sdk.client import Client
    from hostd.sdk.logs import Logs

METHOD = "_server"
OF_ENDPOINTS = ("label", "custom_domains", "rate_limit")
"""Keywords that are passed on to ``@web_server``."""
OF_CALLS = frozenset(("retries", "single_use_containers", "max_inputs"))
"""Keywords of ``@app.cls`` that a server does not have."""


@refusing("autoscaler", "from_id", "info", "metrics", "sessions", "stats")
@checked_class
class Server:
    """An HTTP server of an app; made by ``@app.server()``."""

    def __init__(self, service: Any, endpoint: Any) -> None:
        self._service: Function[Any, Any, Any] = service
        self._endpoint: Function[Any, Any, Any] = endpoint

    @staticmethod
    def from_name(
        app_name: str,
        name: str,
        *,
        environment_name: str | None = None,
        client: Client | None = None,
    ) -> Server:
        """A server of a deployed app; the host is asked when it is first used."""
        from hostd.sdk.deployed import DeployedFunction
        from hostd.sdk.deployed_cls import DeployedMethod

        known = DeployedFunction(
            app_name, name, version=None, environment=environment_name, client=client
        )
        return Server(known, DeployedMethod(known, known, METHOD))

    @both
    def get_url(self) -> str:
        """Where it answers, without a slash at the end."""
        return self._endpoint.get_web_url().rstrip("/")

    @both
    def update_autoscaler(
        self,
        *,
        min_containers: int | None = None,
        max_containers: int | None = None,
        buffer_containers: int | None = None,
        scaledown_window: int | None = None,
    ) -> None:
        """Change how many containers it has, until it is deployed again."""
        self._service.update_autoscaler(
            min_containers=min_containers,
            max_containers=max_containers,
            buffer_containers=buffer_containers,
            scaledown_window=scaledown_window,
        )

    @both
    def hydrate(self) -> Server:
        """Make sure now that it exists; the server itself."""
        self._service.hydrate()
        return self

    @property
    def name(self) -> str:
        """In its app."""
        return self._service.name

    @property
    def object_id(self) -> str:
        """Its id, while its app runs or is deployed."""
        return self._service.object_id

    @property
    def logs(self) -> Logs:
        """What its containers wrote."""
        return self._service.logs

    @property
    def app(self) -> App:
        """The app that it belongs to."""
        return self._service.app

    @property
    def _hostd_raw(self) -> Any:
        """The user's class; see ``Function._hostd_raw``."""
        return self._service._hostd_raw

    user_class = _hostd_raw

    def __repr__(self) -> str:
        return f"<hostd.Server {self._service.name} of app {self.app.name}>"


def server_decorator(app: App, given: Mapping[str, Any]) -> Callable[[type], Server]:
    """What ``@app.server`` returns for these keywords.

    Raises:
        InvalidError: one is unknown, or out of range.
    """
    options = given["options"]
    as_endpoint = web_server(
        given["port"],
        startup_timeout=given["startup_timeout"],
        health_path=given["health_path"],
        requires_proxy_auth=not flag("unauthenticated", given["unauthenticated"]),
        **{key: options[key] for key in OF_ENDPOINTS if key in options},
    )
    fields = _fields(app, given)
    name = None if given["name"] is None else check_name("server name", given["name"])
    is_serialized, includes = bool(options.get("serialized")), options.get("include_source")

    def decorate(raw: type) -> Server:
        def _server(self: object = None) -> None:
            """The enter hooks have started it."""

        own_name = class_name(raw, serialized=is_serialized)
        _check_class(raw)
        setattr(raw, METHOD, Method(as_endpoint(_server), is_generator=False))
        service: Function[Any, Any, Any] = Function(
            raw,
            app=app,
            name=name or own_name,
            image=options.get("image"),
            fields=class_fields(raw, fields),
            is_generator=False,
            is_serialized=is_serialized or is_from_prompt(raw),
            includes_source=app.includes_source if includes is None else includes,
        )
        endpoint = Cls(raw, service)().method(METHOD)
        app._register(service)
        return Server(service, endpoint)

    return decorate


def _fields(app: App, given: Mapping[str, Any]) -> dict[str, object]:
    options = given["options"]
    known = {*type(app).cls.__annotations__, *OF_ENDPOINTS, "compute_region"} - OF_CALLS
    if unknown := options.keys() - known:
        from hostd.sdk.modal_names.differences import unknown_keyword

        raise unknown_keyword("@app.server", min(unknown), sorted(known))
    refuse_unsupported("@app.server", {"h2_enabled": given["h2_enabled"]})
    for key in ("scaleup_window", "exit_grace_period"):
        number(key, given[key] or 0, 0, TIMEOUT_S_MAX)
        ignore("@app.server", **{key: given[key]})
    defaults = {
        "image": None,
        "region": options.get("compute_region"),
        "timeout": TIMEOUT_S_MAX,
        # Once for the hooks, once for the port: its error, which says what to do, comes first.
        "startup_timeout": min(2 * given["startup_timeout"], TIMEOUT_S_MAX),
    }
    most = whole_number("max_concurrency", given["max_concurrency"] or 0, 0, 1 << 31)
    most = at_most("max_concurrency", most or INPUTS_MAX)
    target = number("target_concurrency", given["target_concurrency"] or 0, 0, 1 << 31)
    target = min(at_most("target_concurrency", -int(-target // 1)) or most, most)
    fields = function_fields("@app.server", {**defaults, **options}, app)
    return {**fields, "inputs_max": most, "inputs_target": target}


def _check_class(raw: type) -> None:
    if others := {*methods_of(raw), *parameters_of(raw)} - {METHOD}:
        raise InvalidError(
            f"server {raw.__name__} has the method or parameter {min(others)}",
            hint="a server has enter and exit hooks only; @app.cls() with @web_server has more",
        )
    if own_notes(raw).keys() - {"nodes", "rdma"}:
        raise InvalidError(
            f"server {raw.__name__} has @concurrent", hint="@app.server(target_concurrency=...)"
        )
