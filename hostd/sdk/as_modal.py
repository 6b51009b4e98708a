"""``import modal`` means hostd: for programs that shall run unchanged.

The variable ``HOSTD_AS_MODAL`` says that a process, or the container of a function, runs under that
name. The SDK then takes Modal's defaults where its own differ (docs/reference/modal.md).
"""

from __future__ import annotations

import os
import sys

import hostd
from hostd import errors

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import ModuleType

VARIABLE = "HOSTD_AS_MODAL"
VERSION = "1.7.1"
"""Of the client whose surface this is."""
PLACEHOLDER_TOKEN = "hostd-needs-no-token"  # noqa: S105 - it opens nothing
"""The value of Modal's token variables where the user has not set them."""
SHIM = os.path.join(os.path.dirname(os.path.abspath(__file__)), "shim")
"""The directory of ``modal.py``, by which another process finds the name."""
LIBRARIES = "/run/hostd/lib/for_modal"
"""In containers: aiohttp and what else Modal's always have (``agent/functions/staging.py``)."""

_SUBMODULES = {
    "__main__": "",
    "app": "",
    "billing": "",
    "call_graph": "function_call",
    "client": "",
    "cloud_bucket_mount": "",
    "cls": "cls",
    "cluster": "",
    "config": "modal_names.modal_config",
    "container_process": "sandbox_process",
    "dict": "",
    "environments": "",
    "exception": "",
    "experimental": "modal_names.modal_experimental",
    "file_io": "modal_names.modal_file sandbox_files",
    "file_pattern_matcher": "dockerignore",
    "functions": "variation",
    "image": "",
    "io_streams": "sandbox_process",
    "mount": "",
    "object": "",
    "output": "",
    "parallel_map": "",
    "partial_function": "",
    "proxy": "",
    "queue": "",
    "retries": "",
    "runner": "",
    "running_app": "",
    "sandbox": "sandbox",
    "schedule": "",
    "scheduler_placement": "",
    "secret": "",
    "server": "",
    "serving": "",
    "stream_type": "",
    "token_flow": "",
    "types": "function_call logs sandbox_files sandbox_network variation volumes",
    "volume": "volumes",
    "workspace": "",
}
"""Modal's submodules, and the modules of the SDK that have their names beyond those of hostd."""
_OTHER_NAMES = {
    "Client": "client.Client",
    "DictInfo": "objects.ObjectInfo",
    "DictManager": "objects.ObjectManager",
    "Error": "Error",
    "FunctionCurrentStats": "variation.FunctionStats",
    "QueueInfo": "objects.ObjectInfo",
    "QueueManager": "objects.ObjectManager",
    "Schedule": "schedules.Schedule",
    "SecretInfo": "objects.ObjectInfo",
    "SecretManager": "secrets._Secrets",
    "VolumeInfo": "objects.ObjectInfo",
    "VolumeManager": "objects.ObjectManager",
    "VolumeUploadContextManager": "volume_upload.BatchUpload",
    "deploy_app": "modal_names.modal_experimental.deploy_app",
    "run_app": "modal_names.modal_experimental.run_app",
}
"""What ``hostd`` itself does not offer by these names, and its place below ``hostd.sdk``."""


class _Finder:
    """Finds ``modal`` and its submodules before anybody else does."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> object:
        """The spec of an alias; None for all other modules."""
        top, _, rest = name.partition(".")
        if top != "modal" or (rest and rest not in _SUBMODULES):
            return None
        from importlib.machinery import ModuleSpec

        return ModuleSpec(name, self, is_package=not rest)  # type: ignore[arg-type]  # it has what a loader needs

    def create_module(self, spec: object) -> None:
        """An ordinary module will do, and can be pickled by its name."""

    def exec_module(self, module: ModuleType) -> None:
        """Let it look its names up when they are first used."""
        submodule = module.__name__.partition(".")[2]

        def find(name: str) -> object:
            value = vars(module)[name] = _find(submodule, name)
            return value

        vars(module).update(__getattr__=find, __dir__=lambda: _names(submodule), __file__=__file__)
        if not submodule:
            vars(module).update(__version__=VERSION)


def _homes(submodule: str) -> list[ModuleType]:
    if submodule == "exception":
        return [hostd.exception]
    return [_module(f"hostd.sdk.{name}") for name in _SUBMODULES.get(submodule, "").split()]


def _module(name: str) -> ModuleType:
    __import__(name)
    return sys.modules[name]


def _names(submodule: str) -> list[str]:
    from hostd.sdk.modal_names.differences import absent_names

    names = {name for home in _homes(submodule) or [hostd] for name in dir(home)}
    if not submodule:
        names = {*hostd._HOMES, "Client", "Error", "billing", "experimental", "types"}
    return sorted(name for name in {*names, *absent_names(submodule)} if name[0] != "_")


def _find(submodule: str, name: str) -> object:
    """What ``modal.SUBMODULE.NAME`` is."""
    if (submodule, name) == ("__main__", "main"):
        # Modal's own client was installed over ours, and its command imports this.
        return _module("hostd.cli.modal.modal_command").main
    if name == "__all__":
        return _names(submodule)
    if not name.startswith("__"):
        if not submodule and name in _SUBMODULES:
            return _module(f"modal.{name}")
        if submodule and (absent := _absent(submodule, name)) is not None:
            return absent
        for home in (*_homes(submodule), hostd):
            if hasattr(home, name):
                return getattr(home, name)
        if name in _OTHER_NAMES:
            place, _, own = _OTHER_NAMES[name].rpartition(".")
            return getattr(_module(f"hostd.sdk.{place}") if place else errors, own)
        if (absent := _absent("", name)) is not None:
            return absent
    raise AttributeError(f"module {f'modal.{submodule}'.rstrip('.')!r} has no attribute {name!r}")


def _absent(submodule: str, name: str) -> type | None:
    from hostd.sdk.modal_names.differences import absent_class

    return absent_class(submodule, name)


def install(*, for_children: bool = True) -> None:
    """Make it so, in this process and in the containers of functions that it defines.

    Args:
        for_children: also in the processes that it starts; False if they find the name anyway.
    """
    os.environ[VARIABLE] = "1"
    # Libraries such as Harbor refuse to start without these. hostd never reads them.
    os.environ.setdefault("MODAL_TOKEN_ID", PLACEHOLDER_TOKEN)
    os.environ.setdefault("MODAL_TOKEN_SECRET", PLACEHOLDER_TOKEN)
    paths = [path for path in os.environ.get("PYTHONPATH", "").split(os.pathsep) if path]
    if for_children and SHIM not in paths:
        os.environ["PYTHONPATH"] = os.pathsep.join([SHIM, *paths])
    if for_children and SHIM not in sys.path:
        sys.path.insert(1, SHIM)  # multiprocessing gives its children this path instead.
    if any(isinstance(each, _Finder) for each in sys.meta_path):
        return
    sys.meta_path.insert(0, _Finder())  # type: ignore[arg-type]  # a finder needs no base class
    if os.environ.get("HOSTD_IS_REMOTE") == "1":
        from hostd.sdk.modal_names import loopback

        loopback.install()
        if LIBRARIES not in sys.path:
            sys.path.append(LIBRARIES)
    # Only here: programs written for hostd may rely on these being apart.
    errors.ConflictError.__bases__ = (errors.InvalidError,)
    errors.ImageBuildError.__bases__ = (errors.RemoteError,)
