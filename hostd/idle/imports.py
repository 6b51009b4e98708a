"""Makes the imports of a long-lived process smaller. Use it before the first thread starts."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import FunctionType, ModuleType


@contextmanager
def without_annotations() -> Iterator[None]:
    """Drop the annotations of the functions in those of hostd's modules that the block imports.

    Python keeps a second function for each, which computes them. Decorators still see them, and
    classes keep theirs. So does all of ``hostd.api``, which binds its handlers by their types.
    """
    finder = _Finder()
    sys.meta_path.insert(0, finder)
    try:
        yield
    finally:
        sys.meta_path.remove(finder)


class _Finder:
    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if not name.startswith("hostd.") or name.startswith("hostd.api."):
            return None
        spec = PathFinder.find_spec(name, path, target)
        if spec is not None and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _Loader(name, spec.loader.path)
        return spec


class _Loader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        # The next module fills the gaps that this leaves. After all imports, they would stay empty.
        for value in vars(module).values():
            for member in vars(value).values() if issubclass(type(value), type) else (value,):
                function = member.fget if type(member) is property else member
                if type(function) is FunctionType and function.__module__ == module.__name__:
                    function.__annotate__ = None
