"""App: a named group of functions that run together."""

from __future__ import annotations

import os
import sys

from hostd.errors import InvalidError
from hostd.sdk.arguments import checked, refusing, with_modal_keywords
from hostd.sdk.attached import attached_fields
from hostd.sdk.context import is_interactive, is_local
from hostd.sdk.entry_module import container_name
from hostd.sdk.function import Function
from hostd.sdk.marks import (
    Method,
    check_plain,
    check_sharing,
    parameter,
    refuse_bare,
    with_notes,
    with_web_concurrency,
)
from hostd.sdk.naming import as_name, class_name, function_name, is_from_prompt
from hostd.sdk.objects import Shareable
from hostd.sdk.options import check_image, check_name, flag, function_fields, refuse_unsupported
from hostd.sdk.twin import also_in_loops, both, both_static, both_waiting

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import (
        AsyncGenerator,
        AsyncIterator,
        Callable,
        Coroutine,
        Generator,
        Iterator,
        Mapping,
        Sequence,
    )
    from typing import Any, Literal, Protocol, TypeVar, overload

    from typing_extensions import ParamSpec, dataclass_transform

    from hostd.sdk.client import Client
    from hostd.sdk.entrypoint import LocalEntrypoint
    from hostd.sdk.image import Image
    from hostd.sdk.logs import Logs
    from hostd.sdk.options import Request
    from hostd.sdk.output import Observer
    from hostd.sdk.retries import Retries
    from hostd.sdk.schedules import Cron, Period
    from hostd.sdk.server import Server
    from hostd.sdk.session import AppRun, Session
    from hostd.sdk.waiting import Steps

    P = ParamSpec("P")
    R = TypeVar("R")
    L = TypeVar("L")
    Y = TypeVar("Y")

    class FunctionDecorator(Protocol):
        """What ``@app.function()`` returns: the kind of function decides what ``remote`` gives."""

        @overload
        def __call__(self, raw: Method[P, R, L], /) -> Function[P, R, L]: ...
        @overload
        def __call__(
            self, raw: Callable[P, Coroutine[Any, Any, R]], /
        ) -> Function[P, R, Coroutine[Any, Any, R]]: ...
        @overload
        def __call__(
            self, raw: Callable[P, AsyncGenerator[Y, Any]], /
        ) -> Function[P, Generator[Y, None, None], AsyncGenerator[Y, Any]]: ...
        @overload
        def __call__(
            self, raw: Callable[P, AsyncIterator[Y]], /
        ) -> Function[P, Iterator[Y], AsyncIterator[Y]]: ...
        @overload
        def __call__(self, raw: Callable[P, R], /) -> Function[P, R, R]: ...

    T = TypeVar("T")

    class ClassDecorator(Protocol):
        """What ``@app.cls()`` returns: type checkers go on seeing the user's class."""

        def __call__(self, raw: T, /) -> T:
            """Register it."""
            ...

else:

    def dataclass_transform(**_: object) -> object:
        """Checkers take constructors from parameters; mypy with ``hostd/mypy.py``."""
        return lambda decorated: decorated


TAG_LENGTH_MAX = 256
TAGS_MAX = 64


def _checked_tags(tags: Mapping[str, str]) -> dict[str, str]:
    if len(tags) > TAGS_MAX or any(len(value) > TAG_LENGTH_MAX for value in tags.values()):
        raise InvalidError(
            f"tags are {tags!r:.80}, expected at most {TAGS_MAX} of {TAG_LENGTH_MAX} characters"
        )
    return {check_name("tag", name): value for name, value in tags.items()}


