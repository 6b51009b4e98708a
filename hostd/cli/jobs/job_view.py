"""Jobs as people read them: the table of the queue, one job in full, why one waits."""

from __future__ import annotations

import shlex
import shutil
import sys
import textwrap
import time
from collections.abc import Iterator, Sequence

from hostd.cli.output import ColumnsOf, print_table, table_lines
from hostd.cli.progress import clipped
from hostd.cli.settings import is_terminal
from hostd.cli.units import moment, plain, size
from hostd.sdk.api.replies import JobDetails, JobInfo
from hostd.shared.units import spell_duration, spell_progress, spell_start

ID_LENGTH_MIN = 13
"""Of a shortened id: its prefix and the millisecond in which it was made."""
COMMAND_WIDTH_MIN, COMMAND_WIDTH_MAX = 20, 200
LAYOUTS = ((32, True), (22, True), (16, True), (22, False), (16, False), (12, False))
"""The width of names, and whether resources have a column; the first that fits is taken."""


def span(seconds: float | None) -> str:
    """A length of time as ``--time`` takes it, in its two largest units."""
    return "-" if seconds is None else spell_duration(seconds)


def resources(job: JobInfo) -> str:
    """What each of its tasks holds: ``2gpu,8cpu,16G``; of a gang ``8gpu(4nodes,2gpu,8cpu)``."""
    nodes = job["nodes"] or 1
    parts = [f"{nodes}nodes"] if nodes > 1 else []
    total = 0
    if job["gpu"]:
        whole, _, shared = job["gpu"][0].partition("@")
        kind, _, count = whole.rpartition(":")
        size = f"@{_size(int(shared))}" if shared else ""
        parts.append(f"{count}gpu{size}" if kind == "ANY" else f"{count}x{kind}{size}")
        total = nodes * int(count)
    parts.append(f"{job['cpu']:g}cpu")
    if mib := job["memory_mib"]:
        parts.append(_size(mib))
    return f"{total}gpu({','.join(parts)})" if total and nodes > 1 else ",".join(parts)


def _size(mib: int) -> str:
    return f"{mib / 1024:.4g}G" if mib >= 1024 else f"{mib}M"


def expected_start(job: JobInfo) -> str:
    """The range in which a waiting job is expected to start; empty: nothing can be told."""
    if not (start := job["start"]):
        return ""
    early, late = (
        None if at_us is None else at_us / 1e6 - time.time_ns() / 1e9
        for at_us in (start["earliest_us"], start["latest_us"])
    )
    when = spell_start(early or 0, late)
    return f"starts {when}" if when else "no start can be told"


def state(job: JobInfo) -> str:
    """Return its state for people, which is ``stalled`` for a running job that does nothing."""
    return "stalled" if job["stalled_s"] else str(job["state"])


def tasks(job: JobInfo) -> str:
    """How many tasks of an array are in each state; empty for other jobs."""
    counts = job["tasks"].items() if job["array"] else ()
    return ", ".join(f"{count:,} {name}" for name, count in counts if count)


def progress(job: JobInfo) -> str:
    """Say how far a running job is and when it will end, as far as that is known."""
    if (each := job["progress"]) is None:
        return ""
    return spell_progress(each["text"], each["fraction"], each["ends_in_s"], each["at_least_s"])


def why(job: JobInfo) -> str:
    """Why it waits and until when, how far it is, or how it ended."""
    is_plain = job["state"] == "succeeded" or (job["state"], job["remark"]) == ("running", "")
    reason = "" if is_plain else job["reason"]
    parts = (tasks(job), progress(job), reason, expected_start(job), *job["warnings"])
    return "; ".join(filter(None, parts))


def _where(job: JobInfo) -> str:
    hosts = job["hosts"]
    if hosts:
        return hosts[0] if len(hosts) == 1 else f"{len(hosts)} hosts"
    return f"place {job['place']}" if job["place"] else "-"


def _withheld(job: JobInfo) -> str:
    """Say why a colleague's job lacks its command and its errors."""
    command = f"hostctl job share {job['id'].partition('_')[0]} --with USER"
    return f"private, like its log and its errors; {job['owner']} can share it: {command}"


def _command(job: JobInfo, width: int) -> str:
    return "(private)" if job["is_withheld"] else clipped(plain(shlex.join(job["command"])), width)


def _columns(
    id_length: int | None = None, name_width: int = 64, *, has_resources: bool = True
) -> ColumnsOf[JobInfo]:
    return (
        ("JOB", lambda job: job["id"][:id_length]),
        ("OWNER", lambda job: clipped(job["owner"] or "-", name_width)),
        ("NAME", lambda job: _squeezed(job["name"], name_width)),
        ("STATE", state),
        ("WHERE", lambda job: clipped(_where(job), name_width)),
        *([("RESOURCES", resources)] if has_resources else []),
        (">RUN", lambda job: span(job["run_s"])),
        (">LEFT", lambda job: span(job["left_s"])),
    )


def _squeezed(name: str, width: int) -> str:
    """Its end stays: that tells the jobs of one script apart."""
    return name if len(name) <= width else f"{name[: width - 5]}…{name[-4:]}"


