"""The options of a job: the table ``OPTIONS`` at the end, and the functions that read their values.

``hostctl submit``, ``#HOSTD`` lines and ``Job.submit`` all take their options from that table.
CONTRIBUTING.md has the steps for adding one. Each error names the option as it was typed.
"""

from __future__ import annotations

import os
import posixpath
import re
import shlex
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from hostd.errors import InvalidError
from hostd.sdk.arguments import is_name
from hostd.sdk.options import check_owned_name
from hostd.sdk.projects.options import apt_packages, extra_names, python_version, setup_commands
from hostd.sdk.units import is_utf8
from hostd.shared.limits import NODES_MAX
from hostd.shared.units import (
    DURATION_EXAMPLES,
    MIB,
    MINUTE,
    MOMENT_EXAMPLES,
    SIZE_EXAMPLES,
    parse_duration,
    parse_moment,
    parse_size,
)

YEAR_S = 365 * 86_400
GRACE_S, GRACE_S_MAX = 30.0, 3_600.0
CLASSES = ("normal", "nonpreemptible", "scavenger", "urgent")
PRIORITY_MAX, RETRIES_MAX = 1_000_000, 100
_CRON_NAMES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
}


def _unchanged(value: Any) -> Any:
    return value


class Option:
    """One option of a job, with its names in each interface.

    Args:
        flag: its name on the command line and in script lines, without the dashes.
        kind: ``str``, ``int`` or ``float``; ``bool`` for a switch; ``list`` if it is repeatable.
        read: checks what was typed, or ``absent()``, and returns the value. Without it, the text
            goes to the cluster as it is, and is checked there.
        key: its name in ``JobDraft``; by default the flag with underscores.
        keyword: its parameter of ``Job.submit``; by default the key. None: there is none.
        from_keyword: converts the argument of ``Job.submit`` to what would be typed.
        field: the field of ``NewJob`` that receives the value; by default the key. None: the
            client acts on the value itself.
    """

    def __init__(  # noqa: PLR0913 - the columns of the table
        self,
        flag: str,
        metavar: str | None = None,
        *,
        help: str,
        kind: type = str,
        read: Callable[[Any], Any] = _unchanged,
        key: str = "",
        keyword: str | None = "",
        from_keyword: Callable[[Any], Any] = _unchanged,
        field: str | None = "",
    ) -> None:
        self.flag, self.metavar, self.help, self.kind = flag, metavar, help, kind
        self.read, self.from_keyword = read, from_keyword
        self.key = key or flag.replace("-", "_")
        self.keyword = self.key if keyword == "" else keyword
        self.field = self.key if field == "" else field

    def absent(self) -> Any:
        """Return what stands for this option when it was not given."""
        return self.kind() if self.kind in (bool, list) else None

    def is_given(self, typed: object) -> bool:
        """Return whether the user gave this option."""
        return typed is not None and typed != self.absent()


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


def begin_at_us(text: str | None) -> int | None:
    """``--begin``, in this machine's time zone."""
    if text is None:
        return None
    if (at_s := parse_moment(text, time.time())) is None:
        raise InvalidError(f"--begin is {text!r:.80}, expected a time such as {MOMENT_EXAMPLES}")
    return int(at_s) * 1_000_000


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
    # "512B" means 512 MiB here, because as bytes, such a number would be too small.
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


def resume_args(text: str | None) -> list[str]:
    """``--resume-args``, split into words as a shell would."""
    if not is_utf8(text or ""):
        raise InvalidError("--resume-args is not UTF-8 text")
    try:
        return shlex.split(text or "")
    except ValueError:
        raise InvalidError("--resume-args has a quotation mark that is not closed") from None


def _quoted(words: Sequence[str] | str) -> str:
    return words if isinstance(words, str) else shlex.join(map(str, words))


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
            hint = f"--env {key}=VALUE"
            if os.path.isfile(key):
                hint = f"hostctl secret create NAME --from-dotenv {key}, and then --secret NAME"
            raise InvalidError(f"--env {key}: it is not set here", hint=hint)
        found[key] = value if equals else os.environ[key]
        if not is_utf8(found[key]):
            raise InvalidError(f"--env {key}: its value is not UTF-8")
    return check_env("--env", found)


def secrets(names: Sequence[str], flag: str = "--secret") -> list[str]:
    """``--secret``."""

    for each in names:
        if "=" in each:  # The value stays out of the message.
            raise InvalidError(
                f"{flag} takes the name of a secret, not KEY=VALUE",
                hint="hostctl secret create NAME KEY=VALUE makes one",
            )
    return [check_owned_name(flag, each) for each in dict.fromkeys(names)]


