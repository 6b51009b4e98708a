"""The values of ``hostctl submit``'s options. Each error names the option as it was typed."""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Sequence
from typing import NamedTuple

from hostd.errors import InvalidError
from hostd.units import DURATION_EXAMPLES, MIB, MINUTE, SIZE_EXAMPLES, parse_duration, parse_size

YEAR_S = 365 * 86_400
GRACE_S, GRACE_S_MAX = 30.0, 3_600.0
CLASSES = ("normal", "nonpreemptible", "scavenger", "urgent")
PRIORITY_MAX, RETRIES_MAX, NODES_MAX = 1_000_000, 100, 250


class Mount(NamedTuple):
    """A volume or a directory of the hosts, and where the job has it."""

    source: str
    path: str
    is_read_only: bool


def time_limit_s(text: str | None) -> float:
    """``--time``; a number alone is minutes."""
    if text is None:
        return 86_400.0
    seconds = parse_duration(text, bare=MINUTE)
    if seconds is None or seconds < 0.01:
        raise InvalidError(f"--time is {text!r}, expected a time such as {DURATION_EXAMPLES}")
    return min(seconds, 100.0 * YEAR_S)


def grace_s(text: str | None) -> float | None:
    """``--grace``; a number alone is seconds."""
    if text is None:
        return None
    seconds = parse_duration(text)
    if seconds is None or seconds > GRACE_S_MAX:
        raise InvalidError(f"--grace is {text!r}, expected a time such as 30s or 5m, at most 1h")
    return seconds


def cores(count: float | None) -> float | None:
    """``--cpu``."""
    from hostd.sdk.options import CPU_MAX

    if count is not None and not 0.001 <= count <= CPU_MAX:
        raise InvalidError(f"--cpu is {count:g}, expected 0.001 to {CPU_MAX} cores")
    return count


def mebibytes(text: str | None, option: str = "--memory", least: int = 0) -> int | None:
    """``--memory``, or another size."""
    from hostd.sdk.options import MEMORY_MIB_MAX, MEMORY_MIB_MIN

    least = least or MEMORY_MIB_MIN
    if text is None:
        return None
    # Up to release 0.2.0, "512B" meant 512 MiB here. As bytes, such a number would be too small.
    bare = re.fullmatch(r"([\d.]+)\s*i?b?", text.strip().lower())
    amount = parse_size(bare[1], MIB) if bare else None
    if amount is None or amount > MEMORY_MIB_MAX:
        amount = parse_size(text, MIB)
    if amount is None:
        raise InvalidError(f"{option} is {text!r}, expected a size such as {SIZE_EXAMPLES}")
    if not least <= (count := round(amount)) <= MEMORY_MIB_MAX:
        raise InvalidError(
            f"{option} is {text!r}, expected {least}M to 16T",
            hint=f"a number alone is MiB; gigabytes are {bare[1]}G" if bare else None,
        )
    return count


def gpu_memory(text: str | None, option: str = "--gpu-memory") -> int | None:
    """``--gpu-memory``, in MiB; CUDA alone takes more than the least."""
    return mebibytes(text, option, 128)


def gpus(text: str | None) -> str | None:
    """``--gpus``: a number alone takes GPUs of any type; 0 none."""
    from hostd.sdk.options import GPU_PATTERN

    if not text or not text.strip("0"):
        return None
    wish = f"any:{text.lstrip('0')}" if text.isdecimal() else text
    if not re.fullmatch(GPU_PATTERN, wish):
        raise InvalidError(f"--gpus is {text!r}, expected 0 to 99, a type, or both: A100, H100:2")
    return wish


def nodes(count: int | None) -> int | None:
    """``--nodes``."""
    from hostd.sdk.options import whole_number

    return None if count is None else whole_number("--nodes", count, 1, NODES_MAX)


def ends_with(text: str | None) -> str | None:
    """``--ends-with``."""
    if text not in (None, "all", "rank0"):
        raise InvalidError(f"--ends-with is {text!r:.80}, expected all or rank0")
    return text


def network(text: str | None) -> str | None:
    """``--network``."""
    if text not in (None, "own", "host"):
        raise InvalidError(f"--network is {text!r:.80}, expected own or host")
    return text


def retries(count: int | None) -> int:
    """``--retries``."""
    from hostd.sdk.options import whole_number

    return whole_number("--retries", count or 0, 0, RETRIES_MAX)


def priority(value: int | None) -> int:
    """``--priority``."""
    from hostd.sdk.options import whole_number

    return whole_number("--priority", value or 0, -PRIORITY_MAX, PRIORITY_MAX)


