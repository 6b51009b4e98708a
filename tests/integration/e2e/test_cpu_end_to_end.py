"""What ``cpu`` means in the containers of functions, jobs and sandboxes."""

import subprocess

import hostd

LOOK = (
    "echo ${OMP_NUM_THREADS:-none} ${MKL_NUM_THREADS:-none}"
    " $(cat /sys/fs/cgroup/cpu/cpu.shares 2>/dev/null || cat /sys/fs/cgroup/cpu.weight)"
)


def cores(text):
    """Threads of OpenMP and MKL, and the weight in cores."""
    openmp, mkl, weight = text.split()[-3:]
    return openmp, mkl, int(weight) / (1_024 if int(weight) % 256 == 0 else 100)


def test_cpu_sizes_thread_pools_and_weighs(daemon):
    app, script = hostd.App("cpu"), LOOK

    @app.function(cpu=1.5, env={"MKL_NUM_THREADS": "7"}, serialized=True)
    def look():
        return subprocess.check_output(script, shell=True, text=True)

    def in_sandbox(**options):
        sandbox = hostd.Sandbox.create("sh", "-c", LOOK, isolation="runc", **options)
        return cores(sandbox.stdout.read())

    with app.run():
        assert cores(look.remote()) == ("2", "7", 1.5)
    job = daemon.hostctl("submit", "--no-files", "--cpu", "0.5", "--wait", "--", "sh", "-c", LOOK)
    assert cores(job.stdout) == ("1", "1", 0.5), job.stderr
    assert in_sandbox() == ("none", "none", 1)
    assert in_sandbox(cpu=2) == ("2", "2", 2)
    assert in_sandbox(cpu=(0.5, 2)) == ("1", "1", 0.5)
