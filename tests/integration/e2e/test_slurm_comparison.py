"""The same lines on Debian's Slurm and on hostd: output and exit status must be the same.

Only what cannot be equal is replaced first: ids, times, the directory, the host's size.
"""

import os
import re
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.real_slurm import real_slurm
from tests.slurm_site import SYSTEM_PATH, one_host

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.skipif(
        shutil.which("apt-get") is None, reason="Slurm comes from Debian's packages"
    ),
]

SCRIPT = """#!/bin/bash
#SBATCH --job-name='my long name'  # a comment
#SBATCH -t 5 --mem=100 -n 2 -c 1
#SBATCH --comment=hello -o %x.%j.out
##SBATCH --hold
echo "arguments: $*"
#SBATCH --hold
WANTED='^SLURM_(JOB_?ID|JOB_(NAME|USER|UID|GID|NODELIST|NUM_NODES|PARTITION|QOS|ACCOUNT|CPUS_PER_NODE)'
WANTED+='|N(ODELIST|NODES|TASKS|PROCS|ODEID)|CPUS_(ON_NODE|PER_TASK)|MEM_PER_NODE|SUBMIT_DIR|GTIDS'
WANTED+='|TASKS_PER_NODE|PROCID|LOCALID|CLUSTER_NAME|STEP_?ID|STEP_N.*|STEP_TASKS.*)=|^SLURMD_|^ENVIR'
env | grep -E "$WANTED" | sort
srun -l env | grep -E "${WANTED//^/: }" | sort
srun sh -c 'exit 3'; echo $?
srun -n5 true; echo $?
{ srun -n1 nosuch; echo $?; } 2>&1 | sort
srun -o task-%t.%s printenv SLURM_PROCID; tail task-*
exit 4
"""
ARRAY = "env | grep ^SLURM_ARRAY | sort; exec sleep 600"
JOB_FIELDS = (
    "JobId|JobName|UserId|Nice|Account|QOS|JobState|Reason|Dependency|Requeue|Restarts|BatchFlag"
    "|ExitCode|TimeLimit|Partition|NodeList|BatchHost|NumNodes|NumCPUs|NumTasks|CPUs/Task"
    "|MinMemoryNode|Features|Command|WorkDir|Comment|StdErr|StdIn|StdOut|ArrayJobId|ArrayTaskId"
)
ACCOUNTED = (
    "JobID,JobName%20,User,UID,Account,Partition,QOS,State%-16,ExitCode,NodeList,NNodes,NCPUS,NTasks"
    ",ReqMem,Timelimit,TimelimitRaw,Elapsed,Submit,Start,End,Comment,Cluster"
)
PRELUDE = r"""
waits() { for _ in $(seq 600); do eval "$1" >/dev/null 2>&1 && return; sleep 0.2; done; echo never; }
fields() { grep -oE "\b($1)=[^ ]*" | sort; }
no_steps() { grep -vE '^[0-9_]+\.[0-9]'; }
first() { "$@" 2>&1 | grep -v ': hint: '; return ${PIPESTATUS[0]}; }
"""
LINES = [
    "sinfo",
    "sinfo -l",
    "sinfo -N",
    "sinfo -s",
    "sinfo -R",
    "sinfo -o '%P %R %a %l %D %t %T %N %n %c %G %f %C %F %A %E'",
    "sinfo -h -O partition,nodelist:10,statelong:.8",
    "scontrol show partition | fields 'PartitionName|Default|MaxTime|MaxNodes|Nodes|State|Total.....?'",
    "scontrol show node | fields 'NodeName|CPUAlloc|CPUTot|Gres|State|Partitions|AllocMem'",
    "scontrol show config | grep -E '^(MinJobAge|MaxArraySize|ClusterName|KillWait) '",
    "scontrol show hostnames 'a[01-03,7],b'; scontrol show hostlist a1,a2,a4,b",
    "sacctmgr -n -s list user root format=account%20; sshare -U --format Account%20 --noheader",
    "sbatch --wait job.sh one 'two words'",
    "cat my*.out",
    f"scontrol show job 1 | fields '{JOB_FIELDS}'",
    "waits 'sacct -j 1.batch | grep batch.*FAILED'; sacct -j 1 | no_steps",
    f"sacct -j 1 -o '{ACCOUNTED}' | no_steps",
    f"sacct -j 1 -XP -o '{ACCOUNTED}'; sacct -j 1 -Xnpb",
    "sbatch --hold --wrap true",
    "sbatch --parsable --dependency afterok:2 -J second --time 1-2:3 --mem 2G --wrap true",
    f"sbatch --array 0-5%1 --wrap '{ARRAY}'",
    "waits 'grep STEP slurm-4_0.out && squeue | grep TaskLimit && squeue | grep Depend'; cat slurm-4_0.out",
    "squeue",
    "squeue -l -S i",
    "squeue -r -S i -o '%i %F %K %j %u %a %q %P %T %t %l %D %C %m %N %R %r %Z %o %k %E %U %B %y'",
    "squeue -j 3 -O jobid,name:10,state:.12,username,timelimit,reason",
    "squeue -h --states=all --name 'my long name' '--format=%i|%T|%R'",
    f"scontrol show job 4_0 | fields '{JOB_FIELDS}' | grep -v ^JobId",
    "sinfo -h -o '%t %C'",
    "scancel 4_[4-5] 999 1; squeue -hj 4 -t PD -o %i",
    "scancel -t PENDING -n wrap; waits '! squeue | grep 4_.[1-3]'; scancel 3 4; waits '! squeue -h | grep .'",
    "tail -1 slurm-4_0.out",
    "waits 'sacct -j 4_0.batch | grep batch.*CANCELLED'; sacct -j 4_0",
    "sacct -nPj 4_0 -o JobID,State,ExitCode,NodeList",
    "srun -Q -l -n2 sh -c 'echo $SLURM_PROCID of $SLURM_NTASKS' | sort",
    "echo hello | srun -Q cat; srun -Q sh -c 'exit 7' 2>&1; echo $?",
    "salloc -Q -n2 srun printenv SLURM_NTASKS",
    "squeue -j 999",
    "scontrol show job 999",
    "scontrol requeue 999",
    "scancel",
    "scancel x",
    "scancel -s USR1 1",
    "first sacct -o foo",
    "first sbatch -t soon --wrap true",
    "echo true | sbatch",
    "sbatch nofile",
]


