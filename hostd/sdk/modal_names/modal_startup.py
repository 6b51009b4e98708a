"""Keeps ``import modal`` meaning hostd, whatever pip or uv install as the package ``modal``.

``hostctl modal install`` copies this file to ``hostd_as_modal/__init__.py``, with ``modal.py``
beside it, and writes a ``.pth`` file that imports it when Python starts. No package lists these
files, so no installer removes them. It runs in every process, and therefore imports nothing new.
"""

import os
import sys


class _Finder:
    """Finds the ``modal.py`` of this directory before any installed package of that name."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> object:
        if name != "modal":
            return None
        from importlib.util import spec_from_file_location

        return spec_from_file_location(name, os.path.join(os.path.dirname(__file__), "modal.py"))


sys.meta_path.insert(0, _Finder())  # type: ignore[arg-type]  # a finder needs no base class
