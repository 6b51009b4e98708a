"""Groups the failures of a job's tasks by their cause, and knows what helps against common ones.

Pure. The host quotes a program's error in the reason of its attempt (``error_line.py``). The
patterns here match such quotations, that is the words of Python, PyTorch, shells and the C library.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from hostd.jobs.error_line import tells_of_lost_peer
from hostd.jobs.options import index_text
from hostd.model import VolumeMount
from hostd.model.allocations import gpu_memory_of
from hostd.model.hosts import GPUHandUse
from hostd.model.job_causes import FailureCause
from hostd.runner.missing import UNKNOWN, package_of
from hostd.shared.units import spell_memory
from hostd.slurm.notation import file_name
from hostd.store.work.job_records import JobRow
from hostd.store.work.jobs import TaskStatus

CAUSES_SHOWN, CAUSES_IN_SUMMARY = 10, 3
INDEX_CHARS_MAX = 40
_PROGRAMS = ("ffmpeg", "ffprobe", "git", "gcc", "g++", "java", "curl", "wget")
"""Libraries often start these, and Python reports a missing program as a missing file."""
_MISSING_PROGRAM = (
    "the image does not have this program: add it with --project, --apt, --pip or --image"
)
NVCC_HINT = (
    "to compile CUDA while it runs, a job needs nvcc and ninja: submit it with"
    ' --setup "nvcc --version", which adds both for its PyTorch'
)
_IMAGE_OPTION = re.compile(r"--(?:project|pip|apt|requirements|image|setup|python|extra)\b")
"""A job from a workspace takes none of these."""


_GPU_MEMORY = (
    r"CUDA(?: error:)? out of memory|CUBLAS_STATUS_ALLOC_FAILED|OOM when allocating"
    r"|RESOURCE_EXHAUSTED: Out of memory|cudaErrorMemoryAllocation"
)
_GPU_BUSY = r"busy or unavailable|CUBLAS_STATUS_NOT_INITIALIZED|Free memory on device"
_CROWDED = "of its GPU outside hostd"


def may_be_crowded_out(reason: str) -> bool:
    """Return whether another program on the job's GPU could have caused this failure."""
    return re.search(f"{_GPU_MEMORY}|{_GPU_BUSY}", reason) is not None


def with_hand_uses(reason: str, uses: Sequence[GPUHandUse]) -> str:
    """Add to the reason of a failure who else was on the job's GPUs."""
    for use in uses:
        mib = use.memory_used_bytes // 2**20
        reason += f"; {use.title} took {spell_memory(mib) if mib else 'a part'} {_CROWDED}"
    return reason


def _missing_module(found: re.Match[str], job: JobRow) -> str:
    module, _, part = found[1].partition(".")
    if part:
        return f"the job's {module} has no {part}: it may be another version than on your machine"
    if (package := package_of(module)) != UNKNOWN:
        return f"submit with --pip {package.lower()}, or with --project if your project has it"
    return (
        "if it is your own code or your project lists it, submit with --project; a public package"
        " comes with --pip or --requirements"
    )


def _path_in(text: str) -> str:
    """Return the path that an error names: Python quotes it last, other programs before a colon."""
    found = re.search(r"""['"\u2018]([^'"\u2019]+)['"\u2019][^'"]*$|(\S+): [A-Z][^:]*$""", text)
    return found[1] or found[2] if found else ""


def _missing_file(found: re.Match[str], job: JobRow) -> str:
    path = _path_in(found.string)
    for mount in job.program.mounts:
        if f"{path}/".startswith(f"{mount.path}/"):
            text = f"{mount.path} is mounted, but does not have this file"
            if job.terms.nodes > 1 and isinstance(mount, VolumeMount) and not mount.read_only:
                text += (
                    "; ranks see each other's files only in a live volume (volume create --live)"
                )
            return text
    if path in _PROGRAMS:
        return _MISSING_PROGRAM
    is_outside = path.startswith(("/", "..", "~")) and not path.startswith(job.program.directory)
    if is_outside and job.program.workspace:
        return (
            f"the job has the files of workspace {job.program.workspace} as they were at its"
            " submission, without /tmp and ~/.cache; bring other data with --volume or --host-dir"
        )
    if is_outside:
        return (
            "a job has only its image and the directory from which it was submitted;"
            " bring other data with --volume or --host-dir"
        )
    if job.terms.nodes > 1 and all(e.path != job.program.directory for e in job.program.mounts):
        return (
            "each rank has a working directory of its own: if another rank writes this file, use a"
            " live volume or --shared-dir; --dry-run lists the files that go along"
        )
    return (
        "hostctl submit --dry-run lists the files that go along; a directory for results must be"
        " made before the job writes into it"
    )


