"""Resolves a step's sources, or runs the step's command so that it gets what they were pinned to.

The command is in the arguments, and the pins are in a variable.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Sequence

from hostd.runner.pins import downloads, lfs, notes, repositories
from hostd.runner.pins.notes import SourceError
from hostd.runner.project import git_access
from hostd.runner.project.step import StepError, say
from hostd.shared.package_sources import UNREACHABLE, Source, shown_name

SOURCES_MAX = 300
"""As in ``hostd/model/pins.py``."""
_AT_ONCE = 8
_SDK_LOCK = Path("/.uv/uv.lock")


def main() -> None:
    """Do what the step's variable asks for, and end with the command's status."""
    order = json.loads(os.environ.pop("HOSTD_PINS"))
    copies_all = os.environ.pop("HOSTD_PINS_COPY_ALL", None) is not None
    sources = [Source(**each) for each in order["pins"]]
    given = sys.stdin.buffer.read() if order["reads_input"] else None
    env = dict(os.environ)  # A project's program sets its own access up.
    advice = ""
    try:
        git_access.configure(json.loads(given or "{}").get("known_hosts"))
    except StepError as error:  # A step of the SDK may mean something else by that variable.
        advice = f" ({error})"
    try:
        if all(each.content for each in sources):
            sys.exit(_run(sources, env, given, copies_all=copies_all))
        _look_up(sources, advice)
    except (SourceError, OSError) as error:
        say(f"hostd: {error}")
        sys.exit(1)


def _expanded(source: Source) -> Source:
    revision = source.revision and repositories.expanded(source.revision)
    return source._replace(address=repositories.expanded(source.address), revision=revision)


def _look_up(sources: Sequence[Source], advice: str) -> None:
    """Print a line for each source, and then for those that their packages declare in turn."""
    if any(each.revision is not None for each in sources) and not shutil.which("git"):
        return  # The client asks again in an image that has git.
    found = list(sources)
    seen = {each[:2] for each in found}
    done = 0
    with ThreadPoolExecutor(_AT_ONCE) as pool:
        while pending := found[done:SOURCES_MAX]:
            for source, (content, problem, more) in zip(pending, pool.map(_resolved, pending)):
                line = {"number": done, "content": content, "problem": problem and problem + advice}
                if done >= len(sources):
                    line["source"] = source
                sys.stdout.write(f"hostd-pin {json.dumps(line)}\n")
                done += 1
                for each in more:
                    found += [] if each[:2] in seen else [each]
                    seen.add(each[:2])


def _resolved(source: Source) -> tuple[str, str, list[Source]]:
    """Return the content of a source, why there is none, and the sources that it declares."""
    if source.content:
        return source.content, "", []
    source = _expanded(source)
    try:
        if source.revision is None:
            sha256, more = downloads.present(source.address)
            return sha256, "", more
        commit = repositories.present(source.address, source.revision)
        return commit, "", repositories.read_commit(source._replace(content=commit)).sources
    except SourceError as error:
        return "", str(error), []


def _has_moved(source: Source) -> bool:
    """Return whether a name now means other content. The installer reports one that is silent."""
    if source.content == source.revision:
        return False
    try:
        if source.revision is None:
            return downloads.present(source.address)[0] != source.content
        return repositories.present(source.address, source.revision) != source.content
    except SourceError as error:
        return isinstance(error, repositories.NoSuchNameError)


def _uses_lfs(source: Source) -> bool:
    try:
        return repositories.read_commit(source).uses_lfs
    except SourceError:  # The installer fails on it too, unless it does not need it.
        return False


def _check_files(files: Sequence[Source]) -> None:
    for each in filter(_has_moved, files):
        name = shown_name(each.address, None)
        raise SourceError(f"{name} has changed since it was submitted; submit again")


def _run(
    pinned: Sequence[Source], env: dict[str, str], given: bytes | None, *, copies_all: bool
) -> int:
    sources = [_expanded(each) for each in pinned if not each.content.startswith(UNREACHABLE)]
    files = [each for each in sources if each.revision is None]
    commits = [each for each in sources if each.revision is not None and shutil.which("git")]
    _check_files(files)
    with ThreadPoolExecutor(_AT_ONCE) as pool:
        uses_lfs = any(pool.map(_uses_lfs, commits))
        moved = {e.address for e, has in zip(commits, pool.map(_has_moved, commits)) if has}
    if copies_all:
        moved |= {each.address for each in commits if each.content != each.revision}
    with contextlib.ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=notes.CACHE)))
        scratch.chmod(0o755)
        redirections = []
        for number, address in enumerate(sorted(moved)):
            say(f"hostd: {shown_name(address, None)} is read as it was at the submission")
            own = [each for each in commits if each.address == address]
            redirections.append(repositories.redirect(own, scratch / f"{number}.git", env))
        if uses_lfs:
            lfs.enable(env, scratch, redirections)
        if " sync --project /.uv " in sys.argv[-1]:
            stack.enter_context(lfs.in_uv_lock(_SDK_LOCK, env))
        status = subprocess.run(sys.argv[1:], env=env, input=given).returncode
    if status:
        return status if status > 0 else 128 - status
    # The result is cached under the pins, so it must not have anything newer.
    _check_files(files)
    for each in commits:
        if each.address not in moved and _has_moved(each):
            name = shown_name(each.address, each.revision)
            raise SourceError(f"{name} has moved while the step ran")
    return 0
