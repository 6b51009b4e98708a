"""What this process was started with, and the processes below another."""

from __future__ import annotations

import os


def own_environment() -> dict[str, str]:
    """As it was given: in the locale C, Python has added LC_CTYPE to ``os.environ``."""
    try:
        with open("/proc/self/environ", "rb") as file:
            return variables_of(file.read())
    except OSError:
        return dict(os.environ)


def variables_of(data: bytes) -> dict[str, str]:
    """Read ``NAME=VALUE`` pairs that NUL characters separate."""
    pairs = [os.fsdecode(each).partition("=") for each in data.split(b"\0")]
    return {name: value for name, is_pair, value in pairs if name and is_pair}


def own_umask() -> int:
    """Only before there are threads."""
    mask = os.umask(0o077)
    os.umask(mask)
    return mask


def signal_families(leaders: list[int], number: int) -> None:
    """Signal leaders of sessions, their sessions and all their descendants; parents first."""
    children: dict[int, list[int]] = {}
    for name in filter(str.isdigit, os.listdir("/proc")):
        try:
            with open(f"/proc/{name}/stat", "rb") as file:
                _, parent, _, session = file.read().rpartition(b")")[2].split()[:4]
        except (OSError, ValueError):  # It has ended.
            continue
        is_orphan = int(parent) == 1 and int(session) in leaders
        children.setdefault(int(session if is_orphan else parent), []).append(int(name))
    family = list(leaders)
    for pid in family:
        family += children.pop(pid, ())
    for pid in family:
        send_signal(pid, number)


def send_signal(pid: int, number: int) -> None:
    """Nothing if it has ended."""
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        return


def open_output(path: str, *, appends: bool) -> int:
    """A descriptor for output, which several processes may share; its directory is made."""
    flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | (0 if appends else os.O_TRUNC)
    os.makedirs(os.path.dirname(path) or ".", exist_ok=True)
    return os.open(path, flags, 0o666)


def write_all(fd: int, data: bytes) -> None:
    """Blocking."""
    while data:
        data = data[os.write(fd, data) :]
