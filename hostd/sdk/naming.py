"""What functions and classes are called in their app, and whether containers can find them."""

from __future__ import annotations

import sys

from hostd.errors import InvalidError
from hostd.sdk.arguments import NAME_LENGTH_MAX
from hostd.sdk.context import is_local
from hostd.sdk.entry_module import container_name
from hostd.sdk.options import check_name

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


def is_from_prompt(raw: Any) -> bool:
    """Return whether a notebook or a prompt has defined this, so that it must travel by value."""
    is_in_main = getattr(raw, "__module__", None) == "__main__"
    return is_in_main and is_local() and container_name("__main__") is None


def function_name(raw: Any, name: str | None, *, serialized: bool) -> str:
    """The name of a function in its app.

    Raises:
        InvalidError: it is no plain function, or containers cannot find it.
    """
    qualname = getattr(raw, "__qualname__", None)
    if isinstance(raw, type):
        raise InvalidError(
            f"@app.function() was put on class {raw.__name__}, which is not a function",
            hint="@app.cls() is for classes",
        )
    if not callable(raw) or qualname is None:
        raise InvalidError(f"@app.function() was put on {raw!r:.100}, which is not a function")
    if not serialized and "." in qualname and "<" not in qualname:
        raise InvalidError(
            f"@app.function() was put on {qualname}, a method",
            hint="put @app.cls() on the class and @hostd.method() on the method",
        )
    if not serialized and is_local():
        check_importable("function", raw, qualname)
    if name is None:
        name = qualname.rpartition("<locals>.")[2].replace("<lambda>", "lambda")
    return check_name("function name", name)


def class_name(raw: Any, *, serialized: bool) -> str:
    """The name of a class in its app; see ``function_name``."""
    if not isinstance(raw, type):
        raise InvalidError(
            f"@app.cls() was put on {raw!r:.100}, which is not a class",
            hint="@app.function() is for functions",
        )
    if not serialized and is_local():
        check_importable("class", raw, raw.__qualname__)
    return check_name("class name", raw.__qualname__.rpartition("<locals>.")[2])


def as_name(text: str) -> str:
    """The name of a script as the name of an app."""
    kept = "".join(c if c.isascii() and (c.isalnum() or c in "_-.") else "-" for c in text)
    return kept[:NAME_LENGTH_MAX].lstrip("-.") or "app"


def check_importable(kind: str, raw: Any, qualname: str) -> None:
    """Refuse what a container could not import by name.

    Raises:
        InvalidError: it is inside a function, or belongs to no module.
    """
    if is_from_prompt(raw):
        return
    decorator = "cls" if kind == "class" else kind
    hint = f"@app.{decorator}(serialized=True) sends the {kind} by value"
    if "<lambda>" in qualname or "<locals>" in qualname:
        raise InvalidError(
            f"{kind} {qualname} is not at the top level of a module: containers cannot import it",
            hint=hint,
        )
    module = getattr(raw, "__module__", None) or "__main__"
    if container_name(module) is None or module not in sys.modules:
        raise InvalidError(
            f"{kind} {qualname} belongs to no module that was imported: "
            "there is no file that containers could import",
            hint=hint,
        )
