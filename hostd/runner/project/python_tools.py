"""Installs a project with uv, pip or Poetry. Each of them reads its own files."""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
from functools import partial
from pathlib import Path
from typing import Sequence

from hostd.runner.pins import lfs
from hostd.runner.project import guarded_poetry, pytorch, tool_versions
from hostd.runner.project.editable import OwnPackage, own_packages, remove_build_copies
from hostd.runner.project.image_constraints import constraint_files
from hostd.runner.project.locks import normalized
from hostd.runner.project.step import Step, StepError, say
from hostd.runner.project.uv_builds import own_build_tools

VENV = "/.uv/.venv"
_BUILD_LIMITS = "build-constraints.txt"
_SITE_INDEXES = ("UV_INDEX_URL", "UV_DEFAULT_INDEX", "UV_EXTRA_INDEX_URL", "UV_INDEX")
_SITE_SOURCES = (*_SITE_INDEXES, "UV_FIND_LINKS", "UV_INDEX_STRATEGY")


def configure(step: Step) -> None:
    """Tell uv and pip where the user's own packages are, so that they ask no index for them."""
    plan = step.plan
    _follow_image_constraints(step)
    own = step.scratch / "own-packages.txt"
    own.write_text("".join(f"{each}\n" for each in step.requirements_on(plan["own"])))
    for name in ("UV_CONSTRAINT", "PIP_CONSTRAINT") if plan["own"] else ():
        os.environ[name] = f"{os.environ.get(name, '')} {own}".strip()
    if plan["build_constraints"] or plan["own"]:
        limits = step.scratch / _BUILD_LIMITS
        limits.write_text(own.read_text() + "\n".join(plan["build_constraints"]))
        # pip refuses its variable beside --no-build-isolation, which a setup command may pass.
        for tool in ("UV",) if plan["tool"] == "setup" else ("UV", "PIP"):
            name = f"{tool}_BUILD_CONSTRAINT"
            os.environ[name] = f"{os.environ.get(name, '')} {limits}".strip()
    if plan["has_index"]:
        # The site's settings would come first, and so take a private name from a public index.
        os.environ.pop("UV_INDEX_STRATEGY", None)
        os.environ.pop("UV_EXTRA_INDEX_URL", None)
    os.environ.setdefault("PIP_SRC", "/opt/src")
    os.environ["PIP_BREAK_SYSTEM_PACKAGES"] = os.environ["UV_BREAK_SYSTEM_PACKAGES"] = "1"


def _follow_image_constraints(step: Step) -> None:
    """Give uv the pins of the image, unless the project has an environment of its own."""
    is_in_image = step.plan["tool"] in ("pip", "setup") and os.environ.get("VIRTUAL_ENV") != VENV
    if is_in_image and (files := constraint_files()):
        os.environ["PIP_CONSTRAINT"] = " ".join(files)
        of_uv = os.environ.get("UV_CONSTRAINT", "").split()
        os.environ["UV_CONSTRAINT"] = " ".join(dict.fromkeys([*of_uv, *files]))


def pip_functions(step: Step, command: str) -> list[str]:
    """Return shell functions that give the build constraints to each pip of a setup command."""
    if not step.plan["own"]:
        return []
    calls = re.findall(r"(?<![\w/.-])(pip3?(?= )|python3?(?= +-m +pip ))", command)
    limits = f'PIP_BUILD_CONSTRAINT="${{PIP_BUILD_CONSTRAINT-}} {step.scratch / _BUILD_LIMITS}"'
    return [
        f'{name}() {{ case "$*${{PIP_NO_BUILD_ISOLATION+--no-build}}" in'
        f' *--no-build*) command {name} "$@";; *) {limits} command {name} "$@";; esac; }}'
        for name in sorted(set(calls))
    ]


def install(step: Step, *arguments: str) -> None:
    """Install into the first Python on the PATH: with uv, and with pip what uv refuses."""
    python, installer = _python(), step.plan["installer"]
    if "--no-build-isolation" in arguments:
        step.prepare_builds()

    def has_pip() -> bool:
        step.wheels.require_all_files("pip may build with the installed packages")
        return step.ask(python, "-I", "-c", "import pip") is not None

    # uv sees only the directory into which it installs, so it would add a second PyTorch.
    needs_pip = installer == "pip" or (installer != "uv" and pytorch.is_inherited(step))
    if not (needs_pip and has_pip()):
        try:
            step.wheels.run_uv(step.uv(), "pip", "install", "-p", python, *arguments)
        except StepError:
            if installer == "uv" or not has_pip():
                raise
            say("hostd: uv cannot install this, so pip tries")
        else:
            return
    lenient = ["--ignore-requires-python"] if step.plan["is_lenient"] else []
    words = ["pip", "install", *lenient, *arguments]
    env = dict(os.environ)
    if "--no-build-isolation" in arguments:
        env.pop("PIP_BUILD_CONSTRAINT", None)
    if installer == "pip" and "--no-deps" not in arguments:
        step.wheels.run_pip(python, words, env)
    else:
        step.run(python, "-I", "-m", *words, env=env, title=" ".join(words))


