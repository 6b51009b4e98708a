"""Plausible mistakes of a newcomer: each works, or is answered with the right way."""

import json
import os
import re
import shlex
import subprocess
import sys

import msgspec
import pytest

from hostd.api.invalid_values import invalid_request
from hostd.cli.group import run_command_line
from hostd.control.images.image_titles import title_of
from hostd.model.jobs import NewJob
from hostd.sdk.submission.job_arguments import options_of
from hostd.sdk.submission.job_script import find_script


@pytest.fixture
def hostctl(tmp_path, monkeypatch, capsys):
    monkeypatch.delenv("HOSTD_URL", raising=False)
    monkeypatch.setenv("HOSTD_SOCKET", str(tmp_path / "nobody.sock"))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "src").mkdir()
    files = {"train.py": "add('--name')", "t.py": "import torch", "src/fit.py": "", "fit.R": ""}
    for name, text in files.items():
        (tmp_path / name).write_text(text)

    def run(line):
        status = run_command_line(shlex.split(line))
        return status, *capsys.readouterr()

    return run


REFUSED = {
    "cancel x": "hostctl job cancel", "kill x": "hostctl job cancel", "squeue": "hostctl job list",
    "sbatch job.sh": "hostctl submit", "train.py": "hostctl submit train.py", "nodes": "hostctl host list",
    "upload x": "hostctl volume put", "job logs x": "hostctl logs", "job status x": "did you mean show",
    "job rm x": "did you mean cancel", "job submit x": "hostctl submit", "job list --me": "--mine",
    "run --gpus 1 train.py": "hostctl submit --gpus", "run python train.py": "hostctl submit",
    "shell python train.py": "shell -c", "submit --mem 1G x": "--memory", "submit -t 2h x": "--time",
    "submit --gres gpu:1 x": "--slurm", "submit -o out.log x": "hostctl logs", "submit -e A=b x": "--env A=",
    "submit -v data:/data x": "--volume", "submit --cpu four x": "expected a number",
    "submit --gpus train.py": "no command to run", "submit A=b": "no command to run",
    "submit study.ipynb": "nbconvert", "submit python study.ipynb": "nbconvert", "submit fit.R": "Rscript fit.R",
    "submit ./src": "is a directory", "submit python train": "train.py is one", "submit trian.py": "did you mean train.py",
    "submit fit.py": "did you mean src/fit.py", "submit cd src": "in quotes", "submit conda activate x": "--requirements",
    "submit train.py::main": "hostctl run", "submit 'python gone.py --lr 1'": "gone.py is not a file",
    "submit --pip requirements.txt x": "--requirements", "submit --pip a,b x": "--pip a --pip b",
    "submit --env train.py x": "--from-dotenv", "status train": "job show train", "job list held": "--state held",
    "job list train": "--name train", "volume list data": "volume ls data", "gpu status": "did you mean list",
    "job origin a.pt": "mean hostctl origin", "job tensorboard x": "mean hostctl tensorboard",
    "queue status": "hostctl job list", "volume put data.csv": "put [OPTIONS] NAME LOCAL",
    "submit train.py --gpus 1": "--gpus stands after", "-q submit python train.py --time=3d": "--time stands after",
    "submit torchrun train.py --memory 1G": "--memory stands after",
    "forward x 99999": "expected 1 to 65535", "logs x --rank -1": "expected at least 0",
}  # fmt: skip
WARNED = {
    "CUDA_VISIBLE_DEVICES=0 train.py": "--gpus 1",
    "--time 2 train.py": "2h for hours", "--time 12:00 train.py": "12:00:00", "--memory 16 train.py": "16G",
    "--array 10 train.py": "0-9", "--timeout 2h train.py": "--time the work", "bash": "hostctl shell",
    "train.py '>' log": "in quotes", "bash -c python train.py": "only the word python", "gpus=1 train.py": "--gpus 1",
    "--env A=1,B=2 train.py": "an --env of its own", "'python gone.py > log'": "gone.py is not a file",
    **({"t.py": "imports torch"} if sys.version_info >= (3, 10) else {}),
}  # fmt: skip


@pytest.mark.parametrize(("line", "advice"), REFUSED.items())
def test_a_mistake_is_refused_with_the_right_way(hostctl, line, advice):
    status, _, said = hostctl(line)
    assert (status, advice in said, "Traceback" in said) == (2, True, False), said