def work_class(text: str | None) -> str:
    """``--class``."""
    if text is not None and text not in CLASSES:
        raise InvalidError(f"--class is {text!r:.80}, expected one of {', '.join(CLASSES)}")
    return text or "normal"


def cloud(text: str | None) -> str | None:
    """``--cloud``."""
    if text not in (None, "never", "auto", "only"):
        raise InvalidError(
            f"--cloud is {text!r:.80}, expected never, auto or only",
            hint="--label pool=NAME chooses one pool",
        )
    return text


def name(text: str | None) -> str | None:
    """``--name``."""
    from hostd.sdk.options import check_name

    return check_name("--name", text[:64].lstrip("-.") or "job") if text else None


def hosts(names: Sequence[str]) -> list[str]:
    """``--host``."""
    for each in names:
        if not (each.isprintable() and 0 < len(each) <= 253):
            raise InvalidError(f"--host is {each!r:.80}, expected the name or id of a host")
    return list(names)


def labels(pairs: Sequence[str]) -> dict[str, str]:
    """``--label``."""
    for pair in pairs:
        if not (pair.isprintable() and re.fullmatch(r"[^=]{1,63}=.{1,63}", pair)):
            raise InvalidError(f"--label is {pair!r:.80}, expected KEY=VALUE")
    return dict(pair.partition("=")[::2] for pair in pairs)


def variables(pairs: Sequence[str]) -> dict[str, str]:
    """``--env``."""
    from hostd.sdk.options import check_env

    found = {}
    for pair in pairs:
        key, equals, value = pair.partition("=")
        if not equals and key not in os.environ:
            raise InvalidError(f"--env {key}: it is not set here", hint=f"--env {key}=VALUE")
        found[key] = value if equals else os.environ[key]
        if not is_utf8(found[key]):
            raise InvalidError(f"--env {key}: its value is not UTF-8")
    return check_env("--env", found)


def is_utf8(text: str) -> bool:
    """Whether an argument or a file's name was valid UTF-8."""
    return text.isascii() or not any("\ud800" <= char <= "\udfff" for char in text)


def secrets(names: Sequence[str]) -> list[str]:
    """``--secret``."""
    from hostd.sdk.options import check_name

    for each in names:
        if "=" in each:  # The value stays out of the message.
            raise InvalidError(
                "--secret takes the name of a secret, not KEY=VALUE",
                hint="hostctl secret create NAME KEY=VALUE makes one",
            )
    return [check_name("--secret", each) for each in dict.fromkeys(names)]


def volumes(texts: Sequence[str]) -> list[Mount]:
    """``--volume NAME[:PATH][:ro]``; without a path it is at ``/mnt/NAME``."""
    from hostd.sdk.arguments import is_name

    found = [_mount("--volume", "NAME:PATH[:ro]", text, "/mnt/") for text in dict.fromkeys(texts)]
    for number, mount in enumerate(found):
        if not is_name(mount.source):
            raise InvalidError(
                f"--volume {mount.source}: that is not the name of a volume",
                hint="hostctl volume list shows them; --host-dir mounts a directory of the hosts",
            )
        if any(mount.source == other.source for other in found[:number]):
            raise InvalidError(f"--volume {mount.source} is given twice")
    return found


def host_directories(texts: Sequence[str]) -> list[Mount]:
    """``--host-dir DIR[:PATH][:ro]``; without a path it is where the hosts have it."""
    return [_mount("--host-dir", "DIR[:PATH][:ro]", text, "") for text in dict.fromkeys(texts)]


def mount_paths(paths: list[str]) -> list[str]:
    """The paths of ``--volume`` and ``--host-dir``, of which none may be there twice."""
    if twice := [path for path in paths if paths.count(path) > 1]:
        raise InvalidError(f"--volume and --host-dir name {twice[0]} more than once")
    return paths


def _mount(option: str, form: str, text: str, default_prefix: str) -> Mount:
    parts = text.split(":")
    mode = parts.pop() if len(parts) > 1 and parts[-1] in ("ro", "rw") else "rw"
    if len(parts) > 2 or not all(parts) or not is_utf8(text):
        raise InvalidError(f"{option} is {text!r}, expected {form}")
    if not default_prefix and not parts[0].startswith("/"):
        raise InvalidError(f"{option} {text}: {parts[0]} is not an absolute path")
    path = parts[1] if len(parts) == 2 else default_prefix + parts[0]
    if not path.startswith("/") or ".." in path.split("/"):
        raise InvalidError(f"{option} {text}: {path} is not an absolute path without ..")
    path = posixpath.normpath("/" + path.lstrip("/"))
    if path in ("/", "/root", "/root/job"):
        raise InvalidError(f"{option} {text}: {path} would hide the job's working directory")
    return Mount(parts[0], path, mode == "ro")
