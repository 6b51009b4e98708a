"""Cls: a class whose objects live in containers.

``@app.cls()`` makes one of a user's class. Calling it gives an ``Obj``: the parameters of an object
that containers make when its methods are called. All methods of an object share containers, and
each set of parameters has its own.
"""

from __future__ import annotations

import threading

from hostd.errors import InvalidError
from hostd.sdk.arguments import checked
from hostd.sdk.function import Function
from hostd.sdk.marks import Method, check_sharing, own_notes, with_notes, with_web_concurrency
from hostd.sdk.service import (
    Service,
    encoded,
    has_constructor,
    make,
    methods_of,
    parameters_of,
    streams,
)
from hostd.sdk.twin import both

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, NoReturn

    from hostd.sdk.client import Client

OF_SERVICE = ("client", "get_dashboard_url", "hydrate", "object_id")
"""What a class has as a function has it, unless the user's class has that name."""


class Cls:
    """A class of an app; made by ``@app.cls()``. Type checkers see the user's own class."""

    def __init__(self, user_class: type, service: Function[Any, Any, Any]) -> None:
        self.user_class = user_class
        self.service = service
        """What the host knows: a function that is a class. Methods are parts of it."""
        for attribute in ("__module__", "__name__", "__qualname__", "__doc__"):
            setattr(self, attribute, getattr(user_class, attribute, None))

    def __call__(self, *args: Any, **kwargs: Any) -> Obj:
        """An object with these parameters; nothing runs until a method is called."""
        return Obj(self, _values(self.user_class, args, kwargs))

    @staticmethod
    @checked
    def from_name(
        app_name: str,
        name: str,
        *,
        version: int | None = None,
        environment_name: str | None = None,
        client: Client | None = None,
    ) -> Any:
        """A class of a deployed app; the host is asked when a method is first called."""
        from hostd.sdk.deployed import DeployedFunction
        from hostd.sdk.deployed_cls import DeployedCls

        known = DeployedFunction(
            app_name, name, version=version, environment=environment_name, client=client
        )
        return DeployedCls(known, known)

    @property
    def app(self) -> Any:
        """The app that it belongs to."""
        return self.service.app

    @property
    def _hostd_raw(self) -> type:
        """The user's class; see ``Function._hostd_raw``."""
        _ = self.service._hostd_raw  # raises what an import for this image raised
        return self.user_class

    def with_options(self, **options: Any) -> Cls:
        """The same class in containers of its own, with other options; see ``Function``."""
        return Cls(self.user_class, self.service.with_options(**options))

    def with_concurrency(self, *, max_inputs: int, target_inputs: int | None = None) -> Cls:
        """The same class, its containers running several inputs side by side."""
        service = self.service.with_concurrency(max_inputs=max_inputs, target_inputs=target_inputs)
        return Cls(self.user_class, service)

    def with_batching(self, *, max_batch_size: int, wait_ms: int) -> Cls:
        """The same class, its one method getting lists of inputs."""
        service = self.service.with_batching(max_batch_size=max_batch_size, wait_ms=wait_ms)
        return Cls(self.user_class, service)

    def update_autoscaler(self, **_: Any) -> NoReturn:
        """Refused: containers belong to objects."""
        raise InvalidError(
            f"class {self.__name__} has no containers, its objects have",
            hint=f"{self.__name__}(...).update_autoscaler(...)",
        )

    @both
    def _hydrate(self) -> Cls:
        self.service.hydrate()
        return self

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__") or name in ("user_class", "service"):
            raise AttributeError(name)
        if name in OF_SERVICE and not hasattr(self.user_class, name):
            return self._hydrate if name == "hydrate" else getattr(self.service, name)
        found = getattr(self.user_class, name)
        if isinstance(found, Method):
            raise InvalidError(
                f"method {name} was taken from class {self.__name__}, not from an object",
                hint=f"{self.__name__}().{name}.remote(...)",
            )
        return found

    def __mro_entries__(self, bases: tuple[object, ...]) -> tuple[type, ...]:
        return (self.user_class,)

    def __instancecheck__(self, value: object) -> bool:
        return isinstance(value, self.user_class) or (
            isinstance(value, Obj) and value._hostd_cls.user_class is self.user_class
        )

    def __reduce__(self) -> tuple[Any, ...]:
        from hostd.sdk.reference import reduce_cls

        return reduce_cls(self)

    def __repr__(self) -> str:
        return f"<hostd.Cls {self.__name__} of app {self.app.name}>"


