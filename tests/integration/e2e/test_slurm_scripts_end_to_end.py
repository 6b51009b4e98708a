"""What public scripts ask of Slurm beyond the usual options, on a site with partitions."""

import json
import signal

import pytest

from tests.cluster.lab import wait_for
from tests.slurm_site import ADA, BOB, one_host

pytestmark = pytest.mark.long
SETTINGS = {
    "slurm.partitions": '{ short = "MaxTime=30 DefaultTime=10 Default=YES", long = "Nodes=ALL" }',
    "slurm.qos": '{ low = "Class=scavenger MaxWall=2:00:00" }',
}


@pytest.fixture(scope="module")
def site():
    with one_host(**SETTINGS) as made:
        yield made


def test_a_job_makes_namespaces_and_gains_nothing_by_them(site):
    assert site.run("srun unshare -Urmpf --mount-proc sh -c 'echo $$'") == "1"
    probe = "mount -o remount,bind,rw /etc || echo locked; cat /etc/shadow || echo closed"
    assert site.run(f"srun unshare -Urm sh -c '{probe}'").split() == ["locked", "closed"]


def test_partitions_overlap_and_limit_the_time(site):
    assert site.run("sinfo -ho '%P %l %D'").splitlines() == ["short* 30:00 1", "long infinite 1"]
    assert site.run("sinfo -ao '%P %p'").splitlines() == [
        "PARTITION PRIO_TIER",
        "short* 1",
        "long 1",
    ]
    job = site.submit("-H", "true")
    assert site.run(f"squeue -hj {job} -o '%P %l'") == "short 10:00"
    site.run(f"scontrol update JobId={job} TimeLimit+=5")
    assert site.run(f"squeue -hj {job} -o %l") == "15:00"
    for line, text in {
        f"scontrol update JobId={job} TimeLimit=31": "partition short allows 00:30:00",
        "sbatch -t 31 --wrap true": "partition short allows 00:30:00",
        "sbatch -p long -q low -t 121 --wrap true": "QOS low allows 02:00:00",
        "sbatch -p nope --wrap true": "invalid partition specified: nope",
        "sbatch -q nope --wrap true": "this site has low",
    }.items():
        assert text in site.attempt(line).stderr
    assert "denied" in site.attempt(f"scontrol update JobId={job} TimeLimit=1", uid=BOB).stderr


def test_a_job_waits_for_its_begin_and_is_measured(site):
    line = "bash -lc 'srun touch $SLURM_TMPDIR/x' && ls $SLURM_TMPDIR/x"
    job = site.submit("-p long -q low --begin=now+1hour --mem=1G --export=NONE", line)
    (listed,) = json.loads(site.run(f"squeue --json -j {job}"))["jobs"]
    assert (listed["state_reason"], listed["qos"], listed["time_limit"]) == (
        "BeginTime",
        "low",
        120,
    )
    site.run(f"scontrol update JobId={job} StartTime=now")
    site.reaches(job, "COMPLETED")
    assert site.output(job) == "/tmp/x\n"
    assert "% of 1.00 GB" in site.run(f"seff {job}")


def test_a_script_looks_after_its_own_job(site):
    script = """set -e; scontrol write batch_script $SLURM_JOB_ID - | head -1
    scontrol update job $SLURM_JOB_ID JobName=new TimeLimit=6 2>/dev/null
    srun --whole squeue -hj $SLURM_JOB_ID -o %l; echo $((SLURM_JOB_END_TIME - SLURM_JOB_START_TIME))"""
    job = site.submit("-W -t 5", script)
    assert site.output(job).split()[1:] == ["6:00", "300"]
    assert site.output(job).startswith("#!/bin/")


def test_features_of_another_site_give_a_warning_and_components_an_error(site):
    done = site.attempt("srun -C '[v100|a100]' true")
    assert (done.returncode, "is ignored: this site labels no hosts" in done.stderr) == (0, True)
    assert "heterogeneous" in site.attempt("srun -n1 true : -n1 true").stderr


