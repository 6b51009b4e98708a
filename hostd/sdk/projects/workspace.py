"""The client's side of ``submit --workspace``: where the job runs, and with which variables."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import Any

from hostd.errors import InvalidError
from hostd.sdk.projects.options import CREDENTIAL_KEYS, KEYS

ACTIVATING = (
    *("PATH", "PYTHONPATH", "LD_LIBRARY_PATH", "VIRTUAL_ENV", "CONDA_PREFIX", "CONDA_DEFAULT_ENV"),
    *("CUDA_HOME", "R_LIBS_USER", "JULIA_PROJECT"),
)
"""These variables choose among the environments of a workspace."""
_OF_SESSIONS = re.compile(
    r"_.*|PWD|OLDPWD|SHLVL|SHELL|HOME|USER|LOGNAME|MAIL|HOSTNAME|LANG|LANGUAGE|LINES|COLUMNS|PS\d"
    r"|(?:CUDA|NVIDIA)_VISIBLE_DEVICES"
    r"|DISPLAY|BROWSER|EDITOR|VISUAL|PAGER|COLORTERM|LS_COLORS|FORCE_COLOR|MOTD_SHOWN|STY|WINDOW"
    r"|GIT_(?:PAGER|ASKPASS|EDITOR)|VIRTUAL_ENV_PROMPT|XDG_(?:RUNTIME_DIR|SESSION_.*)"
    r"|(?:HOSTD|SSH|LC|VSCODE|JUPYTER|JPY|CONDA|MAMBA|BASH|PROMPT|PYDEVD|PYXTERM|DBUS)_.*"
    r"|TERM(?:_.*|INFO)?|(?:TMUX|LESS|CLICOLOR).*|HIST(?:SIZE|FILE.*|CONTROL)"
)
"""Shells, terminals and editors set these, and no result depends on them."""


def image_options(options: Mapping[str, Any]) -> list[str]:
    """Return the given flags that describe an image, and so cannot go with a workspace."""
    keys = ("image", *KEYS, *CREDENTIAL_KEYS, "rebuild")
    return [f"--{key.replace('_', '-')}" for key in keys if options.get(key)]


def check_options(options: Mapping[str, Any]) -> None:
    """Raise InvalidError for options that contradict ``--workspace``."""
    if not options["workspace"].strip():
        raise InvalidError("--workspace is empty, expected the name of a workspace")
    if flags := image_options(options):
        raise InvalidError(
            f"--workspace cannot be given with {flags[0]}",
            hint="the job has what is installed in the workspace, so install the rest there",
        )


def is_inside(name: str | None) -> bool:
    """Return whether this process runs in the workspace of that name."""
    return bool(name) and name == os.environ.get("HOSTD_WORKSPACE")


def _is_temporary(path: str) -> bool:
    cache = os.path.expanduser("~/.cache/")
    return f"{os.path.realpath(path)}/".startswith(("/tmp/", "/run/", "/dev/", cache))


def is_saved(path: str) -> bool:
    """Return whether a path of this workspace is part of its snapshot, and needs no upload."""
    top = path = os.path.realpath(path)
    home = os.path.expanduser("~")
    if _is_temporary(path) or path == "/root" != home:  # In a request, /root stands for the home.
        return False
    if not os.path.isdir(top):
        top = os.path.dirname(top)
    while not os.path.ismount(top):
        top = os.path.dirname(top)
    return top in ("/", home)


def active_variables() -> dict[str, str]:
    """Return the variables that the person has exported, and those of the active environment."""
    for name in ("VIRTUAL_ENV", "CONDA_PREFIX"):
        if (path := os.environ.get(name)) and _is_temporary(path):
            raise InvalidError(
                f"the active environment {path} lies in ~/.cache or /tmp, which a job does not get",
                hint="create it elsewhere; for Poetry: poetry config virtualenvs.in-project true",
            )
    first = _first_variables()
    return {
        name: value
        for name, value in os.environ.items()
        if name in ACTIVATING or (first.get(name) != value and _is_passed_on(name, value))
    }


def _is_passed_on(name: str, value: str) -> bool:
    is_text = not re.search("[\udc80-\udcff]", value)
    return is_text and name.isidentifier() and not _OF_SESSIONS.fullmatch(name)


def _first_variables() -> dict[str, str]:
    """The workspace's first process has the variables of the image, the secrets and the site."""
    try:
        with open("/proc/1/environ", "rb") as file:
            pairs = os.fsdecode(file.read()).split("\0")
    except OSError:
        return {}
    return dict(each.partition("=")[::2] for each in pairs)
