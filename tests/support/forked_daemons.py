"""Starts the program ``hostd`` by a fork after its imports, which are most of its start.

Tests put a daemon into its namespaces with a prefix such as ``nsenter`` or ``env``. Here that prefix
runs ``cat``, and the forked daemon takes on the surroundings of that process. A daemon starts in the
ordinary way if it is other code than this checkout's, or if a fork cannot imitate its prefix.
"""

import json
import os
import re
import select
import signal
import socket
import subprocess
import sys
import threading
import weakref
from contextlib import suppress
from pathlib import Path

SERVER = "tests.support.fork_server"
CHECKOUT_MARK = "runs-this-checkout"
"""An installed version with a file of this name has the same code as the fork server."""
READ_AT_START = ("HOSTD_TEST_", "LD_PRELOAD", "PYTHON", "SSL_", "LANG", "LC_", "TZ")
"""Variables that begin like this take effect before the fork, so their values choose the server."""
INIMITABLE = re.compile("|".join((*READ_AT_START, "--pid", "--user", "setpriv", "chroot")))
TIMEOUT_S = 180

_servers = {}
_servers_lock = threading.Lock()


def start(prefix, program, arguments, **options):
    """Return the running program. The options are ``cwd``, ``env``, ``stdout`` and ``stderr``."""
    environment = _python_environment_of(program)
    if environment is None or INIMITABLE.search(" ".join(map(str, prefix))):
        return spawn(prefix, program, arguments, **options)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([*prefix, "cat"], **options | pipes, bufsize=0) as model:
        model.stdin.write(b"ready\n")
        assert b"ready\n" in model.stdout, f"the daemon's prefix has failed: {prefix}"
        request = {"model": model.pid, "environment": environment, "arguments": arguments}
        replies, far_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with far_end:
            files = [each.fileno() for each in (options["stdout"], options["stderr"], far_end)]
            server = _server_for(options["env"], options["cwd"])
            socket.send_fds(server, [json.dumps(request, default=str).encode()], files)
        return ForkedProcess(replies)


def spawn(prefix, program, arguments, **options):
    """Start the program in the ordinary way."""
    return subprocess.Popen([*prefix, *program, *arguments], stdin=subprocess.DEVNULL, **options)


def stop_servers():
    while _servers:
        _, (requests, process) = _servers.popitem()
        requests.shutdown(socket.SHUT_WR)
        requests.close()
        process.wait(TIMEOUT_S)


def _python_environment_of(program):
    """Return ``sys.prefix`` of a program that is this checkout's hostd, or else None."""
    if program == [sys.executable, "-m", "hostd.daemon"]:
        return sys.prefix
    version = Path(program[0]).parent.parent.resolve()
    return str(version) if len(program) == 1 and (version / CHECKOUT_MARK).exists() else None


def _server_for(environ, checkout):
    key = frozenset(each for each in environ.items() if each[0].startswith(READ_AT_START))
    with _servers_lock:
        if key not in _servers:
            requests, far_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
            with far_end:
                command = [sys.executable, "-m", SERVER]
                process = subprocess.Popen(command, stdin=far_end, env=environ, cwd=checkout)
            _servers[key] = requests, process
        return _servers[key][0]


class ForkedProcess:
    """A forked daemon, with the methods of ``subprocess.Popen`` that tests use."""

    def __init__(self, replies):
        self._replies = replies
        weakref.finalize(self, replies.close)
        self._lock = threading.Lock()
        replies.settimeout(TIMEOUT_S)
        self.pid = self._next_number()
        self.returncode = None

    def _next_number(self):
        reply = self._replies.recv(32)
        assert reply, "the fork server has failed; its traceback is in the captured output"
        return int(reply)

    def poll(self):
        with self._lock:
            if self.returncode is None and self._has_reply(0):
                self.returncode = self._next_number()
            return self.returncode

    def _has_reply(self, timeout_s):
        poller = select.poll()
        poller.register(self._replies, select.POLLIN)
        return bool(poller.poll(timeout_s * 1_000))

    def wait(self, timeout=TIMEOUT_S):
        if self.poll() is None and not self._has_reply(timeout):
            raise subprocess.TimeoutExpired("hostd", timeout)
        return self.poll()

    def send_signal(self, number):
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self):
        self.send_signal(signal.SIGTERM)

    def kill(self):
        self.send_signal(signal.SIGKILL)
