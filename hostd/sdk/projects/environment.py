"""Makes one image of the options: base, apt, Python, the project, pip and setup, in this order."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from hostd.errors import InvalidError
from hostd.sdk.image import Image
from hostd.sdk.installers import conda_python, python_steps
from hostd.sdk.projects import finding, lists, plans, python_versions, readme_lines
from hostd.sdk.projects.credentials import INSTALL_SSH, Credentials
from hostd.sdk.projects.finding import Choice
from hostd.sdk.projects.named_files import named_file
from hostd.sdk.projects.options import (
    CREDENTIAL_KEYS,
    apt_packages,
    extra_names,
    python_version,
    setup_commands,
)
from hostd.sdk.projects.packages import Package, name_in
from hostd.sdk.projects.shortcut import with_shortcut
from hostd.sdk.projects.steps import ProjectStep, Sources
from hostd.sdk.submission.job_image import job_image
from hostd.shared.default_image import DEBIAN_PYTHON

if TYPE_CHECKING:
    from hostd.sdk.image import StepRecord
    from hostd.sdk.submission.job_directory import JobFiles
    from hostd.sdk.submission.job_script import Script, Warn

_FOR_JOBS = {
    "uv": {"UV_NO_SYNC": "1"},
    "pixi": {"PIXI_FROZEN": "true", "PIXI_NO_INSTALL": "true"},
}
"""With these, ``uv run`` and ``pixi run`` in a job take the image's environment as it is."""