def print_queue(jobs: Sequence[JobInfo], scores: ColumnsOf[JobInfo] = ()) -> None:
    """A line for each job; on a terminal, what does not fit stands below it."""
    if not is_terminal(sys.stdout):
        more: ColumnsOf[JobInfo] = (
            ("COMMAND", lambda job: _command(job, COMMAND_WIDTH_MAX)),
            ("REASON", why),
        )
        print_table((*_columns(), *scores, *more), jobs)
        return
    width = shutil.get_terminal_size().columns
    id_length = ID_LENGTH_MIN
    while len({job["id"][:id_length] for job in jobs}) < len({job["id"] for job in jobs}):
        id_length += 1
    tried = [
        (
            is_wide,
            extra,
            table_lines((*_columns(id_length, names, has_resources=is_wide), *extra), jobs),
        )
        for extra in ([scores, ()] if scores else [()])
        for names, is_wide in LAYOUTS
    ]
    has_resources, shown, lines = next(
        (e for e in tried if max(map(len, e[2])) <= width), tried[-1]
    )
    below = () if shown else scores
    used = max(map(len, lines))
    room = width - used - 2
    has_room = has_resources and room >= COMMAND_WIDTH_MIN
    print(f"{lines[0]:{used}}  COMMAND" if has_room else lines[0])
    for number, job in enumerate(jobs, 1):
        line = lines[number]
        print(f"{line:{used}}  {_command(job, room)}" if has_room else line)
        if not has_room:
            begin = "  $ " if has_resources else f"  {resources(job)}  $ "
            print(begin + _command(job, width - len(begin)))
        for _, cell in below:
            if cell(job) != "-":
                print(f"    score {plain(cell(job))}")
        for part in textwrap.wrap(plain(why(job)), max(width - 4, 20)):
            print(f"    {part}")


def facts(job: JobDetails) -> list[tuple[str, object]]:
    """The lines of ``hostctl job show``."""
    cause = job["start"]["cause"] if job["start"] else ""
    left = "" if job["left_s"] is None else f", {span(job['left_s'])} until the limit"
    ran = "" if job["run_s"] is None else f"; ran {span(job['run_s'])}{left}"
    times = {
        "submitted": job["submitted_at_us"],
        "started": job["started_at_us"],
        "ended": job["ended_at_us"],
    }
    lines: list[tuple[str, object]] = [
        ("id", job["id"]),
        ("name", job["name"]),
        ("owner", job["owner"]),
        ("command", _withheld(job) if job["is_withheld"] else shlex.join(job["command"])),
        ("values", shlex.join(map("=".join, job["values"].items()))),
        ("state", state(job)),
        ("progress", progress(job)),
        ("reason", job["reason"]),
        *(("warning", text) for text in job["warnings"]),
        *_causes(job),
        ("place", job["place"]),
        ("start", "; ".join(filter(None, (expected_start(job), cause)))),
        ("exit status", None if job["exit_status"] is None else str(job["exit_status"])),
        ("hosts", ", ".join(job["hosts"])),
        ("resources", resources(job)),
        ("ends with", job["nodes"] and job["ends_with"]),
        ("network", job["network"] == "host" and "host" + ", RDMA" * job["rdma"]),
        *([("workspace", job["workspace"])] if job["workspace"] else []),
        ("time", f"limit {span(job['time_s'])}, grace {span(job['grace_s'])}{ran}"),
        *((key, at_us and moment(at_us)) for key, at_us in times.items()),
        ("array", job["array"]),
        ("dependency", job["dependency"]),
        ("signal", job["signal"]),
        ("retries", job["retries"]),
        ("resumable", job["is_resumable"] and "yes"),
        ("resume args", shlex.join(job["resume_args"])),
        ("ranked by", job["stated_score"]),
        ("priority", job["priority"]),
        *job["task_states"],
        ("may submit", job["allow_submit"] and "yes"),
        ("class", job["work_class"]),
        ("cloud", job["cloud"] != "auto" and job["cloud"]),
        ("environment", job["environment"]),
        ("image", job["image_id"]),
        ("directory", job["directory"]),
        ("variables", ", ".join(job["env"])),
        *_attempts(job),
        *(("note", note) for note in job["notes"]),
    ]
    return [(key, value) for key, value in lines if value]


def _causes(job: JobDetails) -> Iterator[tuple[str, str]]:
    for cause in job["causes"]:
        if cause["tasks"]:
            which = f"{cause['count']:,} tasks" if cause["count"] > 1 else "1 task"
            yield "cause", f"{which} ({cause['tasks']}) {cause['reason']}"
        yield "hint", cause["hint"]


def _attempts(job: JobDetails) -> Iterator[tuple[str, str]]:
    for each in job["attempts"]:
        length_s = (each["ended_at_us"] or time.time_ns() / 1e3) / 1e6 - each["started_at_us"] / 1e6
        parts = (
            f"{each['outcome'].replace('_', ' ')} on {each['host']}",
            f"GPUs {' '.join(each['gpus'])}" if each["gpus"] else "",
            span(length_s),
            f"peak {size(each['peak_bytes'])}" if each["peak_bytes"] else "",
            each["container_id"],
        )
        task = "" if each["index"] is None else f"task {each['index']}, "
        rank = "" if each["rank"] is None else f", rank {each['rank']}"
        yield f"{task}attempt {each['number']}{rank}", ", ".join(filter(None, parts))
        yield "", each["reason"]
