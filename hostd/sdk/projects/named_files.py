"""``--requirements`` without ``--project``.

A file that the SDK's installers handle correctly keeps their step, and with it its Python and the
lab's shared cache. Any other file gets the step of ``--project``.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from hostd.errors import InvalidError
from hostd.runner.project.locks import normalized
from hostd.sdk.platform.files import shown_path
from hostd.sdk.projects import finding, lists, plans, python_versions
from hostd.sdk.projects.finding import Choice
from hostd.sdk.projects.packages import Package, name_in, own_packages, text_of
from hostd.sdk.projects.shortcut import with_shortcut
from hostd.sdk.projects.steps import Sources
from hostd.sdk.submission.job_image import job_image
from hostd.sdk.transfer.walk import lies_in

if TYPE_CHECKING:
    from hostd.sdk.image import StepRecord


class NamedFile(NamedTuple):
    """How one file is installed."""

    steps: Sequence[StepRecord]
    keeps_python: bool = True
    warnings: Sequence[str] = ()


def named_file(
    path: str,
    choice: Choice,
    sources: Sources | None,
    extras: Sequence[str],
    *,
    is_private: bool = False,
) -> NamedFile:
    """Return the steps for a file. With ``is_private``, none of them is cached for the whole lab.

    Raises:
        InvalidError: it needs files that do not go along.
    """
    own = sources.own if sources else own_packages(choice.directory, ["pyproject.toml"])
    if sources and not all(lies_in(each, sources.root) for each in finding.needed_paths(choice)):
        sources = None
    is_list = choice.tool in ("pip", "conda") and bool(choice.files)
    why = _list_needs(choice, own) if is_list else _project_needs(path, choice, own, extras)
    if is_private and not why:
        why = f"with credentials, {path} is read with the project's files"
    if why:
        if sources is None:
            raise InvalidError(
                f"{why}, and the image is built without those files",
                hint="hostctl submit --project and workspace create --project bring them",
            )
        step = plans.install_step(choice, sources, extras, with_package=not is_list)
        return NamedFile([step], keeps_python=False)
    if choice.tool == "conda":
        step = plans.lone_conda_step(choice.files[0])
        if sources and own:
            step = plans.install_step(choice, sources, (), with_package=False)
        return NamedFile([step])
    plain = job_image(None, [path], ()).steps[1:]
    if is_list and sources and own and not path.endswith(".toml"):
        step = plans.install_step(choice, sources, (), with_package=False)
        step.plan["installer"] = "pip"
        return NamedFile([with_shortcut(step, [path], ())])
    return NamedFile(plain) if is_list else _described(path, choice, sources, plain)


def _described(
    path: str, choice: Choice, sources: Sources | None, plain: tuple[StepRecord, ...]
) -> NamedFile:
    """Add the project's own package to the steps that install its dependencies."""
    package, name = Package(choice.directory), os.path.basename(path)
    keeps_python, warnings = True, []
    if name != "pyproject.toml" or "dependencies" not in package.table("project"):
        # uv and Poetry refuse a Python that the project does not support.
        keeps_python = python_versions.allows(package.requires_python, python_versions.DEBIAN)
    elif choice.tool == "pixi" or any(map(os.path.isfile, choice.files)):
        unread = "[tool.pixi]" if choice.tool == "pixi" else os.path.basename(choice.files[0])
        warnings.append(f"--requirements {path} does not read {unread}; --project does")
    if sources is not None and name == "uv.lock":
        step = plans.install_step(choice, sources, (), with_package=True)
        step.plan.update(is_lenient=True, arguments=["--no-install-project"])
        return NamedFile([step], keeps_python)
    if name == "pyproject.toml" and choice.tool != "poetry" and _is_for_uv_alone(package):
        plain = (plans.dependencies_step(choice.directory, sources),)
    elif name == "pyproject.toml" and sources and "dependencies" in package.table("project"):
        plain = (with_shortcut(plans.dependencies_step(choice.directory, sources), [path], ()),)
    elif choice.tool == "poetry" and sources:
        plain = (*_poetry_check(choice, sources), *plain)
    if package.has_code and sources is None:
        warnings.append(f"{path} gives only the dependencies here; --project adds its own package")
    elif package.has_code and sources is not None:
        step = plans.package_step(choice.directory, sources)
        return NamedFile([*plain, step], keeps_python, warnings)
    return NamedFile(plain, keeps_python, warnings)


def _poetry_check(choice: Choice, sources: Sources) -> list[StepRecord]:
    """Return a step that fails if Poetry, without a lock, would ask an index for an own package."""
    if os.path.isfile(choice.files[0]) or sources.own.keys() <= {Package(choice.directory).name}:
        return []
    step = plans.install_step(choice, sources, (), with_package=False)
    step.plan["is_lenient"], step.title = True, "poetry lock"
    return [step]


def _list_needs(choice: Choice, own: dict[str, str]) -> str:
    """Return why a list cannot be installed without the project's files, or nothing."""
    path = choice.files[0]
    if path.endswith(".toml"):
        return "only uv reads a pylock file" if "pylock" in os.path.basename(path) else ""
    start = choice.directory if choice.tool == "pip" else os.path.dirname(path)
    for line, _ in lists.local_paths(path, start):
        return f"{line} is a local package"
    listed = {*map(name_in, lists.all_lines(path)), *lists.conda_names(path).values()}
    for name in sorted(own.keys() & listed):
        return f"{shown_path(path)} lists {name}, which is your own package"
    return ""


def _project_needs(path: str, choice: Choice, own: dict[str, str], extras: Sequence[str]) -> str:
    """Return why the SDK's installers would fail on a project or install the wrong package."""
    package, name = Package(choice.directory), os.path.basename(path)
    if extras or name not in ("pyproject.toml", "uv.lock", "poetry.lock"):
        return f"{path} is read with the project's files"
    if name == "uv.lock":
        return ""
    if "dependencies" not in package.table("project") and choice.tool != "poetry":
        if choice.tool == "pip" and not (package.is_buildable or package.name):
            raise InvalidError(
                f"--requirements {path}: it has no dependencies in [project]",
                hint="name the requirements file or the uv.lock that lists them",
            )
        return f"{path} leaves its dependencies to other files of the project"
    listed = package.table("project").get("dependencies")
    if not isinstance(listed, list) or name == "poetry.lock":
        listed = [*package.requirements(), *(plans.locked_names(choice) if choice.files else ())]
        has_path = bool(re.search(r"[{,]\s*path\s*=", text_of(choice.directory, "pyproject.toml")))
    else:
        has_path = bool(re.search(r"'(path|workspace)':", str(_sources_of(package))))
    has_path |= any(re.search(r"@ *(\{root|file:(?!///\w)|\.)", str(each)) for each in listed)
    if has_path or own.keys() & set(map(name_in, listed)) - {package.name}:
        return f"{path} depends on local packages"
    return ""


def _sources_of(package: Package) -> dict[str, object]:
    """Return the entries of ``[tool.uv.sources]`` for the package's own dependencies."""
    asked = set(map(name_in, package.table("project").get("dependencies") or ()))
    entries = package.table("tool", "uv", "sources").items()
    return {normalized(name): value for name, value in entries if normalized(name) in asked}


def _is_for_uv_alone(package: Package) -> bool:
    """Return whether pip would take a dependency from another place than the project names."""
    settings = package.table("tool", "uv")
    indexes = [each for each in settings.get("index") or () if isinstance(each, dict)]
    has_index = settings.keys() & {"index-url", "extra-index-url"}
    return bool(_sources_of(package) or has_index or any(not e.get("explicit") for e in indexes))
