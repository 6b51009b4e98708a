"""The name ``modal`` for hostd. ``hostctl modal install`` copies this file among the packages."""

import os
import sys
from importlib import import_module
from importlib.util import find_spec

if find_spec("hostd") is None:  # In a child process: this is hostd/sdk/shim/modal.py.
    sys.path.append(os.path.abspath(os.path.join(__file__, "..", "..", "..", "..")))
if find_spec("hostd") is None:  # An installer has removed it, as uv sync does.
    _GONE = (
        f"import modal means hostd in {sys.prefix}, but hostd is not installed there any more."
        " Install it again, and list it among the project's dependencies. To use Modal's own"
        " client instead, delete hostd_as_modal.pth from that environment's site-packages."
    )
    # Many libraries catch ImportError, and then advise installing Modal's client.
    sys.stderr.write(f"error: {_GONE}\n")
    raise ImportError(_GONE, name="modal")
if __name__ == "__main__":
    sys.exit(import_module("hostd.cli.modal.modal_command").main())
import_module("hostd.sdk.as_modal").install(for_children=False)
del sys.modules["modal"]
import_module("modal")
