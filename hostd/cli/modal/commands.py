"""hostctl modal: put the name ``modal`` and its command into a Python environment."""

from __future__ import annotations

import json
import os
import shlex
import shutil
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
STARTUP = "hostd_as_modal"
"""The package that keeps the name (``hostd/sdk/modal_names/modal_startup.py``)."""
COMPANIONS = ("aiohttp", "rich")
"""Come with Modal's client, so its users' programs import them without installing them."""
PROBE_TIMEOUT_S, PIP_TIMEOUT_S = 30.0, 300.0
_PROBE = """\
import json, sys, sysconfig
from importlib.machinery import PathFinder
from importlib.util import find_spec
sys.path[:] = [path for path in sys.path if path and not path.endswith("/hostd/sdk/shim")]
modal = PathFinder.find_spec("modal")
print(json.dumps({
    "python": sys.executable, "has_hostd": find_spec("hostd") is not None,
    "lacking": [name for name in sys.argv[1:] if find_spec(name) is None],
    "modal": modal and modal.origin, **sysconfig.get_paths(),
}))
"""

python_option = click.option(
    "--python",
    metavar="PATH",
    help="The environment's interpreter (default: the active environment's, else hostctl's).",
)


@click.group(cls=CommandGroup)
def command() -> None:
    """Let programs written for Modal run here unchanged."""


@command.command()
@python_option
@click.option(
    "--force", is_flag=True, help="Take the name although Modal's own client is installed."
)
def install(python: str | None, force: bool) -> None:
    """Make `import modal` and the command `modal` mean hostd, in a Python environment.

    Both stay hostd's when pip or uv install Modal's own client later. Where that is installed
    already it refuses without --force, and it never overwrites its files. To pip it is the package
    modal. It brings aiohttp and rich with pip, as that does.
    """
    found = _environment(python)
    if not found["has_hostd"]:
        raise InvalidError(
            f"{found['python']} cannot import hostd", hint="install hostd's client there first"
        )
    startup, package = _startup_files(found), _files(found)
    taken = [Path(path) for path in (found["modal"], *list(package)[:2]) if path]
    foreign = [path for path in taken if os.path.lexists(path) and not _is_ours(path)]
    if foreign and not force and not any(map(_is_ours, [*startup, *taken])):
        raise AlreadyExistsError(
            f"{foreign[0]} is Modal's own, or somebody else's, and is not overwritten",
            hint="--force takes the name and leaves its files; hostctl run --modal needs neither",
        )
    files = startup if foreign else {**startup, **package}
    try:
        for path, text in files.items():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        if not foreign:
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
    """Remove the files that modal install has added, and nothing else."""
    found = _environment(python)
    module, script, *records = _files(found)
    startup = _startup_files(found)
    if not any(map(_is_ours, [module, *startup])):
        raise InvalidError(f"hostd is not installed as modal in {found['python']}")
    try:
        for path in (*filter(_is_ours, [*reversed(startup), module, script]), *records):
            path.unlink(missing_ok=True)
        if (folder := Path(found["purelib"], STARTUP)).exists():
            shutil.rmtree(folder)
        if records[0].parent.exists():
            records[0].parent.rmdir()
    except OSError as error:
        raise PermissionDeniedError(f"{error.filename}: {error.strerror}") from None
    print(f"removed from {found['python']}")
    if found["modal"] and os.path.exists(found["modal"]):
        print(f"warning: import modal now means {found['modal']}", file=sys.stderr)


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


def _startup_files(found: dict[str, Any]) -> dict[Path, str]:
    """Return the files that keep the name when an installer replaces the package ``modal``."""
    packages = Path(found["purelib"])
    return {
        packages / STARTUP / "modal.py": Path(SHIM, "modal.py").read_text(),
        packages / STARTUP / "__init__.py": (
            Path(SHIM).parent / "modal_names/modal_startup.py"
        ).read_text(),
        packages / f"{STARTUP}.pth": f"# Written by {MARK}.\nimport {STARTUP}\n",
    }


def _is_ours(path: Path) -> bool:
    try:
        return MARK.encode() in path.read_bytes()
    except OSError:
        return False
