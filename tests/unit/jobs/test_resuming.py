"""The words of --resume-args reach the program, whatever starts it."""

import subprocess

import pytest

from hostd.errors import InvalidError
from hostd.jobs.resuming import resumed_command
from hostd.model.jobs import JobProgram

ARGUMENTS = ("--resume", "my $run")


@pytest.mark.parametrize(
    "command",
    [
        ("./train", "a"),
        ("bash", "train", "a"),
        ("sh", "-c", "./train a"),
        ("sh", "-c", "cd . && export A='x;y'; B=$(pwd) ./train a 2>&1\n"),
        ("env", "-C", ".", "/bin/bash", "-eo", "pipefail", "-uc", "exec ./train ${NO:-a}"),
        ("sh", "-c", './train a "$@" | cat && true'),
        ("sh", "-c", './train "$@"', "sh", "a"),
        ("sh", "-c", 'exec "$@"', "entrypoint", "sh", "-c", "./train a"),
    ],
)
def test_the_program_gets_the_arguments(command, tmp_path):
    (tmp_path / "train").write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    (tmp_path / "train").chmod(0o755)
    resumed = resumed_command(JobProgram(command=command, resume_args=ARGUMENTS))
    printed = subprocess.check_output(resumed, cwd=tmp_path, text=True)
    assert printed.splitlines() == ["a", *ARGUMENTS]


@pytest.mark.parametrize(
    "line",
    [
        "./train | tee log",
        "./train && ./evaluate",
        "./train; echo done",
        "./train # a comment",
        "./train &",
        "for n in 1 2; do ./train; done",
        "cd src && bash -c './train'",
        "python - <<E\npass\nE",
    ],
)
def test_a_line_without_a_clear_place_is_refused(line):
    command = ("sh", "-c", line)
    assert resumed_command(JobProgram(command=command)) == command
    with pytest.raises(InvalidError, match="no clear place"):
        resumed_command(JobProgram(command=command, resume_args=ARGUMENTS))
