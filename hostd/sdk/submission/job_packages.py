"""Records which options have made a job's image, and builds it again for the job's new code.

The record has only what the user has given. The project's table and the script's ``#HOSTD`` lines
are read anew, as a submission would read them.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from hostd.errors import InvalidError
from hostd.sdk.projects.options import CREDENTIAL_KEYS, KEYS
from hostd.sdk.submission.job_arguments import ScriptOptions
from hostd.sdk.submission.job_script import Script, directives, find_script, is_below

if TYPE_CHECKING:
    from hostd.sdk.image import Image
    from hostd.sdk.submission.job_directory import JobFiles
    from hostd.sdk.submission.job_script import Warn

OF_IMAGE = (*KEYS, *CREDENTIAL_KEYS, "image", "no_project", "gitignore")


def _written_in(script: Script | None) -> ScriptOptions:
    written = ScriptOptions()
    for where, words in directives(script, lambda _: None) if script else ():
        written.read_line(where, words)
    return written


def recorded(options: Mapping[str, Any], script: Script | None) -> dict[str, Any]:
    """Return an ImageOptions record of a submission's options, which include the script's."""
    script = script if script and is_below(script.path, ".") else None
    of_script, _ = _written_in(script).merged({})
    record: dict[str, Any] = {"script": script and os.path.relpath(script.path)}
    for key in OF_IMAGE:
        value = options.get(key)
        if isinstance(value, (list, tuple)):
            record[key] = list(value[len(of_script[key] or ()) :])
        elif key == "image" and not isinstance(value, (str, type(None))):
            record["is_on_own_image"] = True
        elif value and value != of_script[key]:
            record[key] = value
    return record


def with_addition(
    earlier: Sequence[Mapping[str, Any]], typed: Mapping[str, Any]
) -> list[Mapping[str, Any]]:
    """Return a job's records after an update with ``--image`` or with packages."""
    added = {key: list(typed[key]) for key in ("pip", "requirements", "apt") if key in typed}
    if "image" in typed:
        return [{"image": typed["image"], "no_project": True}, *([added] if added else [])]
    return [*earlier, added]


def image_for(
    record: Mapping[str, Any],
    files: JobFiles,
    script: Script | None,
    warn: Warn,
    *,
    start: str,
    has_gpus: bool,
) -> Image | None:
    """Return the image of a submission from the current directory, or None if it adds nothing.

    Args:
        script: that of the job's command. It counts if the recorded one is gone.
        start: the subdirectory from which the job was submitted.
    """
    from hostd.sdk.projects.job_table import OF_IMAGES, with_defaults
    from hostd.sdk.submission.job_image import job_image

    path = record.get("script")
    of_lines = None if path is None else find_script(["bash", os.path.join(".", path)]) or script
    given = {key: record[key] for key in OF_IMAGE if record.get(key)}
    options, _ = _written_in(of_lines).merged(given)
    if not options["no_project"]:
        options = with_defaults(options, OF_IMAGES).options
    if start != files.start and any(options[key] for key in KEYS):
        raise _elsewhere(f"the job was submitted from {start}", "go there")
    if not (any(options[key] for key in KEYS) or os.path.isfile(options["image"] or "")):
        return None
    base = job_image(options["image"], (), (), gitignore=options["gitignore"])
    if not any(options[key] for key in KEYS):
        return base
    from hostd.sdk.projects.environment import Environment

    environment = Environment({**options, "gpus": "1" if has_gpus else None}, of_lines, warn)
    if environment.root != os.path.realpath(files.root):
        raise _elsewhere(f"the project now begins at {environment.root}", "submit a new job")
    return environment.image(base, files)


def _elsewhere(why: str, way: str) -> InvalidError:
    return InvalidError(
        f"--code cannot install the packages of the new code, because {why}",
        hint=f"{way}, or add --image with the id of the job's image to keep its packages",
    )
