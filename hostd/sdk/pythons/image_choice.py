"""Gives a function that is sent as bytecode an image with the Python that made the bytecode.

Only an image that is certain to have Debian's Python is changed, because the function could not
start in that one. So no program that works loses its Python.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from hostd.sdk.image import PYTHON, Image
from hostd.sdk.local_files import LocalCopy, ProjectDependencies
from hostd.shared.default_image import DEBIAN_PYTHON

if TYPE_CHECKING:
    from typing import Any

    from hostd.sdk.function import Function
    from hostd.sdk.image import StepRecord

OWN_PYTHON = f"{sys.version_info[0]}.{sys.version_info[1]}"
_INSTALLERS = ("#: uv pip install --system ", "apt-get update && DEBIAN_FRONTEND=noninteractive ")
"""The commands of ``uv_pip_install`` and ``apt_install`` begin like this."""


class ImageChoice:
    """Chooses the images of an app's functions. Functions that share one get the same object."""

    def __init__(self, python: str = OWN_PYTHON) -> None:
        self._python = python
        self._default = Image.debian_slim()
        self._changed: dict[Image, Image] = {}

    def of(self, function: Function[Any, Any, Any]) -> Image:
        """Return the image in which a function runs."""
        image = function.image or self._default
        if not function.is_serialized:
            return image
        if image not in self._changed:
            self._changed[image] = for_bytecode(image, self._python)
        return self._changed[image]


def for_bytecode(image: Image, python: str = OWN_PYTHON) -> Image:
    """Return the image with this version of Python in the place of Debian's, or else as it is."""
    if python == DEBIAN_PYTHON or not _has_default(image):
        return image
    steps = Image.debian_slim(python).steps + image.steps[1:]
    return Image(steps, image.attached, force_all=image.force_all)


def _has_default(image: Image) -> bool:
    first, *others = image.steps
    return first == {"op": "from", "image": "debian_slim"} and all(map(_keeps_python, others))


def _keeps_python(step: StepRecord) -> bool:
    if not isinstance(step, dict):
        return isinstance(step, (LocalCopy, ProjectDependencies))
    if isinstance(variables := step.get("variables"), dict):
        return "PATH" not in variables
    if isinstance(words := step.get("args"), list):
        return words[:4] == [PYTHON, "-m", "pip", "install"]
    return step["op"] == "workdir" or str(step.get("command")).startswith(_INSTALLERS)
