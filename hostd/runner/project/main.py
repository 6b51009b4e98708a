"""Carries out one ``ProjectPlan``, which arrives as JSON on standard input."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Iterator

from hostd.runner.project import (
    REPORT,
    SOURCE,
    conda_tools,
    editable,
    git_access,
    pixi,
    python_tools,
    pytorch,
    setup_command,
    unopened_inputs,
)
from hostd.runner.project.built_wheels import BuiltWheels
from hostd.runner.project.checkout import Checkout
from hostd.runner.project.compared_files import compared_files, possible_products
from hostd.runner.project.cuda_builds import CudaBuilds
from hostd.runner.project.step import Step, StepError, say
from hostd.shared.project_inputs import PROGRAMS_INPUT, facts_of, kind_input, newer_input

_TOOLS = {
    "uv": python_tools.with_uv,
    "script": python_tools.with_uv,
    "pip": python_tools.with_pip,
    "poetry": python_tools.with_poetry,
    "conda": conda_tools.with_conda,
    "pixi": pixi.with_pixi,
}
_PROSE = re.compile(r"(?i).*\.(md|rst|ipynb)|(readme|licen[cs]e|authors|change|\.gitignore).*")
_BUILD_SCRIPT = re.compile(r"setup|build|version|about|requirement|dependenc")
_NOT_FOR_JOBS = re.compile(r"\.egg-info(/|$)|\.lock$")
"""An installation rewrites these with the paths and the indexes of the build."""


def main() -> None:
    """Run the step, and leave its report in the image."""
    order = json.load(sys.stdin)
    with tempfile.TemporaryDirectory() as scratch:
        # A plan names no GPUs if the lab has none.
        step = Step({"cuda_architectures": [], **order["plan"]}, Path(scratch))
        try:
            git_access.configure(order.get("known_hosts"))
            has_facts = order.get("has_times", False)
            inputs, replaced = _carry_out(step, order["git_tag"], has_facts=has_facts)
        except (StepError, OSError) as error:
            say(str(error))
            sys.exit(1)
    report = {
        "inputs": inputs,
        "replaced": replaced,
        "variables": step.variables,
        "warnings": step.warnings,
        "keeps_changes": True,
        "has_times": order.get("has_times", False),
    }
    Path(REPORT).parent.mkdir(exist_ok=True)
    Path(REPORT).write_text(json.dumps(report))


def _carry_out(
    step: Step, git_tag: str, *, has_facts: bool
) -> tuple[dict[str, str], dict[str, str]]:
    """Return the report's ``inputs`` and its ``replaced``.

    Args:
        has_facts: the client understands inputs that are no paths, as all that send times do.
    """
    is_setup = step.plan["tool"] == "setup"
    earlier = json.loads(Path(REPORT).read_text()) if os.path.exists(REPORT) else {}
    replaced = earlier.get("replaced", {})
    checkout = Checkout(Path(SOURCE), step.root, replaced, links_data=not is_setup)
    step.directory.mkdir(parents=True, exist_ok=True)
    python_tools.configure(step)
    if step.plan["cuda_version"]:
        os.environ.setdefault("CONDA_OVERRIDE_CUDA", step.plan["cuda_version"])
    with _tagged_repository(step, git_tag), _compilers(step):
        inputs = _set_up(step, checkout) if is_setup else _install(step, checkout)
    kept = [
        path
        for path in checkout.changed_paths()
        if is_setup or not _NOT_FOR_JOBS.search(path) or str(step.root / path) in replaced
    ]
    # A later upload at one of these paths would hide what the step has put there.
    made = [path for path in (*kept, *checkout.new_paths()) if ".egg-info" not in path]
    inputs = [path for path in inputs if ".egg-info" not in path]
    facts = _facts(step, checkout, inputs, made) if has_facts else {}
    replaced = checkout.remove(set(kept))
    step.export(**step.plan["variables"])
    return {**{path: checkout.digest(path) for path in (*inputs, *made)}, **facts}, replaced


def _facts(step: Step, checkout: Checkout, inputs: list[str], made: list[str]) -> dict[str, str]:
    """Return what the result may depend on besides the content of these files."""
    source = Path(SOURCE)
    entries = unopened_inputs.entries_of(source)
    read = [path for path in inputs if path in entries]
    further = [PROGRAMS_INPUT, *unopened_inputs.followed_links(source, entries, read)]
    further += map(kind_input, made)
    # A touch of a source must rebuild a product that the step has found up to date.
    files, rebuilt = [path for path in read if entries[path].target is None], set(made)
    further += (newer_input(e) for e in possible_products(source, files) if e not in rebuilt)
    if step.plan["tool"] == "setup":
        directory = os.path.relpath(step.directory, step.root)
        listed = set(checkout.listed_directories())
        further += unopened_inputs.named_paths(
            source, step.plan["command"], directory, read, listed
        )
    return facts_of([*inputs, *made, *further], entries)


def _install(step: Step, checkout: Checkout) -> list[str]:
    step.wheels.connect(checkout.files)
    _TOOLS[step.plan["tool"]](step)
    packages = python_tools.finish(step)
    # This comes first: until then, a script that is rewritten may be a link into uv's cache.
    step.wheels.hand_over()
    linked = editable.link_scripts(step, packages, checkout.files)

    def matters(name: str) -> bool:
        """Editable packages follow their modules, and a description is not worth a build."""
        if name.endswith((".py", ".pyi")):
            return bool(_BUILD_SCRIPT.search(name))
        return not _PROSE.fullmatch(name)

    read = [path for path in _used_files(checkout) if matters(os.path.basename(path))]
    script = step.plan["file"] if step.plan["tool"] == "script" else ""
    return [path for path in read if path not in linked and path != script]


def _set_up(step: Step, checkout: Checkout) -> list[str]:
    setup_command.run(step)
    read = _used_files(checkout)
    # A new file beside those that were read may be meant too, as with R/*.R or src/*.c.
    parents = {os.path.dirname(path) for path in read}
    return [*read, *(path for path in checkout.listed_directories() if path in parents)]


def _used_files(checkout: Checkout) -> list[str]:
    """Return the files that the step has read, and those whose times it may have compared."""
    read = checkout.read_files()
    return [*read, *compared_files(Path(SOURCE), checkout.files, read)]


@contextlib.contextmanager
def _compilers(step: Step) -> Iterator[None]:
    """Let packages be built from source, and keep their wheels even if the step then fails."""
    cuda = CudaBuilds(step)
    wheels = BuiltWheels(step)

    def prepare() -> None:
        torch = pytorch.installed(step)
        cuda.prepare(torch)
        wheels.use(torch)

    step.prepare_builds = prepare
    prepare()
    try:
        yield
        cuda.add_runtime()
    finally:
        # One command may have installed another PyTorch, and then compiled against that.
        wheels.save(pytorch.installed(step) if cuda.has_compiled else None)
        cuda.close()


@contextlib.contextmanager
def _tagged_repository(step: Step, tag: str) -> Iterator[None]:
    """Give the checkout one tagged commit, for build backends that ask git for the version."""
    if not tag or (step.root / ".git").exists():
        yield
        return
    git = ["git", "-C", str(step.root), "-c", "user.name=hostd", "-c", "user.email=hostd@localhost"]
    if step.ask(*git, "init") is None:
        os.environ.setdefault("SETUPTOOLS_SCM_PRETEND_VERSION", re.sub(r"^\D*", "", tag))
    step.ask(*git, "commit", "--allow-empty", "-m", tag)
    step.ask(*git, "tag", "--", tag)
    yield
    shutil.rmtree(step.root / ".git", ignore_errors=True)
