"""``RUN --mount``: what a step sees that is no part of its layer.

cache    a directory that later builds of the same user find again; its content is in no key
bind     files of the context, of a stage or of an image; what is written there is discarded
tmpfs    an empty directory in memory, discarded
secret   a file (or variable) from whoever builds; in no key, log or layer
ssh      the socket of an SSH agent of whoever builds (``agents.py``)
"""

from __future__ import annotations

import csv
import difflib
import posixpath
import re
from dataclasses import dataclass

from hostd.build.copying import AnySource
from hostd.errors import InvalidError

KINDS = ("bind", "cache", "tmpfs", "secret", "ssh")
_OPTIONS = {
    "bind": {"from", "source", "target", "readwrite", "readonly"},
    "cache": {"id", "sharing", "mode", "uid", "gid"}
    | {"from", "source", "target", "readwrite", "readonly"},
    "tmpfs": {"target", "size"},
    "secret": {"id", "source", "target", "required", "mode", "uid", "gid", "env"},
    "ssh": {"id", "target", "required", "mode", "uid", "gid"},
}
_ALIASES = {"src": "source", "dst": "target", "destination": "target", "ro": "readonly"}
_ALIASES |= {"rw": "readwrite"}
_TRUE = ("", "true", "t", "1")
_FALSE = ("false", "f", "0")
MOUNTS_MAX = 32
"""Of one RUN."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MountOptions:
    """One mount of a step, without its files."""

    kind: str
    target: str
    """Absolute; "" for a secret that is a variable only, and for an agent's usual place."""
    id: str = ""
    """Of a cache, a secret or an agent."""
    read_only: bool = False
    sharing: str = "shared"
    """Of a cache that another step uses: ``shared``, ``locked`` (wait) or ``private`` (another)."""
    mode: int | None = None
    uid: int = 0
    gid: int = 0
    size_bytes: int = 0
    """Of a tmpfs; 0: no limit of its own."""
    is_required: bool = False
    variable: str = ""
    """Of a secret: the environment variable that gets it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Mount(MountOptions):
    """One mount of a step, complete but for the files of other stages."""

    files: AnySource | None = None
    """Of a bind mount; what a new cache begins with."""


def parse_options(text: str) -> dict[str, str]:
    """The options of a ``--mount``, by their full names, for a kind that is known.

    Raises:
        InvalidError: one is not known, or an expected one is missing.
    """
    try:
        fields = next(csv.reader([text], strict=True), [])
    except csv.Error as error:
        raise InvalidError(f"--mount={text[:80]} cannot be read: {error}") from error
    options: dict[str, str] = {}
    for field in fields:
        name, _, value = field.partition("=")
        name = name.strip().lower()
        options[_ALIASES.get(name, name)] = value.strip()
    kind = options["type"] = options.get("type", "bind").lower()
    if kind not in KINDS:
        raise InvalidError(
            f'unsupported mount type "{kind[:40]}"', hint=f"known: {', '.join(KINDS)}"
        )
    # BuildKit takes these for every kind; secrets and agents are read-only, a tmpfs is not.
    known = _OPTIONS[kind] | {"readonly", "readwrite"}
    for name in options:
        if name != "type" and name not in known:
            close = difflib.get_close_matches(name, sorted(known), n=1, cutoff=0.5)
            hint = f"did you mean {close[0]}?" if close else f"known: {', '.join(sorted(known))}"
            raise InvalidError(f"unexpected key '{name[:40]}' in --mount=type={kind}", hint=hint)
    if kind not in ("secret", "ssh") and not options.get("target"):
        raise InvalidError(f"--mount=type={kind} needs a target")
    return options


def mount_of(options: dict[str, str], target: str, files: AnySource | None) -> Mount:
    """The mount that the options describe.

    Args:
        target: as an absolute path of the image; "" when none is given.
        files: what a bind mount shows.

    Raises:
        InvalidError: a value cannot be meant.
    """
    kind = options["type"]
    name = options.get("id") or options.get("target", "")
    if kind == "secret":
        options = {"id": options.get("source", ""), **options}
        name = options["id"] or name
        if not name:
            raise InvalidError("--mount=type=secret needs an id")
        name = options.get("id") or name.rpartition("/")[2]
        if not target and not options.get("env"):
            target = f"/run/secrets/{name}"
    if kind == "ssh":
        name = options.get("id") or "default"
    if kind == "cache" and not options.get("id"):
        name = posixpath.normpath(name)
    sharing = options.get("sharing", "shared").lower()
    if sharing not in ("shared", "locked", "private"):
        raise InvalidError(f"sharing is {sharing[:40]!r}, expected shared, locked or private")
    is_read_only = kind == "bind"
    for option in options:
        if option in ("readonly", "readwrite"):
            is_read_only = _is_on(options, option) == (option == "readonly")
    return Mount(
        kind=kind,
        target=target,
        id=name,
        files=files,
        read_only=is_read_only,
        sharing=sharing,
        mode=_number(options, "mode", 8, 0o7777),
        uid=_number(options, "uid", 10, 2**32 - 2) or 0,
        gid=_number(options, "gid", 10, 2**32 - 2) or 0,
        size_bytes=_size_bytes(options.get("size", "0")),
        is_required=_is_on(options, "required"),
        variable=options.get("env", ""),
    )


def _is_on(options: dict[str, str], name: str) -> bool:
    value = options.get(name, "false").lower()
    if value not in (*_TRUE, *_FALSE):
        raise InvalidError(f"{name} is {value[:40]!r}, expected true or false")
    return value in _TRUE


def _size_bytes(text: str) -> int:
    """As Docker reads sizes of memory: ``64m``, ``1.5GB`` and ``2GiB`` are all powers of 1,024."""
    found = re.fullmatch(r"(\d{1,15}(?:\.\d+)?) ?(?:([kmgt])i?)?b?", text.lower())
    if found is None:
        raise InvalidError(f"size is {text[:40]!r}, expected one such as 64m")
    return int(float(found[1]) * 1024 ** " kmgt".index(found[2] or " "))


def _number(options: dict[str, str], name: str, base: int, largest: int) -> int | None:
    text = options.get(name)
    if text is None:
        return None
    try:
        value = int(text, base)
    except ValueError:
        value = -1
    if not 0 <= value <= largest:
        raise InvalidError(f"{name} is {text[:40]!r}, expected a number up to {largest}")
    return value
