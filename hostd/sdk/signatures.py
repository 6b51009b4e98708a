"""The Signature records of a function that is deployed.

Defaults and hints are told as the source has them. Their values may be secrets of the machine that
deploys, or differ each time, which would make a new version of an unchanged app.
"""

from __future__ import annotations

import ast
import inspect
import textwrap
from typing import TYPE_CHECKING, Any

from hostd.errors import InvalidError
from hostd.runner.user_annotations import signature_of
from hostd.sdk.hints import hints_of, schema_of
from hostd.sdk.service import methods_of

if TYPE_CHECKING:
    from hostd.sdk.function import Function

DOC_LENGTH_MAX = 4_000


class _Source(str):
    """Text that ``inspect.Signature`` prints without quotes."""

    __slots__ = ()
    __repr__ = str.__str__


def signatures_of(function: Function[Any, Any, Any]) -> dict[str, object]:
    """By the name of the method; a function's own has the empty one."""
    raw = function.get_raw_f()
    callables = {"": raw}
    if isinstance(raw, type):
        callables = {name: each.raw.__get__(raw) for name, each in methods_of(raw).items()}
    is_batched = bool(function.fields.get("batch_size_max"))
    found: dict[str, object] = {}
    for name, each in callables.items():
        try:
            found[name] = _signature(each, hints_of(each, is_batched))
        except (TypeError, ValueError, NameError):
            continue  # Python cannot tell: its calls are not checked before they run.
    return found


def due_parameter_fields(function: Function[Any, Any, Any]) -> dict[str, object]:
    """Return the fields of a schedule that say which parameter of its function gets the due time.

    That is a parameter with the name ``due``, or else the only one without a default. Its hint must
    be ``datetime`` or ``date``, if it has one.

    Raises:
        InvalidError: the function needs an argument that a schedule cannot give.
    """
    raw = function.get_raw_f()
    described: Any = signatures_of(function).get("", {"parameters": []})
    parameters = [each for each in described["parameters"] if not each["kind"].startswith("var_")]
    required = [each for each in parameters if each["default"] is None]
    # A decorator may supply the arguments itself, as it does for a connection to a database.
    is_decorated = hasattr(raw, "__wrapped__")
    fields: dict[str, object] = {}
    for each in [e for e in parameters if e["name"] == "due"] or required[:1]:
        # A hint whose import only a type checker sees has its text, and no schema.
        kinds = {e.get("format") for e in each["schema"].get("anyOf", [each["schema"]])}
        kinds.add(each["hint"].removesuffix(" | None").rpartition(".")[2])
        is_time = not kinds.isdisjoint(("date-time", "datetime"))
        has_hint = bool(each["hint"] or each["schema"])
        is_implied = not has_hint and (each["name"] == "due" or not is_decorated)
        if each["kind"] != "positional_only" and (is_time or "date" in kinds or is_implied):
            fields = {"due_parameter": each["name"], "due_as_date": has_hint and not is_time}
    missing = [each["name"] for each in required if each["name"] != fields.get("due_parameter")]
    if missing and not is_decorated:
        raise InvalidError(
            f"{raw.__name__} has a schedule, which cannot give it the argument {missing[0]}",
            hint="give it a default, or the hint datetime or date if it is to get the due time",
        )
    return fields


def _signature(raw: Any, hints: dict[str, Any]) -> dict[str, object]:
    written, defaults = _as_written(raw)
    empty = inspect.Parameter.empty
    parameters = [
        each.replace(
            annotation=written.get(name, empty),
            default=empty if each.default is empty else defaults.get(name, _Source("...")),
        )
        for name, each in signature_of(raw).parameters.items()
    ]
    return {
        "text": str(inspect.Signature(parameters, return_annotation=written.get("return", empty))),
        "doc": (inspect.getdoc(raw) or "")[:DOC_LENGTH_MAX],
        "parameters": [
            {
                "name": each.name,
                "kind": each.kind.name.lower(),
                "hint": written.get(each.name, ""),
                "default": None if each.default is empty else each.default,
                "schema": _schema(hints.get(each.name), allows_null=each.default == "None"),
            }
            for each in parameters
        ],
        "returns": schema_of(hints.get("return")),
    }


def _schema(hint: Any, *, allows_null: bool) -> dict[str, Any]:
    """People write ``limit: int = None``."""
    schema = schema_of(hint)
    return {"anyOf": [schema, {"type": "null"}]} if allows_null and "type" in schema else schema


def _as_written(raw: Any) -> tuple[dict[str, _Source], dict[str, _Source]]:
    """Hints and defaults by parameter; none where there is no source."""
    try:
        node = ast.parse(textwrap.dedent(inspect.getsource(raw))).body[0]
    except (OSError, TypeError, SyntaxError):
        return {}, {}
    if not isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
        return {}, {}
    given = node.args
    positional = [*given.posonlyargs, *given.args]
    every = filter(None, [*positional, *given.kwonlyargs, given.vararg, given.kwarg])
    hints = [("return", node.returns), *((each.arg, each.annotation) for each in every)]
    defaults = [
        *zip(reversed(positional), reversed(given.defaults)),
        *zip(given.kwonlyargs, given.kw_defaults),
    ]
    return (
        {name: _Source(ast.unparse(hint)) for name, hint in hints if hint is not None},
        {each.arg: _Source(ast.unparse(value)) for each, value in defaults if value is not None},
    )