def test_a_failed_job_names_its_output_and_does_not_quote_it(site):
    line = "SBATCH_OUTPUT=%x.log sbatch -W -J private --wrap 'echo error: $USER-data; exit 1'"
    assert site.attempt(line).returncode == 1
    said = site.daemon.hostctl("explain", "private", check=True).stdout
    assert f"its errors are in {site.home}/private.log" in said
    assert "-data" not in said


def test_steps_run_in_an_allocation_without_a_shell(site):
    job = site.attempt("salloc --no-shell -n2").stderr.split()[-1]
    (site.home / "programs").write_text("0 echo first\n* echo other %t\n")
    (site.home / "prolog").write_text("#!/bin/sh\necho export SEED=7\n")
    (site.home / "prolog").chmod(0o755)
    srun = f"srun --jobid {job}"
    assert site.run(f"{srun} --multi-prog programs | sort") == "first\nother 1"
    done = site.attempt(f"{srun} -n1 --hint=nomultithread --task-prolog=./prolog printenv SEED")
    assert (done.stdout, "warning: --hint is ignored" in done.stderr) == ("7\n", True)
    assert site.attempt(f"{srun} --wait=1 sh -c 'sleep ${{SLURM_PROCID}}000'").returncode == 137
    assert site.run(f"scancel -v {job} 2>&1") == f"scancel: Terminating job {job}"
    site.reaches(job, f"CANCELLED by {ADA}")


def test_a_script_in_an_image_requeues_itself_and_no_other_job(site, tmp_path):
    other = site.submit("-H", "true")
    (tmp_path / "job.sh").write_text(f"""#!/bin/bash -l
[ -n "$SLURM_RESTART_COUNT" ] || {{ scontrol requeue $SLURM_JOB_ID && sleep 600; }}
echo start $SLURM_RESTART_COUNT; scontrol requeue {other} 2>&1; true
""")
    done = site.daemon.hostctl("submit", "--wait", "--slurm", "job.sh", cwd=tmp_path, timeout_s=300)
    assert "start 1" in done.stdout, done
    assert "may ask only about itself" in done.stdout


def test_a_step_and_a_script_run_in_an_image_of_the_lab(site, tmp_path):
    (tmp_path / "Dockerfile").write_text(
        "FROM debian_slim\nENV MARK=image\nRUN echo built > /opt/mark\n"
    )
    site.daemon.hostctl("build", "--name", "trainer", str(tmp_path), check=True, timeout_s=300)
    site.daemon.hostctl("image", "share", "trainer", check=True)
    srun = f"srun --container-name=one --container-mounts={site.home}:/work"
    script = f"""{srun} --container-image=trainer sh -c 'cat /opt/mark; echo $MARK > /opt/new; id -u'
    echo up; until [ -e go ]; do sleep 0.1; done
    {srun} --container-remap-root sh -c 'cat /opt/new; id -u; touch /work/made'"""
    job = site.submit("", script)
    site.prints(job, "up")
    began_us = site.daemon.client().request("GET", "/api/v1/status")["started_at_us"]
    site.daemon.process.send_signal(signal.SIGHUP)
    wait_for(
        "the next daemon",
        lambda: site.daemon.client().request("GET", "/api/v1/status")["started_at_us"] != began_us,
        deadline_s=180,
    )
    (site.home / "go").touch()
    wait_for("its end", lambda: site.state(job) != "RUNNING")
    assert site.output(job).split() == ["built", str(ADA), "up", "image", "0"]
    assert (site.home / "made").stat().st_uid == ADA
    whole = site.submit("-W --container-image=/images/trainer.sqsh", "cat /opt/mark")
    assert site.output(whole) == "built\n"
    assert "image list" in site.attempt("srun --container-image=nosuch true").stderr
