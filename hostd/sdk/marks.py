"""What decorators below ``@app.function()`` and ``@app.cls()`` note: methods, hooks, parameters.

Containers import this module with every class, so it is small. ``concurrent``, ``enter`` and
``exit`` return what they decorate, with a note on it; ``method`` and ``batched`` return a
``Method``, through which an object offers ``remote``, ``map`` and the rest.
"""

from __future__ import annotations

from hostd.errors import InvalidError
from hostd.sdk.arguments import checked
from hostd.sdk.context import is_modal
from hostd.sdk.generic import Generic, L_co, P, R_co, overload

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
    from typing import Any, Protocol, TypeVar

    from typing_extensions import Concatenate

    from hostd.sdk.function import Function

    T = TypeVar("T")
    F = TypeVar("F")
    S = TypeVar("S")
    R = TypeVar("R")
    Y = TypeVar("Y")

    class MethodDecorator(Protocol):
        """What ``@method()`` returns: the kind of function decides what ``remote`` gives."""

        @overload
        def __call__(
            self, raw: Callable[Concatenate[Any, P], Coroutine[Any, Any, R]], /
        ) -> Method[P, R, Coroutine[Any, Any, R]]: ...
        @overload
        def __call__(
            self, raw: Callable[Concatenate[Any, P], AsyncGenerator[Y, Any]], /
        ) -> Method[P, Generator[Y, None, None], AsyncGenerator[Y, Any]]: ...
        @overload
        def __call__(self, raw: Callable[Concatenate[Any, P], R], /) -> Method[P, R, R]: ...

    class BatchDecorator(Protocol):
        """What ``@batched()`` returns: ``remote`` gives one element of what the function does."""

        @overload
        def __call__(
            self, raw: Callable[..., Coroutine[Any, Any, list[R]]], /
        ) -> Method[..., R, Coroutine[Any, Any, list[R]]]: ...
        @overload
        def __call__(self, raw: Callable[..., list[R]], /) -> Method[..., R, list[R]]: ...


NOTES = "_hostd_notes"
"""The attribute of a function or class where decorators leave fields of FunctionSpec."""
HOOK = "_hostd_hook"
OWNER = "_hostd_owner"
"""The attribute of a user's object that leads to its ``Obj``."""
INPUTS_MAX = 1_000
WEB_INPUTS_TARGET = 100
"""Another container of a web app starts when each has so many requests."""
BATCH_WAIT_MS_MAX = 600_000


class Method(Generic[P, R_co, L_co]):
    """A method that can be called from elsewhere, as the class's author wrote it."""

    def __init__(
        self, raw: Any, *, is_generator: bool | None = None, fields: dict[str, object] | None = None
    ) -> None:
        self.raw = raw
        self.is_generator = is_generator
        self.fields = fields or {}
        self.__doc__ = getattr(raw, "__doc__", None)
        self.__name__ = getattr(raw, "__name__", "")
        self.__wrapped__ = raw

    if TYPE_CHECKING:

        @overload
        def __get__(self, owner: None, kind: type[Any]) -> Method[P, R_co, L_co]: ...
        @overload
        def __get__(
            self, owner: object, kind: type[Any] | None = None
        ) -> Function[P, R_co, L_co]: ...

    def __get__(self, owner: Any, kind: Any = None) -> Any:
        """From a user's object: callable as usual, and with ``remote``, ``map`` and so on."""
        if owner is None:
            return self
        known = owner.__dict__.get(OWNER) if hasattr(owner, "__dict__") else None
        if known is None:  # An ordinary class: no @app.cls() made it known.
            return self.raw.__get__(owner, kind)
        return known.method(self.__name__, owner)


@checked
def method(
    _missing_parentheses: object = None, /, *, is_generator: bool | None = None
) -> MethodDecorator:
    """Let a method of an ``@app.cls()`` be called with ``obj.name.remote(...)``."""
    refuse_bare("method", _missing_parentheses)

    def decorate(raw: Any) -> Any:
        check_plain("method", raw)
        return Method(raw, is_generator=is_generator)

    return decorate


@checked
def batched(
    _missing_parentheses: object = None,
    /,
    *,
    max_batch_size: int | None = None,
    wait_ms: int | None = None,
) -> BatchDecorator:
    """Gather inputs: callers pass single values, the function gets lists and returns a list.

    Args:
        max_batch_size: 1 to 1,000 inputs.
        wait_ms: how long the first one waits for others, at most 600,000.
    """
    refuse_bare("batched", _missing_parentheses)
    fields = batch_fields(max_batch_size, wait_ms)

    def decorate(raw: Any) -> Any:
        check_plain("batched", raw)
        return Method(raw, is_generator=False, fields=dict(fields))

    return decorate


