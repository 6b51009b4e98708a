"""Warnings about a launcher of distributed training that would not use all that its job has."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from hostd.sdk.submission.job_script import Script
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

_NEEDED = {
    ACCELERATE: (
        "--num_machines $HOSTD_NODES --machine_rank $NODE_RANK --main_process_ip $MASTER_ADDR"
        " --main_process_port $MASTER_PORT --num_processes {processes}"
    ),
    DEEPSPEED: (
        "--hostfile $HOSTD_HOSTFILE --no_ssh --node_rank $NODE_RANK --master_addr $MASTER_ADDR"
        " --master_port $MASTER_PORT"
    ),
    FABRIC: (
        "--num-nodes $HOSTD_NODES --node-rank $NODE_RANK --main-address $MASTER_ADDR"
        " --main-port $MASTER_PORT --devices {each}"
    ),
}
_PORT_OPTIONS = ("master_port", "main_process_port", "main_port", "rdzv_endpoint")
_RANDOM = r"(?:\bRANDOM\b|\bshuf\b|\$\$|\.bind\(|\brandint\()"


def launcher_doubts(
    command: Sequence[str], script: Script | None, *, nodes: int, gpus: int, env: Sequence[str]
) -> Iterator[str]:
    """Yield the warnings. ``nodes`` is 0 without ``--nodes``, and ``env`` has names."""
    calls = list(filter(None, [call_in_words(command)]))
    for at, word in enumerate(command[1:]):
        if re.fullmatch(r"-[a-z]*c", command[at]):
            calls += calls_in_shell(word)
    is_python = script is not None and script.path.endswith(".py")
    in_script = list(calls_in_shell(script.text)) if script and not (is_python or calls) else []
    has_count = "PET_NPROC_PER_NODE" in " ".join([*env, *command, script.text if script else ""])
    shell_text = script.text if script and in_script else "\n".join(command)
    for call in (*calls, *in_script):
        if nodes > 1 and (option := keeps_ranks_apart(call, nodes)):
            yield (
                f"with {option}, {call.launcher} does not join the {nodes} ranks into one training;"
                " leave that option out"
            )
        elif nodes > 1 and (doubt := _no_meeting(call, shell_text, nodes)):
            yield doubt
        elif nodes > 1 and script and call in in_script and _is_beyond_reach(call, script.text):
            options = _NEEDED[call.launcher].format(processes=nodes * (gpus or 1), each=gpus or 1)
            yield (
                f"hostd cannot add options to {call.launcher} inside {script.path}, so each rank"
                f" would train alone; give it {options}"
            )
        elif call.is_clear and not has_count:
            yield from _idle_gpus(call, nodes, gpus)
    if nodes > 1 and script and is_python:
        yield from _lightning(command, script, nodes)


def _no_meeting(call: Call, shell_text: str, nodes: int) -> str:
    """Return the warning for a launcher that looks for the others in another place in each rank."""
    endpoint = call.options.get("rdzv_endpoint", "")
    if re.fullmatch(r"(?:localhost|127\.0\.0\.1)(?::.*)?", endpoint):
        return (
            f"with --rdzv_endpoint {endpoint}, each of the {nodes} ranks meets only itself; leave"
            " out the options --rdzv_* and --nnodes"
        )
    for option in _PORT_OPTIONS:
        value = call.options.get(option, "")
        # A default, as in PORT=${MASTER_PORT:-$RANDOM}, does not apply: hostd sets that variable.
        is_set_at_random = any(
            re.search(rf"(?m)^[^#\n]*\b{name}=(?!\"?\$\{{MASTER_PORT).*{_RANDOM}", shell_text)
            for name in re.findall(r"\$\{?(\w+)", value)
        )
        if is_set_at_random or (re.search(_RANDOM, value) and "MASTER_PORT" not in value):
            return (
                f"each of the {nodes} ranks picks its own random --{option}, so {call.launcher}"
                " would wait for the others in vain; use the $MASTER_PORT that hostd sets"
            )
    return ""


def _is_beyond_reach(call: Call, text: str) -> bool:
    """Return whether a launcher in a script learns of the gang by no variable, file or option."""
    if call.launcher == TORCHRUN or call.options.keys() & {"machine_rank", "node_rank", "launcher"}:
        return False
    if not call.is_clear and re.search(r"--(?:machine|node)[-_]rank", text):
        return False
    has_own_settings = bool(call.options.keys() & {"config_file", "cpu", "use_deepspeed"})
    moves_settings = bool(re.search(r"\b(?:HF_HOME|XDG_CACHE_HOME|HOME)=", text))
    return call.launcher != ACCELERATE or has_own_settings or moves_settings or not call.is_clear


def _idle_gpus(call: Call, nodes: int, gpus: int) -> Iterator[str]:
    if call.launcher == TORCHRUN and not nodes and gpus > 1:
        if not any(name.startswith("nproc") for name in call.options):
            yield (
                f"torchrun starts one process, so {gpus - 1} of the job's {gpus} GPUs may stay"
                " idle; give torchrun --nproc-per-node gpu, or submit the job with --nodes 1"
            )
    elif call.launcher == ACCELERATE and nodes > 1:
        processes = call.number("num_processes")
        if processes is not None and processes < nodes * gpus:
            yield (
                f"--num_processes counts the processes of all ranks, so {processes} leaves some of"
                f" the job's {nodes * gpus} GPUs idle; leave that option out"
            )


def _lightning(command: Sequence[str], script: Script, nodes: int) -> Iterator[str]:
    """Lightning's Trainer reads the number of ranks from a variable, unless the code gives one."""
    if "lightning" not in script.text or re.search("num.nodes", " ".join(command)):
        return
    given = re.search(r"\bnum_nodes\s*=\s*(\w*)", script.text)
    if given and given[1].isdecimal() and int(given[1]) != nodes:
        advice = f"{script.path} has num_nodes={given[1]}; write num_nodes={nodes}"
    elif not given and re.search(r"\bFabric\(", script.text):
        advice = f"give Fabric num_nodes={nodes}, or start it with fabric run"
    elif not given and "LightningCLI(" in script.text:
        advice = f"add --trainer.num_nodes {nodes}, unless its configuration has that"
    else:
        return
    yield f"Lightning may not join the {nodes} ranks into one training: {advice}"
