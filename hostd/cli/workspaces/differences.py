"""Says how a job differs from the trial that its owner has run in the same directory."""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice

from hostd.errors import InvalidError
from hostd.sdk.submission import job_ignore
from hostd.sdk.submission.job_directory import DIRECTORY
from hostd.sdk.submission.job_draft import JobDraft
from hostd.sdk.submission.job_script import Script

NAMED_MAX = 20
DIRECTORIES_MAX = 50
"""So many directories below an ignored one are searched for results."""
_RESULTS_NAME = re.compile(
    r"(?i)(?<![a-z])(?:out|output|run|result|checkpoint|ckpt|experiment|exp|save|saved|work_dir"
    r"|lightning_log|mlrun|snapshot)s?(?![a-z])"
)
_RESULT_FILE = re.compile(r"(?i)checkpoint|ckpt|tfevents|^(?:last|latest|best|model).*\.pth?$")
_SOURCE_DIRECTORIES = ("src", "lib", "python")


def differences(job: JobDraft, script: Script | None) -> Iterator[str]:
    """Yield a warning for each difference."""
    workspace = job.options["workspace"]
    if not job.options["no_files"] and (results := _ignored_results(job)):
        way = "move it away" if job.is_in_place else "--gitignore leaves it out"
        yield (
            f"the job starts with {_some(results)}, which git ignores; a script that resumes would"
            f" go on from the results there ({way})"
        )
    if workspace and not job.is_in_place:
        yield from _hidden_packages(job, script)


def _some(names: Sequence[str]) -> str:
    more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
    return ", ".join(names[:NAMED_MAX]) + more


def _ignored_results(job: JobDraft) -> list[str]:
    root = job.files.root
    found = []
    for path in sorted(_ignored(root)):
        local = os.path.join(root, path)
        if job.is_in_place:
            goes_along = not (os.path.ismount(local) or os.path.islink(local))
        else:
            goes_along = f"{DIRECTORY}/{path}" in job.files.remotes()
        if goes_along and _has_results(local):
            found.append(f"{path}/")
    return found


def _ignored(root: str) -> frozenset[str]:
    """An image may lack git, and then the topmost .gitignore decides."""
    with suppress(InvalidError):
        if (ignored := job_ignore.ignored_by_git(root)) is not None:
            return ignored
    try:
        rules = job_ignore.read_rules(os.path.join(root, ".gitignore"), "")
        names = os.listdir(root)
    except (InvalidError, OSError):
        return frozenset()
    return frozenset(e for e in names if job_ignore.verdict(rules, e, is_directory=True))


def _has_results(path: str) -> bool:
    name = os.path.basename(path)
    if name in (*job_ignore.NAMES, *job_ignore.TOP_NAMES) or job_ignore.is_environment(path):
        return False
    for directory, _, files in islice(os.walk(path), DIRECTORIES_MAX):
        names = [each for each in files if not each.endswith((".py", ".pyc", ".gitkeep"))]
        if names and (_RESULTS_NAME.search(name) or _RESULT_FILE.search(directory)):
            return True
        if any(map(_RESULT_FILE.search, names)):
            return True
    return False


def _hidden_packages(job: JobDraft, script: Script | None) -> Iterator[str]:
    """Python finds an uploaded package only beside the script, or on PYTHONPATH."""
    files = {each.removeprefix(f"{DIRECTORY}/") for each in job.files.sizes}
    searched = list(filter(None, job.values["env"].get("PYTHONPATH", "").split(":")))
    is_python = script is not None and script.path.endswith(".py")
    searched.append(
        os.path.relpath(os.path.dirname(script.path) or ".") if script and is_python else "."
    )
    on_path = {posixpath.relpath(posixpath.join(DIRECTORY, each), DIRECTORY) for each in searched}
    hidden: dict[str, list[str]] = {}
    for path in sorted(each for each in files if each.endswith("/__init__.py")):
        parent, name = posixpath.split(posixpath.dirname(path))
        is_project = any(posixpath.join(parent, e) in files for e in ("pyproject.toml", "setup.py"))
        is_source = is_project or posixpath.basename(parent) in _SOURCE_DIRECTORIES
        is_inner = posixpath.join(parent, "__init__.py") in files
        if is_source and not is_inner and name not in ("test", "tests"):
            hidden.setdefault(parent or ".", []).append(name)
    for parent in sorted(hidden.keys() - on_path):
        yield (
            f"the uploaded package {_some(hidden[parent])} is not on the job's import path, so a"
            f" copy that is installed in workspace {job.options['workspace']} would run in its"
            f" place; --env PYTHONPATH={parent} takes the uploaded one"
        )
