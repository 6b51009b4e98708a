"""The command line, script lines and the SDK take the same options from one table."""

from __future__ import annotations

import inspect
from pathlib import Path
from typing import Any

import msgspec
import pytest

from hostd.cli.group import run_command_line
from hostd.errors import InvalidError
from hostd.model.jobs import NewJob
from hostd.sdk.client import Client
from hostd.sdk.jobs import Job
from hostd.sdk.projects.options import CREDENTIAL_KEYS
from hostd.sdk.submission import job_submit
from hostd.sdk.submission.job_draft import JobDraft
from hostd.sdk.submission.job_options import OPTIONS

EXAMPLES: dict[str, tuple[str | None, object]] = {
    "name": ("train", "train"),
    "image": ("base", "base"),
    "pip": ("numpy", ["numpy"]),
    "requirements": ("requirements.txt", [Path("requirements.txt")]),
    "extra": ("train", ["train"]),
    "python": ("3.12", "3.12"),
    "apt": ("ffmpeg", ["ffmpeg"]),
    "setup": ("make", ["make"]),
    "workspace": ("dev", "dev"),
    "cpu": ("2.5", 2.5),
    "memory": ("1G", 1_024),
    "gpus": ("2", 2),
    "gpu-memory": ("10G", 10_240),
    "nodes": ("2", 2),
    "ends-with": ("rank0", "rank0"),
    "network": ("host", "host"),
    "host": ("gpu01", ("gpu01",)),
    "label": ("disk=nvme", {"disk": "nvme"}),
    "cloud": ("never", "never"),
    "time": ("1h30m", 5_400),
    "begin": ("2040-01-31T08:00", "2040-01-31 08:00"),
    "grace": ("0", 0),
    "retries": ("3", 3),
    "resume-args": ("--resume", ["--resume"]),
    "array": ("0-9", "0-9"),
    "each": ("lr=0.1,0.01", {"lr": [0.1, 0.01]}),
    "score": ("energy:min", "energy:min"),
    "dependency": ("singleton", "singleton"),
    "input": ("prepare:/data", {"/data": Job("prepare")}),
    "schedule": ("@daily", "0 0 * * * UTC"),
    "priority": ("-5", -5),
    "class": ("scavenger", "scavenger"),
    "signal": ("USR1@2m", "USR1@2m"),
    "notify": ("a@b.example", ["a@b.example"]),
    "env": ("A=b=c", {"A": "b=c"}),
    "secret": ("keys", None),
    "volume": ("data:/data", None),
    "host-dir": ("/nfs:ro", None),
    **{each.flag: (None, True) for each in OPTIONS if each.kind is bool},
}
"""For each flag, a value as it is typed and the same value as an argument of ``Job.submit``."""


@pytest.fixture
def drafts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[JobDraft]:
    """Collect the jobs that would be submitted from an empty directory."""
    found: list[JobDraft] = []

    def submit(_client: object, job: JobDraft, *_: object, **__: object) -> Any:
        yield from ()
        found.append(job)
        return job_submit.Submitted("fc-1", [])

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOSTD_SOCKET", str(tmp_path / "none.sock"))
    monkeypatch.setenv("HOSTD_ENVIRONMENT", "main")
    monkeypatch.setattr(job_submit, "submit", submit)
    (tmp_path / "requirements.txt").write_text("numpy\n")
    (tmp_path / "plain.sh").write_text("true $@\n")
    return found


def sdk_submit(script: str, **keywords: Any) -> None:
    Job.submit(script, client=Client.from_env(), **keywords)


def test_the_signature_of_job_submit_has_the_keywords_of_the_table() -> None:
    others = {"command", "secrets", "volumes", "environment_name", "client"}
    keywords = {each.keyword for each in OPTIONS if each.keyword}
    assert set(inspect.signature(Job.submit).parameters) == keywords | others


@pytest.mark.parametrize(
    "option",
    [each for each in OPTIONS if each.key not in CREDENTIAL_KEYS],
    ids=lambda each: each.flag,
)
def test_an_option_means_the_same_wherever_it_is_given(option, drafts) -> None:
    text, argument = EXAMPLES[option.flag]
    if option.flag == "extra":
        Path("pyproject.toml").write_text("[dependency-groups]\ntrain = []\n[tool.hostd-job]\n")
    words = [f"--{option.flag}", *([] if text is None else [text])]
    Path("spaced.sh").write_text(f"#HOSTD {' '.join(words)}\ntrue $@\n")
    Path("joined.sh").write_text(f"#HOSTD {'='.join(words)}\ntrue $@\n")
    assert run_command_line(["submit", "plain.sh"]) == 0
    assert run_command_line(["submit", *words, "plain.sh"]) == 0
    for script in ("spaced.sh", "joined.sh"):
        assert run_command_line(["submit", script]) == 0
        sdk_submit(script)
    if option.keyword:
        sdk_submit("plain.sh", **{option.keyword: argument})
    without, first, *others = drafts
    assert first.values != without.values
    assert [each.values for each in others] == [first.values] * len(others)
    request = job_submit._request(first, {})
    msgspec.convert(request, NewJob)
    if option.field:
        assert request[option.field] == first.values[option.key]
        assert option.field not in job_submit._request(without, {})


def test_what_is_given_replaces_a_value_of_the_script_and_extends_a_list(drafts) -> None:
    Path("job.sh").write_text("#HOSTD --cpu 1 --host a --hold\n#HOSTD --cpu 2 --time 5 -edev\n")
    assert run_command_line(["submit", "--cpu", "3", "--host", "b", "job.sh"]) == 0
    sdk_submit("job.sh", cpu=3, hosts=["b"])
    for job in drafts:
        assert (job.values["cpu"], job.values["host"], job.values["hold"]) == (3, ["a", "b"], True)
        assert job.options["environment"] == "dev"
        assert (job.places["time"], "cpu" in job.places) == ("job.sh, line 2", False)
    sdk_submit("job.sh", hold=False)
    assert not drafts[-1].values["hold"]


@pytest.mark.parametrize("line", ["--cpu", "--cpu x", "--nodes 1.5", "--hold=1", "--cpus 2", "4", "--array="])  # fmt: skip
def test_a_malformed_line_is_refused_with_its_place(line: str, drafts, capsys) -> None:
    Path("job.sh").write_text(f"true\n#HOSTD {line}\n")
    assert run_command_line(["submit", "job.sh"]) == 2
    assert "job.sh, line 2: " in capsys.readouterr().err
    with pytest.raises(InvalidError, match=r"^job\.sh, line 2: "):
        sdk_submit("job.sh")


def test_a_refusal_of_the_cluster_gets_the_line_of_its_option(drafts) -> None:
    Path("job.sh").write_text("#HOSTD --class urgent\n")
    sdk_submit("job.sh")
    refusal = job_submit._with_place(InvalidError("any words", option="class"), drafts[0])
    assert refusal.text == "job.sh, line 1: any words"
    assert job_submit._with_place(InvalidError("class x"), drafts[0]).text == "class x"


def test_resume_arguments_need_a_script_that_passes_them_on(drafts: list[JobDraft]) -> None:
    head = '#HOSTD --resume-args "--from last.pt"\n'
    Path("job.sh").write_text(head + "python train.py\n")
    with pytest.raises(InvalidError, match="does not use its arguments"):
        Job.submit("job.sh")
    Path("job.sh").write_text(head + 'python train.py "$@"\n')
    Job.submit("job.sh")
    assert drafts[0].values["resume_args"] == ["--from", "last.pt"]