@checked
def concurrent(
    _missing_parentheses: object = None,
    /,
    *,
    max_inputs: int | None = None,
    target_inputs: int | None = None,
) -> Callable[[F], F]:
    """Run several inputs side by side in a container: async functions as tasks, others in threads.

    Args:
        max_inputs: 1 to 1,000 of them.
        target_inputs: another container is started when each has so many; default: the maximum.
    """
    refuse_bare("concurrent", _missing_parentheses)
    fields = concurrency_fields(max_inputs, target_inputs)

    def decorate(raw: F) -> F:
        if isinstance(raw, Method):
            raise InvalidError(
                f"@concurrent was put on the method {raw.__name__}",
                hint="put it on the class, below @app.cls()",
            )
        check_plain("concurrent", raw, allows_classes=True)
        setattr(raw, NOTES, {**own_notes(raw), **fields})
        return raw

    return decorate


@checked
def enter(_missing_parentheses: object = None, /, *, snap: bool = False) -> Callable[[F], F]:
    """Run a method once per container, before its first input.

    With ``snap=True`` it runs before the others; with ``enable_memory_snapshot``, once for all
    containers of a host.
    """
    refuse_bare("enter", _missing_parentheses)
    if not isinstance(snap, bool):
        raise InvalidError(f"snap is {snap!r:.80}, expected True or False")
    return _hook("enter", "enter_snap" if snap else "enter")


@checked
def exit(_missing_parentheses: object = None, /) -> Callable[[F], F]:
    """Run a method when its container ends, within the grace period."""
    refuse_bare("exit", _missing_parentheses)
    return _hook("exit", "exit")


def _hook(name: str, kind: str) -> Callable[[F], F]:
    def decorate(raw: F) -> F:
        check_plain(name, raw)
        if getattr(raw, HOOK, kind) != kind:
            raise InvalidError(f"method {raw!r:.80} is both an enter and an exit hook")
        setattr(raw, HOOK, kind)
        return raw

    return decorate


class Parameter:
    """A parameter of a class, as its author declared it."""

    __slots__ = ("default", "has_default", "in_constructor", "name")

    def __init__(self, *, default: object, has_default: bool, in_constructor: bool) -> None:
        self.name = ""
        self.default = default
        self.has_default = has_default
        self.in_constructor = in_constructor

    def __set_name__(self, owner: type, name: str) -> None:
        self.name = name


_REQUIRED = object()


@checked
def parameter(*, default: Any = _REQUIRED, init: bool = True) -> Any:
    """Declare a parameter of an ``@app.cls()``: ``size: int = hostd.parameter(default=3)``.

    Objects of the class are made with it by keyword; each set of values has containers of its own.
    With ``init=False`` it is no argument of the constructor: a place for what ``enter`` makes.
    """
    if not init and default is _REQUIRED:
        default = None
    has_default = default is not _REQUIRED
    return Parameter(
        default=default if has_default else None, has_default=has_default, in_constructor=init
    )


# --- checks -----------------------------------------------------------------------------------


def concurrency_fields(max_inputs: object, target_inputs: object) -> dict[str, object]:
    """``max_inputs`` and ``target_inputs`` as the API takes them."""
    from hostd.sdk.options import whole_number

    if is_modal():  # Its client has no bound, and takes a target alone.
        max_inputs = INPUTS_MAX if max_inputs is None and target_inputs else max_inputs
        max_inputs = at_most("max_inputs", max_inputs)
        target_inputs = at_most("target_inputs", target_inputs) or None
    if max_inputs is None:
        raise InvalidError("@concurrent has no max_inputs", hint="@concurrent(max_inputs=10)")
    most = whole_number("max_inputs", max_inputs, 1, INPUTS_MAX)
    fields: dict[str, object] = {"inputs_max": most}
    if target_inputs is not None:
        fields["inputs_target"] = whole_number("target_inputs", target_inputs, 1, most)
    return fields


def at_most(name: str, count: Any) -> Any:
    """A number of inputs side by side, lowered with a warning to what a container takes."""
    if not isinstance(count, int) or count <= INPUTS_MAX:
        return count
    from hostd.sdk.modal_names.differences import warn

    warn(f"{name} is {count}: a container takes {INPUTS_MAX} inputs at a time")
    return INPUTS_MAX


