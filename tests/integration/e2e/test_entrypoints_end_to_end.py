"""An image's ENTRYPOINT is run on request or if it wraps a job, and named when it is skipped."""

import pytest

PROGRAM = """
import os, hostd
image = hostd.Image.debian_slim().entrypoint(["env", "THROUGH=yes"]).env({"HOSTD_ENTRYPOINT": "1"})
app = hostd.App("entry", image=image)

@app.function()
def through(): return os.environ["THROUGH"]

@app.local_entrypoint()
def main():
    sandbox = hostd.Sandbox.create("printenv", "THROUGH", app=app, image=image)
    print(through.remote(), sandbox.stdout.read())
"""


@pytest.fixture(scope="module")
def image(daemon, tmp_path_factory):
    folder = tmp_path_factory.mktemp("entry")
    (folder / "Dockerfile").write_text('FROM debian_slim\nENTRYPOINT ["env", "THROUGH=yes"]\n')
    return daemon.hostctl("build", str(folder)).stdout.split()[0]


@pytest.mark.parametrize(("option", "printed"), [("", "no"), ("--entrypoint", "yes")])
def test_a_shell_runs_it_with_the_option_and_else_names_it(daemon, image, option, printed):
    done = daemon.hostctl("shell", *option.split(), image, "-c", "echo ${THROUGH:-no}")
    assert done.stdout.split()[-1:] == [printed], done.stderr
    assert ("is not run; --entrypoint" in done.stderr) == (not option)


@pytest.mark.parametrize(
    ("last_line", "options", "printed"),
    [
        ('exec "$@"', [], "once"),
        ('exec "$@"', ["--entrypoint"], "once"),
        ('exec "$@"', ["--env", "HOSTD_ENTRYPOINT=0"], "no"),
        ('exec echo serving "$@"', [], "no"),
    ],
)
def test_a_job_starts_through_one_that_wraps_its_command(
    daemon, tmp_path, last_line, options, printed
):
    (tmp_path / "begin").write_text(f"#!/bin/sh\nexport THROUGH=${{THROUGH}}once\n{last_line}\n")
    (tmp_path / "begin").chmod(0o755)
    steps = 'FROM debian_slim\nCOPY begin /usr/local/bin/\nENTRYPOINT ["begin"]\n'
    (tmp_path / "Dockerfile").write_text(steps)
    image = daemon.hostctl("build", str(tmp_path)).stdout.split()[0]
    submit = ("submit", "--no-files", "--wait", "--image", image, *options)
    done = daemon.hostctl(*submit, "echo ${THROUGH:-no} | cat")
    assert done.stdout.split()[-1:] == [printed], done.stderr


def test_the_command_may_be_mere_arguments(daemon, image):
    words = ("submit", "--no-files", "--wait", "--entrypoint", "--image", image)
    assert daemon.hostctl(*words, "--", "A=1", "printenv", "A").stdout.split()[-1:] == ["1"]


def test_the_option_says_when_it_has_no_effect(daemon):
    done = daemon.hostctl("submit", "--no-files", "--wait", "--entrypoint", "true")
    assert "the image has no ENTRYPOINT" in done.stderr


def test_an_image_can_ask_for_it_in_functions_and_sandboxes(daemon, program):
    done = daemon.hostctl("run", str(program(PROGRAM)))
    assert done.stdout.split() == ["yes", "yes"], done.stderr
    assert "is ignored" not in done.stderr


def test_a_workspace_names_it(daemon, image):
    done = daemon.hostctl("workspace", "create", "entry", "--image", image)
    daemon.hostctl("--yes", "workspace", "delete", "entry").check_returncode()
    assert "is not run in a workspace" in done.stderr
