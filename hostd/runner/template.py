"""The runner of a function's template: it loads the function once, and then forks (``forking``)."""

# mypy: allow-untyped-calls

from __future__ import annotations

import faulthandler
import os
import time

from hostd.runner import forking, load, serve
from hostd.runner.cancel import Cancellation
from hostd.runner.inheritance import Inheritance, NotForkable
from hostd.runner.leaving import Leaving
from hostd.runner.namespaces import Kernel
from hostd.runner.seeds import Seeds


def main(directory: str, _started_ns: int) -> None:
    """Be the template; in the runner of a copy, go on as that of any container."""
    if interpreter := os.fork():
        forking.be_init(interpreter, ends_with_child=False)
    faulthandler.enable()
    inheritance, seeds = Inheritance(), Seeds()
    daemon, request = forking.connect(directory)
    runner = serve.Runner(None, Cancellation(directory + "/cancel"), directory + "/runner.sock")
    try:
        kernel = Kernel()
        with seeds.watched():
            instance = runner.preload(request)
        serve.flush()
        inheritance.settle(kernel, own=(daemon.fileno(), kernel.pid_namespace))
    except (load.LoadError, NotForkable) as error:
        serve.flush()
        forking.refuse(daemon, str(error))
    leaving = Leaving(kernel, instance)
    forking.fork_copies(daemon, kernel, inheritance, seeds)
    leaving.after(lambda: serve.main(directory, time.monotonic_ns(), runner))