def transcript(prefix, directory, path):
    """What each line prints, and its exit status."""
    (directory / "job.sh").write_text(SCRIPT)
    found = []
    for line in LINES:
        done = subprocess.run(
            [*prefix, "bash", "-c", f"{PRELUDE}\ncd {directory}\n{line}"],
            env={"PATH": path, "HOME": "/root"}, text=True, timeout=300,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )  # fmt: skip
        text = done.stdout.replace(str(directory), "DIR")
        text = re.sub(r"slurmstepd-\S+:", "slurmstepd:", text)
        text = re.sub(r"\w{3} \w{3} [ \d]\d [\d:]{8} \d{4}|\d{4}-\d\d-\d\dT[\d:]{8}", "WHEN", text)
        text = re.sub(r"(?<=  R |ING ) +\d:\d\d|\b00:0[0-4]:\d\d", "TIME", text)
        text = re.sub(r"JOB \d+ ON", "JOB ON", text)  # Slurm numbers a task when it starts.
        found.append(f"$ {line}\n{text}[{done.returncode}]")
    return found


def test_the_commands_print_what_slurms_print():
    with one_host() as site:
        assert site.run("sacct -anS 1970-01-02", uid=0) == "", "the ids must begin with 1"
        site.put_in_group("root", "root")
        node, cores = site.run("sinfo -ho '%N %c'").split()
        with (
            real_slurm(cores=int(cores), node=node, has_accounting=True) as real,
            ThreadPoolExecutor(1) as pool,
        ):
            path = os.environ["PATH"]
            theirs = pool.submit(transcript, real.enter, site.directory(), path)
            ours = transcript([], site.directory(), f"{site.bin}:{SYSTEM_PATH}")
            different = [
                pair for pair in zip(theirs.result(), ours, strict=True) if len({*pair}) > 1
            ]
    assert not different, "\n\n".join(f"Slurm:\n{a}\nhostd:\n{b}" for a, b in different)
    assert not [each for each in ours if "\nnever" in each]
