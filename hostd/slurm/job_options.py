"""The options that sbatch, srun and salloc share, and the job that they ask for."""

from __future__ import annotations

import re
import time
from json import dumps

from hostd.shared.units import MOMENT_EXAMPLES, parse_moment
from hostd.slurm import CommandError
from hostd.slurm.arguments import USAGE_STATUS, Options
from hostd.slurm.notation import hosts_of, mebibytes_of, minutes_of
from hostd.slurm.other_options import OF_ALL

TYPE_CHECKING = False
if TYPE_CHECKING:
    from hostd.slurm.client import Record

SHARED = """
job-name J NAME | of the job
partition p NAMES | as sinfo lists them
account A GROUP | your group, as hostctl share list shows it
qos q NAME | normal, nonpreemptible, scavenger, urgent, or one of your site
begin b TIME | not before then: now+1hour, 18:00, 2027-01-31T08:00
time t TIME | the limit: MIN, MIN:SEC, H:MIN:SEC, DAYS-H[:MIN[:SEC]], or 1h30m
nodes N N | hosts; of MIN-MAX the first
ntasks n N | tasks that srun starts
ntasks-per-node - N | the same for each node
tasks-per-node - N | the same
ntasks-per-gpu - N | the same for each GPU
cpus-per-task c N | cores for each task
cpus-per-gpu - N | cores for each GPU
mincpus - N | least cores on each node
mem - SIZE | memory on each node: 16G; MiB without a unit
mem-per-cpu - SIZE | the same for each core
mem-per-gpu - SIZE | the same for each GPU
gres - gpu[:TYPE][:N] | GPUs on each node
gpus G N | GPUs in all; TYPE:N names a model
gpus-per-node - N | GPUs on each node
gpus-per-task - N | GPUs for each task
tres-per-task - LIST | cores and GPUs for each task: cpu=4,gres/gpu=1
gpus-per-socket - N | GPUs for each of --sockets-per-node
gpu-bind - TYPE | which GPUs a task sees: none, single:N, per_task:N, map_gpu:LIST, mask_gpu:LIST
distribution m TYPE | the order of tasks on the nodes: block, cyclic or plane=N
overcommit O | more tasks than cores
nodefile F FILE | only the hosts that this file lists
constraint C FEATURES | labels or GPU models, with &, | and parentheses
nodelist w HOSTS | only these hosts
exclude x HOSTS | not these hosts
exclusive - [user] | all cores of its hosts
dependency d KIND:ID | start after other jobs: afterok:12:13
kill-on-invalid-dep - yes | a job whose dependency cannot be met is always cancelled
hold H | wait until scontrol release
nice - [N] | later among your own jobs
signal - SIG[@SECONDS] | before the time limit, and at a preemption; B:SIG to the script
chdir D DIR | its working directory
workdir - DIR | the same
export - ALL|NONE|NAME[=VALUE],... | which variables it gets
mail-type - TYPES | END, FAIL, REQUEUE or ALL
mail-user - ADDRESS | whom to tell; default: as hostctl notify set says
comment - TEXT | shown by squeue, sacct and scontrol
quiet Q | print errors only
verbose v | has no effect
wckey - KEY | has no effect
clusters M NAMES | has no effect: there is one cluster
wait-all-nodes - 0|1 | has no effect: the nodes of a job start together
"""
SHARED += OF_ALL
FILES = """output o FILE | for standard output, with %j %A %a %x %u %N %n %t %s %J %b %r %S
error e FILE | for standard error; default: the same
input i FILE | for standard input
open-mode - append|truncate | of those files
"""
CLASSES = ("normal", "nonpreemptible", "scavenger", "urgent")
_GPU_GRES = r"(?i)(gres[:/])?gpu(:|$)"
_TRES = r"(?i)(?:cpu[=:](\d+)|(?:gres[:/])?gpu(?::([a-z][\w.-]*))?(?:[=:](\d+))?)"
_OTHER_NAMES = {"tasks-per-node": "ntasks-per-node", "workdir": "chdir"}
NO_LIMIT_S = 100 * 365 * 86_400
MEMORY_MIB_MIN = 16
_MAIL_EVENTS = {
    **{"END": "end", "FAIL": "failure", "REQUEUE": "preemption", "ALL": "end,preemption"},
    **{"TIME_LIMIT": "failure", "INVALID_DEPEND": "end"},
}
_ONE_OF = (
    ("mem", "mem-per-cpu", "mem-per-gpu"),
    ("gres", "gpus", "gpus-per-node"),
    ("requeue", "no-requeue"),
)
_VARIABLES = ("cpus-per-task", "cpus-per-gpu", "gpus", "gpus-per-node", "gpus-per-task")
_FOR_STEPS = ("gpu-bind", "distribution", "overcommit")
"""The job hands them on to srun in variables."""


