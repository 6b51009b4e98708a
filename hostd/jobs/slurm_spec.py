"""The container of a job that was asked for in Slurm's terms, and the orders for its supervisor.

/run/hostd/job/job.json     all that the supervisor (hostd/slurm) must know; its user's alone
/run/hostd/orders           a pipe, by which this host has it signal steps or the script
"""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import json
import math
import os
import shlex
import shutil
import stat
from collections import Counter
from collections.abc import Collection, Mapping
from pathlib import Path

from hostd.agent.functions.function_spec import OUTPUT_TARGET
from hostd.config import Config
from hostd.errors import ContainerStartError
from hostd.ids import HostId
from hostd.jobs.host_system import bind_view, login_devices, view_of
from hostd.jobs.options import parse_array
from hostd.model.gangs import rank_name
from hostd.model.jobs import JobOutcome
from hostd.model.slurm import (
    DEFAULT_PARTITION,
    SOCKET,
    SignalTarget,
    SlurmJob,
    UnixUser,
    task_number,
)
from hostd.peer.joining import parse_address
from hostd.runtime import syscalls
from hostd.runtime.accounts import name_of_uid
from hostd.runtime.host_access import rdma_devices_of_logins
from hostd.runtime.oci import rootfs
from hostd.runtime.oci.bundle import DEFAULT_PATH
from hostd.runtime.spec import LIB_TARGET, BindMount, ContainerSpec
from hostd.slurm import IN_JOB, JOB_DIRECTORY, JOB_VARIABLES, layout, notation, stubs
from hostd.store.hosts import HostRow
from hostd.store.work.job_records import JobAttemptRow, JobRow

ORDERS = f"{IN_JOB}/orders"
LOOPBACK = "127.0.0.1"
PROFILE = "/etc/profile"
_START = (
    f"import sys; sys.path.insert(0, {LIB_TARGET!r});"
    " from hostd.slurm.supervisor import main; sys.exit(main())"
)
CAUSES: Mapping[JobOutcome, str] = {
    "timed_out": " DUE TO TIME LIMIT",
    "preempted": " DUE TO PREEMPTION",
    "requeued": " DUE TO JOB REQUEUE",
    "interrupted": " DUE TO NODE FAILURE",
}
"""What Slurm's line on a stopped job ends with."""
Node = tuple[str, str]
"""Name and address."""


def nodes_of(hosts: Collection[HostRow]) -> dict[HostId, Node]:
    """What the commands call each host: its id, if another has its name."""
    counts = Counter(each.name for each in hosts)
    return {
        each.id: (
            each.name if counts[each.name] == 1 else each.id,
            parse_address(each.address)[0] if len(hosts) > 1 else LOOPBACK,
        )
        for each in hosts
    }


def key_of(slurm: SlurmJob, attempt: JobAttemptRow) -> str:
    """Of one attempt; the same for its ranks."""
    return hashlib.sha256(f"{slurm.key} {attempt.position} {attempt.number}".encode()).hexdigest()


def supervised(
    spec: ContainerSpec,
    job: JobRow,
    attempt: JobAttemptRow,
    *,
    config: Config,
    hosts: Collection[HostRow],
    has_owners: bool,
) -> ContainerSpec:
    """An ordinary job's container, changed to run the supervisor; writes its files. Blocking.

    Args:
        hosts: of the cluster; for a job that runs as its Unix user.

    Raises:
        ContainerStartError: this host lacks its directory, or knows its uid as somebody else.
    """
    slurm, gang, command = job.program.slurm, attempt.gang, spec.args
    assert slurm is not None, job.id
    with rootfs.opened(spec.rootfs) as root_fd:
        if slurm.user is None:
            names = [rank_name(rank) for rank in range(len(gang.members))] if gang else []
            nodes = [(name, name) for name in names] or [(spec.node_name, LOOPBACK)]
            spec = dataclasses.replace(spec, args=["python3", "-IS", "-c", _START])
        else:
            known = nodes_of(hosts)
            ids = [each.host_id for each in gang.members] if gang else [attempt.host_id]
            nodes = [known.get(each, (each, LOOPBACK)) for each in ids]
            _check_user(slurm.user, job.owner)
            spec = _as_user(spec, job, slurm.user, root_fd, config, job.owner if has_owners else "")
            spec = _with_names(spec, root_fd, nodes, nodes[attempt.rank][0])
        spec = _with_profile(spec, root_fd)
        address = nodes[attempt.rank][1]
        record = {
            **_description(job, slurm, attempt, nodes),
            "command": command,
            "nodes": nodes if gang else [(nodes[0][0], LOOPBACK)],
            "listen": address if address == LOOPBACK else "::" if ":" in address else "0.0.0.0",  # noqa: S104
        }
        _write(root_fd, record, rootfs.resolve_user(root_fd, spec.user).uid)
    return spec


