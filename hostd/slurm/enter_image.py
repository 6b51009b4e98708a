"""Executes a command in an image that the job has: ``python enter_image.py DESCRIPTION COMMAND``.

It makes a user and a mount namespace, as enroot does, and so needs and gains no privileges.
``container.py`` writes the description. This is a program of its own and imports nothing of hostd.
"""

from __future__ import annotations

import ctypes
import json
import os
import signal
import sys

NEW_USER_AND_MOUNTS = 0x1002_0000
MS_RDONLY, MS_REMOUNT, MS_BIND, MS_REC, MNT_DETACH = 1, 32, 4_096, 16_384, 2
LOCKED_FLAGS = os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC
PIVOT_ROOT = {"x86_64": 155, "aarch64": 41, "riscv64": 41, "ppc64le": 203, "s390x": 217}
OUTSIDE = "/.hostd-outside"
"""Where the job's own root lies until all is bound."""
APPARMOR_SETTING = "/proc/sys/kernel/apparmor_restrict_unprivileged_userns"
_libc = ctypes.CDLL(None, use_errno=True)


def _check(result: int, what: str) -> None:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), what)


def _mount(source: str, target: str, flags: int) -> None:
    paths = os.fsencode(source), os.fsencode(target)
    _check(_libc.mount(*paths, None, ctypes.c_ulong(flags), None), target)


def _make_read_only(path: str) -> None:
    _mount("none", path, MS_REMOUNT | MS_BIND | MS_RDONLY | os.statvfs(path).f_flag & LOCKED_FLAGS)


def _is_restricted_by_apparmor() -> bool:
    try:
        with open(APPARMOR_SETTING) as file:
            return file.read().strip() == "1"
    except OSError:
        return False


def _make_namespaces(root: str, *, is_root: bool) -> None:
    uid, gid = os.getuid(), os.getgid()
    _check(_libc.unshare(NEW_USER_AND_MOUNTS), "a user namespace")
    maps = {"uid_map": uid, "gid_map": gid}
    texts = {name: f"{0 if is_root else own} {own} 1" for name, own in maps.items()}
    for name, text in {"setgroups": "deny", **texts}.items():
        with open(f"/proc/self/{name}", "w") as file:
            file.write(text)
    _mount(root, root, MS_BIND | MS_REC)


def _enter(root: str, binds: list[tuple[str, str, bool]], *, is_root: bool) -> None:
    try:
        _make_namespaces(root, is_root=is_root)
    except PermissionError as error:
        # AppArmor denies either the namespace itself, or the first use of a capability in it.
        if not _is_restricted_by_apparmor():
            raise
        why = (
            "AppArmor denies it on this host. Use `hostctl submit --image`, or ask an admin to set"
            " kernel.apparmor_restrict_unprivileged_userns=0"
        )
        raise PermissionError(error.errno, why, "a user namespace") from None
    binds = [(os.path.realpath(source), target, is_ro) for source, target, is_ro in binds]
    os.makedirs(root + OUTSIDE, exist_ok=True)
    number = ctypes.c_long(PIVOT_ROOT[os.uname().machine])
    _check(_libc.syscall(number, os.fsencode(root), os.fsencode(root + OUTSIDE)), root)
    os.chdir("/")
    for source, target, is_read_only in binds:
        is_directory, place = os.path.isdir(OUTSIDE + source), os.path.realpath(target)
        if not os.path.exists(OUTSIDE + source):
            raise FileNotFoundError(
                0, "the job does not have it (runtime.host_directories)", source
            )
        os.makedirs(place if is_directory else os.path.dirname(place), exist_ok=True)
        if not os.path.exists(place):
            os.close(os.open(place, os.O_CREAT | os.O_WRONLY, 0o644))
        _mount(OUTSIDE + source, place, MS_BIND | MS_REC)
        if is_read_only:
            _make_read_only(place)
    _check(_libc.umount2(os.fsencode(OUTSIDE), MNT_DETACH), OUTSIDE)


def main(description: str, *command: str) -> None:
    """Replace this process by the command, or exit with what went wrong."""
    wanted, here = json.loads(description), os.getcwd()
    try:
        with open(wanted["root"] + ".json") as file:
            driver = json.load(file)
        usual = ["/proc", "/sys", "/dev", "/tmp", "/etc/resolv.conf", "/etc/hosts", *wanted["also"]]
        binds = [(path, path, False) for path in usual if os.path.exists(path)]
        binds += [(source, target, True) for source, target in driver["binds"]]
        _enter(wanted["root"], binds + wanted["mounts"], is_root=wanted["is_root"])
        if wanted["is_read_only"]:
            _make_read_only("/")
        os.chdir(wanted["directory"] or (here if os.path.isdir(here) else "/"))
        os.environ.update(wanted["env"])
        if driver["libraries"]:
            paths = (driver["libraries"], os.environ.get("LD_LIBRARY_PATH"))
            os.environ["LD_LIBRARY_PATH"] = ":".join(filter(None, paths))
        for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them.
            signal.signal(number, signal.SIG_DFL)
        os.execvp(command[0], command)  # noqa: S606 - the user's own command
    except OSError as error:
        what = error.filename or command[0]
        sys.exit(f"slurmstepd: error: --container-image: {what}: {error.strerror}")


if __name__ == "__main__":
    __import__("warnings")  # execvp imports it, which it cannot do in the image.
    main(*sys.argv[1:])
