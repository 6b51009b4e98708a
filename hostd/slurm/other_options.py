"""The options of sbatch, srun and salloc that hostd does not carry out, each with the reason.

One that only tunes placement or waiting is ignored with a warning. One without which the job would
compute something else is refused. The texts are rows for ``arguments.Table``.
"""

from __future__ import annotations

from hostd.slurm.arguments import IGNORED, REFUSED


def _rows(verdict: str, specs_by_reason: dict[str, str]) -> str:
    return "".join(
        f"{spec} | {verdict}{reason}\n"
        for reason, specs in specs_by_reason.items()
        for spec in specs.split("; ")
    )


_UNBOUND = "a job has a weight on all cores of its host, and is bound to none"
OF_ALL = _rows(
    IGNORED,
    {
        _UNBOUND: "hint - TYPE; cpu-bind - TYPE; cpu_bind - TYPE; mem-bind - TYPE; mem_bind - TYPE;"
        " core-spec S N; thread-spec - N; cores-per-socket - N; sockets-per-node - N;"
        " threads-per-core - N; extra-node-info B S:C:T; ntasks-per-core - N;"
        " ntasks-per-socket - N; tres-bind - TYPE; gres-flags - FLAGS",
        "hostd chooses among all hosts that fit": "contiguous -; spread-job -; switches - N;"
        " use-min-nodes -; prefer - FEATURES; batch - FEATURES; cluster-constraint - FEATURES;"
        " network - TYPE; segment - N; oversubscribe s; mcs-label - LABEL;"
        " consolidate-segments -; spread-segments -; share -",
        "the job waits for its turn in hostd's queue": "reservation - NAMES; priority - N;"
        " deadline - TIME; time-min - TIME; licenses L NAMES; resources - NAMES",
        "a job keeps the memory that it has asked for": "mem-update - MARGIN@DELAY",
        "it tunes a part of Slurm that hostd does not have": "stepmgr -; resv-ports - [N]",
        "hostd leaves the hosts as they are": "cpu-freq - RATE; gpu-freq - RATE; power - FLAGS;"
        " reboot -; delay-boot - MINUTES",
        "$SLURM_TMPDIR has the free space of its host's disk": "tmp - SIZE",
        "hostd measures all jobs alike": "acctg-freq - RATES; profile - TYPES; extra - TEXT",
        "a job ends when it loses a node or exceeds its memory": "no-kill k [off];"
        " oom-kill-step - [0|1]",
        "a job has its host's limits, which ulimit in its script can change": "propagate - [NAMES]",
        "no display is forwarded": "x11 - [NODES]",
    },
) + _rows(
    REFUSED,
    {
        "there are no burst buffers; copy the data to $SLURM_TMPDIR": "bb - SPEC; bbf - FILE",
        "a job runs as the user who submits it": "uid - USER; gid - GROUP",
        "start the bundle in the script, with apptainer or crun": "container - BUNDLE;"
        " container-id - NAME; runtime - NAME",
        "there is no Shifter; --container-image runs the job in an image": "image - NAME",
    },
)
OF_SRUN = _rows(
    IGNORED,
    {
        _UNBOUND: "accel-bind - FLAGS",
        "each node reads the program from its own path": "bcast - [PATH]; bcast-exclude - PATHS;"
        " compress - [TYPE]; send-libs - [yes|no]",
        "it tunes a part of Slurm that hostd does not have": "msg-timeout - SECONDS; threads T N;"
        " slurmd-debug - LEVEL; treewidth - N",
    },
) + _rows(
    REFUSED,
    {
        "all nodes of a job are alike": "het-group - GROUPS",
        "end the line with &, and let the script wait": "async -; parsable -",
        "let the task's command wait for what it has started": "wait-for-children -",
        "let the task's command ignore them, as with trap": "ignore-signals - SIGNALS",
        "all work passes through the queue": "no-allocate Z",
    },
)
OF_SALLOC = _rows(
    IGNORED,
    {"salloc rings no bell, and leaves its command running": "bell -; kill-command K [SIGNAL]"},
)
