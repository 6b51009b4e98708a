"""Records what a script's imports depend on, so that the daemon can tell which jobs may share them.

It sees what Python code does: which modules it seeks, which paths it looks at, and which variables
and arguments it reads. None of this protects the host. ``jobs/warm/fitness.py`` reads the report.
"""

from __future__ import annotations

import os
import sys
from contextlib import contextmanager, suppress
from importlib.machinery import PathFinder
from typing import Any, Callable, Iterator, NoReturn

_PROBES = ("stat", "lstat", "access")
"""The functions of ``os`` that look at a path without an audit event."""
_SUPPORTS = ("dir_fd", "fd", "follow_symlinks", "effective_ids")
_LISTINGS = ("os.listdir", "os.scandir")
_CHANGES = ("os.remove", "os.rename", "os.rmdir", "os.truncate")


class _Probe:
    """Stands in for a function of ``os``. Like that, it does not become a method in a class."""

    def __init__(self, function: Callable[..., Any], note: Callable[[object], object]) -> None:
        self.__wrapped__ = function
        self.__name__ = self.__qualname__ = function.__name__
        self._note = note

    def __call__(self, path: object, *arguments: object, **options: object) -> Any:
        if options.get("dir_fd") is None:
            self._note(path)
        return self.__wrapped__(path, *arguments, **options)


class _Arguments(list):  # type: ignore[type-arg]
    """Stands in for ``sys.argv``, and notes whether more than the script's name was read."""

    is_read = False

    def __getitem__(self, index: Any) -> Any:
        self.is_read |= index != 0
        return super().__getitem__(index)

    def __iter__(self) -> Iterator[Any]:
        self.is_read = True
        return super().__iter__()

    def __len__(self) -> int:
        self.is_read = True
        return super().__len__()

    def __bool__(self) -> bool:
        return True

    def __contains__(self, word: object) -> bool:
        self.is_read = True
        return super().__contains__(word)


class ImportWatch:
    """Watches one run of imports. It is also the first finder on ``sys.meta_path``."""

    def __init__(self, request: dict[str, Any], refuse: Callable[[str], NoReturn]) -> None:
        """``refuse`` ends the template before it does what only the job itself may do."""
        self.argv = _Arguments(sys.argv)
        self._refuse = refuse
        self._variables = set(map(os.fsencode, request["own_variables"]))
        self._own_directories: list[str] = request["own_directories"]
        self._kept = tuple(f"{each.rstrip('/')}/" for each in request["kept_directories"])
        self._modules = {"sitecustomize", "usercustomize"}
        self._paths: set[str] = set()
        self._listed: set[str] = set()
        self._searched: set[str] = set()
        self._pid = 0
        """Of the watched process, while it is watched."""

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Record what happens in the block. The caller passes audit events to ``on_audit``."""
        probes = {name: _Probe(getattr(os, name), self._note) for name in _PROBES}
        for probe in probes.values():
            for group in (getattr(os, f"supports_{each}") for each in _SUPPORTS):
                if probe.__wrapped__ in group:
                    group.add(probe)
        environ: Any = type(os.environ)
        read_variable, writes_none = environ.__getitem__, sys.dont_write_bytecode

        def checked_variable(mapping: Any, name: Any) -> Any:
            if mapping.encodekey(name) in self._variables and os.getpid() == self._pid:
                self._refuse(f"its imports read ${os.fsdecode(name)}, which each job has anew")
            return read_variable(mapping, name)

        vars(os).update(probes)
        environ.__getitem__, sys.argv, sys.dont_write_bytecode = checked_variable, self.argv, True
        sys.meta_path.insert(0, self)
        self._pid = os.getpid()
        try:
            yield
        finally:
            self._pid = 0
            sys.meta_path[:] = [each for each in sys.meta_path if each is not self]
            for name, probe in probes.items():
                if getattr(os, name) is probe:
                    setattr(os, name, probe.__wrapped__)
            environ.__getitem__, sys.dont_write_bytecode = read_variable, writes_none
            sys.argv = list(list.__iter__(sys.argv))

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        """Note that a module is sought, and leave the search to the other finders."""
        if path is None and self._pid:
            self._modules.add(name)
            # Only a directory in a mount shows the user's modules to the template.
            found = PathFinder.find_spec(name, self._own_directories)
            if found is not None and found.has_location:
                self._refuse(f"its imports would load the job's own {found.origin}")

    def on_audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Note a path that is opened or listed."""
        if event == "open":
            path = self._note(arguments[0])
            if path and arguments[2] & (os.O_WRONLY | os.O_RDWR):
                self._check_change(path)
        elif event in _CHANGES and (event == "os.truncate" or arguments[-1] == -1):
            self._check_change(self._note(arguments[0]))
        elif event in _LISTINGS and (path := self._note(arguments[0] or ".")):
            if path not in map(os.path.abspath, filter(lambda e: isinstance(e, str), sys.path)):
                self._listed.add(path)
            elif "importlib._bootstrap" not in (caller := sys._getframe(2)).f_code.co_filename:
                # importlib.metadata and pkg_resources look for distributions.
                name = caller.f_globals.get("__name__", "")
                is_search = "metadata" in name or "pkg_resources" in name
                (self._searched if is_search else self._listed).add(path)

    def _check_change(self, path: str) -> None:
        if path.startswith(self._kept) and os.getpid() == self._pid:
            self._refuse(f"its imports write {path}, which each job must do itself")

    def _note(self, path: Any) -> str:
        if not self._pid:
            return ""
        try:
            whole: str = os.path.abspath(os.fsdecode(path))
        except (TypeError, OSError):  # It is a descriptor.
            return ""
        if "/__pycache__/" not in whole:
            self._paths.add(whole)
        return whole

    def report(self) -> dict[str, object]:
        """Return the record; ``ImportReport`` of the daemon describes its fields."""
        paths, modules = {sys.executable, *self._paths}, set(self._modules)
        for name, module in list(sys.modules.items()):
            modules.add(name.partition(".")[0])
            with suppress(Exception):  # Not getattr: a lazy module would load.
                paths.add(os.path.abspath(object.__getattribute__(module, "__dict__")["__file__"]))
        modules -= {"__main__", *sys.builtin_module_names}
        found = ((name, PathFinder.find_spec(name)) for name in modules)
        return {
            "modules": {name: bool(spec and spec.has_location) for name, spec in found},
            "search_path": [os.path.abspath(each) for each in sys.path if isinstance(each, str)],
            "paths": {path: os.path.isdir(path) for path in paths if "\0" not in path},
            "listed": list(self._listed),
            "searched": list(self._searched),
            "reads_arguments": self.argv.is_read,
        }
