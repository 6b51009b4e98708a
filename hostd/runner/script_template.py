"""The runner of a job's template: it runs a script's leading imports, and then forks (``forking``).

The template is the job's own command, such as ``python -u train.py``. It stops in the audit event
that the interpreter raises just before it opens the script. Each copy returns from that event, in
its own container. So the interpreter itself reads and runs the script, and ends as it always does:
no frame of ours lies below ``__main__``.
"""

from __future__ import annotations

import atexit
import gc
import importlib
import importlib.util
import json
import os
import signal
import sys
import time
from contextlib import suppress
from importlib.machinery import FileFinder
from typing import Any, NoReturn

from hostd.runner import forking
from hostd.runner.import_watch import ImportWatch
from hostd.runner.inheritance import Inheritance, NotForkable
from hostd.runner.namespaces import Kernel
from hostd.runner.seeds import Seeds

IO_DIRECTORY = "/run/hostd/io"
_RUN_EVENTS = ("cpython.run_file", "cpython.run_module", "cpython.run_command")


class _AuditHook:
    """Waits for the interpreter's event, and then passes all events on to the watch."""

    def __init__(self) -> None:
        self.watch: ImportWatch | None = None
        self.has_site_module = False

    def __call__(self, event: str, arguments: tuple[Any, ...]) -> None:
        if self.watch is not None:
            self.watch.on_audit(event, arguments)
        elif event in _RUN_EVENTS:
            if not self.has_site_module:
                del sys.modules["sitecustomize"]
            _be_template(self)

    def retire(self) -> None:
        """Let it do nothing, without running Python code: an audit hook cannot be removed."""
        self.watch = None
        type(self).__call__ = {}.get  # type: ignore[method-assign, assignment]


def install(site_directory: str) -> None:
    """Remove the traces of our ``sitecustomize``, run the image's own, and add the hook."""
    del sys.path[sys.path.index(site_directory[: -len("/hostd/runner/warm_site")])]
    os.environ["PYTHONPATH"] = os.environ["PYTHONPATH"][len(site_directory) + 1 :]
    for name in [each for each in sys.modules if each.partition(".")[0] == "hostd"]:
        del sys.modules[name]
    hook, ours = _AuditHook(), sys.modules.pop("sitecustomize")
    if importlib.util.find_spec("sitecustomize"):
        importlib.import_module("sitecustomize")
        hook.has_site_module = True
    sys.modules.setdefault("sitecustomize", ours)
    sys.addaudithook(hook)


def _be_template(hook: _AuditHook) -> None:
    """Import and fork. Returns in each copy."""
    if interpreter := os.fork():
        _keep_exit_statuses(interpreter)
    # The globals of __main__ are frozen with the rest, and must be collected at the end: that
    # closes the script's files.
    atexit.register(gc.unfreeze)
    inheritance, seeds = Inheritance(), Seeds()
    daemon, fields = forking.connect(IO_DIRECTORY)
    request, argv = json.loads(bytes(fields[0])), sys.argv
    argv[1:] = request["arguments"]
    watch = hook.watch = ImportWatch(request, lambda reason: forking.refuse(daemon, reason))
    try:
        kernel = Kernel()
        with seeds.watched(), watch.watching():
            _run_imports(request["imports"], request["script"])
        hook.retire()
        sys.stdout.flush()
        sys.stderr.flush()
        kernel.flush_streams()
        inheritance.settle(kernel, own=(daemon.fileno(), kernel.pid_namespace))
    except NotForkable as error:
        forking.refuse(daemon, str(error))
    report = json.dumps(watch.report()).encode()
    arguments = forking.fork_copies(daemon, kernel, inheritance, seeds, report)
    if arguments != request["arguments"]:
        sys.argv[1:] = watch.argv[1:] = arguments
    _show_command(kernel, [*request["command"], *arguments])
    _forget_template()


def _run_imports(imports: list[tuple[str, int, str]], script: str) -> None:
    main = vars(sys.modules["__main__"])
    if script:
        main["__file__"] = script
    for path, line, statement in imports:
        try:
            code = compile("\n" * (line - 1) + statement, path, "exec", dont_inherit=True)
            exec(code, {"__name__": "__main__"})  # noqa: S102 - the script's own statement
        except BaseException as error:  # noqa: BLE001 - the ordinary start shows its traceback
            raise NotForkable(f"`{statement}` raised {type(error).__name__}: {error}") from None
    main.pop("__file__", None)


def _show_command(kernel: Kernel, command: list[str]) -> None:
    if hasattr(sys, "orig_argv"):
        sys.orig_argv[:] = command
    words = b"".join(os.fsencode(word) + b"\0" for word in command)
    variables = b"".join(b"%s=%s\0" % pair for pair in os.environb.items())
    with suppress(OSError):  # The kernel lacks CONFIG_CHECKPOINT_RESTORE.
        kernel.show_as(words, variables)


def _forget_template() -> None:
    """Drop what the standard library remembers of the template's files and of its start."""
    for path, finder in list(sys.path_importer_cache.items()):
        if finder is None or not os.path.isabs(path):
            del sys.path_importer_cache[path]
        elif isinstance(finder, FileFinder):
            finder.invalidate_caches()
    if linecache := sys.modules.get("linecache"):
        linecache.clearcache()
    if logging := sys.modules.get("logging"):
        is_in_ns = isinstance(logging._startTime, int)
        vars(logging)["_startTime"] = time.time_ns() if is_in_ns else time.time()


def _keep_exit_statuses(interpreter: int) -> NoReturn:
    """Be the template's PID 1, which never collects a copy.

    The interpreter ends with the daemon, and its copies become children of this process. Their
    zombies keep their exit statuses for the next daemon, which kills this process in the end.
    """
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    status = os.waitpid(interpreter, 0)[1]
    with suppress(ChildProcessError):
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        while True:
            signal.pause()
    os._exit(os.WEXITSTATUS(status) if os.WIFEXITED(status) else 128 + os.WTERMSIG(status))