def _read_only(found: re.Match[str], job: JobRow) -> str:
    path = _path_in(found.string)
    named = [each.path for each in job.program.mounts if f"{path}/".startswith(f"{each.path}/")]
    what = f"{max(named, key=len)} is mounted read-only" if named else "that place is read-only"
    return f"{what}: write to the working directory or $HOSTD_OUTPUT, or mount it without :ro"


def _gpu_memory(found: re.Match[str], job: JobRow) -> str:
    if gpu_memory_of(job.terms.gpu):
        return "the job shares its GPU: use a smaller batch, more --gpu-memory, or --gpus 1"
    return (
        "use a smaller batch, or a GPU with more memory (hostctl gpu, --gpus TYPE);"
        " --memory does not give GPU memory, unless the GPU uses its host's, as a GB10 does"
    )


def _no_gpu(found: re.Match[str], job: JobRow) -> str:
    if not job.terms.gpu:
        return "the job has no GPU: submit it with --gpus 1, written before the script"
    return "the job had a GPU, so the image's build of this library may lack CUDA or be too new"


class _Rule(NamedTuple):
    code: str
    pattern: str
    hint: str | Callable[[re.Match[str], JobRow], str]


_RULES = (
    _Rule(
        "missing_nvcc",
        r"CUDA_HOME (?:environment variable is not set|does not exist)|Ninja is required to load"
        r"|\b(?:nvcc|ninja)'?:? (?:command |was )?(?:not found|No such file)"
        r"|No such file or directory: '(?:[^']*/)?(?:nvcc|ninja)'|(?i:(?:not find|no) nvcc\b)"
        r"|\bcuda(?:_runtime(?:_api)?)?\.h: No such file",
        NVCC_HINT,
    ),
    _Rule("missing_module", r"No module named '?([\w.]+)", _missing_module),
    _Rule(
        "gpu_taken",
        _CROWDED,
        "that program was started by hand, and hostd does not end it: ask its owner, or let"
        " hostctl job rerun wait for a GPU that is free",
    ),
    _Rule(
        "gpu_out_of_memory",
        _GPU_MEMORY,
        _gpu_memory,
    ),
    _Rule(
        "gpu_counters_closed",
        r"ERR_NVGPUCTRPERM|CUPTI_ERROR_INSUFFICIENT_PRIVILEGES",
        "the driver keeps the GPU's counters for the host's root: an admin can load it with"
        " NVreg_RestrictProfilingToAdminUsers=0",
    ),
    _Rule(
        "perf_closed",
        r"perf_event_open|perf_event_paranoid|No permission to enable .* event",
        "containers cannot use perf events: use py-spy, or nsys with --sample=none"
        " --cpuctxsw=none; a job from sbatch can use them",
    ),
    _Rule(
        "video_engine",
        r"OpenEncodeSessionEx|No capable devices found|cuvid(?:GetDecoderCaps|CreateDecoder)",
        "with drivers 570 and 580, NVENC and NVDEC can fail unless the job has all GPUs of its"
        " host: ask for all, or use a software codec such as libx264",
    ),
    _Rule(
        "no_fabric_manager",
        r"system not yet initialized|cudaErrorSystemNotReady|CUDA_ERROR_SYSTEM_NOT_READY",
        "CUDA's error 802 usually means that this host's GPUs wait for NVIDIA's fabric manager:"
        " an admin must start nvidia-fabricmanager there, in the driver's exact version",
    ),
    _Rule(
        "no_gpu",
        r"no NVIDIA driver|No CUDA GPUs|not compiled with CUDA|no CUDA-capable|libcuda\.so"
        r"|cuda\.is_available\(\) is False|nvidia-smi: (?:command )?not found",
        _no_gpu,
    ),
    _Rule(
        "too_few_gpus",
        r"invalid device ordinal|Duplicate GPU detected",
        "the program uses more GPUs than --gpus gave it; those that it has are numbered from 0",
    ),
    _Rule(
        "wrong_cuda_build",
        r"no kernel image is available|driver on your system is too old|driver version is insuff"
        r"|PTX was compiled with an unsupported toolchain",
        "the image's CUDA libraries do not fit this GPU or its driver version",
    ),
    _Rule(
        "needs_terminal",
        r"Inappropriate ioctl for device|\b(?:stty|tput)\b|/dev/tty\b|[Nn]ot a (?:tty|TTY|terminal)"
        r"|setupterm|Error opening terminal",
        "a job has no terminal: in place of stty size or os.get_terminal_size(), use"
        " shutil.get_terminal_size(), which has a default; hostctl shell has a terminal",
    ),
    _Rule("read_only", r"Read-only file system", _read_only),
    _Rule(
        "cross_device",
        r"Invalid cross-device link|\bEXDEV\b",
        "shutil.move works where a rename does not: between two mounts, and for a directory from"
        " before the job in a versioned volume; a live volume (hostctl volume convert NAME --live)"
        " allows the second",
    ),
    _Rule(
        "missing_library",
        r"cannot open shared object file",
        "the image lacks a system library: add it with --apt, or in a Dockerfile",
    ),
    _Rule(
        "no_git_history",
        r"not a git repository|InvalidGitRepositoryError|git\W+(?:rev-parse|describe).* status 128",
        "a job has your files without .git: hostctl job show names their commit, and"
        " --env GIT_COMMIT=$(git rev-parse HEAD) hands it to your program",
    ),
    _Rule(
        "missing_environment",
        r"\b(?:conda|mamba|module): (?:command )?not found|(?:bin/activate|conda\.sh): No such",
        "a job does not have the environments of your machine: leave that line out, and submit"
        " with --requirements FILE, which also takes environment.yml",
    ),
    _Rule("missing_command", r"exit status 127\b|: command not found", _MISSING_PROGRAM),
    _Rule(
        "wrong_version",
        r"cannot import name '|undefined symbol: |numpy\.dtype size changed"
        r"|module '[\w.]+' has no attribute",
        "the job may have other versions of its packages than your machine: pin them with"
        " --requirements FILE",
    ),
    _Rule(
        "missing_directory",
        r"Parent directory .* does not exist|Cannot save file into a non-existent directory",
        "the job must make this directory before it writes into it",
    ),
    _Rule("missing_file", r"No such file or directory|FileNotFoundError", _missing_file),
    _Rule(
        "disk_full",
        r"No space left on device|Disk quota exceeded",
        "hostctl disk shows what fills the host's disk",
    ),
    _Rule(
        "missing_variable",
        r"KeyError: '([A-Z][A-Z0-9]*_[A-Z0-9_]+|RANK)'|: unbound variable|environment variable \w+",
        "a job does not inherit your variables: pass them with --env NAME or --secret NAME;"
        " those of distributed training come from torchrun or --nodes",
    ),
    _Rule(
        "needs_login",
        r"GatedRepoError|gated repo|api_key not configured|No API key configured|401 Client Error",
        "a job does not have your logins: pass the token with --secret NAME or --env NAME",
    ),
    _Rule(
        "needs_input",
        r"EOF when reading a line|BdbQuit",
        "a job has no keyboard: remove input() or breakpoint(), or work in hostctl shell",
    ),
    _Rule(
        "wrong_arguments",
        r"error: (?:unrecognized arguments|the following arguments are required)|No such option",
        "all that follows the script is passed to it; the options of hostctl submit go before it",
    ),
    _Rule(
        "worker_killed",
        r"DataLoader worker .* (?:is killed by signal|exited unexpectedly)",
        "its workers have probably run out of memory: use fewer of them, or more --memory",
    ),
)


