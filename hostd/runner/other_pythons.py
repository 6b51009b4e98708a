"""Opens pickles that name a class by another name than it has here.

Another version of Python may have made them, or Python on another system, or they were stored
before a module of the SDK moved.

The SDK and the runner import this module only after the ordinary unpickler has failed.
"""

from __future__ import annotations

import io
import os
import pathlib
import pickle
import sys
from typing import Any, Sequence

_RENAMED = {("re", "PatternError"): ("re", "error")}
"""The names that every version knows, by the names that newer versions write."""
_MOVED_MODULES = {
    "hostd.sdk.differences": "hostd.sdk.modal_names.differences",
    "hostd.sdk.download_target": "hostd.sdk.transfer.download_target",
    "hostd.sdk.job_files": "hostd.sdk.submission.job_files",
    "hostd.sdk.modal_config": "hostd.sdk.modal_names.modal_config",
    "hostd.sdk.modal_errors": "hostd.sdk.modal_names.modal_errors",
    "hostd.sdk.modal_experimental": "hostd.sdk.modal_names.modal_experimental",
    "hostd.sdk.modal_file": "hostd.sdk.modal_names.modal_file",
    "hostd.sdk.timeouts": "hostd.sdk.modal_names.timeouts",
    "hostd.sdk.tunnel_names": "hostd.sdk.modal_names.tunnel_names",
}
"""Today's modules, by the paths that stored pickles name.

A module needs a row when it moves, if the SDK hands its classes, functions or exceptions to users.
"""


class _Unpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        if module in ("pathlib", "pathlib._local"):  # Python 3.13 writes the second.
            module = "pathlib"
            if name == "WindowsPath" and os.name != "nt":
                return _path_from_windows
            if name == "PosixPath" and os.name == "nt":
                return pathlib.PurePosixPath
        module = _MOVED_MODULES.get(module, module)
        return super().find_class(*_RENAMED.get((module, name), (module, name)))


def _path_from_windows(*parts: str) -> pathlib.Path:
    return pathlib.Path(pathlib.PureWindowsPath(*parts).as_posix())


def is_curable(error: Exception) -> bool:
    """Return whether ``loads`` knows the class on which the ordinary unpickler has failed."""
    if isinstance(error, ModuleNotFoundError) and error.name in _MOVED_MODULES:
        return True
    names = ("pathlib._local", "WindowsPath", "PosixPath", *(name for _, name in _RENAMED))
    return any(each in str(error) for each in names)


def loads(data: bytes | memoryview, buffers: Sequence[memoryview] | None) -> Any:
    """Unpickle a value, and translate the classes whose names differ."""
    return _Unpickler(io.BytesIO(data), buffers=buffers).load()


def version_hint(client_python: str) -> str:
    """Say how the image gets the Python that has defined the app. Empty if it has that one."""
    here = f"{sys.version_info[0]}.{sys.version_info[1]}"
    if client_python in ("", here):
        return ""
    return (
        f"the app comes from Python {client_python}, and its image has {here}; for the same"
        f' version, use image=hostd.Image.debian_slim(python_version="{client_python}")'
    )
