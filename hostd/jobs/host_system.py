"""What a job that runs as its Unix user has of its host's files.

The system's directories are read-only, those of ``runtime.host_directories`` are under their own
paths, and hostd's own files and other people's directories are covered. The kernel checks the
rest against the user's ids.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterable
from pathlib import Path, PurePosixPath

import msgspec

from hostd.config import DEFAULT_PATH, Config
from hostd.errors import PermissionDeniedError
from hostd.fs.disks.roster import STORE
from hostd.model import HostMount
from hostd.model.slurm import UnixUser
from hostd.model.users import Mounter
from hostd.runtime.oci import rootfs
from hostd.runtime.spec import BindMount, DeviceNode
from hostd.runtime.volumes.host_directories import allowed_directories, entry_for
from hostd.runtime.volumes.real_paths import may_exist, real_path
from hostd.shared.names import ROOT_NAMES
from hostd.slurm import IN_JOB
from hostd.slurm.stubs import SYSTEM_DIRECTORIES

EMPTY_DIRECTORY, EMPTY_FILE = f"{IN_JOB}/empty", f"{IN_JOB}/nothing"
LOGIN_DEVICES = ("/dev/fuse", "/dev/net/tun", "/dev/kvm")
"""What containers and virtual machines of users without privileges need."""
_KERNELS = ("/proc", "/sys")


class View(msgspec.Struct, frozen=True):
    """The places that one user's jobs have on one host, by their paths without links."""

    places: dict[str, str]
    """``ro``, ``rw``, or ``hidden``. Of those around a path the deepest counts."""
    links: dict[str, str]
    """Other names of places."""

    def access(self, path: str) -> str:
        """``ro``, ``rw`` or ``hidden``."""
        wanted = PurePosixPath(os.path.normpath(path))
        around = (str(each) for each in (wanted, *wanted.parents))
        return next((self.places[each] for each in around if each in self.places), "hidden")


def view_of(config: Config, owner: str) -> View:
    """Of this host; blocking. ``owner`` is empty where owners' rules are off."""
    entries = allowed_directories(config.runtime.host_directories)
    named = dict.fromkeys(SYSTEM_DIRECTORIES, "ro")
    named |= {str(each.path): "rw" for each in entries if not each.is_read_only}
    read_only = [str(each.path) for each in entries if each.is_read_only]
    named = {name: access for name, access in named.items() if name not in read_only}
    named |= dict.fromkeys(read_only, "ro")  # They come last, to win over other names of a place.
    hidden = _own_files(config)
    is_bound = owner not in ("", *ROOT_NAMES)
    mounter = Mounter(name=owner, unix_name=owner, is_bound_by_owners=is_bound)
    for each in entries:
        try:
            whole = HostMount(path="/", host_path=str(each.path), read_only=True)
            entry_for(whole, (each,), mounter)
        except PermissionDeniedError:
            hidden.append(real_path(each.path))
    places: dict[str, str] = {}
    links: dict[str, str] = {}
    for name, access in named.items():
        real = real_path(name)
        is_ours = _is_in(IN_JOB, [real]) or real == "/dev" or _is_in(real, [*_KERNELS, *hidden])
        if may_exist(real) and not is_ours:
            places[real] = access
            links |= {name: real} if name != real else {}
    if os.path.realpath("/var/run") == "/run":  # The clients of directory services look there.
        links["/var/run"] = "/run"
    covered = [path for path in hidden if may_exist(path) and _is_in(path, places)]
    outermost = [path for path in covered if not _is_in(os.path.dirname(path), covered)]
    return View(places | dict.fromkeys(outermost, "hidden"), links)


def _own_files(config: Config) -> list[str]:
    api, store = config.api, config.store
    keys = (api.key or api.certificate, store.key or store.certificate)
    passwords = (store.password_file, config.mail.password_file)
    stores = [real_path(each / STORE) for each in config.fs.directory_list()]
    paths = (config.data_dir, config.run_dir, DEFAULT_PATH.parent, *keys, *passwords)
    return [os.path.realpath(each) for each in paths if each] + stores


def _is_in(path: str, directories: Iterable[str]) -> bool:
    return any(PurePosixPath(path).is_relative_to(each) for each in directories)


def bind_view(view: View, root: Path, root_fd: int) -> list[BindMount]:
    """Make the view's links in an empty root, and name its mounts in their order; blocking."""
    rootfs.make_directory(root_fd, EMPTY_DIRECTORY)
    rootfs.place(root_fd, EMPTY_FILE, b"")
    for name, real in view.links.items():
        if not _is_in(os.path.dirname(name), view.links) and view.access(name) == "hidden":
            rootfs.place(root_fd, name, real)
    # A read-only bind leaves the mounts below it as they are, so each gets a bind of its own.
    inner = [path for path in _mount_points() if view.access(path) == "ro" and os.path.exists(path)]
    mounts = []
    for path, access in sorted({**dict.fromkeys(inner, "ro"), **view.places}.items()):
        source = Path(path)
        if access == "hidden":
            source = root / (EMPTY_DIRECTORY if source.is_dir() else EMPTY_FILE)[1:]
        is_writable = access == "rw"  # It follows the host: an automounter brings homes later.
        mounts.append(
            BindMount(source=source, target=path, read_only=not is_writable, follows=is_writable)
        )
    return mounts


def login_devices(user: UnixUser, paths: Iterable[str] = LOGIN_DEVICES) -> list[DeviceNode]:
    """Return those devices that the user may read and write on this host."""
    nodes = []
    for path in filter(os.path.exists, paths):
        found = Path(path).stat()
        is_member = found.st_gid in (user.gid, *user.groups)
        access = found.st_mode >> (6 if found.st_uid == user.uid else 3 if is_member else 0)
        if stat.S_ISCHR(found.st_mode) and access & 0o6 == 0o6:
            number = found.st_rdev
            nodes.append(DeviceNode(path=path, major=os.major(number), minor=os.minor(number)))
    return nodes


def _mount_points() -> list[str]:
    lines = Path("/proc/self/mountinfo").read_text(errors="surrogateescape").splitlines()
    escaped = (line.split(" ")[4] for line in lines if " - autofs " not in line)
    return [re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), each) for each in escaped]
