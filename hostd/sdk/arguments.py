"""Arguments of public calls, held against their annotations before anything is done.

What has a wrong type would end as a TypeError somewhere inside, or as a request that no host
understands, and some values of a right type are as wrong: a negative timeout, an id with a line
break. Annotations are read as text when a function is called first, so nothing is imported for
them. Names that are not in the tables (``Any``, type variables, protocols) allow everything.

Containers import this module with every image, so it loads nothing either.
"""

from __future__ import annotations

import os

from hostd.errors import InvalidError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, TypeVar

    F = TypeVar("F", bound=Callable[..., Any])
    C = TypeVar("C", bound=type)
    Test = Callable[[Any], bool]

ID_LENGTH_MAX = 200
PATH_LENGTH_MAX = 4096
"""As in Linux."""
NAME_LENGTH_MAX = 64
_TAKES_ARGS, _TAKES_KWARGS = 0x04, 0x08
"""Of ``co_flags`` (inspect.CO_VARARGS and CO_VARKEYWORDS)."""


def checked(function: F) -> F:
    """The function; InvalidError names an argument that is not what its annotation says.

    None means the default where a keyword has one.
    """
    tests: dict[str, tuple[Test, str]] = {}

    def call(*args: Any, **kwargs: Any) -> Any:
        if not tests:
            tests.update(_tests_of(function))
        if not kwargs.keys() <= tests.keys():
            kwargs = _settled(function, kwargs)
        for name in [name for name, value in kwargs.items() if value is None]:
            if name in (function.__kwdefaults__ or ()) and not tests[name][0](None):
                del kwargs[name]
        for name, value in (*_named(function.__code__, args), *kwargs.items()):
            test, expected = tests.get(name, (_anything, ""))
            if not test(value):
                where = function.__qualname__.replace(".__init__", "")
                raise InvalidError(
                    f"{where}: {name} is {value!r:.80}, expected {expected}",
                    hint="docs/reference/sdk.md lists what every call takes",
                )
        return function(*args, **kwargs)

    return _in_place_of(function, call)


def with_modal_keywords(function: F) -> F:
    """The function; keywords that it does not have are settled as ``differences.py`` says."""

    def call(*args: Any, **kwargs: Any) -> Any:
        if not kwargs.keys() <= function.__annotations__.keys():
            kwargs = _settled(function, kwargs)
        return function(*args, **kwargs)

    return _in_place_of(function, call)


def _settled(function: Any, kwargs: dict[str, Any]) -> dict[str, Any]:
    if function.__code__.co_flags & _TAKES_KWARGS:
        return kwargs
    from hostd.sdk.modal_names.differences import settled

    name = function.__qualname__.replace(".__init__", "").replace("Installers.", "Image.")
    name = name.replace("._", ".")
    if name.startswith(("Map.", "Starmap.")):
        name = name.partition(".")[0].lower()
    return settled(name, function.__annotations__, kwargs)


def _in_place_of(function: F, call: Any) -> F:
    for attribute in ("__name__", "__qualname__", "__doc__", "__module__", "__annotations__"):
        setattr(call, attribute, getattr(function, attribute))
    call.__wrapped__ = function  # what inspect.signature follows
    return call  # type: ignore[no-any-return]  # it takes and gives the same


class Refused:
    """A member that Modal's class has and ours refuses, when it is called or looked into."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __call__(self, *_: object, **__: object) -> None:
        """Raises InvalidError with the sentence of ``differences.py``."""
        from hostd.sdk.modal_names.differences import refusal

        raise refusal(self._name)

    def __getattr__(self, name: str) -> None:
        if name.startswith("_"):
            raise AttributeError(name)
        self()


def refusing(*names: str) -> Callable[[C], C]:
    """Give a class these members of Modal's class, as ``Refused``."""

    def decorate(cls: C) -> C:
        for name in names:
            setattr(cls, name, Refused(f"{cls.__name__}.{name}"))
        return cls

    return decorate


def checked_class(cls: C) -> C:
    """The class, with its constructor and all its public methods ``checked``."""
    for name, found in tuple(vars(cls).items()):
        if name.startswith("_") and name != "__init__":
            continue
        if isinstance(found, (staticmethod, classmethod)):
            setattr(cls, name, type(found)(checked(found.__func__)))
        elif isinstance(found, type(checked)):
            setattr(cls, name, checked(found))
    return cls


def _named(code: Any, args: tuple[Any, ...]) -> list[tuple[str, Any]]:
    """Positional arguments with their names; ``*args`` gives its own to all that are left."""
    names, count = code.co_varnames, code.co_argcount
    named = list(zip(names[:count], args))
    if code.co_flags & _TAKES_ARGS:
        named += [(names[count + code.co_kwonlyargcount], value) for value in args[count:]]
    return named


