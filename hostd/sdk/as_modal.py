"""``import modal`` means hostd: for scripts that shall run unchanged.

``hostctl run --modal script.py`` installs it here and in the containers of the script's functions
(by the variable ``HOSTD_AS_MODAL``), also when the real package is there.
"""

from __future__ import annotations

import os
import sys
from types import ModuleType

VARIABLE = "HOSTD_AS_MODAL"

_MODULES = {
    "app": "hostd.sdk.app",
    "cls": "hostd.sdk.cls",
    "container_process": "hostd.sdk.sandbox",
    "dict": "hostd.sdk.dicts",
    "exception": "hostd.exception",
    "functions": "hostd",
    "image": "hostd.sdk.image",
    "queue": "hostd.sdk.queues",
    "retries": "hostd.sdk.retries",
    "sandbox": "hostd.sdk.sandbox",
    "schedule": "hostd.sdk.schedules",
    "secret": "hostd.sdk.secrets",
    "stream_type": "hostd.sdk.sandbox_process",
    "volume": "hostd.sdk.volumes",
}
"""Submodules that scripts import names from, and where hostd has these names."""


class _Finder:
    """Finds ``modal`` and its submodules before anybody else does."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> object:
        """The spec of an alias; None for all other modules."""
        top, _, rest = name.partition(".")
        if top != "modal" or (rest and rest not in _MODULES):
            return None
        from importlib.machinery import ModuleSpec

        return ModuleSpec(name, self, is_package=not rest)  # type: ignore[arg-type]  # it has what a loader needs

    def create_module(self, spec: object) -> ModuleType:
        """The module of hostd itself."""
        name = getattr(spec, "name", "modal").partition(".")[2]
        return _Alias(_MODULES[name] if name else "hostd", getattr(spec, "name", "modal"))

    def exec_module(self, module: ModuleType) -> None:
        """It has run already."""


class _Alias(ModuleType):
    """A module whose names are those of another one."""

    def __init__(self, home: str, name: str) -> None:
        super().__init__(name)
        self.__dict__["_home"] = __import__(home, None, None, ["*"] if "." in home else [])
        self.__dict__["__path__"] = []

    def __getattr__(self, name: str) -> object:
        if name == "__all__":
            raise AttributeError(name)
        return getattr(self.__dict__["_home"], name)

    def __dir__(self) -> list[str]:
        return dir(self.__dict__["_home"])


def install() -> None:
    """Make it so, in this process and in the containers of functions that it defines."""
    os.environ[VARIABLE] = "1"
    if not any(isinstance(each, _Finder) for each in sys.meta_path):
        sys.meta_path.insert(0, _Finder())  # type: ignore[arg-type]  # a finder needs no base class
