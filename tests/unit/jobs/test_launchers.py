"""The options that launchers get in a gang, and what submit says where hostd cannot add them."""

import shlex

import pytest

from hostd.cli.jobs.launcher_doubts import launcher_doubts
from hostd.jobs.launcher_options import HOSTFILE, Place, steer
from hostd.sdk.submission.job_script import Script

DEFAULT = "/root/.cache/huggingface/accelerate/default_config.yaml"
MACHINES = (
    "--num_machines=2 --machine_rank=1 --main_process_ip=198.19.0.1 --main_process_port=29500"
)
DEEPSPEED = (
    f"--hostfile={HOSTFILE} --no_ssh --node_rank=1 --master_addr=198.19.0.1 --master_port=29500"
)


def steered(command, files=(), default=DEFAULT):
    place = Place(rank=1, nodes=2, processes=4, address="198.19.0.1", port="29500")
    return steer(shlex.split(command), place, default, lambda path: dict(files).get(path, ""))


@pytest.mark.parametrize(
    ("start", "rest", "added"),
    [
        ("accelerate launch", "t.py", f"{MACHINES} --num_processes=8 --multi_gpu"),
        ("uv run accelerate launch", "t.py --cpu", f"{MACHINES} --num_processes=8 --multi_gpu"),
        (
            "python -m accelerate.commands.launch",
            "--use_fsdp t.py",
            f"{MACHINES} --num_processes=8",
        ),
        ("/v/bin/accelerate launch", "--num-processes 4 -m a.b", f"{MACHINES} --multi_gpu"),
        (
            "accelerate launch",
            "--use_deepspeed t.py",
            f"{MACHINES} --num_processes=8 --deepspeed_multinode_launcher=standard",
        ),
        ("env A=1 deepspeed", "--num_gpus 2 t.py --hostfile x", DEEPSPEED),
        (
            "fabric run",
            "--devices 2 t.py",
            "--num_nodes=2 --node_rank=1 --main_address=198.19.0.1 --main_port=29500",
        ),
    ],
)
def test_a_launcher_gets_the_options_that_it_lacks(start, rest, added):
    found = steered(f"{start} {rest}")
    assert found.command == f"{start} {added} {rest}".split()
    assert found.notes[0].endswith(f"the options {added}")


@pytest.mark.parametrize(
    "command",
    [
        "accelerate launch --num_machines 1 t.py",
        "accelerate launch --num_processes=1 t.py",
        "deepspeed --hostfile mine t.py",
        "deepspeed --include localhost:0 t.py",
        "torchrun t.py",
        "pip install deepspeed",
        "python t.py --strategy deepspeed",
        "python -m deepspeed.env_report",
        "conda run -n deepspeed python t.py",
        "sh -c 'echo accelerate launch; ds=1 python t.py # deepspeed t.py'",
    ],
)
def test_other_commands_and_the_users_own_choices_stay(command):
    assert steered(command).command == shlex.split(command)


def test_each_launcher_of_a_shell_line_gets_its_options():
    line = 'cd "a b" && X=$(date) deepspeed{0} one.py | tee log; deepspeed{0} \\\n two.py'
    found = steered(shlex.join(["bash", "-ec", line.format("")]))
    assert found.command[2] == line.format(f" {DEEPSPEED}")


@pytest.mark.parametrize(
    ("settings", "added"),
    [
        ("distributed_type: FSDP\nnum_machines: 1\nnum_processes: 4", " --num_processes=8"),
        ("distributed_type: FSDP\nnum_machines: 2\nnum_processes: 4", ""),
        ("distributed_type: 'NO'", " --num_processes=8 --multi_gpu"),
        (
            '{"distributed_type": "DEEPSPEED"}',
            " --num_processes=8 --deepspeed_multinode_launcher=standard",
        ),
    ],
)
@pytest.mark.parametrize("option", ["--config_file=own.yaml", ""])
def test_a_file_of_settings_keeps_its_kind_of_training(settings, added, option):
    found = steered(
        f"accelerate launch {option} t.py", {"own.yaml" if option else DEFAULT: settings}
    )
    assert found.command == f"accelerate launch {MACHINES}{added} {option} t.py".split()


def test_default_settings_in_a_mount_are_not_overruled():
    assert "--multi_gpu" not in steered("accelerate launch t.py", default=None).command


