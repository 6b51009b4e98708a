"""Run the named comparisons, or all of them."""

import importlib
import sys

from benchmarks.measure import report

NAMES = ("json_checks", "websocket", "web_server", "tar", "netlink")

figures = {
    name: importlib.import_module(f"benchmarks.libraries.{name}").measure()
    for name in sys.argv[1:] or NAMES
}
report("libraries", figures)
