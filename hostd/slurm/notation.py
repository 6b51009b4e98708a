"""Slurm's notations for times, sizes, lists of hosts and of numbers, and names of files. Pure."""

from __future__ import annotations

import re
import time

from hostd.shared.units import MIB, MINUTE, parse_duration, parse_size, round_up
from hostd.slurm import CommandError

HOSTS_MAX = 65_536
NO_INDEX = "4294967294"
"""What ``%a`` is outside of an array."""


def minutes_of(text: str) -> int | None:
    """``--time``, rounded up as Slurm does; 0: no limit. None: it is no time."""
    if text.lower() in ("infinite", "unlimited", "-1"):
        return 0
    minutes = parse_duration(text, MINUTE)
    return None if minutes is None else round_up(minutes)


def mebibytes_of(text: str) -> int | None:
    """``16G``, ``16GB``; a number alone is MiB. None: it is no size."""
    mebibytes = parse_size(text, MIB)
    return None if mebibytes is None else round_up(mebibytes)


def duration_text(seconds: int, *, is_short: bool = False) -> str:
    """``1-02:03:04``, ``00:03:04``; short, as squeue has it: ``3:04``."""
    days, hours = divmod(seconds // 3_600, 24)
    minutes, rest = seconds // 60 % 60, seconds % 60
    if days or not is_short:
        return f"{f'{days}-' if days else ''}{hours:02}:{minutes:02}:{rest:02}"
    return f"{hours}:{minutes:02}:{rest:02}" if hours else f"{minutes}:{rest:02}"


def moment_text(at_s: float, absent: str = "Unknown") -> str:
    """In local time; 0 is ``absent``."""
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(at_s)) if at_s else absent


def moment_of(text: str, now_s: float) -> float:
    """``2026-01-02T03:00``, ``01/02/26``, ``13:00``, ``now-2days``, ``today``."""
    found = re.fullmatch(r"now(?:([+-])(.+))?", text.lower())
    if found and (seconds := parse_duration(found[2] or "0")) is not None:
        return now_s - seconds if found[1] == "-" else now_s + seconds
    today = time.localtime(now_s)
    text = {"today": "00:00", "midnight": "00:00", "noon": "12:00"}.get(text.lower(), text)
    dates = (
        r"(?P<y>\d{4})-(?P<m>\d\d?)-(?P<d>\d\d?)",
        r"(?P<m>\d\d)[/.]?(?P<d>\d\d)(?:[/.]?(?P<y>\d\d))?",
        "",
    )
    for date in dates if text else ():
        clock = r"(?:[T-]?(?P<H>\d\d?):(?P<M>\d\d)(?::(?P<S>\d\d))?)?"
        if found := re.fullmatch(date + clock, text, re.ASCII):
            parts = {key: int(value) for key, value in found.groupdict().items() if value}
            year = parts.get("y", today.tm_year)
            day = parts.get("m", today.tm_mon), parts.get("d", today.tm_mday)
            hour = parts.get("H", 0), parts.get("M", 0), parts.get("S", 0)
            if day[0] <= 12 and day[1] <= 31 and hour[0] <= 24:
                return time.mktime((year + 2_000 * (year < 100), *day, *hour, 0, 0, -1))
    raise CommandError(f"Invalid time specification: {text}", hint="2026-01-02T03:00, now-2days")


def numbers_of(text: str) -> list[str]:
    """``01-03,7`` as ``01 02 03 7``."""
    found: list[str] = []
    for part in text.split(","):
        bounds = re.fullmatch(r"([0-9]{1,9})(?:-([0-9]{1,9}))?", part)
        span = range(int(bounds[1]), int(bounds[2] or bounds[1]) + 1) if bounds else range(0)
        if bounds is None or not 0 < len(span) <= 1_000_000:
            raise CommandError(f"Invalid range: {text}")
        found += (str(number).zfill(len(bounds[1])) for number in span)
    return found


def numbers_text(numbers: list[str]) -> str:
    """The reverse of ``numbers_of``."""
    runs: list[list[str]] = []
    for number in numbers:
        if runs and number == str(int(runs[-1][1]) + 1).zfill(len(runs[-1][0])):
            runs[-1][1] = number
        else:
            runs.append([number, number])
    return ",".join(first if first == last else f"{first}-{last}" for first, last in runs)


def hosts_of(text: str) -> list[str]:
    """``a[1-2],b`` as ``a1 a2 b``."""
    found: list[str] = []
    for group in re.findall(r"(?:\[[^\]]*\]|[^,\s])+", text):
        names = [""]
        for at, part in enumerate(re.split(r"\[([^\]]*)\]", group)):
            ends = numbers_of(part) if at % 2 else [part]
            if len(names) * len(ends) > HOSTS_MAX or "[" in part:
                raise CommandError(f"Invalid hostlist: {text}")
            names = [name + end for name in names for end in ends]
        found += names
    return found


def hosts_text(names: list[str]) -> str:
    """The reverse of ``hosts_of``."""
    groups: list[tuple[str, list[str]]] = []
    for name in names:
        stem = name.rstrip("0123456789")
        number = name[len(stem) :]
        if number and groups and groups[-1][0] == stem and groups[-1][1][0]:
            groups[-1][1].append(number)
        else:
            groups.append((stem, [number]))
    return ",".join(
        f"{stem}[{numbers_text(ends)}]" if len(ends) > 1 else stem + ends[0]
        for stem, ends in groups
    )


def counts_text(counts: list[int]) -> str:
    """``2 2 1`` as ``2(x2),1``."""
    runs: list[list[int]] = []
    for count in counts:
        if runs and runs[-1][0] == count:
            runs[-1].append(count)
        else:
            runs.append([count])
    return ",".join(f"{run[0]}(x{len(run)})" if len(run) > 1 else str(run[0]) for run in runs)


def file_name(pattern: str, variables: dict[str, str]) -> str:
    """``slurm-%j.out`` for the job, step or task with these variables."""
    if "\\" in pattern:
        return pattern.replace("\\", "")
    job, step = variables["SLURM_JOB_ID"], variables.get("SLURM_STEP_ID")
    values = {
        "%": "%",
        "A": variables.get("SLURM_ARRAY_JOB_ID", job),
        "a": variables.get("SLURM_ARRAY_TASK_ID", NO_INDEX),
        "b": variables.get("SLURM_ARRAY_TASK_ID", NO_INDEX)[-1:],
        "r": variables.get("SLURM_RESTART_COUNT", "0"),
        "J": job if step is None else f"{job}.{step}",
        "j": job,
        "N": variables.get("SLURMD_NODENAME", "%N").partition(".")[0],
        "n": variables.get("SLURM_NODEID", "0"),
        "S": job,  # Slurm has a second id for each job, and hostd's numbers stand for both.
        "s": step or "batch",
        "t": variables.get("SLURM_PROCID", "0"),
        "u": variables.get("SLURM_JOB_USER", ""),
        "x": variables.get("SLURM_JOB_NAME", ""),
    }

    def filled(found: re.Match[str]) -> str:
        value = values[found[2]]
        return value.zfill(min(int(found[1] or 0), 10)) if found[2] in "AabJjnrst" else value

    return re.sub(f"%([0-9]{{0,3}})([{''.join(values)}])", filled, pattern)


def signal_of(text: str) -> int:
    """The number of ``USR1``, ``SIGUSR1`` or ``10``."""
    import signal

    name = text.upper().removeprefix("SIG")
    for each in signal.Signals:
        if name in (each.name[3:], str(each.value)):
            return each.value
    raise CommandError(f"Unknown job signal: {text}")