def _tests_of(function: Any) -> dict[str, tuple[Test, str]]:
    tests: dict[str, tuple[Test, str]] = {"": (_anything, "")}  # So that it is never empty.
    for name, given in function.__annotations__.items():
        annotation = given if isinstance(given, str) else getattr(given, "__name__", "Any")
        if name in _BY_NAME and annotation != "object":
            test, expected = _BY_NAME[name]
            allows_nothing = "None" in annotation
            tests[name] = (_any_of([test, _is_none]) if allows_nothing else test, expected)
        else:
            tests[name] = (_test_of(annotation), annotation.replace("'", ""))
    return tests


# --- annotations ----------------------------------------------------------------------------------


def _anything(_: Any) -> bool:
    return True


def _is_none(value: Any) -> bool:
    return value is None


def _is_number(value: Any) -> bool:
    return isinstance(value, (int, float)) and not isinstance(value, bool) and value == value


def is_path(value: Any) -> bool:
    """Whether it can be the path of a file, as a text or as a path object."""
    text = value.__fspath__() if hasattr(value, "__fspath__") else value
    return isinstance(text, str) and 0 < len(text) <= PATH_LENGTH_MAX and "\0" not in text


_SIMPLE: dict[str, Test] = {
    "None": _is_none,
    "str": lambda value: isinstance(value, str),
    "bytes": lambda value: isinstance(value, (bytes, bytearray, memoryview)),
    "bool": lambda value: isinstance(value, bool),
    "int": lambda value: isinstance(value, int) and not isinstance(value, bool),
    "float": _is_number,
    "LocalPath": is_path,
    "PurePath": is_path,
    "PathLike": is_path,
}
_CLASSES = frozenset(
    [
        "App",
        "Client",
        "FunctionCall",
        "Image",
        "Probe",
        "SandboxSnapshot",
        "Secret",
        "StreamType",
        "datetime",
    ]
)
"""Told by the names of a value's classes, which need not be imported here."""
_LISTS = frozenset(["Sequence", "Iterable", "List", "list"])
_DICTS = frozenset(["Mapping", "dict"])


def _test_of(annotation: str) -> Test:
    parts = _split(annotation, "|")
    if len(parts) > 1:
        return _any_of([_test_of(part) for part in parts])
    head, _, rest = parts[0].partition("[")
    head, inner = head.rpartition(".")[2], _split(rest[:-1], ",")
    if head == "Union":
        return _any_of([_test_of(part) for part in inner])
    if head == "Literal":
        allowed = [word.strip("\"'") for word in inner]
        return lambda value: isinstance(value, str) and value in allowed
    if head in _LISTS:
        item = _test_of(inner[0])
        return lambda value: _is_list(value) and all(map(item, _items(value)))
    if head in _DICTS:
        key, item = map(_test_of, inner)
        return lambda value: (
            hasattr(value, "items") and all(key(each) and item(value[each]) for each in value)
        )
    if head in _CLASSES:
        return lambda value: any(kind.__name__ == head for kind in type(value).__mro__)
    return _SIMPLE.get(head, _anything)


def _any_of(tests: list[Test]) -> Test:
    return lambda value: any(test(value) for test in tests)


def _is_list(value: Any) -> bool:
    return hasattr(value, "__iter__") and not isinstance(value, (str, bytes, dict))


def _items(value: Any) -> Any:
    """What can be looked at without being used up."""
    return value if isinstance(value, (list, tuple, set, frozenset)) else ()


def _split(text: str, separator: str) -> list[str]:
    """The parts between separators that stand in no brackets."""
    parts, depth = [""], 0
    for letter in text:
        depth += (letter == "[") - (letter == "]")
        if letter == separator and depth == 0:
            parts.append("")
        else:
            parts[-1] += letter
    return [part.strip() for part in parts]


# --- names that mean the same everywhere ----------------------------------------------------------


def is_name(value: Any) -> bool:
    """Whether the API takes it as the name of something."""
    if not isinstance(value, str) or not 0 < len(value) <= NAME_LENGTH_MAX:
        return False
    rest = value.replace("_", "a").replace("-", "a").replace(".", "a")
    return rest.isascii() and rest.isalnum() and value[0] not in "-."


def is_id(value: Any) -> bool:
    """Whether it can be the id of something."""
    if not isinstance(value, str) or not 0 < len(value) <= ID_LENGTH_MAX:
        return False
    return value.isascii() and value.isprintable() and not set(value) & set(" /?#%")


_ID = (is_id, "an id")
_PATH = (is_path, f"a path: 1 to {PATH_LENGTH_MAX} characters without NUL")
_BY_NAME: dict[str, tuple[Test, str]] = {
    "environment_name": (lambda value: value == "" or is_name(value), "the name of an environment"),
    "timeout": (lambda value: _is_number(value) and value >= 0, "0 or more seconds"),
    "function_call_id": _ID,
    "object_id": _ID,
    "sandbox_id": _ID,
    "sandbox_snapshot_id": _ID,
    "path": _PATH,
    "remote_path": _PATH,
    "local_path": _PATH,
}


def path_text(path: object) -> str:
    """Return a path as text. A ``pathlib.Path`` gets forward slashes on Windows too."""
    return os.fsdecode(path).replace(os.sep, "/") if isinstance(path, os.PathLike) else str(path)