class Obj:
    """An object whose methods run in containers; its attributes are those of a local one."""

    def __init__(self, cls: Cls, values: dict[str, Any]) -> None:
        self._hostd_cls = cls
        self._hostd_values = values
        self._hostd_service = cls.service
        if values:
            from hostd.sdk.variation import varied

            self._hostd_service = varied(cls.service, {}, encoded(values))
        self._hostd_methods: dict[str, Function[Any, Any, Any]] = {}
        self._hostd_local: Service | None = None
        self._hostd_lock = threading.RLock()

    @both
    def update_autoscaler(
        self,
        *,
        min_containers: int | None = None,
        max_containers: int | None = None,
        buffer_containers: int | None = None,
        scaledown_window: float | None = None,
    ) -> None:
        """Change how many containers serve this object's methods."""
        self._hostd_service.update_autoscaler(
            min_containers=min_containers,
            max_containers=max_containers,
            buffer_containers=buffer_containers,
            scaledown_window=scaledown_window,
        )

    def method(self, name: str, instance: object = None) -> Function[Any, Any, Any]:
        """A method as something to call; one of a local object runs there when called directly."""
        key = f"{name}@{id(instance)}" if instance is not None else name
        known = self._hostd_methods.get(key)
        if known is None:
            found = methods_of(self._hostd_cls.user_class)[name]
            known = self._hostd_methods[key] = BoundMethod(self, name, found, instance)
        return known

    def local(self) -> Any:
        """The user's object in this process; its enter hooks run when it is first needed."""
        with self._hostd_lock:
            if self._hostd_local is None:
                cls = self._hostd_cls
                made = make(cls.user_class, self._hostd_values, self)
                self._hostd_local = Service(cls.user_class, made)
                for hook in self._hostd_local.enter_hooks:
                    _finish(hook())
            return self._hostd_local.instance

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_hostd_") or (name.startswith("__") and name.endswith("__")):
            raise AttributeError(name)
        user_class = self._hostd_cls.user_class
        if name in methods_of(user_class):
            return self.method(name)
        declared = parameters_of(user_class).get(name)
        if declared is not None and declared.in_constructor:
            return self._hostd_values.get(name, declared.default)
        return getattr(self.local(), name)

    def __reduce__(self) -> tuple[Any, ...]:
        return _rebuilt, (self._hostd_cls, self._hostd_values)

    def __repr__(self) -> str:
        values = ", ".join(f"{name}={value!r}" for name, value in self._hostd_values.items())
        return f"<hostd.Obj {self._hostd_cls.__name__}({values})>"


class BoundMethod(Function["Any", "Any", "Any"]):
    """A method of an ``Obj``."""

    def __init__(self, owner: Obj, name: str, found: Method[Any, Any, Any], instance: Any) -> None:
        service = owner._hostd_service
        super().__init__(
            found.raw,
            app=service.app,
            name=f"{service.name}.{name}",
            is_generator=streams(found),
            is_serialized=service.is_serialized,
        )
        self.base = service
        self.method_name = name
        self._owner = owner
        self._instance = instance

    def suffix(self, client: Client) -> str:
        """The method's part of the reference."""
        return f":{self.method_name}"

    @property
    def local(self) -> Callable[..., Any]:
        """The method itself, on an object in this process."""
        instance = self._instance if self._instance is not None else self._owner.local()
        bound: Callable[..., Any] = self.get_raw_f().__get__(instance)
        return bound

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Run it on the object that it was taken from: ``self.other(x)`` in a user's class."""
        if self._instance is None:
            return super().__call__(*args, **kwargs)
        return self.local(*args, **kwargs)

    @both
    def update_autoscaler(self, /, **_: Any) -> NoReturn:  # type: ignore[override]  # refuses all
        """Refused: all methods of an object share its containers."""
        raise InvalidError(
            f"method {self.name} has no containers of its own",
            hint="obj.update_autoscaler(...) sets those of its object",
        )

    def __reduce__(self) -> tuple[Any, ...]:
        return getattr, (self._owner, self.method_name)