@pytest.mark.parametrize(("words", "advice"), WARNED.items())
def test_a_doubtful_job_gets_a_warning(hostctl, words, advice):
    status, _, said = hostctl(f"submit --dry-run {words}")
    assert status == 0
    assert re.search(f"warning: .*{re.escape(advice)}", said), said


@pytest.mark.parametrize(
    "words",
    [
        "--gpu 1 train.py --gpus 1",
        "-- train.py --gpus 1",
        "train.py --name a",
        "curl --host a",
        "--env A=0,1 train.py",
        "'python train.py > log'",
        "sh -c 'echo $0' a",
    ],
)
def test_a_commands_own_options_get_no_warning(hostctl, words):
    assert "warning" not in hostctl(f"submit --dry-run {words}")[2]


@pytest.mark.parametrize(
    ("words", "command", "variables"),
    [
        ("'python train.py --lr 0.1'", ["python", "train.py", "--lr", "0.1"], []),
        ("LR=0.1 B= train.py", ["python3", "-u", "train.py"], ["LR", "B"]),
        ("'LR=0.1 python train.py'", ["python", "train.py"], ["LR"]),
        ("'cd src && python fit.py'", ["sh", "-c", "cd src && python fit.py"], []),
        ("'/opt/my app/run' a", ["/opt/my app/run", "a"], []),
    ],
)
def test_commands_as_in_a_shell_run(hostctl, words, command, variables):
    job = json.loads(hostctl(f"submit --dry-run --json {words}")[1])
    assert (job["command"], job["env"]) == (command, variables)


def test_a_scripts_own_option_for_gpus_gives_the_job_none(hostctl, tmp_path):
    (tmp_path / "own.py").write_text("parser.add_argument('--gpus')")
    status, _, said = hostctl("submit --dry-run torchrun own.py --gpus 1")
    assert (status, "gives the job no GPU" in said) == (0, True), said


@pytest.mark.parametrize(
    ("text", "tasks"),
    [
        ("#!/bin/sh\n# A sweep.\n\n#SBATCH --array=0-3\necho", "0-3"),
        ("#SBATCH --array=0-3\n#HOSTD --array 0-5\necho", "0-5"),
        ("cat >next.sh <<END\n#SBATCH --array=0-3\nEND", None),
    ],
)
def test_the_options_for_sbatch_are_obeyed(hostctl, tmp_path, text, tasks):
    (tmp_path / "job.sh").write_text(text)
    assert json.loads(hostctl("submit --dry-run --json job.sh")[1])["array"] == tasks
    assert options_of({}, find_script(["job.sh"]), print)[0]["array"] == tasks


def test_help_is_a_command(hostctl):
    assert hostctl("help job list")[:2] == hostctl("job list --help")[:2]


def test_a_locale_of_ascii_alone_takes_other_names(hostctl, tmp_path):
    (tmp_path / "größe.py").write_text("")
    env = {**os.environ, "LC_ALL": "C"}
    words = [sys.executable, "-m", "hostd.cli", "submit", "--dry-run", "größe.py"]
    done = subprocess.run(words, env=env, capture_output=True, timeout=60, check=True)
    assert "-u 'größe.py'".encode() in done.stdout


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"name": "a b"}, "name must be 1 to 64 letters"),
        ({"labels": {"a b": "c"}}, "each key of labels must be 1 to 63 letters"),
        ({"env": {"1": ""}}, "each key of env must be letters"),
        ({"directory": "a"}, "directory must be a path that begins with /"),
        ({"gpu": ["x"]}, "gpu[0] must be a type"),
        ({"grace_s": 1e6}, "grace_s must be at most 1h"),
        ({"command": []}, "command must not be empty"),
    ],
)
def test_a_refused_field_is_described_in_words(fields, text):
    with pytest.raises(msgspec.ValidationError) as caught:
        msgspec.convert({"name": "a", "image_id": "", "command": ["x"], **fields}, NewJob)
    assert invalid_request(caught.value).text.startswith(text)


@pytest.mark.parametrize(
    ("step", "title"),
    [
        ('RUN ["python3","-m","pip","install","torch==2.4","six"]', "base + torch==2.4, six"),
        ("RUN apt-get update && apt-get install -y git; rm -r /x", "base + git"),
        ("RUN pip install -i https://a:secret@lab.example -r /r.txt", "base + numpy==2.1, scipy"),
        ("RUN make", "base + make"),
    ],
)
def test_an_image_is_titled_by_its_packages(step, title):
    assert title_of(["FROM base", step], lambda path: "# all\nnumpy==2.1\nscipy>=1") == title
