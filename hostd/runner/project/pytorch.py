"""Finds the PyTorch against which a package is built, without the cost of importing it."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from hostd.runner.project.step import Step

PRINT_ORIGIN = "import importlib.util as u; print(getattr(u.find_spec('torch'), 'origin', ''))"


class PyTorch(NamedTuple):
    """An installed PyTorch."""

    site_packages: Path
    version: str
    cuda: str
    """A version such as ``12.8``. It is empty for a build without CUDA."""


def at_origin(origin: str) -> PyTorch | None:
    """Return the PyTorch that ``PRINT_ORIGIN`` has printed, if any."""
    package = Path(origin.strip()).parent
    if package.name != "torch" or not (package / "version.py").is_file():
        return None
    text = (package / "version.py").read_text(errors="replace")
    values = dict(re.findall(r"""(?m)^(\w+)[^=\n]*= *["'](.*)["']""", text))
    cuda = ".".join(values.get("cuda", "").split(".")[:2])
    return PyTorch(package.parent, values.get("__version__", ""), cuda)


def installed(step: Step) -> PyTorch | None:
    """Return the PyTorch of the first Python on the PATH."""
    return at_origin(step.ask("python3", "-I", "-c", PRINT_ORIGIN) or "")


def is_inherited(step: Step) -> bool:
    """Return whether that Python has a PyTorch from elsewhere than its own ``site-packages``."""
    if (torch := installed(step)) is None:
        return False
    own = step.ask("python3", "-I", "-c", "import sysconfig; print(sysconfig.get_path('platlib'))")
    return own is not None and Path(own.strip()).resolve() != torch.site_packages.resolve()
