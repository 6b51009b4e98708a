"""A program that imports the daemon once, and forks it for each request of ``forked_daemons.py``.

A request names a process whose surroundings the daemon takes on. It comes with the daemon's output
files, and with a socket that receives its pid and later its exit status. The program ends when its
standard input, a socket, is closed.
"""

import gc
import json
import os
import resource
import signal
import socket
import sys
from pathlib import Path

from hostd import daemon
from hostd.linux import libc

NAMESPACES = ("net", "uts", "ipc", "mnt")
REQUEST_BYTES_MAX = 1 << 16


def next_request():
    """Serve requests. This returns only in a new child, with its request and its descriptors."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # The kernel reaps the children.
    with socket.socket(fileno=os.dup(0)) as requests:
        while True:
            request, descriptors, _, _ = socket.recv_fds(requests, REQUEST_BYTES_MAX, 3)
            if not request:
                os._exit(0)
            if os.fork() == 0:
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                return json.loads(request), descriptors
            for each in descriptors:
                os.close(each)


def take_surroundings_of(pid):
    """Take a process's variables, limit of open files, namespaces and working directory."""
    variables = Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
    os.environb.clear()
    os.environb.update(each.split(b"=", 1) for each in variables if each)
    resource.setrlimit(resource.RLIMIT_NOFILE, resource.prlimit(pid, resource.RLIMIT_NOFILE))
    directory = os.open(f"/proc/{pid}/cwd", os.O_RDONLY)
    for kind in NAMESPACES:
        path = Path(f"/proc/{pid}/ns/{kind}")
        if not path.samefile(f"/proc/self/ns/{kind}"):
            with path.open() as namespace:
                assert libc.c.setns(namespace.fileno(), 0) == 0, path
    os.fchdir(directory)
    os.close(directory)


def main():
    # After Ctrl-C, the tests still need the exit statuses and restarts to clean up.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    daemon.import_daemon()
    gc.freeze()
    request, (stdout, stderr, replies) = next_request()
    take_surroundings_of(request["model"])
    if pid := os.fork():
        try:
            os.write(replies, str(pid).encode())
            os.write(replies, str(os.waitstatus_to_exitcode(os.wait()[1])).encode())
        finally:
            os._exit(0)
    os.close(replies)
    for number, descriptor in enumerate((os.open(os.devnull, os.O_RDONLY), stdout, stderr)):
        os.dup2(descriptor, number)
        os.close(descriptor)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if request["environment"] != sys.prefix:
        sys.prefix = sys.exec_prefix = request["environment"]
        sys.executable = f"{sys.prefix}/bin/python"
    sys.argv = ["hostd", *request["arguments"]]
    sys.audit("tests.support.fork_server.daemon")  # For tests/support/measuring/recording.py.
    return daemon.main()


if __name__ == "__main__":
    sys.exit(main())