def volumes(texts: Sequence[str]) -> list[Mount]:
    """``--volume [OWNER/]NAME[:PATH][:ro]``; without a path it is at ``/mnt/NAME``."""
    found = [_mount("--volume", "NAME:PATH[:ro]", text, "/mnt/") for text in dict.fromkeys(texts)]
    for number, mount in enumerate(found):
        owner, slash, name = mount.source.rpartition("/")
        if not is_name(name) or (slash and not (owner[:1].isalnum() and "/" not in owner)):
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


def inputs(texts: Sequence[str]) -> list[dict[str, str]]:
    """``--input JOB[:PATH]``. The cluster chooses the default path, since it knows the name."""
    found = []
    for text in dict.fromkeys(texts):
        if text.endswith(":rw"):
            raise InvalidError(
                f"--input {text}: the files of another job are always read-only",
                hint="without :rw, the job can write there, and that is dropped at its end",
            )
        owner, slash, name = text.partition(":")[0].partition("/")
        if slash and not (owner[:1].isalnum() and is_name(name)):
            raise InvalidError(
                f"--input {text} names no job",
                hint="the options of your own program go after its name",
            )
        try:
            job, path, _ = _mount("--input", "JOB[:PATH]", text, "/mnt/")
        except InvalidError as error:
            error.hint = "PATH is where all of that job's files appear, as in --input prepare:/data"
            raise
        found.append({"job": job, "path": path if ":/" in text else ""})
    return found


def _input_texts(given: Any) -> list[str]:
    """Take jobs, their names or ids, or a mapping from paths to those."""
    if isinstance(given, Mapping):
        return [f"{getattr(job, 'object_id', job)}:{path}" for path, job in given.items()]
    return [getattr(job, "object_id", job) for job in given]


def sweep(texts: Sequence[str]) -> dict[str, Any] | None:
    """``--each``."""
    if not texts:
        return None
    from hostd.sdk.submission.job_sweep import sweep_of

    return sweep_of(texts)


def _sweep_texts(given: Any) -> list[str]:
    from hostd.sdk.submission.job_sweep import texts_of

    return texts_of(given)


def schedule(text: str | None) -> dict[str, str] | None:
    """``--schedule``: the five fields of cron or a name such as ``@daily``, then a time zone."""
    if text is None:
        return None
    words = " ".join(_CRON_NAMES.get(word, word) for word in text.split()).split()
    if len(words) not in (5, 6):
        raise InvalidError(
            f"--schedule is {text!r:.80}, expected the five fields of cron and perhaps a time zone",
            hint='write it in quotes: --schedule "0 2 * * * Europe/Berlin"',
        )
    return {"cron": " ".join(words[:5]), "timezone": words[5] if words[5:] else "UTC"}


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
    last = posixpath.basename(parts[0]) if option == "--volume" else parts[0]
    path = parts[1] if len(parts) == 2 else default_prefix + last
    if not path.startswith("/") or ".." in path.split("/"):
        raise InvalidError(f"{option} {text}: {path} is not an absolute path without ..")
    path = posixpath.normpath("/" + path.lstrip("/"))
    if path in ("/", "/root", "/root/job"):
        raise InvalidError(f"{option} {text}: {path} would hide the job's working directory")
    return Mount(parts[0], path, mode == "ro")


def _not_empty(flag: str, text: str | None) -> str | None:
    if text == "":  # An unset variable of a shell, as a rule.
        raise InvalidError(f"{flag} is empty")
    return text


def _text(value: float | str, unit: str = "") -> str:
    return value if isinstance(value, str) else f"{value:.12g}{unit}"


def _pairs(mapping: Mapping[str, str]) -> list[str]:
    return [f"{key}={value}" for key, value in mapping.items()]


def _env_pairs(env: Mapping[str, str]) -> list[str]:
    from hostd.sdk.options import check_env

    return _pairs(check_env("env", env))


