"""The options of Slurm's plugin Pyxis: ``--container-image`` names one of hostd's images."""

from __future__ import annotations

import os
import sys
from json import dumps

from hostd.slurm import IMAGES, CommandError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping

    from hostd.slurm.client import Client, Record

OPTIONS = """container-image - NAME | run in this image of hostctl image list
container-mounts - FROM[:TO[:ro]],... | show these places of the job in the image
container-workdir - DIR | the working directory in the image
container-env - NAMES | variables that keep their values although the image sets them
container-mount-home - | show your home directory (default)
no-container-mount-home - | do not
container-remap-root - | appear as root, with your own rights
no-container-remap-root - | appear as yourself (default)
container-entrypoint - | put the image's entry point before the command
no-container-entrypoint - | do not (default)
container-readonly - | the image cannot be written
container-writable - | it can, and the job's later steps see the changes (default)
container-name - NAME | lets later steps leave out --container-image
container-save - FILE | is refused: build the image with hostctl build
"""
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def chosen(options: Mapping[str, str]) -> dict[str, str]:
    """Return those of the options that concern the image."""
    return {name: value for name, value in options.items() if "container-" in name}


def image_name(text: str) -> str:
    """Return hostd's name for ``REGISTRY#IMAGE``, and ``NAME`` for a file ``DIR/NAME.sqsh``."""
    if text.endswith(".sqsh"):
        return os.path.basename(text).removesuffix(".sqsh")
    return text.removeprefix("docker://").replace("#", "/")


def describe(client: Client, job_id: str, options: Mapping[str, str], *also: str) -> Record | None:
    """Have the job's hosts mount the image, and return the description for ``enter_image``.

    Args:
        also: paths that the image gets as they are.

    Returns:
        None if the options name no image, or the one in which the whole job runs.
    """
    if not options.get("container-image"):
        return None
    image = client.post(f"/jobs/{job_id}/image", {"name": image_name(options["container-image"])})
    if not image["id"]:
        return None
    mounts = []
    for entry in filter(None, options.get("container-mounts", "").split(",")):
        source, target, flags = [*entry.split(":"), "", ""][:3]
        if not (target := target or os.path.abspath(source)).startswith("/") or not source:
            raise CommandError(f"--container-mounts has {entry}, expected FROM:/TO")
        mounts.append((os.path.abspath(source), target, "ro" in flags.split("+")))
    home = "" if "no-container-mount-home" in options else os.environ.get("HOME", "")
    kept = options.get("container-env", "").split(",")
    own_directory = image["workdir"] if image["workdir"] != "/" else ""
    return {
        "root": f"{IMAGES}/{image['id']}",
        "mounts": mounts,
        "also": [*also, *([home] if home.strip("/") else [])],
        "env": {k: v for k, v in {"PATH": _PATH, **image["env"]}.items() if k not in kept},
        "directory": options.get("container-workdir") or own_directory,
        "entrypoint": image["entrypoint"] if "container-entrypoint" in options else [],
        "is_root": "container-remap-root" in options,
        "is_read_only": "container-readonly" in options,
    }


def inside(description: Record | None, command: list[str]) -> list[str]:
    """Return the command that runs another in the described image."""
    if description is None:
        return command
    program = os.path.join(os.path.dirname(__file__), "enter_image.py")
    return [
        sys.executable,
        "-IS",
        program,
        dumps(description),
        *description["entrypoint"],
        *command,
    ]