def invalid(name: str, hint: str = "") -> CommandError:
    """Of an option's value."""
    return CommandError(f"Invalid --{name} specification", hint=hint, status=USAGE_STATUS)


def heterogeneous() -> CommandError:
    """Return the refusal of a job or step that has several components."""
    return CommandError(
        "heterogeneous jobs are not supported by hostd: all nodes of a job are alike",
        hint="start each component with an srun of its own, in the background",
        status=USAGE_STATUS,
    )


def _spelled_out(pairs: list[tuple[str, str]]) -> list[tuple[str, str]]:
    """Return the options by their usual names, with those that ``--tres-per-task`` stands for."""
    found = [(_OTHER_NAMES.get(name, name), value) for name, value in pairs]
    for entry in Options(pairs).listed("tres-per-task"):
        if tres := re.fullmatch(_TRES, entry):
            gpus = f"{tres[2]}:{tres[3] or 1}" if tres[2] else tres[3] or "1"
            found.append(("cpus-per-task", tres[1]) if tres[1] else ("gpus-per-task", gpus))
        elif re.match(r"(?i)cpu|(gres[:/])?(gpu|shard|mps)", entry):
            raise invalid("tres-per-task", "write cpu=N and gres/gpu[:TYPE]=N")
    return found


def merged(*sources: list[tuple[str, str]]) -> Options:
    """The options of script, variables and command line; a later source also replaces rivals."""
    pairs: list[tuple[str, str]] = []
    for source in map(_spelled_out, sources):
        named = {name for name, _ in source}
        if len(named.intersection(_ONE_OF[0])) > 1:
            raise CommandError("--mem, --mem-per-cpu, and --mem-per-gpu are mutually exclusive.")
        replaced = named.union(*(group for group in _ONE_OF if named.intersection(group)))
        pairs = [pair for pair in pairs if pair[0] not in replaced] + source
    return Options(pairs)


def gpus_of(options: Options, name: str) -> tuple[str, int]:
    """Type and number that ``--gres`` or one of the ``--gpus`` options gives."""
    if name not in options:
        return "", 0
    text = options[name]
    if name == "gres":
        gpus = [each for each in text.lower().split(",") if re.match(_GPU_GRES, each)]
        if len(gpus) > 1 or re.search(r"(?i)\b(shard|mps)\b", text):
            raise CommandError(f"--gres={text} is not supported by hostd", hint="gpu[:TYPE][:N] is")
        text = (gpus[0].partition("gpu")[2][1:] or "1") if gpus else "0"
    found = re.fullmatch(r"(?:([\w.-]+):)?([0-9]{1,4})|([\w.-]+)", text, re.ASCII)
    if found is None or (found[3] and name != "gres"):
        raise invalid(name, "write [TYPE:]N, such as 2 or a100:2")
    words = re.findall(r"[A-Z0-9]+", (found[1] or found[3] or "").upper())
    return "-".join(words), int(found[2] or 1)


def nodes_of(options: Options) -> int:
    """``--nodes``; 0 when it is absent."""
    if "nodes" not in options:
        return 0
    return Options([("nodes", options["nodes"].partition("-")[0])]).number("nodes")


