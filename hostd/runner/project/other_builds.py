"""Lets a ``pip install`` in a ``--setup`` replace the build of a package that was there before.

A README names the source of one build first, and installs the project afterwards. An image is
built in the other order, in which pip and uv would find the requirement satisfied. So each of
their installations first calls ``main``, which fetches the named packages from the named source.
What a ``--setup`` has installed itself follows the installer's own rules.
"""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Iterator, Mapping, Sequence

from hostd.runner.project.install_line import InstallLine, read_line
from hostd.runner.project.locks import normalized
from hostd.runner.project.step import Step, say

_OF_SETUPS = Path("/.hostd/setup-packages.txt")
"""It lists the ``RECORD`` of each package that a ``--setup`` has installed."""
_STATE = "HOSTD_EARLIER_BUILDS"
_START = (
    f"import sys; sys.path.insert(0, {str(Path(__file__).parents[3])!r}); "
    "from hostd.runner.project.other_builds import main; main()"
)
_PROGRAM = [sys.executable, "-ISBc", _START]
"""Without ``-S``, this Python would read the hook too, and so start itself without end."""
_HOOK = (
    f"import os, sys; {_STATE!r} in os.environ and 'install' in getattr(sys, 'argv', ()) and"
    f" __import__('subprocess').call({_PROGRAM!r} + [sys.executable] + sys.argv)\n"
)
"""As a ``.pth`` file, it also reaches the pip of a script or of a makefile."""
BEFORE_UV = f'[ "${{1-}} ${{2-}}" != "pip install" ] || {shlex.join(_PROGRAM)} uv "$@"'
"""A shell runs this with the arguments of uv."""
_LIST_INSTALLED = """import glob, sys
for place in sys.path:
    print(*glob.glob(place + "/*.dist-info/RECORD"), sep="\\n")"""


def installed_records(step: Step) -> list[Path]:
    """Return the ``RECORD`` of each package that the first Python on the PATH finds."""
    listed = step.ask("python3", "-I", "-c", _LIST_INSTALLED) or ""
    return [Path(line) for line in listed.splitlines() if line]


@contextlib.contextmanager
def replaceable(step: Step) -> Iterator[None]:
    """Let the commands of the block replace the packages that no ``--setup`` has installed."""
    of_setups = _OF_SETUPS.read_text().splitlines() if _OF_SETUPS.exists() else []
    before = {str(each): each.stat().st_ctime_ns for each in installed_records(step)}
    records = {path: time for path, time in before.items() if path not in of_setups}
    state = step.scratch / "earlier-builds.json"
    os.environ[_STATE] = str(state)
    state.touch(0o600)
    state.write_text(json.dumps({"records": records, "variables": dict(os.environ)}))
    hooks = [Path(each).parents[1] / "hostd-setup.pth" for each in list(before)[:1]]
    for hook in hooks:
        hook.write_text(_HOOK)
    try:
        yield
    finally:
        del os.environ[_STATE]
        for hook in hooks:
            hook.unlink(missing_ok=True)
    new = [str(e) for e in installed_records(step) if before.get(str(e)) != e.stat().st_ctime_ns]
    if new:
        _OF_SETUPS.parent.mkdir(exist_ok=True)
        _OF_SETUPS.write_text("\n".join([*of_setups, *new]))


def main() -> None:
    """Prepare the installation that the arguments name: ``uv ARGUMENTS``, or ``PYTHON ARGV``."""
    program, first, *words = sys.argv[1:]
    place, is_uv = os.environ.pop(_STATE, None), program == "uv"
    if place is None or not (is_uv or _is_pip(first)):
        return
    if is_uv and "VIRTUAL_ENV" not in os.environ and os.path.exists(".venv/pyvenv.cfg"):
        return  # uv installs into that environment.
    state = json.loads(Path(place).read_text())
    changed = [name for name, value in os.environ.items() if state["variables"].get(name) != value]
    line = read_line(words, changed, is_uv=is_uv)
    if line is None:
        return
    found = _earlier_builds(state["records"], line)
    # Python may read a .pth file twice.
    state["records"] = {k: v for k, v in state["records"].items() if Path(k) not in found.values()}
    Path(place).write_text(json.dumps(state))
    installer = ["uv", "pip"] if is_uv else [program, "-m", "pip"]
    versions = {name: _name_and_version(record)[1] for name, record in found.items()}
    _replace([*installer, "install", *line.options], line, versions)


def _is_pip(script: str) -> bool:
    if script != "-m":
        return os.path.basename(script).rstrip("0123456789.") == "pip"
    words = Path(f"/proc/{os.getppid()}/cmdline").read_bytes().split(b"\0")
    return b"-mpip" in words or (b"-m", b"pip") in zip(words, words[1:])


def _name_and_version(record: Path) -> tuple[str, str]:
    name, _, version = record.parent.stem.partition("-")
    return normalized(name), version


def _earlier_builds(records: Mapping[str, int], line: InstallLine) -> dict[str, Path]:
    """Return the wanted packages that are still as the step has found them."""
    found: dict[str, Path] = {}
    for path, time_ns in records.items():
        record, origin = Path(path), Path(path).with_name("direct_url.json")
        name, _ = _name_and_version(record)
        if name in line.wanted and record.exists() and record.stat().st_ctime_ns == time_ns:
            is_own = origin.exists() and "dir_info" in json.loads(origin.read_text())
            if not is_own:
                found.setdefault(name, record)
    return found


def _replace(install: Sequence[str], line: InstallLine, versions: Mapping[str, str]) -> None:
    """Install the packages again, in the versions that the project has chosen where possible.

    A package that the source lacks stays. The user's own command then adds the dependencies.
    """

    def succeeds(*requirements: str) -> bool:
        command = [*install, "--force-reinstall", "--no-deps", *requirements]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True)
        return done.returncode == 0

    def same_version(name: str) -> list[str]:
        if line.wanted[name].endswith(".whl"):
            return [line.wanted[name]]
        # A further source must not take the place of a build such as 2.0+cu126.
        version = versions[name].partition("+")[0] if line.has_sole_source else versions[name]
        return [line.wanted[name], f"{name}=={version}"]

    if not versions:
        return
    say(f"hostd: an earlier step has installed {', '.join(versions)}; fetching this line's build")
    if succeeds(*(each for name in versions for each in same_version(name))):
        return
    for name in versions:
        is_replaced = len(versions) > 1 and succeeds(*same_version(name))
        if not (is_replaced or (line.has_sole_source and succeeds(line.wanted[name]))):
            say(f"hostd: this line gives no other build of {name} {versions[name]}")