def _python() -> str:
    return shutil.which("python3") or sys.executable


def _flags(flag: str, values: Sequence[str]) -> list[str]:
    return [word for value in values for word in (flag, value)]


def with_pip(step: Step, more: Sequence[str] = ()) -> None:
    """Install requirements and the project's package, as ``pip install -r FILE -e .`` does."""
    plan = step.plan
    arguments = [*plan["arguments"], *more, *_flags("--group", plan["groups"])]
    if plan["package"] == "required":
        own = ["-e", f".[{','.join(plan['extras'])}]" if plan["extras"] else "."]
        if plan["build_needs"]:
            if arguments and not plan["lists_itself"]:
                install(step, *arguments)  # The build must get the versions that these pin.
            install(step, *plan["build_needs"], *plan["build_constraints"])
            own.append("--no-build-isolation")
        arguments += own
    if arguments:
        install(step, *arguments)


def with_uv(step: Step) -> None:
    """Run ``uv sync`` for a project or for a script with inline metadata."""
    plan, uv = step.plan, step.uv()
    options = _flags("--extra", plan["extras"])
    options += _flags("--group", plan["groups"])
    python = [] if plan["is_lenient"] else ["-p", _python()]
    os.environ.pop("VIRTUAL_ENV", None)
    step.export(UV_PROJECT_ENVIRONMENT=VENV)
    if plan["tool"] == "script":
        _make_venv(step)
        options += [*python, *_paths(step)]
        with own_build_tools(step, step.directory / plan["file"]):
            step.wheels.run_uv(uv, "sync", "--active", "--script", plan["file"], *options)
    else:
        if plan["is_lenient"]:
            os.environ["UV_PYTHON"] = "cpython"  # This makes uv pass over .python-version.
        _sync(step, step.directory / plan["file"], [*options, *plan["arguments"]], python)
    _finish_venv(step)
    step.keep_program(uv)


def _paths(step: Step) -> list[str]:
    """Return the options that give uv's resolver the own packages. ``uv sync`` has no ``-c``."""
    return _flags("--upgrade-package", step.requirements_on(step.plan["unplaced"]))


def _sync(step: Step, lock: Path, options: Sequence[str], python: Sequence[str]) -> None:
    uv = step.uv()
    sync = [uv, "sync", *options, *python]

    def resolve_and_sync() -> None:
        with own_build_tools(step, lock.with_name("pyproject.toml")):
            step.wheels.run_uv(*sync, *_paths(step))

    if not lock.exists():
        resolve_and_sync()
        lock.unlink(missing_ok=True)  # It would name the site's indexes.
        return
    # To uv, a lock is outdated as soon as the indexes differ from those of its author.
    plain = {name: value for name, value in os.environ.items() if name not in _SITE_SOURCES}
    plain.pop(lfs.UV_VARIABLE, None)
    is_current = step.ask(uv, "lock", "--check", "--offline", *python, env=plain) is not None
    if is_current or step.plan["is_lenient"]:
        try:
            with own_build_tools(step, lock), lfs.in_uv_lock(lock, os.environ):
                step.wheels.run_uv(*sync, "--frozen")
        except StepError as error:
            has_mirror = any(name in os.environ for name in _SITE_INDEXES)
            if not (has_mirror and "Failed to download" in error.output):
                raise
            say("hostd: an address in uv.lock cannot be reached, so the site's index is asked")
        else:
            if not is_current:
                step.warnings.append(
                    "uv.lock seems out of date with pyproject.toml, and was installed as it is;"
                    " run uv lock, or use --project"
                )
            return
    before = _locked_versions(lock)
    resolve_and_sync()
    if changed := sorted({name for name, _ in before ^ _locked_versions(lock)}):
        step.warnings.append(
            f"uv.lock is out of date, so uv has resolved {', '.join(changed[:5])} again;"
            " run uv lock to pin them"
        )


def _locked_versions(lock: Path) -> set[tuple[str, str]]:
    return set(re.findall(r'(?m)^name = "(.+)"\nversion = "(.+)"', lock.read_text()))


