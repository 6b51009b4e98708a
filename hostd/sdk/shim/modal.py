"""The name ``modal`` for hostd. ``hostctl modal install`` copies this file among the packages."""

import os
import sys
from importlib import import_module
from importlib.util import find_spec

if find_spec("hostd") is None:  # In a child process: this is hostd/sdk/shim/modal.py.
    sys.path.append(os.path.abspath(os.path.join(__file__, "..", "..", "..", "..")))
if __name__ == "__main__":
    sys.exit(import_module("hostd.cli.modal_command").main())
import_module("hostd.sdk.as_modal").install(for_children=False)
del sys.modules["modal"]
import_module("modal")
