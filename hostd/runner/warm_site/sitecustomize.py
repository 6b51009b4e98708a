"""Turns ``python train.py`` into the template of a job with ``--warm``.

This directory is first on the template's PYTHONPATH, so the interpreter imports this module at its
start. It must stay valid for every Python there is, and must never let the script itself run.
"""

import os
import sys

if sys.version_info < (3, 8):  # noqa: UP036 - the image's Python may be any
    sys.stderr.write("--warm needs Python 3.8 or later\n")
    os._exit(1)
try:
    _here = os.path.dirname(__file__)
    sys.path[sys.path.index(_here)] = _here[: -len("/hostd/runner/warm_site")]
    from hostd.runner import script_template

    script_template.install(_here)
except BaseException:  # noqa: BLE001 - site would print it, and go on to the script
    sys.excepthook(*sys.exc_info())
    os._exit(1)
