"""Lets a plain step of pip run beside the user's own packages without fetching their names.

A plain step has the lab's shared cache and its wheel store, but none of the user's files. Its
constraints point each own name at a path that does not exist. So pip fails there if a dependency
asks for such a name, and ``building.py`` runs the step that has the files.
"""

from __future__ import annotations

from collections.abc import Sequence

from hostd.errors import ImageBuildError
from hostd.sdk.local_files import LocalDockerfile
from hostd.sdk.projects.steps import ProjectStep
from hostd.sdk.submission.job_image import job_image

CONSTRAINTS = "/.hostd/own-packages.txt"
NOWHERE = "/.hostd/needs-your-own-package"
OLD_PIP = "Links are not allowed as constraints"
OWN_PACKAGE_WARNING = "a dependency asks for your own package, so it gets your copy"
OLD_PIP_WARNING = "the image's pip is too old to keep your own packages' names from the index"


def with_shortcut(step: ProjectStep, files: Sequence[str], packages: Sequence[str]) -> ProjectStep:
    """Give a step the plain steps of these values of ``--requirements`` and ``--pip``."""
    lines = [f"{name} @ file://{NOWHERE}/{name}" for name in sorted(step.plan["own"])]
    copy = "\n".join([f"COPY <<END {CONSTRAINTS}", *lines, "END"])
    written = LocalDockerfile(text=f"{copy}\n", context_dir="/", build_args={}, ignore=None)
    step.shortcut = (written, *job_image(None, files, packages, f"-c {CONSTRAINTS}").steps[1:])
    step.fallback = job_image(None, files, packages).steps[1:]
    return step


def needs_own_package(error: ImageBuildError) -> bool:
    """Return whether a shortcut has failed because a dependency asks for an own package."""
    return NOWHERE in str(error.fields.get("output"))


def has_old_pip(error: ImageBuildError) -> bool:
    """Return whether the image has pip 20.3 or 21.0, which refuse paths as constraints."""
    return OLD_PIP in str(error.fields.get("output"))
