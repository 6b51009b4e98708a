"""Makes accelerate, DeepSpeed and Lightning Fabric join all ranks of a gang.

Unlike torchrun, they read no variables for that. So a launcher in the job's command gets the
options that the user has not given. For one inside a script, accelerate has a default file of
settings, and DeepSpeed gets a hostfile that the script must name.
"""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from hostd.errors import ContainerStartError
from hostd.jobs.resuming import line_position
from hostd.model.gangs import rank_name
from hostd.runtime.oci import rootfs
from hostd.runtime.spec import ContainerSpec
from hostd.shared.launchers import (
    ACCELERATE,
    DEEPSPEED,
    FABRIC,
    TORCHRUN,
    Call,
    call_in_words,
    calls_in_shell,
    keeps_ranks_apart,
)

HOSTFILE: Final = "/etc/hostd-hostfile"
_ACCELERATE_MODES: Final = {
    *("cpu", "multi_gpu", "tpu", "use_deepspeed", "use_fsdp", "use_megatron_lm")
}
_WITHOUT_TORCHRUN: Final = ("NO", "MULTI_CPU", "")
"""With these types of training, or an unknown one, accelerate may start one plain process."""


@dataclass(frozen=True, slots=True)
class Place:
    """One rank's place in its gang."""

    rank: int
    nodes: int
    processes: int
    """So many run in each rank: one for each GPU, or a single one."""
    address: str
    port: str


@dataclass(slots=True)
class Steering:
    """What hostd chooses for the launchers of one rank."""

    command: list[str]
    env: dict[str, str] = field(default_factory=dict)
    files: dict[str, str] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    """These are lines for the log."""
    has_accelerate_script: bool = False


def steer_container(spec: ContainerSpec, rank: int, gpus: int) -> tuple[ContainerSpec, Steering]:
    """Return a rank's container with its launchers' options, and write their files. Blocks."""
    env = spec.env
    place = Place(rank, int(env["HOSTD_NODES"]), gpus or 1, env["MASTER_ADDR"], env["MASTER_PORT"])
    with rootfs.opened(spec.rootfs) as root_fd:
        user = rootfs.resolve_user(root_fd, spec.user)

        def read(path: str) -> str:
            return rootfs.read_text(root_fd, posixpath.join(spec.cwd, path))

        cache = env.get("XDG_CACHE_HOME", "~/.cache")
        default = env.get("HF_HOME", f"{cache}/huggingface") + "/accelerate/default_config.yaml"
        default = re.sub("^~", lambda _: env.get("HOME", user.home).rstrip("/"), default)
        default = posixpath.normpath(posixpath.join(spec.cwd, default))
        is_in_mount = any(default.startswith(f"{each.target}/") for each in spec.mounts)
        steering = steer(list(spec.args), place, None if is_in_mount else default, read)
        if default.startswith(f"{spec.cwd}/") and not steering.has_accelerate_script:
            steering.files.pop(default, None)  # Its directories would be among the job's results.
        for path, text in steering.files.items():
            try:
                rootfs.place(root_fd, path, text.encode(), owner=user.uid)
            except (ContainerStartError, OSError) as error:
                steering.notes.append(f"warning: hostd could not write {path}: {error}")
    return replace(spec, args=tuple(steering.command), env={**steering.env, **env}), steering


def steer(
    command: list[str], place: Place, default: str | None, read: Callable[[str], str]
) -> Steering:
    """Choose the options, variables and files of a rank's launchers.

    Args:
        default: the path of accelerate's default file of settings, or None if it lies in a mount.
        read: returns the text of a file in the container, or nothing.
    """
    hosts = "".join(f"{rank_name(n)} slots={place.processes}\n" for n in range(place.nodes))
    steering = Steering(command, {"HOSTD_HOSTFILE": HOSTFILE}, {HOSTFILE: hosts})
    line_at = line_position(command)
    if line_at is None:
        calls = list(filter(None, [call_in_words(command)]))
    else:
        calls = list(calls_in_shell(command[line_at]))
    for call in reversed(calls):  # So the places of the earlier ones stay valid.
        if keeps_ranks_apart(call, place.nodes):
            continue
        at, words = call.options_at, _words(_options(call, place, default, read, steering))
        if line_at is None:
            command[at:at] = words
        elif words:
            line = command[line_at]
            command[line_at] = f"{line[:at]} {shlex.join(words)}{line[at:]}"
        if words:
            steering.notes.insert(0, f"hostd gives {call.launcher} the options {shlex.join(words)}")
        elif call.launcher == TORCHRUN and "nproc_per_node" not in call.options:
            steering.notes.insert(
                0,
                f"hostd's variables give torchrun the defaults --nnodes {place.nodes}"
                f" --node-rank {place.rank} --nproc-per-node {place.processes}",
            )
    if not any(each.launcher == ACCELERATE for each in calls):
        _set_accelerate_up(place, default, read, steering)
    return steering


