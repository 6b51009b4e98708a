"""Runs one ``--setup``, so that a README's line does what it does on a workstation."""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

from hostd.runner.project import python_tools
from hostd.runner.project.locks import normalized
from hostd.runner.project.python_tools import VENV
from hostd.runner.project.step import Step

_SUDO = 'sudo() { while [ "${1#-}" != "$1" ]; do shift; done; env "$@"; }'
_UV_VENV = """uv() {{
    if [ "$1" = venv ]; then shift; {make}; else command uv "$@"; fi
}}"""
_KEEP_VENV = f"""name=.venv
        while [ $# -gt 0 ]; do
            case $1 in -p|--python|--prompt) shift;; -*) ;; *) name=$1;; esac
            shift
        done
        [ -e "$name" ] || ln -s {VENV} "$name"
        echo "hostd: $name is the environment in which the project is installed" >&2"""
_NEW_VENV = 'command uv venv --system-site-packages "$@"'
_OTHER_SOURCE = re.compile(r"\s(-[if]|--(extra-)?index(-url)?|--find-links|--torch-backend)[\s=]")
_LIST_INSTALLED = """import glob, sys
for place in sys.path:
    print(*glob.glob(place + "/*.dist-info/RECORD"), sep="\\n")"""


def run(step: Step) -> None:
    """Run the step's command, and warn if it has left another build of a package in place."""
    command = step.plan["command"]
    lines = ["set -e", *python_tools.pip_functions(step, command)]
    if shutil.which("sudo") is None:
        lines.append(_SUDO)
    venv = step.directory / ".venv"
    _link_venv(venv, command)
    makes_venv = re.search(r"\buv +venv\b", command) is not None
    if re.search(r"(?:^|[;&|(\s])uv ", command):
        lines += _prepare_uv(step, command, makes_venv=makes_venv)
    os.environ.setdefault("DEBIAN_FRONTEND", "noninteractive")
    wanted = _wanted_from_other_source(command)
    before = _installations(step, wanted)
    step.source("\n".join([*lines, command]), "the command")
    # These may have got the very value that the step has by default.
    for name in re.findall(r"\bexport +(\w*CUDA\w*|MAX_JOBS)=", command):
        if name in os.environ:
            step.export(**{name: os.environ[name]})
    if makes_venv and "VIRTUAL_ENV" not in os.environ and (venv / "pyvenv.cfg").exists():
        step.export(VIRTUAL_ENV=str(venv))
        step.put_on_path(str(venv))
    if kept := sorted({name for name, _ in before & _installations(step, wanted)}):
        step.warnings.append(
            f"--setup has not replaced {', '.join(kept)}, which an earlier step had installed;"
            " add --force-reinstall to its pip install to get the build from that source"
        )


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


def _prepare_uv(step: Step, command: str, *, makes_venv: bool) -> list[str]:
    """Put uv into the image, and return the shell functions that the command needs."""
    if shutil.which("uv") is None:
        step.keep_program(step.uv())
    if not (makes_venv or "VIRTUAL_ENV" in os.environ or "/bin/activate" in command):
        os.environ["UV_SYSTEM_PYTHON"] = "1"
    if re.search(r"\buv +run .*--(only-|all-)?(group|extra)", command):
        os.environ.pop("UV_NO_SYNC", None)
    if not makes_venv:
        return []
    if os.environ.get("VIRTUAL_ENV") == VENV:
        return [_UV_VENV.format(make=_KEEP_VENV)]
    os.environ.setdefault("UV_VENV_SEED", "1")  # Otherwise pip would install beside it.
    return [] if "--system-site-packages" in command else [_UV_VENV.format(make=_NEW_VENV)]


def _wanted_from_other_source(command: str) -> set[str]:
    """Return the names in each ``pip install`` that says where its packages come from."""
    names: set[str] = set()
    for arguments in re.findall(r"\bpip3? +install( [^;&|\n]*)", command.replace("\\\n", " ")):
        if _OTHER_SOURCE.search(arguments):
            # With a local version, such as +cu126, the installer itself sees the difference.
            words = [each.strip("\"'") for each in arguments.split() if "+" not in each]
            names.update(normalized(re.split(r"[\[<>=!~]", each)[0]) for each in words)
    return names


def installed_records(step: Step) -> list[Path]:
    """Return the ``RECORD`` of each package that the first Python on the PATH finds."""
    listed = step.ask("python3", "-I", "-c", _LIST_INSTALLED) or ""
    return [Path(line) for line in listed.splitlines() if line]


def _installations(step: Step, names: set[str]) -> set[tuple[str, int]]:
    """Return those of the packages that Python finds, each with the time of its installation."""
    found: dict[str, int] = {}
    for record in installed_records(step) if names else ():
        name = normalized(record.parent.name.partition("-")[0])
        if name in names:
            found.setdefault(name, record.stat().st_ctime_ns)
    return set(found.items())
