"""The entry point of the ``modal`` commands that name this path.

``hostctl modal install`` copies a file into a Python environment, and an upgrade of the client does
not rewrite that copy. Some of those copies import ``main`` from here.
"""

from hostd.cli.modal.modal_command import main

__all__ = ["main"]