def _values(user_class: type, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
    """The parameters of an object, checked against what its class declares.

    Raises:
        InvalidError: one is unknown, missing, or of a type that no parameter can have.
    """
    name = user_class.__name__
    declared = {key: each for key, each in parameters_of(user_class).items() if each.in_constructor}
    if not declared:
        return _of_constructor(user_class, args, kwargs)
    if args:
        raise InvalidError(
            f"{name} was given {args[0]!r:.80} without its name",
            hint=f"{name}({next(iter(declared))}=...)",
        )
    unknown = kwargs.keys() - declared.keys()
    if unknown:
        raise InvalidError(
            f"{name} has no parameter {min(unknown)!r}", hint=f"it has {', '.join(declared)}"
        )
    for key, each in declared.items():
        if not each.has_default and key not in kwargs:
            raise InvalidError(f"{name} needs its parameter {key}", hint=f"{name}({key}=...)")
    _check_types(user_class, kwargs)
    encoded(kwargs)
    return kwargs


_SIMPLE = {"str": str, "int": int, "float": (int, float), "bool": bool, "bytes": bytes}


def _check_types(user_class: type, values: dict[str, Any]) -> None:
    from hostd.runner.user_annotations import annotations_of

    hints: dict[str, Any] = {}
    for base in reversed(user_class.__mro__):
        hints.update(annotations_of(base))
    for name, value in values.items():
        hint = hints.get(name)
        wanted = _SIMPLE.get(hint if isinstance(hint, str) else getattr(hint, "__name__", ""))
        if wanted is None:
            continue
        is_bool = isinstance(value, bool)
        if not isinstance(value, wanted) or (is_bool and wanted is not bool):  # type: ignore[arg-type]  # a tuple of types
            shown = hint if isinstance(hint, str) else getattr(hint, "__name__", hint)
            raise InvalidError(
                f"parameter {name} of {user_class.__name__} is {value!r:.80}, expected {shown}"
            )


def _of_constructor(
    user_class: type, args: tuple[Any, ...], kwargs: dict[str, Any]
) -> dict[str, Any]:
    """Parameters of a class with a constructor of its own."""
    if not args and not kwargs and not has_constructor(user_class):
        return {}
    from hostd.runner.user_annotations import signature_of

    try:
        bound = signature_of(user_class).bind(*args, **kwargs)
    except TypeError as error:
        raise InvalidError(
            f"{user_class.__name__}: {error}",
            hint="declare parameters with `name: str = hostd.parameter()`",
        ) from error
    values = dict(bound.arguments)
    encoded(values)
    return values


def _rebuilt(cls: Cls, values: dict[str, Any]) -> Obj:
    return cls(**values)


def _finish(value: Any) -> None:
    """Run what an async hook returned."""
    if hasattr(type(value), "__await__"):
        import asyncio

        async def wait() -> None:
            await value

        asyncio.run(wait())


def class_fields(user_class: type, fields: dict[str, object]) -> dict[str, object]:
    """What the host must know of a class beyond the keywords of ``@app.cls``.

    Raises:
        InvalidError: it has nothing to call, or its decorators do not go together.
    """
    name = user_class.__name__
    methods = methods_of(user_class)
    known = [
        {"name": key, "is_generator": streams(each), "web": own_notes(each.raw).get("web")}
        for key, each in methods.items()
    ]
    batches = [each.fields for each in methods.values() if each.fields]
    if batches and len(methods) > 1:
        raise InvalidError(
            f"class {name} has a @batched method and {len(methods) - 1} others",
            hint="give the batched one a class of its own",
        )
    if not methods:
        raise InvalidError(
            f"class {name} has no method that can be called", hint="@hostd.method() makes one"
        )
    found = with_notes(fields, user_class, batches[0] if batches else {})
    found = with_web_concurrency({**found, "is_class": True, "methods": known})
    check_sharing(f"class {name}", found, streams=any(map(streams, methods.values())))
    required = [
        key for key, each in parameters_of(user_class).items()
        if each.in_constructor and not each.has_default
    ]  # fmt: skip
    if found.get("min_containers") and required:
        raise InvalidError(
            f"class {name} has min_containers, and parameter {required[0]} without a default",
            hint=f"{name}({required[0]}=...).update_autoscaler(min_containers=...)",
        )
    return found
