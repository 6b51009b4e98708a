"""Hints for a missing module or file, from what this machine has.

A hint is a note of the exception (PEP 678), so the exception keeps its class and its text.
"""

from __future__ import annotations

import os
import posixpath
import re
import sys
from functools import cache
from types import TracebackType

from hostd.runner.missing import UNKNOWN, install_hint, package_of
from hostd.sdk.failed_input import PREFIX as MAP_PREFIX
from hostd.sdk.pythons.image_choice import OWN_PYTHON
from hostd.shared.default_image import DEBIAN_PYTHON

PREFIX = "hint: "
_MISSING_NAMES = (
    r"module '(?P<module>\w+)' has no attribute '(?P<name>\w+)'",
    r"cannot import name '(?P<name>\w+)' from '(?P<module>\w+)'",
    r"No module named '(?P<module>\w+)'(?P<name>)",
)


def hint_remote(error: BaseException) -> None:
    """Add a hint to an exception of a container, if it is about something that was not sent."""
    if name := _standard_name(error):
        _note(
            error,
            f"your Python {OWN_PYTHON} has {name}, and the image's does not; for the same version,"
            f' use image=hostd.Image.debian_slim(python_version="{OWN_PYTHON}")',
        )
    elif isinstance(error, ModuleNotFoundError) and (module := _module_of(error)):
        if any(os.path.exists(os.path.join(_own(), module + end)) for end in (".py", "")):
            _note(error, f"add it to the image with .add_local_python_source({module!r})")
        else:
            _note(error, f"the container lacks it: {install_hint(module)}")
    elif isinstance(error, FileNotFoundError) and (path := _local_path(error.filename)):
        method = "add_local_dir" if os.path.isdir(path) else "add_local_file"
        remote = posixpath.join("/root", error.filename)
        _note(
            error,
            f"{path} is on this machine, not in the container:"
            f" add it to the image with .{method}({path!r}, {remote!r}), or use a Volume",
        )


def hint_local(error: BaseException) -> None:
    """Add a hint to an exception of the user's code on this machine, if a module is missing."""
    if isinstance(error, ModuleNotFoundError) and (module := _module_of(error)):
        package = package_of(module)
        advice = "" if package == UNKNOWN else f": pip install {package}"
        _note(
            error,
            f"this machine lacks {module}{advice}; if only containers"
            " need it, import it inside the function or below `with image.imports():`",
        )


@cache
def print_notes_of_uncaught_errors() -> None:
    """Let a Python before 3.11 print hints below a traceback, as later ones do by themselves."""
    if hasattr(BaseException, "add_note"):
        return
    previous = sys.excepthook

    def print_error(
        kind: type[BaseException], error: BaseException, frames: TracebackType | None
    ) -> None:
        previous(kind, error, frames)
        notes = map(str, getattr(error, "__notes__", ()))
        sys.stderr.writelines(
            f"{each}\n" for each in notes if each.startswith((PREFIX, MAP_PREFIX))
        )

    sys.excepthook = print_error


def _standard_name(error: BaseException) -> str:
    """Return what an error misses, if this Python's standard library has it."""
    for pattern in _MISSING_NAMES:
        found = re.match(pattern, str(error))
        if found and found["module"] in getattr(sys, "stdlib_module_names", ()):
            if not found["name"]:
                return found["module"] if OWN_PYTHON != DEBIAN_PYTHON else ""
            if hasattr(sys.modules.get(found["module"]), found["name"]):
                return f"{found['module']}.{found['name']}"
    return ""


def _module_of(error: ModuleNotFoundError) -> str:
    """Empty when a part of a package is missing: installing that package would not help."""
    words = str(error).split("'")  # A pickle of Python 3.11 or older has lost ``name``.
    name = error.name or (words[1] if len(words) == 3 else "")
    return name if name.isidentifier() else ""


def _own() -> str:
    """The directory of the user's program."""
    return sys.path[0] if sys.path and sys.path[0] else os.curdir


def _local_path(name: object) -> str:
    """Where this machine has a file that a container did not find; empty: nowhere."""
    if not isinstance(name, str) or not name or os.environ.get("HOSTD_IS_REMOTE"):
        return ""
    places = (name, os.path.join(_own(), name.removeprefix("/root/")))
    return next((each for each in places if os.path.exists(each)), "")


def _note(error: BaseException, text: str) -> None:
    notes = list(getattr(error, "__notes__", ()))
    if not any(str(each).startswith(PREFIX) for each in notes):
        error.__notes__ = [*notes, PREFIX + text]