def _set_accelerate_up(
    place: Place, default: str | None, read: Callable[[str], str], steering: Steering
) -> None:
    """Write the default settings, for an ``accelerate launch`` that the command does not show."""
    settings = {"distributed_type": "MULTI_GPU", **_accelerate_place(place)}
    if default is not None and not read(default):
        steering.files[default] = "".join(f"{name}: {value}\n" for name, value in settings.items())
    scripts = (read(e) for word in steering.command for e in word.split() if e.endswith(".sh"))
    calls = [e for text in scripts for e in calls_in_shell(text) if e.launcher == ACCELERATE]
    steering.has_accelerate_script = bool(calls)
    if all("machine_rank" in each.options for each in calls):
        return
    if default in steering.files:
        chosen = ", ".join(f"{name} {value}" for name, value in settings.items())
        steering.notes.append(f"hostd's default settings for accelerate launch are {chosen}")
    else:
        steering.notes.append(
            "warning: hostd cannot write the default settings of accelerate launch, because the job"
            " has its own or keeps them in a mount; in a script, give it --num_machines"
            " $HOSTD_NODES --machine_rank $NODE_RANK --main_process_ip $MASTER_ADDR"
            f" --main_process_port $MASTER_PORT --num_processes {settings['num_processes']}"
        )


def _options(
    call: Call, place: Place, default: str | None, read: Callable[[str], str], steering: Steering
) -> Mapping[str, object]:
    """Return the options that a launcher lacks. One without a value has None."""
    wanted: dict[str, object] = {}
    if call.launcher == ACCELERATE:
        path = call.options.get("config_file", "" if "cpu" in call.options else default)
        settings = read(path) if path else ""
        is_known = bool(settings) or (path is not None and "config_file" not in call.options)
        wanted = _accelerate_options(call, place, settings if is_known else None, steering)
    elif call.launcher == DEEPSPEED and not call.options.keys() & {"hostfile", "H", "launcher"}:
        wanted = {"hostfile": HOSTFILE, "no_ssh": None, "node_rank": place.rank}
        wanted |= {"master_addr": place.address, "master_port": place.port}
    elif call.launcher == FABRIC:
        wanted = {"num_nodes": place.nodes, "node_rank": place.rank, "devices": place.processes}
        wanted |= {"main_address": place.address, "main_port": place.port}
    if "world_info" in call.options:  # This is DeepSpeed's inner launcher, which has them all.
        return {}
    return {name: value for name, value in wanted.items() if name not in call.options}


def _accelerate_place(place: Place) -> dict[str, object]:
    return {
        "num_machines": place.nodes,
        "machine_rank": place.rank,
        "main_process_ip": place.address,
        "main_process_port": place.port,
        "num_processes": place.nodes * place.processes,
    }


def _accelerate_options(
    call: Call, place: Place, settings: str | None, steering: Steering
) -> dict[str, object]:
    """The user's file of settings describes the training, but only the gang knows its machines.

    ``settings`` is the text of that file. It is None if there may be one that cannot be read here.
    """

    def setting(name: str) -> str:
        found = re.search(
            rf"""(?m)(?:^|[{{,])\s*["']?{name}["']?\s*:\s*["']?(\w+)""", settings or ""
        )
        return found[1] if found else ""

    wanted, modes = _accelerate_place(place), _ACCELERATE_MODES & call.options.keys()
    kind = setting("distributed_type").upper() or ("" if settings is None else "NO")
    if setting("num_machines") == str(place.nodes) and setting("num_processes"):
        del wanted["num_processes"]
    if kind == "NO" and not modes and call.is_clear:
        wanted["multi_gpu"] = None  # This only chooses torchrun, and needs no GPU.
    elif "cpu" in modes or (not modes and kind in _WITHOUT_TORCHRUN):
        steering.env |= {"RANK": str(place.rank), "WORLD_SIZE": str(place.nodes), "LOCAL_RANK": "0"}
    may_use_deepspeed = "use_deepspeed" in modes or (not modes and kind in ("DEEPSPEED", ""))
    if may_use_deepspeed and not setting("deepspeed_multinode_launcher"):
        wanted["deepspeed_multinode_launcher"] = "standard"  # Its default needs ssh.
    return wanted


def _words(options: Mapping[str, object]) -> list[str]:
    return [
        f"--{name}" if value is None else f"--{name}={value}" for name, value in options.items()
    ]
