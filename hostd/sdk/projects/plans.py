"""Turns the choice of a tool into a build step."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Sequence
from typing import Any

from hostd.errors import InvalidError
from hostd.runner.project.locks import names_from_index, normalized
from hostd.sdk.projects import lists
from hostd.sdk.projects.finding import Choice, inline_metadata
from hostd.sdk.projects.packages import PACKAGE_FILES, Package, name_in, text_of
from hostd.sdk.projects.steps import ProjectStep, Sources
from hostd.sdk.transfer.walk import lies_in
from hostd.shared.project_inputs import digest_of

_SETTINGS = ("pyproject.toml", "setup.cfg", "uv.toml", "poetry.toml", ".python-version")
_INDEX_OPTIONS = ("-i", "--index-url", "--extra-index-url", "--no-index", "--trusted-host", "--pre")
"""uv gives these lines of a list another meaning than pip, or lets the site's settings win."""
_TOOL_NAMES = {"pip": "uv pip", "script": "uv", "poetry": "Poetry", "conda": "micromamba"}


def install_step(
    choice: Choice, sources: Sources, extras: Sequence[str], *, with_package: bool
) -> ProjectStep:
    """Return the step that runs a tool on the project's files.

    Args:
        with_package: install the package of the choice's directory too, where a list does not.

    Raises:
        InvalidError: there is no such extra, or the tool would ask an index for an own package.
    """
    package = Package(choice.directory)
    plan: dict[str, Any] = {"tool": choice.tool, "directory": sources.relative(choice.directory)}
    names = [sources.relative(path, choice.directory) for path in choice.files]
    if choice.tool == "script":
        return _script_step(choice, sources, extras)
    plan["extras"], plan["groups"] = _split_extras(choice, package, extras)
    if choice.tool != "pip":
        plan["file"] = names[0]
    if choice.tool in ("pip", "conda"):
        texts = _plan_lists(plan, choice, sources)
        if with_package:
            _plan_package(plan, package)
    else:
        plan["unplaced"] = _unplaced_packages(choice, sources)
        plan["own"] = sources.own
        lock = [os.path.join(choice.directory, "pixi.lock")] if choice.tool == "pixi" else []
        texts = {path: text_of(path) for path in (*choice.files, *lock) if os.path.isfile(path)}
        # uv does not install a project without a build backend. Only src/ needs that anyway.
        has_src = os.path.isdir(os.path.join(choice.directory, "src"))
        if package.has_code and (choice.tool != "uv" or package.is_buildable or has_src):
            plan["package"] = "required" if choice.tool == "poetry" else "optional"
    _plan_settings(plan, package)
    for folder in {choice.directory, sources.root}:
        paths = (os.path.join(folder, name) for name in _SETTINGS)
        texts.update({path: text_of(path) for path in paths if os.path.isfile(path)})
    keyed = {sources.relative(path): text for path, text in texts.items()}
    for path, text in keyed.items():
        sources.add_text(path, text)
    read = [name for name, path in zip(names, choice.files) if os.path.isfile(path)]
    if choice.tool in ("uv", "poetry") or (with_package and package.is_described):
        read.append("setup.py" if package.setup_text else "pyproject.toml")
    tool = "pip" if plan.get("installer") == "pip" else _TOOL_NAMES.get(choice.tool, choice.tool)
    title = f"install {' and '.join(dict.fromkeys(read))} with {tool}"
    layout = sources.layout() if sources.own or package.setup_text else []
    return ProjectStep(title, plan, sources, digest_of(keyed, layout, sources.own))


def _plan_lists(plan: dict[str, Any], choice: Choice, sources: Sources) -> dict[str, str]:
    """Add the lists of pip or conda to a plan, and return their texts for the container."""
    package = Package(choice.directory)
    lines = [line for path in choice.files for line in lists.all_lines(path)]
    elsewhere = {*package.sourced_names(), *map(lists.addressed_name, lines)} - {package.name}
    own = plan["own"] = {k: v for k, v in sources.own.items() if k not in elsewhere}
    plan["arguments"] = []
    for path in choice.files if choice.tool == "pip" else ():
        plan["arguments"] += ["-r", sources.relative(path, choice.directory)]
    if choice.tool == "conda":
        for name in sorted(own.keys() & lists.conda_names(choice.files[0]).values()):
            folder = sources.relative(os.path.join(sources.root, own[name]), choice.directory)
            plan["arguments"] += ["-e", f"./{folder}"]
    plan["lists_itself"] = any(
        lists.local_path(line, choice.directory) == choice.directory for line in lines
    )
    if choice.tool == "pip" and any(line.startswith(_INDEX_OPTIONS) for line in lines):
        plan["installer"] = "pip"
    paths = [each for path in choice.files for each in lists.list_files(path)]
    return {
        path: text_of(path)
        if path.endswith(".toml")
        else lists.text_for_container(path, sources.root, sources.remote, own)
        for path in paths
    }


