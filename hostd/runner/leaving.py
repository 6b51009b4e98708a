"""The end of a copy of a template, without Python's teardown of every module.

That would write to all pages that it shares, and take as much processor time as ten forks. What
programs can rely on is done: threads are waited for, ``atexit`` runs, the user's own modules and
object are torn down, and files are flushed.
"""

from __future__ import annotations

import atexit
import gc
import io
import os
import sys
from contextlib import suppress
from typing import Any, Callable, NoReturn
from weakref import ref

from hostd.runner.namespaces import Kernel


class Leaving:
    """Made in the template, after the user's code and before its objects are frozen."""

    def __init__(self, kernel: Kernel, instance: object) -> None:
        self._kernel = kernel
        self._instance = instance
        self._files = [ref(each) for each in _files()]
        self._libraries = set(sys.modules) - set(_own_modules(sys.modules))

    def after(self, run: Callable[[], None]) -> NoReturn:
        """Run it, and end as the interpreter would."""
        code = 0
        try:
            run()
        except SystemExit as request:
            code = request.code if isinstance(request.code, int) else int(request.code is not None)
            if not isinstance(request.code, (int, type(None))):
                print(request.code, file=sys.stderr)  # noqa: T201 - as the interpreter does
        if threading := sys.modules.get("threading"):
            threading._shutdown()
        atexit._run_exitfuncs()
        getattr(self._instance, "__dict__", {}).clear()
        for name in _own_modules([each for each in sys.modules if each not in self._libraries]):
            names = vars(sys.modules[name])
            for key in reversed([each for each in names if not each.startswith("__")]):
                names.pop(key, None)
        gc.collect()
        files: list[Any] = [*_files(), *(each() for each in self._files), sys.stdout, sys.stderr]
        for file in files:
            with suppress(Exception):
                file.flush()
        self._kernel.flush_streams()
        os._exit(code & 0xFF)


def _files() -> list[Any]:
    """Of the objects that are not frozen."""
    return [each for each in gc.get_objects() if io.IOBase.__base__ in type(each).__mro__]


def _own_modules(names: Any) -> list[str]:
    """Those of the user's source, the newest first."""
    found = []
    for name in reversed(list(names)):
        with suppress(Exception):  # Not getattr: a lazy module would load.
            path = object.__getattribute__(sys.modules[name], "__dict__")["__file__"]
            if path.startswith("/root/") and "-packages/" not in path and "/lib/python" not in path:
                found.append(name)
    return found