def cause_of(reason: str, job: JobRow) -> FailureCause:
    """Return the kind of one failure, with the hint for it."""
    for rule in _RULES:
        if found := re.search(rule.pattern, reason):
            hint = rule.hint if isinstance(rule.hint, str) else rule.hint(found, job)
            if job.program.workspace and _IMAGE_OPTION.search(hint):
                hint = _workspace_hint(rule.code, job)
            return FailureCause(code=rule.code, reason=reason, hint=hint)
    if tells_of_lost_peer(reason) and job.terms.nodes > 1:
        hint = f"it lost contact with another rank; hostctl logs {job.id} has the output of all"
        return FailureCause(code="lost_peer", reason=reason, hint=hint)
    return FailureCause(code="other", reason=reason, hint=_output_hint(job))


def _workspace_hint(code: str, job: JobRow) -> str:
    """Say how a job from a workspace gets what an option would add to another job's image."""
    workspace = f"workspace {job.program.workspace}"
    if code == "missing_environment":
        return f"leave that line out, activate the environment in {workspace}, and submit there"
    what = "the right versions of its packages" if code == "wrong_version" else "what is missing"
    return f"install {what} in {workspace}; hostctl job rerun --code {job.id} then takes that over"


def _output_hint(job: JobRow) -> str:
    """Name the output of an sbatch job. It is not quoted, because everybody sees a job's reason."""
    slurm = job.program.slurm
    if slurm is None or slurm.user is None or not slurm.wishes.is_batch:
        return ""
    pattern = slurm.wishes.stderr or slurm.wishes.stdout
    if job.terms.array or "%N" in pattern:
        return f"its errors are in the file that scontrol show job {job.number} names as StdErr"
    variables = {
        "SLURM_JOB_ID": str(job.number),
        "SLURM_JOB_NAME": slurm.wishes.name,
        "SLURM_JOB_USER": job.owner,
    }
    return f"its errors are in {file_name(pattern, variables)}"