def _plan_package(plan: dict[str, Any], package: Package) -> None:
    if package.is_buildable:
        plan.update(package="required", build_needs=package.build_needs())
    elif package.table("project"):
        plan["arguments"] += ["-r", "pyproject.toml", *(f"--extra={e}" for e in plan["extras"])]
        plan.update(installer="uv", package="optional" if package.has_code else "none")


def _plan_settings(plan: dict[str, Any], package: Package) -> None:
    settings = package.table("tool", "uv")
    if settings.keys() & {"index", "index-url", "extra-index-url"}:
        plan["has_index"] = True
    if "sources" in settings or "has_index" in plan:  # pip would ask the public index instead.
        plan["installer"] = "uv"
    if version := re.sub(r"[^\w.,<>=!~*]", "", str(settings.get("required-version", ""))):
        plan["uv_version"] = f"=={version}" if version[0].isdigit() else version
    if plan.get("package") == "optional" and package.builds_at_import:
        plan["build_needs"] = package.build_needs()
        if plan["tool"] == "uv":
            plan["arguments"] = ["--no-install-project"]
    if "pkg_resources" in package.setup_text:
        plan["build_constraints"] = ["setuptools<81"]


def _split_extras(
    choice: Choice, package: Package, typed: Sequence[str]
) -> tuple[list[str], list[str]]:
    """Return which names of ``--extra`` are extras, and which are dependency groups."""
    if choice.tool == "pixi":
        if typed[1:]:
            raise InvalidError("for pixi, --extra names one environment, and here are several")
        return list(typed), []
    names, extras = sorted(set(map(normalized, typed))), package.extras()
    groups = package.groups() - (extras or set())
    if extras is not None and (unknown := [each for each in names if each not in extras | groups]):
        raise InvalidError(
            f"--extra {unknown[0]}: the project has no such extra or dependency group",
            hint=f"it has: {', '.join(sorted(extras | groups)) or 'none'}",
        )
    return [e for e in names if e not in groups], [e for e in names if e in groups]


def _unplaced_packages(choice: Choice, sources: Sources) -> dict[str, str]:
    """Return the own packages whose source no file names.

    Raises:
        InvalidError: the project or its lock asks an index for one.
    """
    package = Package(choice.directory)
    placed = package.sourced_names() | Package(os.path.dirname(choice.files[0])).sourced_names()
    asked = set(map(name_in, package.requirements())) - placed - {package.name}
    of_features: set[str] = set()  # The step finds out for which environments these hold.
    if choice.tool == "pixi":
        for table in re.findall(
            r"(?ms)pypi-dependencies]\n(.*?)(?=^\[|\Z)", text_of(choice.files[0])
        ):
            for name, value in re.findall(r'(?m)^"?([\w.-]+)"? *=(.*)', table):
                is_placed = re.search(r"\b(path|git|url|index) *=", value)
                (of_features if is_placed else asked).add(normalized(name))
    _refuse_names(asked - placed - of_features, choice, sources)
    own = {name: Package(os.path.join(sources.root, path)) for name, path in sources.own.items()}
    for name in own.keys() & {package.name, *placed, *of_features}:
        # The members of a uv workspace inherit its sources, also for their builds.
        inherited = placed if choice.tool == "uv" else set()
        _refuse_names(own[name].build_names() - inherited - {name}, choice, sources, build=name)
    for each in own.values():
        placed |= each.sourced_names()
    _refuse_names(locked_names(choice) - placed - of_features, choice, sources)
    if choice.tool != "pixi":  # Only pixi does not take the project itself for a package.
        placed.add(package.name)
    return {name: path for name, path in sources.own.items() if name not in placed}


def locked_names(choice: Choice) -> set[str]:
    """Return the names that the lock of uv, Poetry or pixi takes from an index."""
    name = f"{choice.tool}.lock"
    return names_from_index(name, text_of(os.path.dirname(choice.files[0]), name))


def _refuse_names(asked: set[str], choice: Choice, sources: Sources, build: str = "") -> None:
    for name in sorted(asked & sources.own.keys()):
        start = os.path.dirname(choice.files[0]) if choice.tool == "script" else choice.directory
        path = sources.relative(os.path.join(sources.root, sources.own[name]), start)
        table = " in [tool.uv.sources]" if choice.tool in ("uv", "script") else ""
        line = f'{name} = {{ path = "{path}" }}{table}'
        if build and choice.tool != "uv":
            line = f'"{name} @ file://{sources.remote}/{sources.own[name]}" in its [build-system]'
        asker = f"the build of {build}" if build else "the project"
        raise InvalidError(
            f"{name} is your own package, but {asker} asks an index for that name",
            hint=f"write {line}; if you do mean the index, list that directory in .hostdignore",
        )