def _poetry(step: Step, *words: str, is_cached: bool = True) -> None:
    cache = step.cache if is_cached else step.scratch
    env = {name: value for name, value in os.environ.items() if not name.endswith("_CONSTRAINT")}
    env.update(POETRY_CACHE_DIR=str(cache / "poetry"), POETRY_KEYRING_ENABLED="false")
    env.pop("CONDA_DEFAULT_ENV", None)
    wanted = tool_versions.requirement(step, "poetry")
    tool = [step.uv(), "tool", "run", "-q", "-p", sys.executable, "--from", wanted, "python"]
    tool += ["-I", guarded_poetry.__file__, json.dumps(step.relative_paths(step.plan["own"]))]
    try:
        step.run(*tool, "--no-interaction", *words, env=env, title=" ".join(["poetry", *words]))
    except StepError as error:
        if refusal := re.search(r"[\w-]+ is your own package.*", error.output):
            raise StepError(refusal[0]) from None
        if not is_cached or "cross-device link" not in error.output:
            raise
        say("hostd: a package renames its wheel into Poetry's cache, so it gets a temporary one")
        _poetry(step, *words, is_cached=False)


def _remove_clones(step: Step) -> None:
    """Keep the history of git dependencies, which may be private, out of the image."""
    lock = step.directory / "poetry.lock"
    tables = lock.read_text().split("[[package]]") if lock.exists() else []
    if not any("\ndevelop = true" in each and '\ntype = "git"' in each for each in tables):
        shutil.rmtree(f"{VENV}/src", ignore_errors=True)


def with_poetry(step: Step) -> None:
    """Run ``poetry install`` into a virtual environment."""
    plan, poetry = step.plan, partial(_poetry, step)
    if plan["is_lenient"]:  # The SDK's own step installs, unless this check refuses the project.
        os.environ["POETRY_VIRTUALENVS_CREATE"] = "false"
        poetry("lock")
        (step.directory / "poetry.lock").unlink()
        return
    _make_venv(step)
    words = [
        "install",
        "--no-root",
        *step.wheels.options_of_poetry(),
        *_flags("--extras", plan["extras"]),
    ]
    words += _flags("--with", plan["groups"])
    try:
        poetry(*words)
    except StepError as error:
        if "poetry lock" not in error.output:
            raise
        poetry("lock")
        poetry(*words)
        step.warnings.append("poetry.lock is out of date, and was resolved again; run poetry lock")
    if plan["package"] == "required":
        try:
            poetry("install", "--only-root")
        except StepError as error:
            # Poetry 1 went on here, and many projects that were written for it have no package.
            if "current project could not be installed" not in error.output:
                raise
            step.warnings.append(
                "Poetry has installed the dependencies, but not the project itself"
            )
    _remove_clones(step)
    _finish_venv(step)


def _make_venv(step: Step) -> None:
    if not os.path.exists(VENV):
        step.run(step.uv(), "venv", "-q", "--no-project", "-p", _python(), VENV)
    step.export(VIRTUAL_ENV=VENV)
    step.put_on_path(VENV)


def _finish_venv(step: Step) -> None:
    """Activate the environment, and give it a pip: the image's belongs to another Python."""
    _make_venv(step)
    if not os.path.exists(f"{VENV}/bin/pip"):
        step.run(step.uv(), "pip", "install", "-q", "--no-config", "-p", VENV, "pip")
        with open(f"{VENV}/pyvenv.cfg", "a") as settings:
            settings.write("seed = true\n")  # A later uv sync then leaves pip alone.


def finish(step: Step) -> list[OwnPackage]:
    """Make the project's packages editable, check its extras, and return the packages."""
    packages = own_packages(step)
    main = next((each for each in packages if each.directory == step.directory.resolve()), None)
    if main is not None and step.plan["tool"] in ("pip", "conda"):
        known = list(map(normalized, main.extras()))
        if unknown := [name for name in step.plan["extras"] if name not in known]:
            raise StepError(
                f"there is no extra {unknown[0]}; there is: {', '.join(known) or 'none'}"
            )
    copies = [each for each in packages if not each.is_editable]
    for package in copies:
        remove_build_copies(package)
        install(step, "--no-deps", "-e", str(package.directory))
    if main is None and step.plan["package"] == "optional":
        try:
            if needs := step.plan["build_needs"]:
                install(step, *needs)
            install(step, "--no-deps", *(["--no-build-isolation"] if needs else []), "-e", ".")
        except StepError:
            step.warnings.append(
                "the project's own package cannot be built, so only its dependencies are installed"
            )
    elif not copies:
        return packages
    return own_packages(step)