def _check_user(user: UnixUser, name: str) -> None:
    if (here := name_of_uid(user.uid)) not in (None, name):
        raise ContainerStartError(
            f"uid {user.uid} is {here} on its host, and {name} where it was submitted",
            hint="a user needs the same uid on all hosts",
        )


def _as_user(
    spec: ContainerSpec, job: JobRow, user: UnixUser, root_fd: int, config: Config, owner: str
) -> ContainerSpec:
    """Without a container's credential: by that, any Unix user could start work as root."""
    view = view_of(config, owner)
    if view.access(job.program.directory) == "hidden":
        raise ContainerStartError(
            f"its host does not have {job.program.directory} in runtime.host_directories"
        )
    # As in Slurm, a requeued job gets an empty $SLURM_TMPDIR. The earlier attempt keeps its files.
    shutil.rmtree("tmp", ignore_errors=True, dir_fd=root_fd)
    mounts = bind_view(view, spec.rootfs, root_fd)
    door = os.path.dirname(SOCKET)
    mounts.append(BindMount(source=config.run_dir / door, target=f"{IN_JOB}/{door}"))
    for path in ("/tmp", "/var/tmp"):
        rootfs.make_directory(root_fd, path, 0o1777)
    rootfs.make_directory(root_fd, "/run/user")  # XDG_RUNTIME_DIR, which Podman and enroot need.
    rootfs.make_directory(root_fd, f"/run/user/{user.uid}", 0o700, owner=user.uid)
    rootfs.make_directory(root_fd, os.path.dirname(OUTPUT_TARGET))
    rootfs.make_directory(root_fd, OUTPUT_TARGET, owner=user.uid)
    return dataclasses.replace(
        spec,
        args=[stubs.interpreter(), "-IS", "-c", _START],
        env={name: value for name, value in spec.env.items() if name in JOB_VARIABLES},
        cwd=OUTPUT_TARGET,  # The supervisor goes to the job's own, as the user: NFS may bar root.
        user=f"{user.uid}:{user.gid}",
        groups=user.groups,
        mounts=[*mounts, *(each for each in spec.mounts if each.target == LIB_TARGET)],
        network="host",
        devices=[*spec.devices, *rdma_devices_of_logins(config.runtime), *login_devices(user)],
        profile="login",
        follows=True,
        has_host_system=True,
    )


def _with_names(spec: ContainerSpec, root_fd: int, nodes: list[Node], own: str) -> ContainerSpec:
    """Name the nodes in ``/etc/hosts``, where Debian gives a host's own name a loopback address."""
    lines = "".join(f"{address} {name}\n" for name, address in nodes)
    with contextlib.suppress(OSError):
        known = Path("/etc/hosts").read_text(errors="replace")
        if nodes[0][1] == LOOPBACK:
            text = known + "\n" + lines
        else:  # getaddrinfo prefers the loopback, wherever its line stands.
            text = lines + without_names(known, {name for name, _ in nodes})
        rootfs.place(root_fd, f"{IN_JOB}/hosts", text.encode())
        hosts = BindMount(source=spec.rootfs / f"{IN_JOB}/hosts"[1:], target="/etc/hosts")
        spec = dataclasses.replace(spec, mounts=[*spec.mounts, hosts])
    return dataclasses.replace(spec, hostname=own[:64])


def _with_profile(spec: ContainerSpec, root_fd: int) -> ContainerSpec:
    """Let login shells find the commands: ``/etc/profile`` replaces their PATH."""
    if spec.has_host_system:
        known, path = "", f"$PATH:{JOB_DIRECTORY}/bin"
        with contextlib.suppress(OSError):
            known = Path(PROFILE).read_bytes().decode(errors="surrogateescape")
    else:  # The image's own programs would be lost too.
        known = rootfs.read_text(root_fd, PROFILE)
        path = f"{JOB_DIRECTORY}/bin:{shlex.quote(spec.env.get('PATH', DEFAULT_PATH))}:$PATH"
    if not known:
        return spec
    text = f"{known}\nPATH={path}\n".encode(errors="surrogateescape")
    rootfs.place(root_fd, f"{IN_JOB}/profile", text)
    profile = BindMount(source=spec.rootfs / f"{IN_JOB}/profile"[1:], target=PROFILE)
    return dataclasses.replace(spec, mounts=[*spec.mounts, profile])


def without_names(hosts: str, names: Collection[str]) -> str:
    """Return the text of a hosts file without these names, and without its comments."""
    entries = (line.partition("#")[0].split() for line in hosts.splitlines())
    kept = ([word for word in entry if word not in names] for entry in entries)
    return "".join(" ".join(entry) + "\n" for entry in kept if len(entry) > 1)


