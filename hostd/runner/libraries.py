"""Imports the pure-Python libraries that the SDK and the runner use, also inside containers.

On laptops and hosts they are installed with hostd. Containers get the daemon's copies below
hostd's own package (``agent/functions/staging.py``). So hostd never gets the version that an image
has, and the image's programs never get hostd's.
"""

from __future__ import annotations

import importlib
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

NAMES = ("dotenv", "packaging", "yaml")
"""Each must import its own modules by relative names, and run on the oldest Python of images."""
COPIES = "library_copies"
"""The package beside this module that holds the copies. Only containers have it."""


def load(module: str) -> Any:
    """Return a module of one of these libraries, such as ``packaging.specifiers``."""
    if os.path.isdir(os.path.join(os.path.dirname(__file__), COPIES)):
        module = f"{__package__}.{COPIES}.{module}"
    return importlib.import_module(module)
