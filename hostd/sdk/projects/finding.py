"""Finds the project around a directory, and chooses the tool that its files are written for."""

from __future__ import annotations

import fnmatch
import os
import re
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Literal, NamedTuple

from hostd.errors import InvalidError
from hostd.sdk.platform.files import shown_path
from hostd.sdk.projects.lists import list_files, local_paths
from hostd.sdk.projects.packages import Package, text_of
from hostd.sdk.transfer.walk import lies_in

if TYPE_CHECKING:
    from hostd.sdk.submission.job_script import Script

Tool = Literal["uv", "script", "pip", "poetry", "conda", "pixi"]
CONDA_FILES = (
    *("conda-lock.yml", "environment.yml", "environment.yaml", "env.yml", "env.yaml"),
    *("conda.yml", "conda.yaml", "conda_env.yml", "conda-env.yml"),
)
PIP_FILES = ("pylock.toml", "requirements.lock", "requirements.txt", "requirements.in")
OTHER_FILES = {
    "Dockerfile": "--image Dockerfile builds it",
    "apt.txt": "--apt installs Debian's packages",
    "Pipfile": "--pip pipenv --setup 'pipenv install --system' installs it",
    "pdm.lock": "pdm export -o requirements.txt keeps its versions",
    "renv.lock": "--apt r-base and --setup with renv::restore() install it",
    "DESCRIPTION": "--apt r-base --setup 'R CMD INSTALL .' installs it",
    "Project.toml": "--setup with Pkg.instantiate() installs it",
}
"""Files that describe an environment and that no tool here reads, each with advice."""
_MORE_LISTS = re.compile(r".*requirements.*\.txt|(environment|conda).*\.ya?ml|(uv|poetry)\.lock")
_LIST_DIRECTORIES = ("requirements", "env", "envs", "environments")
_INLINE = re.compile(r"(?m)^# /// script[ \t]*\n((?:#(?: .*)?\n)+?)# ///[ \t]*$")


class Choice(NamedTuple):
    """One run of a tool. All paths are absolute."""

    tool: Tool
    directory: str
    files: tuple[str, ...] = ()


def inline_metadata(text: str) -> str:
    """Return the TOML in a script's ``# /// script`` block (PEP 723), or nothing."""
    found = _INLINE.search(text)
    return re.sub(r"(?m)^# ?", "", found[1]) if found else ""


def upwards(directory: str) -> Iterator[str]:
    """Yield a directory and its parents, up to the top of its repository.

    A home or a directory that all may write to is not a project, whatever lies there.
    """
    home = os.path.realpath(os.path.expanduser("~"))
    yield directory
    while not os.path.lexists(os.path.join(directory, ".git")):
        directory = os.path.dirname(directory)
        is_top = directory == os.path.dirname(directory)
        if is_top or lies_in(home, directory) or os.stat(directory).st_mode & 0o1000:
            return
        yield directory


def repository_of(directory: str) -> str | None:
    """Return the top of the git repository that a directory lies in."""
    *_, top = upwards(directory)
    return top if os.path.lexists(os.path.join(top, ".git")) else None


def find(here: str, script: Script | None) -> Choice | None:
    """Return how the nearest project is installed."""
    starts = [here]
    if script is not None:
        path = os.path.abspath(script.path)
        if inline_metadata(script.text):
            return Choice("script", here, (path,))
        starts += [os.path.dirname(path)] if lies_in(path, here) else []
    found = filter(None, (choice_in(each) for start in starts for each in upwards(start)))
    nearest = next(found, None)
    if nearest is None or nearest.tool not in ("pip", "conda"):
        return nearest
    if not Package(nearest.directory).is_described and repository_of(here):
        # A list beside an example adds to the package of the repository.
        outer = next((each for each in found if Package(each.directory).is_described), None)
        if outer is not None and lies_in(nearest.directory, outer.directory):
            more = outer.files if outer.tool == nearest.tool == "pip" else ()
            return Choice(nearest.tool, outer.directory, (*more, *nearest.files))
    return nearest


def choice_in(directory: str) -> Choice | None:
    """Return how the files of one directory are installed. A lock comes before a list."""
    package = Package(directory)

    def present(*names: str) -> list[str]:
        return [*filter(os.path.isfile, (os.path.join(directory, name) for name in names))]

    if found := present("pixi.toml"):
        return Choice("pixi", directory, (found[0],))
    declared = choice_of_pyproject(directory) if present("pyproject.toml") else None
    if declared and declared.tool != "pip" and all(map(os.path.isfile, declared.files)):
        return declared
    for path in present(*CONDA_FILES):
        if re.search(r"(?m)^(dependencies|package) *:", text_of(path)):
            return Choice("conda", directory, (path,))
    if declared and declared.tool != "pip" and any(package.requirements()):
        return declared
    if found := present(*PIP_FILES):
        return choice_of_file(found[0], directory)
    is_project = package.is_described or (declared and declared.tool != "pip")
    return (declared or Choice("pip", directory)) if is_project else None


