"""Slurm's commands without a daemon: options, notations, steps' layout, the link, their imports."""

import json
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from hostd.config import Config, RuntimeConfig
from hostd.control.work.slurm_features import has_features, usable_constraint
from hostd.errors import InvalidError
from hostd.jobs.host_system import view_of
from hostd.model import slurm as model
from hostd.model.jobs import NewJob
from hostd.sdk.submission.job_script import Script
from hostd.sdk.submission.job_slurm import from_sbatch
from hostd.slurm import COMMANDS, SOCKET, CommandError, layout, link, notation
from hostd.slurm.batch_script import TABLE, directives
from hostd.slurm.job_options import exported, job_of, merged


def job(line, script=""):
    options = merged(directives(script, "job.sh"), TABLE.read(line.split())[0])
    record, _ = job_of(options, "job.sh", {})
    return msgspec.convert({**record, "image_id": "", "command": ["x"]}, NewJob)


@pytest.mark.parametrize(
    ("line", "size"),
    [
        ("", (None, 1, None, [], 0)),
        ("-n4 -c 2 --mem=16GB", (None, 8, 16_384, [], 4)),
        (
            "-N2 --ntasks-per-node=4 --gres=gpu:a100:4 --mem-per-cpu=1G",
            (2, 4, 4_096, ["A100:4"], 8),
        ),
        ("-N 2-4 -n5 --gpus=4 --mem-per-gpu=10", (2, 3, 20, ["ANY:2"], 5)),
        ("-n8 --tasks-per-node=4 --gpus-per-task=1", (2, 4, None, ["ANY:4"], 8)),
        ("--gres=gpu --cpus-per-gpu=6 --ntasks-per-gpu=2 --mem=13M", (None, 6, 16, ["ANY:1"], 2)),
        ("-n2 --tres-per-task=cpu=3,gres/gpu:a100=2", (None, 6, None, ["A100:4"], 2)),
        (
            "--tres-per-task=gres/gpu:1,license/x=1 --stepmgr --requeue=expedite",
            (None, 1, None, ["ANY:1"], 0),
        ),
        ("--gres=gpu:rtx_4090 --mem=0 --cpus-per-t=3", (None, 3, None, ["RTX-4090:1"], 0)),
    ],
)
def test_options_give_the_size_of_each_node(line, size):
    made = job(line)
    assert (made.nodes, made.cpu, made.memory_mib, made.gpu, made.slurm.tasks) == size


@pytest.mark.parametrize(
    ("text", "minutes"),
    [("5", 5), ("0:01", 1), ("90:30", 91), ("2:00:00", 120), ("1-2", 1_560), ("1-0:5:0", 1_445), ("0", 0)],
)  # fmt: skip
def test_a_time_is_rounded_up_to_minutes(text, minutes):
    assert job(f"-t {text}").time_s == (minutes * 60 or None)


def test_a_signals_flag_for_reservations_is_dropped():
    assert [job(f"--signal={e}:USR1@60").signal for e in ("R", "RB")] == ["USR1@60", "B:USR1@60"]


@pytest.mark.parametrize(
    ("constraint", "fits"),
    [("ib", True), ("ib&ssd", False), ("[ssd|ib]", True), ("(ssd|ib)&rome*2", True), ("ib&(ssd|(x&rome))", False), ("gpu", False)],
)  # fmt: skip
def test_a_constraint_has_groups(constraint, fits):
    host = SimpleNamespace(labels={"ib": "true", "cpu": "rome"}, capacity=SimpleNamespace(gpus=()))
    assert has_features(host, constraint) == fits
    assert usable_constraint(constraint, [host], 1, []) == constraint
    with pytest.raises(InvalidError, match="Invalid feature specification"):
        has_features(host, f"({constraint}")


def test_directives_end_at_the_first_command_and_the_command_line_wins():
    script = "#!/bin/sh\n\n#SBATCH -J 'a # b' --mem=1G # -t 1\n##SBATCH -H\n#SBATCH --comment=$HOME\nls\n#SBATCH -H"
    made = job("--mem-per-cpu=100", script)
    assert (made.name, made.slurm.name, made.slurm.comment) == ("a-b", "a # b", "$HOME")
    assert (made.memory_mib, made.time_s, made.is_held) == (100, None, False)


