"""Finds what a cell has changed in its container, and makes the same changes in the notebook."""

from __future__ import annotations

import dis
import hashlib
from types import CodeType, FunctionType, ModuleType, SimpleNamespace
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any


class Changes(NamedTuple):
    """What a cell has done to the notebook's variables."""

    assigned: dict[str, Any]
    mutated: dict[str, Any]
    """The new states of the objects that it has changed in place, by the names that they had."""
    deleted: list[str]


def globals_in(code: CodeType) -> Iterator[str]:
    """Yield the global names that some code uses."""
    yield from (each.argval for each in dis.get_instructions(code) if "_GLOBAL" in each.opname)
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from globals_in(each)


def functions_of(value: object) -> list[FunctionType]:
    """Return the notebook's own code in a value: a function itself, or the methods of a class."""
    kind = value if isinstance(value, type) else type(value)
    found = [value, *(each for base in kind.__mro__ for each in vars(base).values())]
    return [e for e in found if isinstance(e, FunctionType) and e.__module__ == "__main__"]


def run_cell(cell: str, given: dict[str, Any]) -> tuple[Changes, Any]:
    """In a container: return what a cell changes, and the value of its last line."""
    import ast

    before = {name: _state(found) for name, found in given.items()}
    # The notebook's functions have arrived with one dict of globals, which the cell must share.
    functions = (each for found in given.values() for each in functions_of(found))
    names: dict[str, Any] = next((each.__globals__ for each in functions), {})
    names.update(given, __name__="__main__")
    first = dict(names)
    code, value = ast.parse(cell), None
    last = code.body.pop() if code.body and isinstance(code.body[-1], ast.Expr) else None
    exec(compile(code, "<cell>", "exec"), names)  # noqa: S102 - the user's own cell
    if isinstance(last, ast.Expr):
        value = eval(compile(ast.Expression(last.value), "<cell>", "eval"), names)
    assigned = {
        name: found
        for name, found in names.items()
        if not name.startswith("__")
        and found is not first.get(name, names)
        and not isinstance(found, ModuleType)
    }
    mutated = {name: found for name, found in given.items() if _state(found) != before[name]}
    return Changes(assigned, mutated, [name for name in given if name not in names]), value


def _state(value: object) -> bytes:
    import cloudpickle

    if isinstance(value, (ModuleType, FunctionType, type)):
        return b""
    digest = hashlib.sha256()
    cloudpickle.dump(value, SimpleNamespace(write=digest.update), protocol=5)
    return digest.digest()


def apply(changes: Changes, given: dict[str, Any], known: dict[str, Any]) -> None:
    """Change the notebook's variables, so that other names of a changed object see the change."""
    for name, new in changes.mutated.items():
        if not _take_state(old := given[name], new):
            known.update({alias: new for alias, each in known.items() if each is old})
    for name, new in changes.assigned.items():
        # After "fitted = model.fit(data)", both names are of one object.
        same = (known[other] for other, each in changes.mutated.items() if each is new)
        known[name] = next(same, new)
    for name in changes.deleted:
        known.pop(name, None)


def _take_state(old: Any, new: Any) -> bool:
    """Make an object equal to its changed copy, if its kind allows that."""
    if type(old) is not type(new):
        return False
    if type(old) in (dict, set):
        old.clear()
        old.update(new)
    elif type(old) in (list, bytearray):
        old[:] = new
    elif type(old).__module__ == "numpy" and hasattr(old, "flags"):
        if (old.shape, old.dtype) != (new.shape, new.dtype) or not old.flags.writeable:
            return False
        old[...] = new
    elif hasattr(old, "__dict__") and type(old).__basicsize__ <= _Plain.__basicsize__:
        vars(old).clear()
        vars(old).update(vars(new))
    else:
        return False
    return True


class _Plain:
    """An object that is no larger than one of these has all its state in its ``__dict__``."""
