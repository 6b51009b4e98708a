"""A stand-in for the shim that holds descriptors in this process, and starts nothing."""

import os

from hostd.runtime.shim import Held


class HeldFiles:
    def __init__(self):
        self.held = {}
        self.found = {}

    def hold(self, name, fds, *, pid=0):
        _close(self.held.get(name))
        self.held[name] = Held(pid, [os.dup(fd) for fd in fds])

    def drop(self, name):
        for each in [n for n in self.held if n == name or n.startswith(f"{name}/")]:
            _close(self.held.pop(each))

    def restart(self):
        """Show what is held as the next daemon finds it."""
        self.found = {
            name: Held(pid, [os.dup(fd) for fd in fds]) for name, (pid, fds) in self.held.items()
        }


def _close(held):
    for fd in held.fds if held else ():
        os.close(fd)
