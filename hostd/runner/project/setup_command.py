"""Runs one ``--setup``, so that a README's line does what it does on a workstation."""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

from hostd.runner.project import other_builds, python_tools
from hostd.runner.project.python_tools import VENV
from hostd.runner.project.step import Step

_SUDO = 'sudo() { while [ "${1#-}" != "$1" ]; do shift; done; env "$@"; }'
_UV = 'uv() {{ {first}; command uv "$@"; }}'
_UV_VENV = 'if [ "$1" = venv ]; then shift; {make}; return; fi; {first}'
_KEEP_VENV = f"""name=.venv
        while [ $# -gt 0 ]; do
            case $1 in -p|--python|--prompt) shift;; -*) ;; *) name=$1;; esac
            shift
        done
        [ -e "$name" ] || ln -s {VENV} "$name"
        echo "hostd: $name is the environment in which the project is installed" >&2"""
_NEW_VENV = 'command uv venv --system-site-packages "$@"'


def run(step: Step) -> None:
    """Run the step's command, and keep the variables that it exports."""
    command = step.plan["command"]
    lines = ["set -e", *python_tools.pip_functions(step, command)]
    if shutil.which("sudo") is None:
        lines.append(_SUDO)
    venv = step.directory / ".venv"
    _link_venv(venv, command)
    makes_venv = re.search(r"\buv +venv\b", command) is not None
    first = other_builds.BEFORE_UV
    uses_uv = re.search(r"(?:^|[;&|(\s])uv ", command) is not None
    if uses_uv and (make := _prepare_uv(step, command, makes_venv=makes_venv)):
        first = _UV_VENV.format(make=make, first=first)
    if shutil.which("uv") is not None:
        lines.append(_UV.format(first=first))
        if not makes_venv:
            lines.append('[ -z "${BASH-}" ] || export -f uv')
    os.environ.setdefault("DEBIAN_FRONTEND", "noninteractive")
    with other_builds.replaceable(step):
        step.source("\n".join([*lines, command]), "the command")
    # These may have got the very value that the step has by default.
    for name in re.findall(r"\bexport +(\w*CUDA\w*|MAX_JOBS)=", command):
        if name in os.environ:
            step.export(**{name: os.environ[name]})
    if makes_venv and "VIRTUAL_ENV" not in os.environ and (venv / "pyvenv.cfg").exists():
        step.export(VIRTUAL_ENV=str(venv))
        step.put_on_path(str(venv))


def _link_venv(venv: Path, command: str) -> None:
    """Give the project's environment the name ``.venv`` if a command uses it by that name.

    The link is made only then, because ``python -m venv .venv`` in any script refuses a link.
    """
    if re.search(r"-m +venv\b|\bvirtualenv ", command):
        if venv.is_symlink():
            venv.unlink()
        return
    uses_it_first = re.match(r"\s*((source|\.) +)?(\./)?\.venv/", command) or (
        ".venv/" in command and re.search(r"\b(uv +sync|poetry +install)\b", command)
    )
    if uses_it_first and os.environ.get("VIRTUAL_ENV") == VENV and not os.path.lexists(venv):
        venv.symlink_to(VENV)


def _prepare_uv(step: Step, command: str, *, makes_venv: bool) -> str:
    """Put uv into the image, and return the lines that take the place of ``uv venv``, if any."""
    if shutil.which("uv") is None:
        step.keep_program(step.uv())
    if not (makes_venv or "VIRTUAL_ENV" in os.environ or "/bin/activate" in command):
        os.environ["UV_SYSTEM_PYTHON"] = "1"
    if re.search(r"\buv +run .*--(only-|all-)?(group|extra)", command):
        os.environ.pop("UV_NO_SYNC", None)
    if not makes_venv:
        return ""
    if os.environ.get("VIRTUAL_ENV") == VENV:
        return _KEEP_VENV
    os.environ.setdefault("UV_VENV_SEED", "1")  # Otherwise pip would install beside it.
    return "" if "--system-site-packages" in command else _NEW_VENV