class Size:
    """What the options ask for on each node."""

    def __init__(self, options: Options) -> None:
        tasks, per_node = options.number("ntasks"), options.number("ntasks-per-node")
        self.nodes = nodes_of(options) or (-(-tasks // per_node) if tasks and per_node else 1)
        self.nodes = min(self.nodes, tasks or self.nodes)
        if per_node and tasks > per_node * self.nodes:
            raise CommandError(f"--ntasks={tasks} is more than --nodes and --ntasks-per-node allow")
        self.tasks = tasks or per_node * self.nodes
        """In all; 0: none were asked for."""
        self.gpu_type, self.gpus = self._gpus(options)
        if per_gpu := options.number("ntasks-per-gpu"):
            if not self.gpus:
                raise invalid("ntasks-per-gpu", "it needs --gpus or --gres")
            self.tasks = self.tasks or per_gpu * self.gpus * self.nodes
        self.cpus = max(
            (1 if "overcommit" in options else self._tasks_here)
            * (options.number("cpus-per-task") or 1),
            self.gpus * options.number("cpus-per-gpu"),
            options.number("mincpus"),
        )
        self.memory_mib = 0
        self.variables: dict[str, str] = {}
        for name, count in (("mem", 1), ("mem-per-cpu", self.cpus), ("mem-per-gpu", self.gpus)):
            if name in options:
                if (each := mebibytes_of(options[name])) is None or not count:
                    raise invalid(name, "write a size such as 16G" if count else "it needs GPUs")
                self.memory_mib = each and max(each * count, MEMORY_MIB_MIN)
                self.variables[_variable("mem-per-node" if name == "mem" else name)] = str(each)

    @property
    def _tasks_here(self) -> int:
        return -(-self.tasks // self.nodes) or 1

    def _gpus(self, options: Options) -> tuple[str, int]:
        kind, total = gpus_of(options, "gpus")
        if total % self.nodes:
            raise invalid("gpus", f"each of the {self.nodes} nodes must get as many as the others")
        task_kind, per_task = gpus_of(options, "gpus-per-task")
        if per_task and total and not self.tasks:
            self.tasks = total // per_task
        wishes = [gpus_of(options, "gres"), gpus_of(options, "gpus-per-node")]
        wishes += [(kind, total // self.nodes), (task_kind, per_task * self._tasks_here)]
        socket_kind, per_socket = gpus_of(options, "gpus-per-socket")
        wishes += [(socket_kind, per_socket * (options.number("sockets-per-node") or 1))]
        return max(kind for kind, _ in wishes), max(count for _, count in wishes)


def _variable(option: str) -> str:
    return "SLURM_" + option.upper().replace("-", "_")


def job_of(options: Options, name: str, launch: Record) -> tuple[Record, list[str]]:
    """Fields of the API's NewJob, and warnings.

    Args:
        name: unless ``--job-name`` gives one.
        launch: for the supervisor; ``variables`` is added.
    """
    size, name = Size(options), options.get("job-name") or name
    minutes = minutes_of(options.get("time", "0"))
    if minutes is None:
        raise invalid("time")
    qos = options.get("qos") or "normal"
    for option, count, most in (
        ("cpus-per-task", size.cpus, 1_024),
        ("gpus", size.gpus, 99),
        ("mem", size.memory_mib, 1 << 24),
        ("nodes", size.nodes, 250),
    ):
        if count > most:
            raise invalid(
                option, f"a job may have {most:,} at most, and this one asks for {count:,}"
            )
    for option, text in options.items():
        if option not in ("wrap", "export") and text.encode(errors="replace").decode() != text:
            raise invalid(option, "it is not UTF-8")
    notify, warnings = _notify(options)
    warnings += _partly_ignored(options)
    given = (*_VARIABLES, *_FOR_STEPS, "ntasks-per-node", "ntasks-per-gpu")
    variables = {_variable(each): options[each] for each in given if each in options}
    requeue = [key for key, _ in options.pairs if "requeue" in key][-1:]
    if requeue == ["requeue"]:
        launch = {**launch, "asks_for_requeue": True}
    wishes = {
        **{key: options.get(key, "") for key in ("partition", "account", "constraint", "comment")},
        **chosen_hosts(options),
        **({} if qos in CLASSES else {"qos": qos}),
        "name": name,
        "tasks": size.tasks,
        "cpus_per_task": options.number("cpus-per-task"),
        "gpus_per_task": gpus_of(options, "gpus-per-task")[1],
        "is_exclusive": "exclusive" in options,
        "requeues": requeue != ["no-requeue"],
        "launch": dumps({**launch, "variables": {**variables, **size.variables}}),
    }
    nice = 100 if options.get("nice") == "" else options.number("nice", -1_000_000)
    job = {
        "name": re.sub(r"[^A-Za-z0-9_.-]+", "-", name).lstrip("-.")[:64] or "job",
        "cpu": size.cpus,
        "memory_mib": size.memory_mib or None,
        "gpu": [f"{size.gpu_type or 'ANY'}:{size.gpus}"] if size.gpus else [],
        "nodes": size.nodes if size.nodes > 1 else None,
        "time_s": min(minutes * 60, NO_LIMIT_S) or None,
        "time_text": options.get("time", "")[:64] if minutes else "",
        **{key: options.get(key, "") for key in ("array", "dependency")},
        "signal": _signal(options.get("signal", "")),
        "priority": -min(nice, 1_000_000),
        "work_class": qos if qos in CLASSES else "normal",
        **({"begin_at_us": begin_us(options["begin"], "--begin")} if "begin" in options else {}),
        "notify": notify,
        "is_held": "hold" in options,
        "slurm": wishes,
    }
    return job, warnings


def _signal(text: str) -> str:
    """Return ``--signal`` without its flag R, which concerns Slurm's reservations."""
    found = re.fullmatch(r"(?i)([RB]+):(.*)", text)
    return text if found is None else ("B:" if "B" in found[1].upper() else "") + found[2]


def begin_us(text: str, name: str) -> int:
    """Return the earliest start that an option or field of this name gives."""
    if (at_s := parse_moment(text, time.time())) is None:
        hint = f"write a time such as {MOMENT_EXAMPLES}"
        raise CommandError(f"Invalid {name} specification", hint=hint, status=USAGE_STATUS)
    return int(at_s * 10**6)


def chosen_hosts(options: Options) -> dict[str, list[str]]:
    """Return ``nodelist`` and ``exclude``. A value with a slash names a file, which is read."""
    found: dict[str, list[str]] = {"nodelist": [], "exclude": []}
    for name, key in (("nodelist", "nodelist"), ("nodefile", "nodelist"), ("exclude", "exclude")):
        text = options.get(name, "")
        if "/" in text or (text and name == "nodefile"):
            try:
                with open(text, errors="replace") as file:
                    text = re.sub("#.*", "", file.read(2**20))
            except OSError as error:
                raise invalid(name, f"{text} cannot be read: {error.strerror}") from None
        found[key] += dict.fromkeys(hosts_of(text))
    return found


def _partly_ignored(options: Options) -> list[str]:
    others = [e for e in options.listed("gres") if e != "none" and not re.match(_GPU_GRES, e)]
    found = [f"--gres={each} is ignored: hostd counts GPUs only" for each in others]
    if options.get("kill-on-invalid-dep", "yes") != "yes":
        found.append("--kill-on-invalid-dep is ignored: hostd always cancels such a job")
    return found + step_warnings(options)


def step_warnings(options: Options) -> list[str]:
    """Return a sentence for each value of an option for steps that is ignored."""
    others = [each for each in options.listed("tres-per-task") if not re.fullmatch(_TRES, each)]
    found = [f"--tres-per-task={each} is ignored: hostd counts cores and GPUs" for each in others]
    if "closest" in options.get("gpu-bind", ""):
        found.append("--gpu-bind=closest is ignored: all GPUs count as equally close")
    if options.get("distribution", "").startswith("arbitrary"):
        raise invalid("distribution", "hostd has block, cyclic and plane=N")
    if ":" in options.get("distribution", ""):
        found.append("--distribution is ignored after its colon: tasks are bound to no cores")
    return found


def appends(options: Options) -> bool | None:
    """``--open-mode``; None when it is absent."""
    if options.get("open-mode", "append") not in ("append", "truncate"):
        raise invalid("open-mode")
    return options["open-mode"] == "append" if "open-mode" in options else None


def _notify(options: Options) -> tuple[list[str], list[str]]:
    types = [each.upper() for each in options.listed("mail-type")]
    events = ",".join(_MAIL_EVENTS[each] for each in types if each in _MAIL_EVENTS)
    unsent = [each for each in types if each not in (*_MAIL_EVENTS, "NONE")]
    warnings = [f"--mail-type={','.join(unsent)}: hostd sends no such mail"] if unsent else []
    address = options.get("mail-user", "")
    if not events:
        return ["none"] if "NONE" in types else [], warnings
    if "@" in address:
        return [f"{events}={address}"], warnings
    return [events], [*warnings, "--mail-user names no address: that of hostctl notify set is used"]


def exported(options: Options, environ: dict[str, str]) -> dict[str, str]:
    """The variables that ``--export`` chooses."""
    if "export" not in options:
        return dict(environ)
    parts = re.findall(r"""(?:"[^"]*"|'[^']*'|[^,])+""", options["export"])
    is_all = any(part.upper() == "ALL" for part in parts)
    always = ("HOME", "USER", "LOGNAME", "SHELL")
    found = {key: value for key, value in environ.items() if is_all or key in always}
    for part in parts:
        key, has_value, value = part.partition("=")
        if has_value:
            found[key] = re.sub(r"""^(["'])(.*)\1$""", r"\2", value)
        elif key in environ:
            found[key] = environ[key]
    return found
