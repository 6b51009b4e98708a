"""Names the failed input of a map in a note (PEP 678), so the exception keeps its type and args."""

from __future__ import annotations

import io
import pickle
import reprlib
from contextlib import suppress
from typing import Any

PREFIX = "map: "
SHOWN_BYTES_MAX = 1_024
"""Larger arguments are not shown."""


class _NotShown:
    """Stands for any object that is no plain value."""

    def __init__(self, *_: object) -> None:
        pass

    def __setstate__(self, _state: object) -> None:
        pass

    def __repr__(self) -> str:
        return "..."


class _PlainValues(pickle.Unpickler):
    """Opens built-in values and paths. Any other class could run code of the user's again."""

    def find_class(self, module: str, name: str) -> Any:
        is_path = module.partition(".")[0] == "pathlib"
        return super().find_class(module, name) if is_path else _NotShown


def name_input(error: Exception, index: int, where: str, payload: bytes | None = None) -> Exception:
    """Return the exception with a note that says which input has raised it."""
    add_note(error, f"input {index} of {where} has failed{_arguments(payload)}")
    return error


def add_note(error: BaseException, text: str) -> None:
    """Add a line to the report of an exception, also before Python 3.11."""
    with suppress(AttributeError, TypeError):  # A frozen dataclass takes no attribute.
        error.__notes__ = [*getattr(error, "__notes__", ()), PREFIX + text]


def _arguments(payload: bytes | None) -> str:
    if payload is None:
        return ""
    try:
        args, _ = _PlainValues(io.BytesIO(payload)).load()
    except Exception:  # noqa: BLE001 - the index names the input as well
        return ""
    short = reprlib.Repr()
    short.maxstring = short.maxother = 200
    return f", with {', '.join(map(short.repr, args))}" if args else ""