def batch_fields(max_batch_size: object, wait_ms: object) -> dict[str, object]:
    """``max_batch_size`` and ``wait_ms`` as the API takes them."""
    from hostd.sdk.options import whole_number

    return {
        "batch_size_max": whole_number("max_batch_size", max_batch_size, 1, INPUTS_MAX),
        "batch_wait_ms": whole_number("wait_ms", wait_ms, 0, BATCH_WAIT_MS_MAX),
    }


def refuse_bare(name: str, given: object) -> None:
    """Refuse ``@name`` without parentheses, and arguments that must be named."""
    if given is None:
        return
    if callable(given) or isinstance(given, Method):
        inside = "max_inputs=10" if name == "concurrent" else ""
        inside = "max_batch_size=8, wait_ms=100" if name == "batched" else inside
        hint = f"write @{name}({inside})"
        raise InvalidError(f"@{name} was used without parentheses", hint=hint)
    raise InvalidError(
        f"@{name} was given {given!r:.80} without its name", hint="name every argument"
    )


def check_plain(name: str, raw: object, *, allows_classes: bool = False) -> None:
    """Refuse what no function is, and functions that are registered already.

    Raises:
        InvalidError: the decorator stands in the wrong place.
    """
    if hasattr(type(raw), "_hostd_raw"):  # a Function or a Cls
        above = "@app.cls()" if hasattr(type(raw), "__mro_entries__") else "@app.function()"
        raise InvalidError(
            f"@{name} stands above {above}", hint=f"put it below: {above} is the outermost"
        )
    if isinstance(raw, Method):
        raise InvalidError(
            f"@{name} cannot be combined with the decorator below it",
            hint="@batched(...) makes a method by itself",
        )
    if isinstance(raw, type) and not allows_classes:
        raise InvalidError(f"@{name} was put on class {raw.__name__}, it belongs on a method")
    if not callable(raw):
        raise InvalidError(f"@{name} was put on {raw!r:.80}, which is not a function")


def own_notes(raw: object) -> dict[str, object]:
    """What decorators noted on this very function or class, not on its base classes."""
    found: dict[str, object] = vars(raw).get(NOTES, {}) if hasattr(raw, "__dict__") else {}
    return found


def with_notes(fields: dict[str, object], raw: object, own: dict[str, object]) -> dict[str, object]:
    """The fields of a function or class with what the decorators below said."""
    return {**fields, **own_notes(raw), **own}


def with_web_concurrency(fields: dict[str, Any]) -> dict[str, object]:
    """Let a container of web apps take many requests at once, unless its author has chosen.

    A page makes many requests together, and expects one process to answer them all. A class that
    has other methods too is left alone, because those may not expect to run side by side.
    """
    webs = [each["web"] for each in fields.get("methods", ())] or [fields.get("web")]
    has_only_apps = all(each and each["kind"] != "fastapi" for each in webs)
    has_chosen = "inputs_max" in fields or fields.get("single_use") or fields.get("batch_size_max")
    if has_chosen or not has_only_apps:
        return fields
    return {**fields, "inputs_max": INPUTS_MAX, "inputs_target": WEB_INPUTS_TARGET}


def check_sharing(name: str, fields: dict[str, object], *, streams: bool) -> None:
    """Refuse combinations that mean nothing.

    Raises:
        InvalidError: batches of a generator, or of inputs that run side by side, or once.
    """
    is_batched, is_shared = fields.get("batch_size_max"), fields.get("inputs_max", 1) != 1
    if is_batched and streams:
        raise InvalidError(f"{name} is a generator: @batched cannot gather its values")
    if "nodes" in fields and (is_batched or fields.get("block_network")):
        raise InvalidError(f"{name} is @clustered: it cannot be @batched or have block_network")
    size = fields.get("nodes", 1)
    for key in ("min_containers", "max_containers", "buffer_containers"):
        if isinstance(count := fields.get(key), int) and isinstance(size, int) and count % size:
            raise InvalidError(f"{name} has {key}={count}, expected a multiple of its size={size}")
    if is_batched and is_shared:
        raise InvalidError(f"{name} has both @batched and @concurrent", hint="choose one of them")
    if fields.get("single_use") and (is_batched or is_shared):
        raise InvalidError(
            f"{name} has single_use_containers=True, and containers that take several inputs",
            hint="leave out single_use_containers, or @batched and @concurrent",
        )