OPTIONS = (
    Option(
        "name",
        help="The job's name (default: the script's name plus four characters, as in train-k3f9).",
        read=name,
        field=None,
    ),
    Option(
        "image",
        help="The name or id of an image, or a Dockerfile (default: Debian with Python).",
        field=None,
    ),
    Option(
        "pip",
        "PACKAGE",
        help="Install this package in the image; repeatable.",
        kind=list,
        field=None,
    ),
    Option(
        "requirements",
        "FILE",
        help="Install requirements.txt, pyproject.toml, uv.lock or environment.yml; repeatable.",
        kind=list,
        from_keyword=lambda paths: [os.fspath(each) for each in paths],
        field=None,
    ),
    Option(
        "project",
        help="Set up the project around this directory as its own tool would, and send its files.",
        kind=bool,
        read=bool,
        field=None,
    ),
    Option(
        "no-project",
        help="Do not read [tool.hostd-job] of the project's pyproject.toml.",
        kind=bool,
        field=None,
    ),
    Option(
        "extra",
        "NAME",
        help="Install this extra or dependency group of the project too; repeatable.",
        kind=list,
        read=extra_names,
        field=None,
    ),
    Option(
        "python",
        "VERSION",
        help="Use this version of Python, such as 3.12.",
        read=python_version,
        field=None,
    ),
    Option(
        "apt",
        "PACKAGES",
        help="Install these Debian packages in the image; repeatable.",
        kind=list,
        read=apt_packages,
        field=None,
    ),
    Option(
        "setup",
        "COMMAND",
        help="Run this command on the project's files, and cache it in the image; repeatable.",
        kind=list,
        read=setup_commands,
        field=None,
    ),
    Option(
        "build-ssh",
        help="Let the build use your SSH agent, for private git repositories.",
        kind=bool,
        field=None,
    ),
    Option(
        "build-secret",
        "NAME",
        help="Give this secret to the build alone, for private packages; repeatable.",
        kind=list,
        read=partial(secrets, flag="--build-secret"),
        keyword="build_secrets",
        field=None,
    ),
    Option(
        "rebuild",
        help="Build the image afresh, with the newest versions that its files allow.",
        kind=bool,
        field=None,
    ),
    Option(
        "cpu",
        "CORES",
        help="The number of cores to request.",
        kind=float,
        read=cores,
    ),
    Option(
        "memory",
        "SIZE",
        help="The memory to request, such as 512M or 16G. A number without a unit is MiB.",
        read=mebibytes,
        from_keyword=_text,
        field="memory_mib",
    ),
    Option(
        "gpus",
        "N|TYPE[:N]",
        help="Request whole GPUs by number, type or both: 2, A100, H100:2.",
        read=gpus,
        keyword="gpu",
        from_keyword=_text,
        field=None,
    ),
    Option(
        "gpu-memory",
        "SIZE",
        help="Share a GPU with other work, and request this much of its memory, such as 10G.",
        read=gpu_memory,
        from_keyword=_text,
        field=None,
    ),
    Option(
        "nodes",
        "N",
        help="Start N containers (ranks) together, each with the requested resources.",
        kind=int,
        read=nodes,
    ),
    Option("spread", help="Place each rank on a different host.", kind=bool),
    Option(
        "shared-dir",
        help="Give all tasks of an array one working directory, as the ranks of a gang have.",
        kind=bool,
        field="has_shared_directory",
    ),
    Option(
        "no-shared-dir",
        help="Give each rank a working directory of its own, on its host's disk.",
        kind=bool,
        field="has_own_directories",
    ),
    Option(
        "ends-with",
        "all|rank0",
        help="The job succeeds when all ranks have (default), or when rank 0 has.",
        read=ends_with,
    ),
    Option(
        "network",
        "own|host",
        help="Use a private network (own, the default), or the host's if an admin allows it.",
        read=network,
    ),
    Option("rdma", help="Give the job the hosts' InfiniBand devices and network.", kind=bool),
    Option(
        "host",
        "HOST",
        help="Run only on one of these hosts; repeatable.",
        kind=list,
        read=hosts,
        keyword="hosts",
        field="hosts",
    ),
    Option(
        "label",
        "KEY=VALUE",
        help="Run only on a host that has this label; repeatable.",
        kind=list,
        read=labels,
        keyword="labels",
        from_keyword=_pairs,
        field="labels",
    ),
    Option(
        "cloud",
        "never|auto|only",
        help="Whether to run outside the lab. The default, auto, does so if the lab is full.",
        read=cloud,
    ),
    Option(
        "time",
        "TIME",
        help="The time limit, such as 1h30m, 3d, 02:00:00 or 1-12:00:00 (default: 24h).",
        read=time_limit_s,
        from_keyword=partial(_text, unit="s"),
        field="time_s",
    ),
    Option(
        "begin",
        "WHEN",
        help="The earliest start, such as now+2h, 18:00 or 2027-01-31T08:00.",
        read=begin_at_us,
        field="begin_at_us",
    ),
    Option(
        "grace",
        "TIME",
        help="The grace period between SIGTERM and SIGKILL when the job is stopped (default: 30s).",
        read=grace_s,
        from_keyword=partial(_text, unit="s"),
        field="grace_s",
    ),
    Option(
        "retries",
        "N",
        help=f"Restart the job up to N times if it fails; at most {RETRIES_MAX}.",
        kind=int,
        read=retries,
    ),
    Option(
        "resumable",
        help="The command continues from its last checkpoint when it is started again.",
        kind=bool,
        field="is_resumable",
    ),
    Option(
        "resume-args",
        "TEXT",
        help='Add these arguments when the job restarts: "--resume last.pt". Implies --resumable.',
        read=resume_args,
        from_keyword=_quoted,
    ),
    Option(
        "array",
        "INDEXES",
        help="Run one task per index ($HOSTD_ARRAY_INDEX). 0-99%8 runs 100 tasks, 8 at a time.",
        read=partial(_not_empty, "--array"),
    ),
    Option(
        "each",
        "NAME=A,B|FILE",
        help="Run a task for each value or row of a CSV file, and replace {NAME}; repeatable.",
        kind=list,
        read=sweep,
        from_keyword=_sweep_texts,
    ),
    Option(
        "score",
        "NAME[:min|max]",
        help="Rank the runs by the metric of this name, wherever they print or write it.",
        read=partial(_not_empty, "--score"),
    ),
    Option(
        "dependency",
        "KIND:ID",
        help="Start only after other jobs, for example afterok:ID.",
        read=partial(_not_empty, "--dependency"),
    ),
    Option(
        "input",
        "JOB[:PATH]",
        help="Wait for this job, and mount a copy of its files, by default at /mnt/NAME.",
        kind=list,
        read=inputs,
        keyword="inputs",
        from_keyword=_input_texts,
        field="inputs",
    ),
    Option(
        "schedule",
        "CRON",
        help='Repeat the job at these times, in UTC or a named zone: "0 2 * * * Europe/Berlin".',
        read=schedule,
    ),
    Option(
        "allow-submit",
        help="Let the job submit other jobs, and build and name images for its sandboxes.",
        kind=bool,
    ),
    Option(
        "priority",
        "N",
        help="The priority among your own jobs. A higher number starts first.",
        kind=int,
        read=priority,
    ),
    Option(
        "class",
        "CLASS",
        help=f"The scheduling class: {', '.join(CLASSES)}.",
        read=work_class,
        key="work_class",
    ),
    Option(
        "hold",
        help="Hold the job in the queue until you run hostctl job release.",
        kind=bool,
        field="is_held",
    ),
    Option(
        "signal",
        "SIG[@TIME]",
        help="Send this signal TIME before the time limit, and at a preemption: USR1@120.",
        read=partial(_not_empty, "--signal"),
    ),
    Option(
        "workspace",
        "NAME",
        help="Run with this workspace's packages, home, volumes and secrets as they are now.",
    ),
    Option(
        "entrypoint",
        help="Start the command through the image's ENTRYPOINT, as docker run does.",
        kind=bool,
        field="runs_entrypoint",
    ),
    Option(
        "warm",
        help="Start Python faster, from a process that has already run the script's imports.",
        kind=bool,
        field="is_warm",
    ),
    Option(
        "notify",
        "TARGET",
        help="Notify this address when the job ends, fails or is preempted; repeatable.",
        kind=list,
    ),
    Option(
        "env",
        "KEY[=VALUE]",
        help="Set an environment variable, or without a value pass on your own; repeatable.",
        kind=list,
        read=variables,
        from_keyword=_env_pairs,
    ),
    # Job.submit takes the SDK's objects in place of the next three, as `secrets` and `volumes`.
    Option(
        "secret",
        "NAME",
        help="Set the environment variables of this secret; repeatable.",
        kind=list,
        read=secrets,
        keyword=None,
        field=None,
    ),
    Option(
        "volume",
        "NAME:PATH[:ro]",
        help="Mount this volume, by default at /mnt/NAME; repeatable.",
        kind=list,
        read=volumes,
        keyword=None,
        field=None,
    ),
    Option(
        "host-dir",
        "DIR[:PATH][:ro]",
        help="Mount this directory of the host, by default at the same path; repeatable.",
        kind=list,
        read=host_directories,
        keyword=None,
        field=None,
    ),
    Option(
        "gitignore",
        help="Leave out the files that git ignores.",
        kind=bool,
        field=None,
    ),
    Option(
        "no-files",
        help="Do not upload the files of the current directory.",
        kind=bool,
        field=None,
    ),
)
"""All options of a job. ``hostd.cli.jobs.submit_help`` groups them for ``--help``."""