class Environment:
    """Finds the project when it is made, and gives the image once the project's files are listed.

    Args:
        options: those of ``hostctl submit`` as they were typed; any may be missing. ``project`` may
            also be the directory of a ``[tool.hostd-job]``, which needs no project to be found.

    Raises:
        InvalidError: an option is wrong, or there is no project.
    """

    def __init__(self, options: Mapping[str, Any], script: Script | None, warn: Warn) -> None:
        self._options, self._warn = options, warn
        self._here = os.path.realpath(os.getcwd())
        self._python = python_version(options.get("python"))
        self._extras = extra_names(options.get("extra", ()))
        has_credentials = any(options.get(key) for key in CREDENTIAL_KEYS)
        self._credentials = Credentials(options) if has_credentials else None
        self._tools: set[str] = set()
        self.notes: list[str] = []
        """What was chosen and what was left out, for the user."""
        self.root = self._here
        """The directory whose files go along."""
        self.sources: Sources | None = None
        """What the steps of ``image`` get."""
        self._choices: list[Choice] = []
        if options.get("project"):
            self._find(script)
        if self._extras and not (self._choices or options.get("requirements")):
            raise InvalidError("--extra names a part of a project", hint="add --project")

    def _find(self, script: Script | None) -> None:
        options, here = self._options, self._here
        found = finding.find(here, script)
        of_table = options["project"] if isinstance(options["project"], str) else None
        directory = found.directory if found else of_table or finding.repository_of(here) or here
        named = [finding.choice_of_file(e, directory) for e in options.get("requirements", ())]
        of_pip = tuple(path for each in named if each.tool == "pip" for path in each.files)
        self._choices = [each for each in named if each.tool != "pip" or not each.files]
        self._choices += [Choice("pip", directory, of_pip)] if of_pip else []
        self._choices = self._choices or ([found] if found else [])
        tops = [Choice("script", each) for each in (directory, of_table) if each]
        self.root = finding.root_of([*self._choices, *tops], here)
        unread = list(finding.unread_files(self._choices, directory))
        has_lines = any(options.get(key) for key in ("setup", "pip", "apt", "image"))
        if not (self._choices or of_table or has_lines):
            raise InvalidError(
                f"--project finds no pyproject.toml, requirements.txt, setup.py, environment.yml"
                f" or pixi.toml in {here} or above it",
                hint=unread[-1] if unread else "--pip, --apt and --setup take the README's lines",
            )
        if not (options.get("setup") or options.get("image")):
            self.notes += unread

    def image(self, base: Image | str | None, files: JobFiles | None, remote: str = "") -> Image:
        """Return the recipe, for ``building.build``.

        Args:
            files: those of ``root``, if they go along.
            remote: where a workspace has them.
        """
        from hostd.sdk.submission.job_directory import DIRECTORY

        options, sources = self._options, None
        if files is not None:
            top = f"{DIRECTORY}/"
            entries = {e.remote[len(top) :]: e for e in files.entries() if e.remote.startswith(top)}
            sources = self.sources = Sources(self.root, remote or DIRECTORY, entries)
        if options.get("project"):
            steps, wanted = self._project_steps(sources)
        else:
            steps, wanted = self._named_steps(sources)
        own = [each for each in steps if isinstance(each, ProjectStep)]
        for step in own:
            self._tools.add(step.plan["tool"])
            step.plan["variables"] = {} if remote else _FOR_JOBS.get(step.plan["tool"], {})
        steps += self._pip_steps(sources, is_after_project=any(not e.shortcut for e in own))
        visible = sources or Sources(self.root, "/.hostd/setup", {})
        for command in setup_commands(options.get("setup", ())):
            steps.append(plans.setup_step(command, visible))
            for text in readme_lines.of_setup(command, self._tools):
                self._warn(text)
        self._equip([each for each in steps if isinstance(each, ProjectStep)])
        first = job_image(base, (), (), gitignore=bool(options.get("gitignore")))
        below = Image(first.steps).apt_install(apt_packages(options.get("apt", ())))
        if options.get("build_ssh"):
            below = below.run_commands(INSTALL_SSH)
        below = self._with_python(below, own, wanted)
        return Image((*below.steps, *steps), first.attached, force_all=first.force_all)

    def check_job(self, text: str) -> None:
        """Warn of what a job's command or script expects in vain. It follows ``image``."""
        setup = "\n".join(self._options.get("setup", ()))
        for warning in readme_lines.of_job(text, self._tools, self._extras, setup):
            self._warn(warning)

    def _equip(self, steps: list[ProjectStep]) -> None:
        """Give the steps the user's credentials, and say whether their work has a GPU."""
        if self._credentials and not steps:
            raise InvalidError(
                "--build-ssh and --build-secret need --project, --requirements, --pip or --setup",
                hint="--secret gives a secret to the job; hostctl build has both for a Dockerfile",
            )
        gpus = (self._options.get("gpus") or "").strip("0")
        for step in steps:
            step.needs_cuda = bool(self._options.get("gpu_memory")) or gpus not in ("", "none")
            step.credentials = self._credentials

    def _project_steps(
        self, sources: Sources | None
    ) -> tuple[list[StepRecord], python_versions.Wanted | None]:
        choices = self._choices
        if sources is None and [each.tool for each in choices] != ["script"]:
            raise InvalidError("--project needs the project's files", hint="leave out --no-files")
        sources = sources or Sources(self.root, "/.hostd/script", {})
        if not choices:
            self.notes.insert(0, f"project {self.root}: no file lists its packages")
            return [], None
        # One step installs the package: that of its own tool, or else the last.
        main = next((each for each in choices if each.tool not in ("pip", "conda")), choices[-1])
        steps = [
            plans.install_step(
                each,
                sources,
                self._extras if each is main else (),
                with_package=each is main or not each.files,
            )
            for each in choices
        ]
        has_python = any(each.tool in ("conda", "pixi") for each in choices)
        wanted = None if has_python else self._declared_python(main)
        python = f", on Python {wanted.version} ({wanted.source})" if wanted else ""
        self.notes.insert(0, f"project {self.root}: {'; '.join(e.title for e in steps)}{python}")
        return list(steps), wanted

    def _named_steps(
        self, sources: Sources | None
    ) -> tuple[list[StepRecord], python_versions.Wanted | None]:
        steps: list[StepRecord] = []
        paths, wanted = self._options.get("requirements", ()), None
        choices = [finding.choice_of_file(path, self._here) for path in paths]
        has_python = any(each.tool in ("conda", "pixi") for each in choices)
        described = [
            each for each in choices if each.tool not in ("pip", "conda") or not each.files
        ]
        if self._extras and not described:
            raise InvalidError(
                f"--extra {self._extras[0]}: a list has no extras", hint="add --project"
            )
        for path, choice in zip(paths, choices):
            extras = self._extras if choice in described[:1] else []
            found = named_file(path, choice, sources, extras, is_private=bool(self._credentials))
            steps += found.steps
            for text in found.warnings:
                self._warn(text)
            if has_python:
                continue
            if not found.keeps_python:
                wanted = wanted or self._declared_python(choice)
            elif not (self._python or self._options.get("image")):
                self._warn_of_python(choice)
        return steps, wanted

    def _declared_python(self, choice: Choice) -> python_versions.Wanted | None:
        """Return the Python that the project asks for, unless the options choose one."""
        specifier, pin = python_versions.required(choice), python_versions.pinned(choice.directory)
        if self._python:
            if not python_versions.fits(specifier, self._python):
                raise InvalidError(f"--python is {self._python}, and the project needs {specifier}")
            return None
        if self._options.get("image"):
            if pin:
                self.notes.append(
                    f"--image keeps its Python, whatever .python-version says ({pin})"
                )
            return None
        if pin and not (python_versions.is_version(pin) and python_versions.fits(specifier, pin)):
            self._warn(
                f".python-version names {pin:.80}, which cannot be used; --python chooses one"
            )
        return python_versions.wanted(specifier, pin)

    def _warn_of_python(self, choice: Choice) -> None:
        try:
            pin = python_versions.pinned(choice.directory)
            wanted = python_versions.wanted(python_versions.required(choice), pin)
        except InvalidError:  # The user has not named the file that is wrong.
            return
        if wanted is not None:
            self._warn(
                f"{wanted.source} asks for Python {wanted.version}, but --requirements keeps"
                f" {DEBIAN_PYTHON}.2; add --python {wanted.version}, or use --project"
            )

    def _with_python(
        self, image: Image, steps: list[ProjectStep], wanted: python_versions.Wanted | None
    ) -> Image:
        version = self._python or (wanted.version if wanted else None)
        if version is None:
            return image
        for step in steps:
            if step.plan["tool"] == "pixi":
                raise InvalidError(
                    "--python cannot change the Python of a pixi project",
                    hint="--extra NAME chooses another of its environments",
                )
            if step.plan["tool"] == "conda":
                step.plan["conda_specs"] = [conda_python(version)]
                return image
        if self._options.get("image"):
            return Image((*image.steps, *python_steps(version)))
        if self._python == DEBIAN_PYTHON:
            return image
        return image.micromamba_install(conda_python(version), "pip")

    def _pip_steps(self, sources: Sources | None, *, is_after_project: bool) -> list[StepRecord]:
        packages = self._options.get("pip", ())
        plain = job_image(None, (), packages).steps[1:]
        if not packages:
            return []
        names = {name_in(re.split(" -", each)[0]) for each in packages} - {""}
        if sources is None:
            try:
                own = Package(self._here).name
            except InvalidError:
                own = ""
            if own in names:
                raise InvalidError(
                    f"--pip {own} would ask an index for the name of your own package",
                    hint="submit and workspace create install it from your files with --project",
                )
        if self._credentials:  # A plain step would be cached for the whole lab.
            visible = sources or Sources(self.root, "/.hostd/setup", {})
            return [plans.pip_step(packages, self._here, visible)]
        if sources is None:
            return list(plain)
        named = [each.split(" --")[0] for each in packages]
        named += re.findall(r"(?<!\S)(?:-f|--find-links)[= ]+\S+", " ".join(packages))
        is_local = any(lists.local_path(each, self._here) for each in named)
        is_own = bool(is_local or names & sources.own.keys())
        # Only a project's step offers nvcc, and a job or a function may not build one.
        is_in_work = "HOSTD_CONTAINER_ID" in os.environ
        may_need_nvcc = not is_in_work and any("--no-build-isolation" in each for each in packages)
        if not (is_own or sources.own or may_need_nvcc):
            return list(plain)
        step = plans.pip_step(packages, self._here, sources)
        if not (is_own or is_after_project or may_need_nvcc):
            return [with_shortcut(step, (), packages)]
        return [step]
