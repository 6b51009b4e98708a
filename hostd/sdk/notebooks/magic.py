"""``%load_ext hostd``: a cell of a notebook that begins with ``%%hostd`` runs in a container.

    %%hostd cpu=8, memory=16_384, image=image
    model = fit(data)

After the magic come keywords of ``@app.function``, as Python. Names that the cell uses go with it,
what it sets or changes comes back, and the value of its last line is shown. Cells with the same
keywords share a container, which stays warm between them; nothing else of one cell is in the next.
"""

from __future__ import annotations

import ast
import os
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from hostd.errors import InvalidError
from hostd.sdk.app import App
from hostd.sdk.calling import call
from hostd.sdk.image import Image
from hostd.sdk.notebooks.changes import apply, functions_of, globals_in, run_cell
from hostd.sdk.notebooks.packages import modules_of, pins_of

if TYPE_CHECKING:
    from typing import Any

    from hostd.sdk.function import Function
    from hostd.sdk.session import AppRun


DEPTH_MAX = 6
"""So deep are the values of keywords compared."""


class _Running(NamedTuple):
    """The app of one line of keywords."""

    values: object
    variables: dict[str, Any]
    """These are kept, so that no other object gets one of the ids in ``values``."""
    function: Function[Any, Any, Any]
    run: AppRun


class Cells:
    """The magic of one notebook, and the apps that its cells run in."""

    def __init__(self, shell: Any) -> None:
        self._shell = shell
        self._running: dict[str, _Running] = {}
        """By the keywords as they were written."""
        self._modules: set[str] = set()
        self._pins: set[str] = set()
        """The default image has the packages of all cells so far, so that it seldom changes."""

    def run(self, line: str, cell: str) -> Any:
        """Run a cell, and return the value of its last line."""
        code, known = ast.parse(cell), self._shell.user_ns
        given = _variables_of(code, known)
        keywords = self._keywords(line := line.strip())
        variables = _variables_of(ast.parse(f"dict({line})"), known)
        pins = [] if "image" in keywords else self._packages(code, given)
        values = _frozen(keywords, with_ids=False), _frozen(variables, with_ids=True), pins
        if line in self._running and self._running[line].values != values:
            self._running.pop(line).run.__exit__(None, None, None)
        if line not in self._running:
            if pins:
                keywords["image"] = Image.debian_slim().pip_install(*pins)
            app = App("notebook")
            function = app.function(serialized=True, name="cell", **keywords)(run_cell)
            (run := app.run()).__enter__()
            self._running[line] = _Running(values, variables, function, run)
        changes, value = call(self._running[line].function, (cell, given), {})
        apply(changes, given, known)
        return value

    def _packages(self, code: ast.Module, given: dict[str, Any]) -> list[str]:
        if new := modules_of(code, given) - self._modules:
            self._pins |= pins_of(new)
            self._modules |= new
        return sorted(self._pins)

    def _keywords(self, line: str) -> dict[str, Any]:
        try:
            found: dict[str, Any] = eval(f"dict({line})", self._shell.user_ns)
        except (SyntaxError, NameError, TypeError) as error:
            raise InvalidError(
                f"%%hostd was given {line!r:.80}: {error}", hint="%%hostd cpu=2, memory=1024"
            ) from None
        return found

    def close(self) -> None:
        """Stop the apps."""
        while self._running:
            self._running.popitem()[1].run.__exit__(None, None, None)


def _variables_of(code: ast.Module, known: dict[str, Any]) -> dict[str, Any]:
    """Return the variables that code uses, itself or through the notebook's functions."""
    left = sorted({each.id for each in ast.walk(code) if isinstance(each, ast.Name)})
    found = {}
    while left:
        if (name := left.pop()) in known and name not in found:
            found[name] = known[name]
            left += (e for each in functions_of(known[name]) for e in globals_in(each.__code__))
    return dict(sorted(found.items()))


def _frozen(value: object, *, with_ids: bool, depth: int = 0) -> object:
    """Return something that is equal for as long as a value is the same.

    An image or a volume changes when it is used, so it counts by its identity. One that the
    keywords make anew each time has none, and counts by the variables from which it is made.
    """
    inner = partial(_frozen, with_ids=with_ids, depth=depth + 1)
    if value is None or isinstance(value, (str, bytes, int, float, os.PathLike)):
        return value
    if depth < DEPTH_MAX and isinstance(value, dict):
        return [(inner(key), inner(each)) for key, each in value.items()]
    if depth < DEPTH_MAX and isinstance(value, (list, tuple)):
        return list(map(inner, value))
    is_own = type(value).__module__.partition(".")[0] in ("hostd", "builtins")
    if depth < DEPTH_MAX and not is_own and hasattr(value, "__dict__"):
        return inner(vars(value))
    return id(value) if with_ids else type(value)


def load_ipython_extension(shell: Any) -> None:
    """What ``%load_ext hostd`` calls with the shell."""
    import atexit

    cells = Cells(shell)
    shell.register_magic_function(cells.run, "cell", "hostd")
    atexit.register(cells.close)
