"""Finds the files in which an image pins its packages for pip, so that uv can follow them too."""

from __future__ import annotations

import configparser
import contextlib
import os
import shutil
from pathlib import Path

_CONFIGURATIONS = (
    "/etc/xdg/pip/pip.conf",
    "/etc/pip.conf",
    "~/.pip/pip.conf",
    "~/.config/pip/pip.conf",
)
"""pip reads them in this order, and then that of its environment. The last value counts."""


def constraint_files() -> list[str]:
    """Return what pip takes from ``PIP_CONSTRAINT``, or else from its configuration."""
    if os.environ.get("PIP_CONSTRAINT"):
        return os.environ["PIP_CONSTRAINT"].split()
    of_environment = Path(shutil.which("python3") or "/").parent.parent / "pip.conf"
    settings = configparser.RawConfigParser()
    for path in (*_CONFIGURATIONS, str(of_environment), os.environ.get("PIP_CONFIG_FILE", "")):
        with contextlib.suppress(configparser.Error, UnicodeError):  # pip reports a broken file.
            settings.read(os.path.expanduser(path))
    general = settings.get("global", "constraint", fallback="")
    return settings.get("install", "constraint", fallback=general).split()
