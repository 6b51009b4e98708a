"""One object of a user's class in this process, with its hooks: what a container serves.

Also what ``obj.method.local(...)`` runs on. The class itself is plain: its methods and hooks carry
marks (``marks.py``), its parameters are ``Parameter`` objects until an object is made.
"""

from __future__ import annotations

from hostd.errors import InvalidError
from hostd.sdk.marks import HOOK, OWNER, Method, Parameter

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

    from hostd.sdk.cls import Obj

CO_GENERATOR, CO_ASYNC_GENERATOR = 0x20, 0x200


class Service:
    """A user's object: its callable methods, and the hooks of its life."""

    def __init__(self, user_class: type, instance: Any) -> None:
        self.instance = instance
        self.methods: dict[str, tuple[Callable[..., Any], bool]] = {}
        """What can be called, and whether it streams values."""
        for name, each in methods_of(user_class).items():
            self.methods[name] = (each.raw.__get__(instance), streams(each))
        snap_hooks = hooks_of(user_class, instance, "enter_snap")
        self.snap_count = len(snap_hooks)
        """So many of the enter hooks run in a template."""
        self.enter_hooks = [*snap_hooks, *hooks_of(user_class, instance, "enter")]
        self.exit_hooks = hooks_of(user_class, instance, "exit")


def open_service(found: Any, parameters: str) -> Service:
    """What a container serves.

    Args:
        found: the user's class, or what ``@app.cls()`` or ``@app.server()`` made of it.
        parameters: a JSON object as ``encoded`` makes it.
    """
    values = decoded(parameters)
    user_class = getattr(found, "user_class", found)
    owner = found(**values) if user_class is not found and callable(found) else None
    return Service(user_class, make(user_class, values, owner))


def make(user_class: type, values: Mapping[str, Any], owner: Obj | None) -> Any:
    """An object of the class with these parameters."""
    declared = parameters_of(user_class)
    instance: Any = object.__new__(user_class)
    if owner is not None:
        instance.__dict__[OWNER] = owner
    for name, each in declared.items():
        setattr(instance, name, values.get(name, each.default))
    if has_constructor(user_class):
        instance.__init__(**({} if declared else values))
    return instance


def has_constructor(user_class: Any) -> bool:
    """Whether the class has an ``__init__`` of its author's."""
    return user_class.__init__ is not object.__init__


def methods_of(user_class: type) -> dict[str, Method[Any, Any, Any]]:
    """Its methods that can be called, inherited ones first; what a subclass overrides counts."""
    return {
        name: each for name, each in _attributes(user_class).items() if isinstance(each, Method)
    }


def parameters_of(user_class: type) -> dict[str, Parameter]:
    """Its declared parameters."""
    found = _attributes(user_class)
    return {name: each for name, each in found.items() if isinstance(each, Parameter)}


def hooks_of(user_class: type, instance: object, kind: str) -> list[Callable[[], Any]]:
    """Its hooks of a kind, bound to the object: those of base classes first, then in order."""
    found = _attributes(user_class).values()
    return [each.__get__(instance) for each in found if getattr(each, HOOK, None) == kind]


def streams(method: Method[Any, Any, Any]) -> bool:
    """Whether a method yields values."""
    if method.is_generator is not None:
        return method.is_generator
    code = getattr(method.raw, "__code__", None)
    return code is not None and bool(code.co_flags & (CO_GENERATOR | CO_ASYNC_GENERATOR))


def _attributes(user_class: type) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for base in reversed(user_class.__mro__):
        found.update(vars(base))
    return found


def encoded(values: Mapping[str, object]) -> dict[str, object]:
    """Parameters as JSON can hold them; the same values always give the same text."""
    return {name: _encoded(name, values[name]) for name in sorted(values)}


def _encoded(name: str, value: object) -> object:
    if isinstance(value, bytes):
        return {"hex": value.hex()}
    if isinstance(value, float) and value != value:
        raise InvalidError(f"parameter {name} is not a number (nan)")
    if value is None or isinstance(value, (str, int, float, bool)):
        return value
    raise InvalidError(
        f"parameter {name} is a {type(value).__name__}, expected str, int, float, bool or bytes",
        hint="pass it to the method, or the name of a file or object that holds it",
    )


def decoded(text: str) -> dict[str, Any]:
    """The values of ``encoded`` parameters."""
    if not text:
        return {}
    import json

    found = json.loads(text)
    return {
        name: bytes.fromhex(value["hex"]) if isinstance(value, dict) else value
        for name, value in found.items()
    }