@refusing("info", "sandboxes", "stats")
class App(Shareable):
    """A group of functions, with an image that those without their own get.

    Its ``function`` decorators register functions; ``with app.run():`` or ``hostctl run`` makes
    them callable. A name is optional for an app that lives only while it runs.
    """

    @checked
    def __init__(
        self,
        name: str | None = None,
        *,
        tags: Mapping[str, str] | None = None,
        image: Image | None = None,
        secrets: Sequence[object] = (),
        volumes: Mapping[Any, object] | None = None,
        include_source: bool = True,
    ) -> None:
        self.name = None if name is None else check_name("app name", name)
        self.image = check_image("App", image)
        attached_fields("App", secrets, volumes or {})
        self.tags = _checked_tags(tags or {})
        self.includes_source = flag("include_source", include_source)
        self.secrets = tuple(secrets)
        """Of all its functions, before their own."""
        self.volumes = dict(volumes or {})
        self.registered_functions: dict[str, Function[Any, Any, Any]] = {}
        self.registered_entrypoints: dict[str, LocalEntrypoint[Any, Any]] = {}
        self.session: Session | None = None
        """Set while the app runs."""
        self.deployment: dict[str, Any] | None = None
        """What the host said when the app was deployed or looked up."""
        self.client: Client | None = None
        """By which that was done; None: the usual one."""

    @property
    def app_id(self) -> str | None:
        """The id of the running or deployed app; None when it is neither."""
        if self.session is not None:
            return self.session.app_id
        if getattr(sys.modules.get("hostd.runner.context"), "app", None) is self:
            return os.environ.get("HOSTD_APP_ID")
        return str(self.deployment["app"]["id"]) if self.deployment is not None else None

    @property
    def logs(self) -> Logs:
        """What its containers wrote, while it runs or is deployed."""
        from hostd.sdk.logs import Logs

        if self.app_id is None:
            raise InvalidError(
                f"app {self.description} neither runs nor was deployed here",
                hint="hostd.App.lookup(name).logs reads those of a deployed app",
            )
        return Logs(self.app_id, self.client if self.session is None else self.session.client)

    @property
    def description(self) -> str:
        """Its name, or the name of the script that it comes from."""
        return self.name or as_name(container_name("__main__") or "app")

    @property
    def registered_classes(self) -> dict[str, Any]:
        """What ``@app.cls()`` has made, by name."""
        from hostd.sdk.cls import Cls

        services: dict[str, Any] = self.registered_functions
        return {
            name: Cls(each.get_raw_f(), each)
            for name, each in services.items()
            if "is_class" in each.fields
        }

    @property
    def registered_web_endpoints(self) -> list[str]:
        """The names of its functions and methods that answer HTTP requests."""
        found = []
        for name, each in self.registered_functions.items():
            methods: Any = each.fields.get("methods", ())
            found += [name] if "web" in each.fields else []
            found += [f"{name}.{method['name']}" for method in methods if method["web"]]
        return found

    @with_modal_keywords
    def function(  # noqa: PLR0913 - Modal's keywords
        self,
        _missing_parentheses: object = None,
        *,
        image: Image | None = None,
        schedule: Cron | Period | None = None,
        env: Mapping[str, str | None] | None = None,
        secrets: Sequence[object] = (),
        gpu: str | Sequence[str] | None = None,
        gpu_memory: int | str | None = None,
        serialized: bool = False,
        network_file_systems: Mapping[str, object] | None = None,
        volumes: Mapping[str, object] | None = None,
        cpu: Request = None,
        memory: Request = None,
        ephemeral_disk: int | None = None,
        hosts: Sequence[str] | None = None,
        labels: Mapping[str, str] | None = None,
        min_containers: int | None = None,
        max_containers: int | None = None,
        buffer_containers: int | None = None,
        scaledown_window: int | None = None,
        proxy: object = None,
        retries: int | Retries | None = None,
        callback_url: str | None = None,
        timeout: float | None = 300,
        startup_timeout: float | None = None,
        name: str | None = None,
        is_generator: bool | None = None,
        cloud: str | None = None,
        region: str | Sequence[str] | None = None,
        routing_region: str | None = None,
        nonpreemptible: bool = False,
        enable_memory_snapshot: bool = False,
        block_network: bool = False,
        restrict_modal_access: bool = False,
        allow_submit: bool = False,
        single_use_containers: bool = False,
        i6pn: bool | None = None,
        include_source: bool | None = None,
        experimental_options: Mapping[str, object] | None = None,
        max_inputs: int | None = None,
    ) -> FunctionDecorator:
        """Register a function; see docs/reference/sdk.md for every keyword.

        Raises:
            InvalidError: no parentheses, or a value that is out of range or not supported yet.
        """
        given = dict(locals())
        refuse_bare("app.function", _missing_parentheses)
        fields = function_fields("@app.function", given, self)
        includes = self.includes_source if include_source is None else include_source

        def decorate(raw: Any) -> Any:
            if isinstance(raw, Function):
                raise InvalidError(f"function {raw.name} is decorated with @app.function() twice")
            plain = raw.raw if isinstance(raw, Method) else raw
            made: Function[Any, Any, Any] = Function(
                plain,
                app=self,
                name=function_name(plain, name, serialized=serialized),
                image=image,
                fields=with_web_concurrency(with_notes(fields, plain, getattr(raw, "fields", {}))),
                is_generator=is_generator,
                is_serialized=serialized or is_from_prompt(plain),
                includes_source=includes,
            )
            check_sharing(made.name, made.fields, streams=made.is_generator)
            self._register(made)
            return made

        return decorate

    @dataclass_transform(kw_only_default=True, field_specifiers=(parameter,))
    @with_modal_keywords
    def cls(  # noqa: PLR0913 - Modal's keywords
        self,
        _missing_parentheses: object = None,
        *,
        image: Image | None = None,
        env: Mapping[str, str | None] | None = None,
        secrets: Sequence[object] = (),
        gpu: str | Sequence[str] | None = None,
        gpu_memory: int | str | None = None,
        serialized: bool = False,
        network_file_systems: Mapping[str, object] | None = None,
        volumes: Mapping[str, object] | None = None,
        cpu: Request = None,
        memory: Request = None,
        ephemeral_disk: int | None = None,
        hosts: Sequence[str] | None = None,
        labels: Mapping[str, str] | None = None,
        min_containers: int | None = None,
        max_containers: int | None = None,
        buffer_containers: int | None = None,
        scaledown_window: int | None = None,
        proxy: object = None,
        retries: int | Retries | None = None,
        callback_url: str | None = None,
        timeout: float | None = 300,
        startup_timeout: float | None = None,
        cloud: str | None = None,
        region: str | Sequence[str] | None = None,
        routing_region: str | None = None,
        nonpreemptible: bool = False,
        enable_memory_snapshot: bool = False,
        block_network: bool = False,
        restrict_modal_access: bool = False,
        allow_submit: bool = False,
        single_use_containers: bool = False,
        i6pn: bool | None = None,
        include_source: bool | None = None,
        experimental_options: Mapping[str, object] | None = None,
        max_inputs: int | None = None,
    ) -> ClassDecorator:
        """Register a class whose methods run in containers; docs/reference/sdk.md has the rest.

        A container makes one object, runs its ``@enter()`` methods, then calls of its
        ``@method()``s, and at its end the ``@exit()`` methods.

        Raises:
            InvalidError: no parentheses, or a value that is out of range or not supported yet.
        """
        given = dict(locals())
        refuse_bare("app.cls", _missing_parentheses)
        fields = function_fields("@app.cls", given, self)
        includes = self.includes_source if include_source is None else include_source

        def decorate(raw: Any) -> Any:
            from hostd.sdk.cls import Cls, class_fields

            name = class_name(raw, serialized=serialized)
            service: Function[Any, Any, Any] = Function(
                raw,
                app=self,
                name=name,
                image=image,
                fields=class_fields(raw, fields),
                is_generator=False,
                is_serialized=serialized or is_from_prompt(raw),
                includes_source=includes,
            )
            self._register(service)
            return Cls(raw, service)

        return decorate

    def server(  # noqa: PLR0913 - Modal's keywords
        self,
        _missing_parentheses: object = None,
        *,
        name: str | None = None,
        port: int = 8000,
        startup_timeout: float = 30,
        health_path: str | None = None,
        target_concurrency: float | None = None,
        max_concurrency: int | None = None,
        unauthenticated: bool = False,
        scaleup_window: int | None = None,
        exit_grace_period: int = 0,
        h2_enabled: bool = False,
        **options: Any,
    ) -> Callable[[type], Server]:
        """Register a class whose enter hooks start an HTTP server; ``options`` as of ``cls``."""
        given = dict(locals())
        refuse_bare("app.server", _missing_parentheses)
        from hostd.sdk.server import server_decorator

        return server_decorator(self, given)

    @checked
    def local_entrypoint(
        self, _missing_parentheses: object = None, *, name: str | None = None
    ) -> Callable[[Callable[P, R]], LocalEntrypoint[P, R]]:
        """Register a function that ``hostctl run`` calls here, while the app runs."""
        refuse_bare("app.local_entrypoint", _missing_parentheses)

        def decorate(raw: Callable[P, R]) -> LocalEntrypoint[P, R]:
            from hostd.sdk.entrypoint import LocalEntrypoint

            check_plain("app.local_entrypoint", raw)
            entry_name = name if name is not None else raw.__qualname__
            if entry_name in self.registered_entrypoints and not is_interactive():
                raise InvalidError(f"local entrypoint {entry_name} is defined twice")
            entry = LocalEntrypoint(raw, app=self, name=entry_name)
            self.registered_entrypoints[entry_name] = entry
            return entry

        return decorate

    @also_in_loops
    @checked
    def run(
        self,
        *,
        name: str | None = None,
        client: Client | None = None,
        detach: bool = False,
        interactive: bool = False,
        environment_name: str | None = None,
        observer: Observer | None = None,
    ) -> AppRun:
        """Run the app for the length of a ``with`` block, or of an ``async with`` block.

        Images are built, code is uploaded, and the functions can be called until the block ends.
        """
        refuse_unsupported("app.run", {"interactive": interactive})
        if not is_local():
            raise InvalidError(
                "app.run was called in a container",
                hint='put it below `if __name__ == "__main__":` or in a local entrypoint',
            )
        from hostd.sdk.session import AppRun

        wanted = self.description if name is None else check_name("app name", name)
        return AppRun(
            self,
            name=wanted,
            client=client,
            observer=observer,
            is_detached=detach,
            environment=environment_name,
        )

    @both_waiting
    def deploy(
        self,
        *,
        name: str | None = None,
        environment_name: str | None = None,
        tag: str = "",
        client: Client | None = None,
        strategy: Literal["rolling", "recreate"] = "rolling",
        wait: float | None = None,
        observer: Observer | None = None,
    ) -> Steps[App]:
        """Publish the app: its functions stay callable by name until it is stopped.

        Changed scheduled functions and endpoints are started first, and nothing is published if one
        fails. ``wait`` limits the seconds for that test, and 0 leaves it out. A version that runs
        already is not published again. With ``rolling``, calls that have begun end in the old
        version; with ``recreate`` they are interrupted and begin again in the new one.
        """
        if strategy not in ("rolling", "recreate"):
            raise InvalidError(f"strategy is {strategy!r:.80}, expected rolling or recreate")
        if len(tag) > TAG_LENGTH_MAX:
            raise InvalidError(f"tag has {len(tag)} characters, at most {TAG_LENGTH_MAX} go")
        from hostd.sdk.deploying import deploy

        self.deployment = yield from deploy(
            self,
            name=name,
            environment=environment_name,
            tag=tag,
            client=client,
            strategy=strategy,
            wait_s=wait,
            observer=observer,
        )
        self.client = client
        for each in self.deployment["app"]["functions"]:
            self.registered_functions[each["name"]].deployed_as = (client, each["id"])
        return self

    @both_static
    @staticmethod
    def lookup(
        name: str,
        *,
        client: Client | None = None,
        environment_name: str | None = None,
        create_if_missing: bool = False,
    ) -> App:
        """The deployed app of this name; with ``create_if_missing`` an empty one is deployed."""
        from hostd.sdk.deploying import look_up

        return look_up(name, client, environment_name, create_if_missing=create_if_missing)

    @both
    def set_tags(self, tags: Mapping[str, str], *, client: Client | None = None) -> None:
        """Replace all tags of the running or deployed app."""
        from hostd.sdk.deploying import ask_about

        self.tags = ask_about(self, client, "PUT", "/tags", {"tags": _checked_tags(tags)})["tags"]

    @both
    def get_tags(self, *, client: Client | None = None) -> dict[str, str]:
        """The tags that the running or deployed app has now."""
        from hostd.sdk.deploying import ask_about

        return dict(ask_about(self, client, "GET", "")["tags"])

    @both
    def stop(self, *, client: Client | None = None) -> None:
        """Stop the running or deployed app."""
        from hostd.sdk.deploying import ask_about

        ask_about(self, client, "POST", "/stop", {})

    def _shared_thing(self) -> tuple[Client, str]:
        from hostd.sdk.deploying import ask_about
        from hostd.sdk.shared import shared_client

        client = (self.session.client if self.session else self.client) or shared_client()
        return client, ask_about(self, client, "GET", "")["id"]

    @both
    def get_dashboard_url(self) -> str:
        """The page of the running or deployed app in the web UI."""
        from hostd.sdk.dashboard import page_url
        from hostd.sdk.deploying import ask_about

        client = self.client if self.session is None else self.session.client
        return page_url(client, f"/apps/{ask_about(self, client, 'GET', '')['id']}")

    @checked
    def include(self, /, other_app: App, inherit_tags: bool = True) -> App:
        """Add the functions of another app, so that an app may be written in several files.

        Where both have a function or a tag of one name, this app's stays.
        """
        if not isinstance(other_app, App):
            raise InvalidError(f"app.include was given {other_app!r:.80}, expected a hostd.App")
        if inherit_tags:
            self.tags = _checked_tags({**other_app.tags, **self.tags})
        for key, function in other_app.registered_functions.items():
            known = self.registered_functions.setdefault(key, function)
            if known is not function and is_local():
                import warnings

                warnings.warn(
                    f"function {key} of app {other_app.description} is left out:"
                    f" app {self.description} has one of that name",
                    stacklevel=2,
                )
        return self

    def _register(self, made: Function[Any, Any, Any]) -> None:
        old = self.registered_functions.get(made.name)
        if old is not None and not is_interactive() and is_local():
            import warnings

            warnings.warn(
                f"function {made.name} of {old.__module__} is replaced by {made.__module__}."
                f"{made.__qualname__}: two functions of an app have one name",
                stacklevel=3,
            )
        self.registered_functions[made.name] = made

    def __reduce__(self) -> tuple[Any, ...]:
        return App, (self.name,)

    def __repr__(self) -> str:
        return f"<hostd.App {self.description}>"
