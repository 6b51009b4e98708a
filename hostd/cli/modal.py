"""hostctl modal: put the name ``modal`` and its command into a Python environment."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

import click

from hostd.cli.group import CommandGroup
from hostd.errors import AlreadyExistsError, InvalidError, PermissionDeniedError
from hostd.sdk.as_modal import SHIM, VERSION

MARK = "hostctl modal install"
"""In every file that is ours to replace."""
COMPANIONS = ("aiohttp", "rich")
"""Come with Modal's client, so its users' programs import them without installing them."""
PROBE_TIMEOUT_S, PIP_TIMEOUT_S = 30.0, 300.0
_PROBE = """\
import json, sys, sysconfig
from importlib.util import find_spec
sys.path[:] = [path for path in sys.path if path and not path.endswith("/hostd/sdk/shim")]
modal = find_spec("modal")
print(json.dumps({
    "python": sys.executable, "has_hostd": find_spec("hostd") is not None,
    "lacking": [name for name in sys.argv[1:] if find_spec(name) is None],
    "modal": modal and modal.origin, **sysconfig.get_paths(),
}))
"""

python_option = click.option(
    "--python", metavar="PATH", help="Its interpreter (the active environment's, else hostctl's)."
)


@click.group(cls=CommandGroup)
def command() -> None:
    """Let programs written for Modal run here unchanged."""


@command.command()
@python_option
def install(python: str | None) -> None:
    """Make `import modal` and the command `modal` mean hostd, in a Python environment.

    It refuses where Modal's own client is installed. To pip it is the package modal. It brings
    aiohttp and rich with pip, as that does.
    """
    found = _environment(python)
    if not found["has_hostd"]:
        raise InvalidError(
            f"{found['python']} cannot import hostd", hint="install hostd's client there first"
        )
    files = _files(found)
    for path in filter(None, (found["modal"], *map(str, list(files)[:2]))):
        if os.path.lexists(path) and not _is_ours(Path(path)):
            raise AlreadyExistsError(
                f"{path} is Modal's own, or somebody else's, and is not overwritten",
                hint="use another environment, or hostctl run --modal, which needs no installing",
            )
    try:
        for path, text in files.items():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        Path(found["scripts"], "modal").chmod(0o755)
    except OSError as error:
        raise PermissionDeniedError(
            f"{error.filename}: {error.strerror}", hint="activate a virtual environment of your own"
        ) from None
    print(f"import modal in {found['python']} and {found['scripts']}/modal mean hostd")
    if found["lacking"] and not _pip_install(found["python"], found["lacking"]):
        names = " ".join(found["lacking"])
        print(f"warning: pip could not install {names}, which programs may import", file=sys.stderr)


def _pip_install(python: str, names: list[str]) -> bool:
    command = [python, "-m", "pip", "install", "-q", *names]
    try:
        return subprocess.run(command, timeout=PIP_TIMEOUT_S, check=False).returncode == 0
    except subprocess.TimeoutExpired:
        return False


@command.command()
@python_option
def uninstall(python: str | None) -> None:
    """Remove what install has put there, and nothing else."""
    found = _environment(python)
    module, script, *records = _files(found)
    if not _is_ours(module):
        raise InvalidError(f"hostd is not installed as modal in {found['python']}")
    try:
        for path in (module, *filter(_is_ours, [script]), *records):
            path.unlink(missing_ok=True)
        if records[0].parent.exists():
            records[0].parent.rmdir()
    except OSError as error:
        raise PermissionDeniedError(f"{error.filename}: {error.strerror}") from None
    print(f"removed from {found['python']}")


def _environment(python: str | None) -> dict[str, Any]:
    """What an interpreter says of itself."""
    active = os.environ.get("VIRTUAL_ENV") or os.environ.get("CONDA_PREFIX")
    is_named = sys.argv[0].endswith("__main__.py")  # python -m hostd.cli
    python = python or (f"{active}/bin/python" if active and not is_named else sys.executable)
    try:
        done = subprocess.run(
            [python, "-c", _PROBE, *COMPANIONS],
            capture_output=True,
            timeout=PROBE_TIMEOUT_S,
            check=True,
        )
        return dict(json.loads(done.stdout.splitlines()[-1]))
    except (OSError, subprocess.SubprocessError, ValueError, IndexError):
        raise InvalidError(f"{python} is no Python that runs", hint="name one: --python") from None


def _files(found: dict[str, Any]) -> dict[Path, str]:
    """The module, the command, and what tells pip of them."""
    packages = Path(found["purelib"])
    records = packages / f"modal-{VERSION}+hostd.dist-info"
    files = {
        packages / "modal.py": Path(SHIM, "modal.py").read_text(),
        Path(found["scripts"], "modal"): (
            f"#!/bin/sh\n# Written by {MARK}.\n"
            f'exec {shlex.quote(found["python"])} {shlex.quote(str(packages / "modal.py"))} "$@"\n'
        ),
        records / "METADATA": (
            f"Metadata-Version: 2.1\nName: modal\nVersion: {VERSION}+hostd\n"
            "Summary: hostd under the name of Modal's client\n"
        ),
        records / "RECORD": "",
    }
    files[records / "RECORD"] = "".join(f"{os.path.relpath(p, packages)},,\n" for p in files)
    return files


def _is_ours(path: Path) -> bool:
    try:
        return MARK.encode() in path.read_bytes()
    except OSError:
        return False