def test_accelerate_without_torchrun_learns_its_rank_from_variables():
    found = steered("accelerate launch --cpu t.py")
    assert (found.env["RANK"], found.env["WORLD_SIZE"]) == ("1", "2")


def test_a_script_finds_default_settings_and_a_hostfile():
    found = steered("bash run.sh", {"run.sh": "accelerate launch t.py"})
    assert "num_machines: 2\nmachine_rank: 1\n" in found.files[DEFAULT]
    assert found.files[HOSTFILE] == "rank0 slots=4\nrank1 slots=4\n"
    assert "default settings for accelerate launch" in found.notes[0]


def test_the_users_default_settings_are_never_replaced():
    found = steered("bash run.sh", {"run.sh": "accelerate launch t.py", DEFAULT: "debug: true"})
    assert DEFAULT not in found.files
    assert "--machine_rank $NODE_RANK" in found.notes[0]


def doubts(command, text, nodes, gpus=2):
    words = shlex.split(command)
    script = Script(0, words[-1], text, None) if text else None
    return list(launcher_doubts(words, script, nodes=nodes, gpus=gpus, env=[]))


@pytest.mark.parametrize(
    ("command", "script", "nodes", "said"),
    [
        ("torchrun t.py", "", 0, "1 of the job's 2 GPUs may stay idle"),
        ("sh -c 'cd x; python -m torch.distributed.run t.py'", "", 0, "--nproc-per-node gpu"),
        ("bash run.sh", "set -e\ntorchrun t.py --nproc 3", 0, "--nproc-per-node gpu"),
        ("torchrun --standalone t.py", "", 2, "with --standalone, torchrun does not join"),
        ("torchrun --nnodes=1 t.py", "", 2, "with --nnodes 1"),
        ("accelerate launch --num_processes 2 t.py", "", 2, "some of the job's 4 GPUs idle"),
        ("run.sh", "torchrun --nnodes=$N --rdzv_endpoint=localhost:29400 t.py", 2, "only itself"),
        ("run.sh", "P=$((RANDOM%99+2000))\ntorchrun --master_port=$P t.py", 2, "random --master"),
        ("run.sh", "torchrun --master-port $(shuf -i 2000-2999 -n 1) t.py", 2, "random --master"),
        ("sh -c 'P=$RANDOM; accelerate launch --main_process_port ${P} t.py'", "", 2, "random"),
        ("run.sh", "deepspeed t.py", 2, "--hostfile $HOSTD_HOSTFILE --no_ssh"),
        ("run.sh", "accelerate launch \\\n --config_file a t.py", 2, "--num_processes 4"),
        ("run.sh", "export HF_HOME=/x\naccelerate launch t.py", 2, "--machine_rank"),
        ("t.py", "import lightning\nTrainer(num_nodes=1)", 2, "write num_nodes=2"),
        ("t.py", "import lightning\nLightningCLI(M)", 2, "--trainer.num_nodes 2"),
        ("t.py", "import lightning\nFabric()", 2, "fabric run"),
    ],
)
def test_submit_names_the_options_that_a_launcher_needs(command, script, nodes, said):
    [doubt] = doubts(command, script, nodes)
    assert said in doubt


@pytest.mark.parametrize(
    ("command", "script", "nodes"),
    [
        ("torchrun t.py", "", 1),
        ("torchrun --nproc_per_node 1 t.py", "", 0),
        ("run.sh", "torchrun $OPTIONS t.py", 0),
        ("accelerate launch --config_file a t.py", "", 2),
        ("run.sh", "accelerate launch t.py", 2),
        ("run.sh", "deepspeed t.py", 0),
        ("run.sh", "P=$RANDOM\ntorchrun --master_port=$P --rdzv_endpoint=localhost:0 t.py", 1),
        ("run.sh", "P=${MASTER_PORT:-$RANDOM}\ntorchrun --master_port=$P t.py", 2),
        ("run.sh", "# P=$RANDOM\nP=2000\ntorchrun --master_port=$P t.py", 2),
        ("run.sh", "deepspeed --no_ssh --node_rank $NODE_RANK t.py", 2),
        ("t.py", "import lightning\nTrainer()", 2),
    ],
)
def test_submit_is_silent_where_the_launcher_does_its_work(command, script, nodes):
    assert doubts(command, script, nodes) == []