def _script_step(choice: Choice, sources: Sources, extras: Sequence[str]) -> ProjectStep:
    from hostd.sdk.source import parse_toml

    path, text = choice.files[0], text_of(choice.files[0])
    if extras:
        raise InvalidError(f"--extra {extras[0]}: a script's inline dependencies have no extras")
    name = sources.relative(path) if lies_in(path, sources.root) else os.path.basename(path)
    metadata = inline_metadata(text)
    listed = parse_toml(metadata, f"the script block of {name}").get("dependencies")
    placed = {normalized(each) for each in re.findall(r"([\w.-]+)\"? *= *[{\[]", metadata)}
    asked = set(map(name_in, listed if isinstance(listed, list) else ()))
    asked |= names_from_index("uv.lock", text_of(f"{path}.lock"))
    _refuse_names(asked - placed, choice, sources)
    sources.add_text(name, text)
    plan = {"tool": "script", "file": name, "has_index": "tool.uv.index" in metadata}
    placed |= set(map(lists.addressed_name, re.findall(r'"([^"]*)"', metadata)))
    plan["own"] = sources.own
    plan["unplaced"] = {k: v for k, v in sources.own.items() if k not in placed}
    identity = digest_of(metadata, text_of(f"{path}.lock"))
    return ProjectStep(
        f"install the inline dependencies of {name} with uv", plan, sources, identity
    )


def lone_conda_step(path: str) -> ProjectStep:
    """Return the step for a file of conda that needs no other files but the lists it includes."""
    from hostd.sdk.projects import conda_files

    remote, name = "/.hostd/conda", re.sub(r"[^\w.-]", "_", os.path.basename(path))
    entries = {
        e.remote[len(remote) + 1 :]: e for e in conda_files.entries(path, f"{remote}/{name}")
    }
    identity = digest_of([(each.data or b"").decode() for each in entries.values()])
    sources = Sources(os.path.dirname(path), remote, entries)
    plan = {"tool": "conda", "file": name}
    return ProjectStep(f"install {name} with micromamba", plan, sources, identity)


def dependencies_step(directory: str, sources: Sources | None = None) -> ProjectStep:
    """Return the step in which uv installs the dependencies of a pyproject.toml, and no more."""
    package, text = Package(directory), text_of(directory, "pyproject.toml")
    plan: dict[str, Any] = {"tool": "pip", "arguments": ["-r", "pyproject.toml"], "installer": "uv"}
    if sources is None:
        sources = Sources(directory, "/.hostd/uv", {})
    else:
        plan["own"] = {k: v for k, v in sources.own.items() if k not in package.sourced_names()}
        plan["directory"] = sources.relative(directory)
    sources.add_text(sources.relative(os.path.join(directory, "pyproject.toml")), text)
    _plan_settings(plan, package)
    return ProjectStep("install pyproject.toml with uv pip", plan, sources, digest_of(text))


def package_step(directory: str, sources: Sources) -> ProjectStep:
    """Return the step that adds a package whose dependencies an earlier step has installed."""
    plan = {"tool": "pip", "directory": sources.relative(directory), "package": "optional"}
    _plan_settings(plan, Package(directory))
    plan["installer"] = "any"  # Only pip installs for a Python that the package rules out.
    texts = [text_of(directory, name) for name in PACKAGE_FILES]
    sources.add_text(sources.relative(os.path.join(directory, PACKAGE_FILES[0])), texts[0])
    identity = digest_of(texts, sources.layout())
    return ProjectStep(
        "pip install --no-deps -e .", {**plan, "is_lenient": True}, sources, identity
    )


def pip_step(packages: Sequence[str], here: str, sources: Sources) -> ProjectStep:
    """Return the step for values of ``--pip`` that may need the user's own packages."""
    from hostd.sdk.installers import package_words

    own = {k: v for k, v in sources.own.items() if k not in map(lists.addressed_name, packages)}
    words = package_words("--pip", packages)
    plan = {
        "tool": "pip",
        "directory": sources.relative(here),
        "arguments": [lists.for_container(e, sources.root, sources.remote, own) for e in words],
        "own": own,
        "installer": "pip",
    }
    return ProjectStep(
        f"pip install {shlex.join(words)}", plan, sources, digest_of(sources.layout())
    )


def setup_step(command: str, sources: Sources) -> ProjectStep:
    """Return the step for one ``--setup``."""
    import fnmatch

    # The step reports the files that it has read, but not those that it has looked for in vain.
    words = {each.removeprefix("./") for each in re.findall(r"[\w./*-]+", command)}
    named = sorted(words & sources.entries.keys())
    for pattern in sorted(each for each in words if "*" in each):
        named += fnmatch.filter(sources.entries, pattern)
    plan = {"tool": "setup", "command": command, "own": sources.own}
    return ProjectStep(command, plan, sources, digest_of(os.path.basename(sources.root), named))