def _description(
    job: JobRow, slurm: SlurmJob, attempt: JobAttemptRow, nodes: list[Node]
) -> dict[str, object]:
    wishes = slurm.wishes
    return {
        "launch": wishes.launch,
        "directory": job.program.directory,
        "files": [wishes.stdin, wishes.stdout, wishes.stderr],
        "copies_output": slurm.user is None,
        "is_batch": wishes.is_batch,
        "time_s": int(job.terms.time_s),
        "is_restart": attempt.number > 1,
        "variables": _variables(job, slurm, attempt, [name for name, _ in nodes]),
        "key": key_of(slurm, attempt),
        "rank": attempt.rank,
        "cpus": math.ceil(job.terms.cores),
        "gpus": len(attempt.gpus),
        "tasks": wishes.tasks,
        "cpus_per_task": wishes.cpus_per_task,
        "gpus_per_task": wishes.gpus_per_task,
    }


def _variables(
    job: JobRow, slurm: SlurmJob, attempt: JobAttemptRow, names: list[str]
) -> dict[str, str]:
    wishes, indexes = slurm.wishes, parse_array(job.terms.array).indexes
    cpus, count = math.ceil(job.terms.cores), len(names)
    tasks = layout.spread(wishes.tasks or count, count)
    found: dict[str, object] = {
        **dict.fromkeys(("JOB_ID", "JOBID"), task_number(job.number, indexes, attempt.position)),
        **dict.fromkeys(("JOB_NODELIST", "NODELIST"), notation.hosts_text(names)),
        **dict.fromkeys(("JOB_NUM_NODES", "NNODES"), count),
        **dict.fromkeys(("NTASKS", "NPROCS") if wishes.tasks else (), wishes.tasks),
        "JOB_NAME": wishes.name or job.name,
        "JOB_USER": job.owner,
        "CLUSTER_NAME": "hostd",
        "JOB_PARTITION": wishes.partition or DEFAULT_PARTITION,
        "JOB_QOS": wishes.qos or job.terms.work_class,
        **({"JOB_ACCOUNT": wishes.account} if wishes.account else {}),
        **({"JOB_UID": slurm.user.uid, "JOB_GID": slurm.user.gid} if slurm.user else {}),
        **({"RESTART_COUNT": attempt.number - 1} if attempt.number > 1 else {}),
        "TMPDIR": "/tmp",  # Each node of a job has its own.
        "CPUS_ON_NODE": cpus,
        "JOB_CPUS_PER_NODE": notation.counts_text([cpus] * count),
        "TASKS_PER_NODE": notation.counts_text(tasks),
    }
    if job.terms.array:
        found |= {"ARRAY_JOB_ID": job.number, "ARRAY_TASK_ID": attempt.position}
        found |= {"ARRAY_TASK_MIN": indexes[0], "ARRAY_TASK_MAX": indexes[-1]}
        found["ARRAY_TASK_COUNT"] = len(indexes)
        found["ARRAY_TASK_STEP"] = indexes.step if isinstance(indexes, range) else 1
    variables = {f"SLURM_{name}": str(value) for name, value in found.items()}
    if gpus := ",".join(map(str, range(len(attempt.gpus)))):
        variables |= dict.fromkeys(("CUDA_VISIBLE_DEVICES", "SLURM_JOB_GPUS"), gpus)
        variables["SLURM_GPUS_ON_NODE"] = str(len(attempt.gpus))
    return {**variables, "SLURMD_NODENAME": names[attempt.rank]}


def _write(root_fd: int, record: Mapping[str, object], uid: int) -> None:
    rootfs.make_directory(root_fd, IN_JOB)
    rootfs.make_directory(root_fd, JOB_DIRECTORY, 0o700, owner=uid)
    rootfs.place(root_fd, f"{JOB_DIRECTORY}/job.json", json.dumps(record).encode(), owner=uid)
    parent, name = syscalls.open_in_root(root_fd, IN_JOB, os.O_PATH), os.path.basename(ORDERS)
    try:
        os.mkfifo(name, 0o600, dir_fd=parent)
        os.chown(name, uid, -1, dir_fd=parent, follow_symlinks=False)
    finally:
        os.close(parent)


def order(root: Path, number: int, to: SignalTarget, cause: str | None = None) -> bool:
    """Have the supervisor send a signal, unless that is 0; False: it does not listen yet.

    Args:
        cause: the job is being stopped, and its output shall say so.
    """
    line = json.dumps({"signal": number, "to": to, "cause": cause}).encode() + b"\n"
    with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
        found = syscalls.open_in_root(stack.enter_context(rootfs.opened(root)), ORDERS, os.O_PATH)
        stack.callback(os.close, found)
        if stat.S_ISFIFO(os.fstat(found).st_mode):  # The root of an image may have replaced it.
            pipe = os.open(f"/proc/self/fd/{found}", os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
            stack.callback(os.close, pipe)
            return os.write(pipe, line) > 0
    return False