@pytest.mark.parametrize(
    ("line", "named"),
    [
        *((each, each.partition("=")[0]) for each in (
            "--begin=soon", "--bb=x", "--gres=shard:1", "--mem=lots", "--time=soon", "--uid=0",
            "--ntasks=0", "--nodes=x", "--gpus=a100", "--mem-per-gpu=1G", "--hold=1", "--cpu", "-B", "--nice=x",
            "--gpus=500", "--tres-per-task=cpu=x", "--image=x", "--cpus-per-task=5000", "--job-name=\udcff",
        )),
        ("-N2 --gpus=3", "--gpus"),
        ("--mem=1 --mem-per-cpu=1", "--mem-per-cpu"),
        ("-J", "-J"),
    ],
)  # fmt: skip
def test_a_refusal_names_the_option(line, named):
    with pytest.raises(CommandError, match=named):
        job(line)


def test_export_chooses_variables():
    environ = {"HOME": "/h", "A": "1", "B": "2"}
    chosen = [exported(merged([("export", e)]), environ) for e in ("NONE", "A,C='x,y'", "ALL,B=3")]
    assert chosen == [{"HOME": "/h"}, {"HOME": "/h", "A": "1", "C": "x,y"}, {**environ, "B": "3"}]


@pytest.mark.parametrize("text", ["a", "gpu[08-11,20],cpu1", "n[9-10],n-b"])
def test_lists_of_hosts_are_written_as_they_are_read(text):
    assert notation.hosts_text(notation.hosts_of(text)) == text


def test_names_of_files():
    variables = {"SLURM_JOB_ID": "7", "SLURM_ARRAY_JOB_ID": "5", "SLURM_ARRAY_TASK_ID": "1"}
    assert notation.file_name("%A_%3a-%j.%J%%%q", variables) == "5_001-7.7%%q"


def test_the_last_task_of_an_array_has_its_number():
    assert [model.task_number(10, [2, 4, 9], index) for index in (2, 4, 9)] == [11, 12, 10]
    assert model.SOCKET == SOCKET


def place(taken=(), **wish):
    held = {"nodes": [("a", ""), ("b", "")], "tasks": 4, "cpus": 4, "gpus": 2}
    held |= {"cpus_per_task": 2, "gpus_per_task": 0}
    counts = (
        "tasks tasks_per_node tasks_per_gpu nodes cpus_per_task gpus gpus_per_node gpus_per_task"
    )
    given = dict.fromkeys([*counts.split(), "overlaps", "overcommits"], 0)
    return layout.place(held, {**given, "nodelist": [], "exclude": [], **wish}, list(taken))


def test_steps_share_the_cores_and_gpus_of_their_job():
    assert [part["tasks"] for part in place()] == [[0, 1], [2, 3]]
    taken = []
    for _ in range(4):
        taken += place(taken, tasks=1, gpus=1)
    assert [(part["rank"], part["gpus"]) for part in taken] == [
        (0, [0]),
        (0, [1]),
        (1, [0]),
        (1, [1]),
    ]
    assert place(taken, tasks=1) is None
    assert place(taken, tasks=1, overlaps=True, exclude=["a"])[0]["rank"] == 1
    for wish in ({"tasks": 9}, {"nodes": 3}, {"gpus_per_node": 3}, {"nodelist": ["c"]}):
        with pytest.raises(CommandError):
            place(**wish)


@pytest.mark.parametrize("key", ["right", "wrong"])
def test_a_link_needs_the_key_at_both_ends(key):
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor(1) as pool:
        there = pool.submit(lambda: link.Link(server.accept()[0], "right", 0, is_server=True))
        connection = socket.create_connection(server.getsockname())
        if key == "wrong":
            connection.sendall(bytes(2 * link.TAG_BYTES))
            with pytest.raises(ConnectionError, match="key"):
                there.result()
            with pytest.raises(ConnectionError, match="key"):
                link.Link(connection, key, 0, is_server=False)
            return
        here = link.Link(connection, key, 0, is_server=False)
        here.send({"op": "run"}, b"\n")
        assert there.result().receive() == ({"op": "run"}, b"\n")
        connection.sendall(b"\0\0\3{}\n" + bytes(link.TAG_BYTES))
        with pytest.raises(ConnectionError, match="key"):
            there.result().receive()
        here.close()
        there.result().close()


