"""``--image``, ``--requirements`` and ``--pip`` as steps that need no files of a project."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence

from hostd.errors import InvalidError
from hostd.sdk.image import Image
from hostd.sdk.local_files import LocalDockerfile
from hostd.sdk.submission.ignore_rules import IgnoreRules


def job_image(
    ref: Image | str | None,
    requirements: Sequence[str],
    packages: Sequence[str],
    pip_options: str = "",
    *,
    gitignore: bool = False,
) -> Image:
    """The recipe; the files that it names are checked, and nothing is built.

    Raises:
        InvalidError: a file is missing or malformed.
    """
    if ref is None:
        image = Image.debian_slim()
    elif isinstance(ref, Image):
        image = ref
    elif os.path.isfile(ref):
        image = _from_dockerfile(ref, gitignore=gitignore)
    else:
        image = Image.from_id(ref) if ref.startswith("im-") else Image.from_name(ref)
    attached, image = image.attached, Image(image.steps, force_all=image.force_all)
    for path in requirements:
        image = _with_requirements(image, path, pip_options)
    if not all(map(str.strip, packages)):
        raise InvalidError("--pip is empty, expected a package")
    for package in packages:
        _refuse_list(package)
    image = image.pip_install(*packages, extra_options=pip_options)
    return Image(image.steps, attached, force_all=image.force_all)


def _from_dockerfile(path: str, *, gitignore: bool) -> Image:
    """Return a Dockerfile's image, whose ``COPY`` gets no file that the job leaves out."""
    image, rules = Image.from_dockerfile(path), IgnoreRules(".", obeys_git=gitignore)
    (step,) = image.steps
    assert isinstance(step, LocalDockerfile)
    step.leaves_out = lambda name: rules.leaves_out(rules.root + name)
    return image


def _refuse_list(package: str) -> None:
    """Refuse what pip would refuse only during the build, and in its own terms."""
    if re.fullmatch(r"(?:.*/)?(?:.*requirements.*\.txt|pyproject\.toml|.+\.ya?ml)", package):
        raise InvalidError(f"--pip {package} names a file", hint=f"--requirements {package}")
    if re.fullmatch(r"[A-Za-z][\w.=-]*(?:[ ,]+[A-Za-z][\w.=-]*)+", package):
        flags = " ".join(f"--pip {each}" for each in re.split(r"[ ,]+", package))
        raise InvalidError(f"--pip {package!r:.80} names several packages", hint=flags)


def _with_requirements(image: Image, path: str, pip_options: str) -> Image:
    from hostd.sdk.source import read_toml

    if not os.path.isfile(path):
        raise InvalidError(f"--requirements {path}: there is no such file")
    folder, name = os.path.split(path)
    if name.endswith((".yml", ".yaml")):
        return image.micromamba_install(spec_file=path)
    if name not in ("uv.lock", "poetry.lock") and not name.endswith(".toml"):
        return image.pip_install_from_requirements(path, extra_options=pip_options)
    pyproject = path if name.endswith(".toml") else os.path.join(folder, "pyproject.toml")
    if not os.path.isfile(pyproject):
        raise InvalidError(f"--requirements {path}: there is no pyproject.toml beside it")
    document = read_toml(pyproject)
    if name == "uv.lock":
        return image.uv_sync(folder or ".")
    project, tool = document.get("project"), document.get("tool")
    is_listed = isinstance(project, dict) and "dependencies" in project
    if name == "poetry.lock" or (not is_listed and isinstance(tool, dict) and "poetry" in tool):
        has_lock = os.path.isfile(os.path.join(folder, "poetry.lock"))
        return image.poetry_install_from_file(pyproject, ignore_lockfile=not has_lock)
    if not is_listed:
        raise InvalidError(
            f"--requirements {path}: it has no dependencies in [project]",
            hint="name the requirements file or the uv.lock that lists them",
        )
    return image.pip_install_from_pyproject(path, extra_options=pip_options)
