"""Runs mmdebstrap, which installs a Debian system into a directory."""

from __future__ import annotations

import asyncio
import re
import shlex
import shutil
from asyncio.subprocess import DEVNULL, PIPE, STDOUT, Process
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from hostd.build import aptsources
from hostd.build.aptsources import AptSource
from hostd.build.steps import DEFAULT_PATH
from hostd.errors import ImageBuildError

TIMEOUT_S = 1_800.0
"""A slow mirror may take minutes."""
OUTPUT_TAIL = 20
_READ_BYTES = 64 * 1024
_COMMON = ("--mode=root", "--variant=minbase", "--format=directory")


def is_installed() -> bool:
    """Whether this host has the program."""
    return shutil.which("mmdebstrap") is not None


async def default_sources(suite: str, scratch: Path) -> list[AptSource]:
    """The archives that mmdebstrap takes when it is given none. No network is used.

    Raises:
        ImageBuildError: it names none.
    """
    written = scratch / "default.list"
    # A hook that fails ends the run before anything is fetched, in every version of mmdebstrap.
    hook = f'--setup-hook=cp "$1/etc/apt/sources.list" {shlex.quote(str(written))}; exit 1'
    arguments = [hook, suite, str(scratch / "default")]
    _, tail = await _run(arguments, scratch=scratch, env={}, line=lambda text: None)
    found = aptsources.parse_lines(written.read_text()) if written.exists() else []
    if not found:
        raise ImageBuildError(
            f"the base image cannot be made: mmdebstrap names no archive for {suite}",
            hint="update mmdebstrap, or install hostd from its bundle, which has the image",
            output=tail,
        )
    return [AptSource(uri=each.uri, suite=each.suite, components=("main",)) for each in found]


async def install(
    arguments: Sequence[str], *, scratch: Path, env: Mapping[str, str], line: Callable[[str], None]
) -> None:
    """Install a minimal system.

    Args:
        arguments: options, suite, target and source list.
        scratch: takes temporary files.
        line: takes what mmdebstrap says.

    Raises:
        ImageBuildError: it ended with an error, or took too long.
    """
    status, tail = await _run(arguments, scratch=scratch, env=env, line=line)
    if status != 0:
        raise ImageBuildError(
            f"the base image cannot be made: mmdebstrap ended with status {status}",
            hint="can this host reach Debian's packages? (build.mirror names another mirror)",
            exit_code=status,
            output=tail,
        )


def proxies(env: Mapping[str, str]) -> dict[str, str]:
    """The variables of an environment that name proxies."""
    return {name: value for name, value in env.items() if re.match(r"(?i)\w+_proxy$", name)}


async def _run(
    arguments: Sequence[str], *, scratch: Path, env: Mapping[str, str], line: Callable[[str], None]
) -> tuple[int, list[str]]:
    """The exit status and the last lines of one run."""
    command = [shutil.which("mmdebstrap") or "mmdebstrap", *_COMMON, *arguments]
    return await run_isolated(command, scratch=scratch, env=env, line=line)


async def run_isolated(
    command: Sequence[str], *, scratch: Path, env: Mapping[str, str], line: Callable[[str], None]
) -> tuple[int, list[str]]:
    """Run a command that can leave no process or mount, and return its status and last lines."""
    tail: list[str] = []

    def keep(text: str) -> None:
        tail.append(text)
        del tail[:-OUTPUT_TAIL]
        line(text)

    process = await _start(command, scratch, env)
    try:
        async with asyncio.timeout(TIMEOUT_S):
            await _read_lines(process, keep)
            return await process.wait(), tail
    except TimeoutError:
        raise ImageBuildError(
            f"{Path(command[0]).name} did not end within {TIMEOUT_S:.0f} s", output=tail
        ) from None
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()


async def _start(command: Sequence[str], scratch: Path, env: Mapping[str, str]) -> Process:
    # A PID namespace, so that killing this process ends whatever it started; a mount namespace, so
    # that no mount of a half-made system is left.
    isolation = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    # By a shell, because uvloop starts no process with a umask of its own.
    isolation += ["sh", "-c", 'umask 022; exec "$@"', "sh"]
    (scratch / "tmp").mkdir(exist_ok=True)
    return await asyncio.create_subprocess_exec(
        *(*isolation, *command),
        stdin=DEVNULL,
        stdout=PIPE,
        stderr=STDOUT,
        env={
            **env,
            "PATH": DEFAULT_PATH,
            "LC_ALL": "C.UTF-8",
            "HOME": "/root",
            "TMPDIR": str(scratch / "tmp"),
            "DEBIAN_FRONTEND": "noninteractive",
        },
        start_new_session=True,
    )


async def _read_lines(process: Process, line: Callable[[str], None]) -> None:
    assert process.stdout is not None
    rest = b""
    while chunk := await process.stdout.read(_READ_BYTES):
        *lines, rest = (rest + chunk).split(b"\n")
        for each in lines:
            line(each.decode("utf-8", "replace").rstrip("\r"))
        rest = rest[-_READ_BYTES:]
    if rest:
        line(rest.decode("utf-8", "replace"))