def _groups(tasks: Mapping[int, TaskStatus]) -> list[tuple[str, list[int]]]:
    """Return the first reason and the indexes of each group of failed tasks, the largest first.

    Reasons that differ only in their figures, or in the name of a file, have the same cause.
    """
    groups: dict[tuple[int | None, str], tuple[str, list[int]]] = {}
    for index in sorted(index for index, task in tasks.items() if task.state == "failed"):
        task = tasks[index]
        text = re.sub(r"""(?<=/)[^/\s'":]+(?=['":]|$)""", "", task.reason)
        text = re.sub(r"(?<=No such file or directory: ')[^/']+'", "", text)
        key = task.exit_status, re.sub(r"\d[\d.]*(?: [KMG]iB)?", "0", text)
        groups.setdefault(key, (task.reason, []))[1].append(index)
    return sorted(groups.values(), key=lambda group: -len(group[1]))


def causes_of(job: JobRow, tasks: Mapping[int, TaskStatus]) -> list[FailureCause]:
    """Return the most frequent causes for which these tasks of an array have failed."""
    causes = []
    for reason, indexes in _groups(tasks)[:CAUSES_SHOWN]:
        first = cause_of(reason, job)
        causes.append(
            FailureCause(
                code=first.code,
                reason=reason,
                hint=first.hint,
                count=len(indexes),
                tasks=index_text(indexes),
            )
        )
    return causes


def summary_of(tasks: Mapping[int, TaskStatus]) -> str:
    """Say how the failed tasks of an array have ended: ``3 tasks (0-2) ended with …; task 7 …``."""
    groups, parts = _groups(tasks), []
    for reason, indexes in groups[:CAUSES_IN_SUMMARY]:
        named = index_text(indexes)
        if len(named) > INDEX_CHARS_MAX:
            named = named[:INDEX_CHARS_MAX].rpartition(",")[0] + ",…"
        who = f"{len(indexes):,} tasks ({named})" if indexes[1:] else f"task {named}"
        parts.append(f"{who} {reason}")
    if rest := sum(len(indexes) for _, indexes in groups[CAUSES_IN_SUMMARY:]):
        parts.append(f"{rest:,} more failed otherwise")
    return "; ".join(parts)
