"""Lets the installers of one step fetch the LFS files of git dependencies."""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Iterator, MutableMapping, Sequence

from hostd.runner.pins import notes
from hostd.runner.pins.notes import SourceError
from hostd.runner.pins.repositories import configure, git
from hostd.runner.project.on_demand import write_script

UV_VARIABLE = "UV_GIT_LFS"
FETCH_TIMEOUT_S = 900.0
_FETCH = """set -e
mkdir -p lists/partial
apt="apt-get -qq -o Dir::State::lists=$PWD/lists -o Dir::Cache=$PWD -o APT::Sandbox::User=$(id -un)"
$apt update
$apt download git-lfs
dpkg-deb -x git-lfs_*.deb unpacked
"""
_FILTER = {
    "process": "git-lfs filter-process",
    "smudge": "git-lfs smudge -- %f",
    "clean": "git-lfs clean -- %f",
    "required": "true",
}


def _program() -> str:
    """Return the path of git-lfs. One that must be fetched stays out of the image.

    Raises:
        SourceError: the image has none, and apt cannot fetch it.
    """
    if own := shutil.which("git-lfs"):
        return own
    release = Path("/etc/os-release").read_text() if os.path.exists("/etc/os-release") else ""
    system = "-".join(re.findall(r'(?m)^(?:ID|VERSION_ID)="?([\w.]+)', release))
    place = notes.CACHE / f"tool-git-lfs-{system}"
    if not place.exists():
        with tempfile.TemporaryDirectory(dir=notes.CACHE) as new:
            try:
                subprocess.run(
                    ["sh", "-c", _FETCH],
                    cwd=new,
                    stdin=subprocess.DEVNULL,
                    check=True,
                    timeout=FETCH_TIMEOUT_S,
                )
            except subprocess.SubprocessError:
                raise SourceError(
                    "a git dependency keeps files in LFS, and apt cannot fetch git-lfs;"
                    " use an image that has that program"
                ) from None
            with contextlib.suppress(OSError):  # Another build was faster.
                os.rename(f"{new}/unpacked/usr/bin", place)
    return str(place / "git-lfs")


def enable(env: MutableMapping[str, str], scratch: Path, redirections: Sequence[str]) -> None:
    """Set git and the installers up, as ``git lfs install`` does on a workstation.

    Args:
        redirections: the variables of settings that lead git to a copy of a repository. git-lfs
            does not get them, because the server alone has the files.
    """
    # git-lfs joins git's own programs, since a project's step keeps its PATH in the image.
    programs = scratch / "git-core"
    programs.mkdir()
    for each in Path(git("--exec-path").strip()).iterdir():
        if each.name != "git-lfs":
            (programs / each.name).symlink_to(each)
    unset = "".join(f"export {name}=hostd.unused\n" for name in redirections)
    write_script(programs / "git-lfs", f'{unset}exec {shlex.quote(_program())} "$@"')
    env["GIT_EXEC_PATH"] = str(programs)
    for key, value in _FILTER.items():
        configure(env, f"filter.lfs.{key}", value)
    env.setdefault(UV_VARIABLE, "1")
    env.setdefault("POETRY_SYSTEM_GIT_CLIENT", "true")


@contextlib.contextmanager
def in_uv_lock(lock: Path, env: MutableMapping[str, str]) -> Iterator[None]:
    """Let a lock ask for LFS files for a while. With ``--frozen``, uv ignores its variable."""
    if env.get(UV_VARIABLE) != "1" or not lock.is_file():
        yield
        return
    original = lock.read_bytes()
    pattern = rb'(\bgit = "[^"?#]+)(?:\?(?!lfs=)|(?=[#"]))'
    lock.write_bytes(
        re.sub(pattern, lambda e: e[1] + b"?lfs=true" + b"&" * e[0].endswith(b"?"), original)
    )
    try:
        yield
    finally:
        lock.write_bytes(original)
