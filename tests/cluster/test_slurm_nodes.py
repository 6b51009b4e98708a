"""Slurm's commands on two hosts with GPUs, typed on the one that does not lead."""

import pytest

from tests.cluster.lab import Lab, wait_for
from tests.gpu_lab import give_gpus
from tests.slurm_site import ADA, STAFF, Site, shared_directory

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long, pytest.mark.timeout(900)]

MEET = """
import os, socket, sys, time
rank, place = int(os.environ["SLURM_PROCID"]), (sys.argv[1], 29_500)
if rank == 0:
    print(socket.create_server(place).accept()[0].recv(99).decode())
for _ in range(600 * rank):
    try:
        socket.create_connection(place).sendall(f"hello from {socket.gethostname()}".encode())
        break
    except OSError:
        time.sleep(0.1)
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    lab = Lab(2)
    with shared_directory() as shared:
        for host in lab.hosts:
            host.settings["runtime.host_directories"] = shared
        leader, other = lab.hosts
        (shared.parent / f"{shared.name}-local").mkdir()
        leader.settings["runtime.host_directories"] = f"{shared},{shared}-local"
        plain = other.prefix
        give_gpus(other, tmp_path_factory.mktemp("gpus"))
        other.prefix = [*plain, *other.prefix]
        try:
            with lab:
                other.prefix = plain  # The driver is there already.
                lab.join_all()
                made = Site(other, shared, prefix=plain)
                wait_for("both hosts", lambda: made.run("sinfo -ho '%D %t'") == "2 idle")
                nodes = made.run("sinfo -Nho '%o %N'").splitlines()
                made.nodes = [line.split()[1] for line in sorted(nodes)]
                yield made
        finally:
            (shared.parent / f"{shared.name}-local").rmdir()


def test_the_user_of_a_followers_socket_reaches_the_leaders_host(site):
    first = site.nodes[0]
    assert site.run(f"srun -w {first} sh -c 'hostname; id -G'") == f"{first}\n{ADA} {STAFF}"


def test_a_job_goes_where_its_directory_is(site):
    line = f"srun -D {site.shared}-local {{}} hostname"
    assert site.run(line.format("")) == site.nodes[0]
    assert "do not have the directory" in site.attempt(line.format(f"-w {site.nodes[1]}")).stderr


def test_a_script_runs_once_and_its_tasks_on_all_nodes(site):
    (site.home / "meet.py").write_text(MEET)
    script = """scontrol show hostnames > names
    srun sh -c 'echo $SLURM_PROCID $SLURM_NODEID $SLURM_LOCALID $(hostname) $(id -u)' | sort
    srun -n2 python3 meet.py $(head -1 names)
    srun -N1 -w $(tail -1 names) -n1 sh -c 'exit 5'"""
    job = site.submit("--nodes 2 --ntasks-per-node 2", script)
    site.reaches(job, "FAILED")
    first, second = names = (site.home / "names").read_text().split()
    assert sorted(names) == sorted(site.nodes)
    assert site.output(job).splitlines() == [
        *(f"{n} {n // 2} {n % 2} {names[n // 2]} {ADA}" for n in range(4)),
        f"hello from {second}",
        f"srun: error: {second}: task 0: Exited with exit code 5",
    ]
    assert site.run(f"sacct -XnPj {job} -o ExitCode,NNodes,NodeList") == f"5:0|2|{first},{second}"
    assert "each on its own" in site.attempt("sbatch -N3 --wrap true").stderr


def test_a_signal_and_a_requeue_reach_all_nodes(site):
    task = """trap 'echo saved $SLURM_PROCID; touch saved$SLURM_PROCID; exit 1' USR1
    echo up $SLURM_PROCID; while :; do sleep 0.1; done"""
    (site.home / "task.sh").write_text(task)
    script = """[ -z "$SLURM_RESTART_COUNT" ] || exec srun echo again
    srun bash task.sh; scontrol requeue $SLURM_JOB_ID; exit 255"""
    job = site.submit("-N2", script)
    for rank in (0, 1):
        site.prints(job, f"up {rank}")
    site.run(f"scancel -s USR1 {job}")
    site.reaches(job, "COMPLETED")
    lines = site.output(job).splitlines()
    assert (lines.count("again"), "saved 0" in lines, "saved 1" in lines) == (2, True, True)


def test_a_kill_for_memory_on_another_node_ends_the_job_so(site):
    script = """srun -N1 -n1 -w $(scontrol show hostnames | tail -1) python3 -c 'b"x" * 2**30'
    echo the script goes on"""
    job = site.submit("-N2 --mem=128M", script)
    site.reaches(job, "OUT_OF_MEMORY")
    assert "the script goes on" in site.output(job)


def test_tasks_get_their_gpus(site):
    assert site.run(f"sinfo -hn {site.nodes[1]} -o %G") == "gpu:h100_80gb_hbm3:4"
    show = "sh -c 'echo $SLURM_PROCID $CUDA_VISIBLE_DEVICES $(ls /dev/nvidia[0-9] | wc -l)'"
    found = site.run(f"srun -n2 --gpus-per-task=h100:1 {show}")
    assert sorted(found.splitlines()) == ["0 0 2", "1 1 2"]
    assert site.run(f"srun -C h100 --gres=gpu:3 {show}") == "0 0,1,2 3"