def test_a_view_leaves_out_hostds_files_and_follows_the_admins_links(tmp_path):
    for name in ("nfs/data/hostd/cas", "nfs/work"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "work").symlink_to("nfs/work")
    listed = f"/,/run,/proc,{tmp_path}/nfs:ro,{tmp_path}/work,{tmp_path}/nfs/data/hostd/cas"
    config = Config(
        data_dir=tmp_path / "nfs/data/hostd", runtime=RuntimeConfig(host_directories=listed)
    )
    view = view_of(config, "ada")
    paths = ("nfs/data", "nfs/work/x", "nfs/data/hostd/cas", "nfs/work/../data/hostd")
    assert [view.access(f"{tmp_path}/{each}") for each in paths] == ["ro", "rw", "hidden", "hidden"]
    assert [view.access(each) for each in ("/var", "/run", "/proc")] == ["hidden"] * 3
    assert view.links[f"{tmp_path}/work"] == f"{tmp_path}/nfs/work"


def test_submit_takes_sbatch_lines_and_refuses_places_of_the_hosts():
    def read(line):
        return from_sbatch(Script(0, "job.sh", f"#!/bin/sh\n#SBATCH {line}\n", None), print)

    words, wishes = read("-N2 --gres=gpu:2 -t 1-0 --export=ALL,SEED=1 -p gpu -o %j.log")
    assert words == [
        "--cpu=1", "--nodes=2", "--class=normal", "--time=1-0", "--gpus=2", "--env=SEED=1",
    ]  # fmt: skip
    assert (wishes["partition"], wishes["stdout"]) == ("gpu", "%j.log")
    for line in ("--chdir=/home", "--output=/home/log", "--begin=soon"):
        with pytest.raises(InvalidError, match=f"job.sh.*{line.partition('=')[0]}"):
            read(line)


def test_the_commands_import_little():
    quick = [f"hostd.slurm.{name}" for name in COMMANDS if name != "salloc"]
    code = f"""if True:
        import sys
        sys.path.insert(0, {str(Path(__file__).parents[2])!r})
        import {", ".join(quick)}
        from json import dumps
        print(dumps(list(sys.modules)))
    """
    loaded = json.loads(subprocess.check_output([sys.executable, "-IS", "-c", code]))
    assert not {
        "typing",
        "socket",
        "subprocess",
        "dataclasses",
        "pathlib",
        "hostd.sdk",
    }.intersection(loaded)


@pytest.mark.parametrize(
    ("binding", "seen"),
    [
        ("", [[0], [1], [2]]),
        ("none", [[0, 1, 2]] * 3),
        ("verbose,single:2", [[0], [0], [1]]),
        ("map_gpu:2,0*2", [[2], [0], [0]]),
        ("mask_gpu:0x3,0x4", [[0, 1], [2], [0, 1]]),
    ],
)
def test_gpu_bind_chooses_the_gpus_of_each_task(binding, seen):
    assert [layout.bound_gpus(binding, [0, 1, 2], local, 1) for local in range(3)] == seen


def test_a_cyclic_distribution_deals_the_tasks_in_turns():
    assert [part["tasks"] for part in place(order="cyclic")] == [[0, 2], [1, 3]]


def test_an_option_that_only_tunes_gives_a_warning():
    options = merged(TABLE.read(["--tmp=1G", "--cpu-bind=none", "--gres=gpu:2,VRAM:48G"])[0])
    record, warnings = job_of(options, "job.sh", {})
    named = [each.split()[0] for each in (*TABLE.warnings(options), *warnings)]
    assert (record["gpu"], named) == (["ANY:2"], ["--tmp", "--gres=VRAM:48G"])
