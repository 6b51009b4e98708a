"""Looks up the Unix accounts of this host, and lets a thread use the file rights of one.

Lookups run ``getent``, so that they see what a login sees: local files, LDAP, SSSD or winbind. The
bundle's Python may be unable to load the modules for those. All functions block, possibly on a
directory server, and cache their answers for a short time.
"""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from hostd.clock import scaled
from hostd.errors import ConnectionError
from hostd.fs.shifted import FIRST_ID, IDS, WORKSPACE_IDS
from hostd.runtime import syscalls

LOOKUP_TIMEOUT_S = 20.0
CACHE_S = scaled(10.0)
"""The tasks of an array share one lookup, and a new group membership counts after this time."""
CACHE_ENTRIES_MAX = 4_096
LOGIN_DEFS = Path("/etc/login.defs")
UID_MIN_DEFAULT = 1_000
NOBODY_ID = 65_534
RESERVED_UIDS = (
    range(61_184, 65_520),
    range(NOBODY_ID, 65_536),
    range(FIRST_ID, FIRST_ID + IDS),
    WORKSPACE_IDS,
)
"""These belong to systemd's dynamic users, to nobody, and to our containers' user namespaces."""
_NOT_FOUND = 2
"""The exit status of getent(1) when a key does not exist."""

_cache: dict[tuple[str, ...], tuple[float, list[str]]] = {}


@dataclass(frozen=True, slots=True, kw_only=True)
class Account:
    """A Unix account with its supplementary groups."""

    name: str
    uid: int
    gid: int
    groups: tuple[int, ...] = ()
    group_names: dict[int, str] = field(default_factory=dict)


NOBODY = Account(name="nobody", uid=NOBODY_ID, gid=NOBODY_ID, group_names={NOBODY_ID: "nogroup"})


def find_account(name: str) -> Account | None:
    """Return the account with this name, or None. Its groups never include root's group.

    Raises:
        ConnectionError: the directory service did not answer.
    """
    if name.isdigit():  # getent would take it for a uid.
        return None
    if (entry := passwd_entry(name)) is None:
        return None
    known_as, uid, gid = entry
    gid = gid or NOBODY_ID
    listed = " ".join(_getent("initgroups", known_as)).removeprefix(known_as).split()
    groups = sorted({int(each) for each in listed if each.isdigit()} - {0, gid})
    records = (line.split(":") for line in _getent("group", *map(str, (gid, *groups))))
    names = {int(each[2]): each[0] for each in records if len(each) > 2 and each[2].isdigit()}
    return Account(name=known_as, uid=uid, gid=gid, groups=tuple(groups), group_names=names)


def passwd_entry(name_or_uid: str) -> tuple[str, int, int] | None:
    """Return the name, uid and gid of an account, or None; errors as ``find_account``."""
    for line in _getent("passwd", name_or_uid):
        if found := re.match(r"([^:]+):[^:]*:(\d+):(\d+):", line):
            return found[1], int(found[2]), int(found[3])
    return None


def name_of_uid(uid: int) -> str | None:
    """Return the name of the account with this uid, or None; errors as ``find_account``."""
    if uid == 0:
        return "root"
    entry = passwd_entry(str(uid))
    return None if entry is None else entry[0]


def gid_of_group(name: str) -> int | None:
    """Return the id of the group with this name, or None; errors as ``find_account``."""
    found = (re.match(r"[^:]+:[^:]*:(\d+):", line) for line in _getent("group", name))
    return next((int(each[1]) for each in found if each), None)


def is_system_uid(uid: int) -> bool:
    """Return whether a uid belongs to root, a service or nobody, rather than to a person."""
    uid_min = UID_MIN_DEFAULT
    with contextlib.suppress(OSError):
        if found := re.search(r"^\s*UID_MIN\s+(\d+)", LOGIN_DEFS.read_text("latin-1"), re.M):
            uid_min = max(1, int(found[1]))
    return uid < uid_min or any(uid in each for each in RESERVED_UIDS)


def _getent(database: str, *keys: str) -> list[str]:
    question, now_s = (database, *keys), time.monotonic()
    if (known := _cache.get(question)) is not None and now_s < known[0]:
        return known[1]
    problem = f"this host cannot look up {keys[0]} in its {database} database"
    hint = f"check its directory service (LDAP, SSSD) with: getent {database} {keys[0]}"
    try:
        done = subprocess.run(
            ["getent", "--", database, *keys],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=LOOKUP_TIMEOUT_S,
            check=False,
        )
    except (OSError, ValueError, subprocess.TimeoutExpired) as error:
        raise ConnectionError(f"{problem}: {error}", hint=hint) from error
    if done.returncode not in (0, _NOT_FOUND):
        raise ConnectionError(f"{problem}: getent exited with {done.returncode}", hint=hint)
    lines = done.stdout.decode(errors="replace").splitlines()
    if len(_cache) >= CACHE_ENTRIES_MAX:
        _cache.clear()
    # An account that the admin has just made must be found at once.
    if lines or database != "passwd" or keys[0].isdigit():
        _cache[question] = now_s + CACHE_S, lines
    return lines


@contextlib.contextmanager
def file_rights_of(uid: int, gid: int, groups: Sequence[int]) -> Iterator[None]:
    """Give the calling thread the file rights of a user, in place of root's, inside the block.

    The kernel then checks permissions as it would for that user, and NFS sends the user's ids, so
    this also reaches directories that ``root_squash`` closes to root. Never await in the block.
    """
    own = os.geteuid(), os.getegid(), os.getgroups()
    try:
        syscalls.set_thread_file_ids(uid, gid, groups)
        yield
    finally:
        syscalls.set_thread_file_ids(*own)