def choice_of_pyproject(directory: str) -> Choice:
    """Return the tool for a pyproject.toml. Its file is a lock, which need not exist."""
    package = Package(directory)
    workspace = workspace_of(directory)
    uv = Choice("uv", directory, (os.path.join(workspace or directory, "uv.lock"),))
    poetry = Choice("poetry", directory, (os.path.join(directory, "poetry.lock"),))
    if package.table("tool", "pixi").keys() & {"workspace", "project"}:
        return Choice("pixi", directory, (os.path.join(directory, "pyproject.toml"),))
    is_for_uv = bool(workspace or package.table("project"))
    if is_for_uv and os.path.isfile(uv.files[0]):
        return uv
    if package.table("tool", "poetry") or os.path.isfile(poetry.files[0]):
        return poetry
    has_settings = package.table("tool", "uv") or os.path.isfile(f"{directory}/uv.toml")
    return uv if workspace or (is_for_uv and has_settings) else Choice("pip", directory)


def workspace_of(directory: str) -> str | None:
    """Return the root of the uv workspace that a package belongs to."""
    for parent in upwards(directory):
        if "workspace" not in text_of(parent, "pyproject.toml"):
            continue
        table = Package(parent).table("tool", "uv", "workspace")
        path = os.path.relpath(directory, parent)
        is_member, is_excluded = (
            any(fnmatch.fnmatch(path, os.path.normpath(str(each))) for each in table.get(key) or ())
            for key in ("members", "exclude")
        )
        if table and (parent == directory or (is_member and not is_excluded)):
            return parent
    return None


def choice_of_file(typed: str, directory: str) -> Choice:
    """Return the tool for a file of ``--requirements``. A list is installed from ``directory``."""
    if not os.path.isfile(typed):
        raise InvalidError(f"--requirements {typed}: there is no such file")
    folder, name = os.path.split(os.path.abspath(typed))
    path = os.path.join(folder := os.path.realpath(folder), name)
    if name in OTHER_FILES:
        raise InvalidError(f"--requirements cannot read {name}", hint=OTHER_FILES[name])
    if name in ("pixi.toml", "pixi.lock"):
        manifest = "pixi.toml" if os.path.isfile(f"{folder}/pixi.toml") else "pyproject.toml"
        return Choice("pixi", folder, (os.path.join(folder, manifest),))
    if name in ("uv.lock", "poetry.lock"):
        if not os.path.isfile(os.path.join(folder, "pyproject.toml")):
            raise InvalidError(f"--requirements {typed}: there is no pyproject.toml beside it")
        return Choice("uv" if name == "uv.lock" else "poetry", folder, (path,))
    if name == "pyproject.toml":
        return choice_of_pyproject(folder)
    if name in ("setup.py", "setup.cfg"):
        return Choice("pip", folder)
    if name.endswith(".py") and inline_metadata(text_of(path)):
        return Choice("script", directory, (path,))
    is_exported = re.search(r"(?m)^@EXPLICIT|^[\w.-]+=[\w.]+=\w+$", text_of(path))
    is_conda = name.endswith((".yml", ".yaml")) or is_exported
    return Choice("conda" if is_conda else "pip", directory, (path,))


def needed_paths(choice: Choice) -> Iterator[str]:
    """Yield the local files and directories that a tool will look for."""
    yield choice.directory
    if choice.tool in ("pip", "conda"):
        for path in choice.files:
            yield from list_files(path)
            start = choice.directory if choice.tool == "pip" else os.path.dirname(path)
            yield from (found for _, found in local_paths(path, start))
    elif choice.tool != "script":
        yield from choice.files
    for name in ("pyproject.toml", "pixi.toml") if choice.tool != "script" else ():
        pattern = r"""(?m)^[^#\n]*[{,]\s*path\s*=\s*["'](\.\.[^"']*)"""
        for path in re.findall(pattern, text_of(choice.directory, name)):
            yield os.path.normpath(os.path.join(choice.directory, path))


def root_of(choices: Sequence[Choice], here: str) -> str:
    """Return the lowest directory that has the current one and all that the tools need.

    Raises:
        InvalidError: a file names something outside the project and its repository.
    """
    tops = [each.directory for each in choices]
    tops += [os.path.dirname(each.files[0]) for each in choices if each.tool == "uv"]
    root = min([here, *(each for each in tops if lies_in(here, each))], key=len)
    limit = repository_of(root) or root
    for path in (path for each in choices for path in needed_paths(each)):
        if not lies_in(path, limit):
            raise InvalidError(
                f"the project needs {shown_path(path)}, which lies outside of {limit}",
                hint="run hostctl in a directory that has both, and name the project's file with"
                " --requirements",
            )
        root = os.path.commonpath([root, path])
    return root


def unread_files(choices: Sequence[Choice], directory: str) -> Iterator[str]:
    """Yield notes on the files of a project that describe an environment and are not installed."""
    names = sorted(os.listdir(directory))
    yield from (f"{name} is not read; {OTHER_FILES[name]}" for name in names if name in OTHER_FILES)
    lists = [name for name in names if _MORE_LISTS.fullmatch(name)]
    for folder in _LIST_DIRECTORIES:
        if os.path.isdir(path := os.path.join(directory, folder)):
            inner = sorted(os.listdir(path))
            lists += [
                f"{folder}/{each}" for each in inner if each.endswith((".txt", ".yml", ".yaml"))
            ]
    read = {path for each in choices for path in needed_paths(each)}
    if unread := [each for each in lists if os.path.normpath(f"{directory}/{each}") not in read]:
        more = f" and {len(unread) - 4} more" if unread[4:] else ""
        yield f"not installed: {', '.join(unread[:4])}{more}; --requirements FILE chooses the files"
