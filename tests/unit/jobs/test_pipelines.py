"""A quoted line fails with any stage of a pipeline, but not because a reader has left early."""

import shutil
import subprocess
import sys

import pytest

from hostd.cli.jobs.submit_words import as_command
from hostd.errors import InvalidError
from hostd.jobs.pipelines import with_pipefail
from hostd.shared.unawaited import refuse_unawaited_workers

CHATTY = f"{sys.executable} -c 'for n in range(10**6): print(n)' 2>/dev/null"
CRASHES = "sh -c 'echo began; exit 3'"


@pytest.fixture(params=["bash", "busybox"])
def run(request, tmp_path):
    """Run a line as a job does, in an image with bash or in one with only BusyBox's shell."""

    def run(line, *arguments):
        words = with_pipefail(as_command([line, *arguments])[0], has_bash=request.param == "bash")
        before = ["busybox"] if words[0] == "sh" and shutil.which("busybox") else []
        done = subprocess.run([*before, *words], cwd=tmp_path, capture_output=True, timeout=60)
        return done.returncode, done.stdout.decode().split()

    return run


@pytest.mark.parametrize(
    ("line", "output"),
    [
        (f"{CRASHES} | tee log", ["began"]),
        (f"{CRASHES} 2>&1 | cat | tee log && echo evaluated", ["began"]),
        (f"{CRASHES} | head -5", ["began"]),
        (f"true && ({CRASHES} | cat) >&2 # a | comment", []),
        (f"for n in 1; do {CRASHES} | cat; done", ["began"]),
        (f"{CRASHES} | while read word; do echo $word; done", ["began"]),
        (f"{CRASHES} |\n  cat", ["began"]),
        (f'x="$({CRASHES} | cat)" && echo $x', []),
        (f"case a in a|b) {CRASHES} | cat;; esac", ["began"]),
        (f"{CRASHES} | cat & wait $!", ["began"]),
    ],
)
def test_a_failed_stage_fails_the_line(run, line, output):
    assert run(line) == (3, output)


@pytest.mark.parametrize(
    "line",
    [
        "yes | head -1",
        "yes | head -1 >first && cat first",
        "yes | sed 1q; echo $?",
        "yes | cat | head -n 2 | wc -l",
        f"{CHATTY} | head -2 && echo more",
        f"if {CHATTY} | grep -q 7; then echo found; else echo missed; fi",
        f"if ! {CHATTY} | grep -q 7; then echo missed; else echo found; fi",
        "n=$(yes | head -1) && echo $n",
        'n="$(yes | head -1)" && echo $n',
        "for n in $(seq 1000000 | head -2) `yes | head -1`; do echo $n; done",
        """echo "$(echo "a|b;c" | cat)" 'd|e;f' g\\|h ${no:-i|j}""",
        "echo $((1 | 2)) | cat",
        "false || echo a | cat >|out; cat out",
        "{ echo a; echo b; } | { read first; echo $first; }",
        "echo a | for n in 1 2; do cat; done",
        "echo a | cat # the end",
        "echo a | cat;",
    ],
)
def test_other_lines_give_what_a_plain_shell_gives(run, line, tmp_path):
    plain = subprocess.run(["bash", "-c", line], cwd=tmp_path, capture_output=True, check=True)
    assert run(line) == (0, plain.stdout.decode().split())


@pytest.mark.parametrize(("first", "status"), [("echo began", 0), (CRASHES, 3)])
def test_a_line_ends_after_the_readers_that_it_has_substituted(tmp_path, first, status):
    line = f"{first} | tee >(sleep 1; sort >copy) | wc -l"
    words = with_pipefail(as_command([line])[0], has_bash=True)
    ended = subprocess.call(words, cwd=tmp_path, stdout=subprocess.DEVNULL, timeout=60)
    assert (ended, (tmp_path / "copy").read_text()) == (status, "began\n")


def test_arguments_go_to_the_last_program(run):
    assert run("seq 1000000 | head", "-n", "2") == (0, ["1", "2"])


def test_a_shell_that_the_user_has_named_is_left_alone():
    for command in (("sh", "-c", "a | b"), ("bash", "-o", "pipefail", "-c", "a | b"), ("ls",)):
        assert with_pipefail(command, has_bash=True) == command


@pytest.mark.parametrize(
    "text",
    [
        "python a.py & python b.py &",
        "for seed in 1 2; do\n  python a.py $seed >log 2>&1 &\n  sleep 1\ndone\necho 'we wait'\n",
        "nohup python a.py &>log &  # no wait\necho started $!\nexit 0",
    ],
)
def test_workers_without_a_wait_are_refused(text):
    with pytest.raises(InvalidError, match="the job's end kills that work"):
        refuse_unawaited_workers("run.sh", text)


@pytest.mark.parametrize(
    "text",
    [
        "python a.py & python b.py & wait",
        "tensorboard --logdir runs &\npython train.py\necho done",
        "python serve.py & sleep 3600",
        "tensorboard --logdir runs &\nCUDA_VISIBLE_DEVICES=0 python train.py",
        "python serve.py & python ask.py",
        "python app.py --serve & python app.py --ask; kill $!",
        "cd src && python a.py 2>&1",
        "echo 'a &' # b &",
    ],
)
def test_other_uses_of_an_ampersand_are_not(text):
    assert refuse_unawaited_workers("run.sh", text) is None


@pytest.mark.parametrize(
    "text",
    [
        "python train.py --gpu 0 & python train.py --gpu 1",
        "GPU=0 python train.py \\\n --seed 0 >a.log 2>&1 &\nGPU=1 python train.py >b.log\necho done",
    ],
)
def test_a_last_worker_in_the_foreground_does_not_wait_for_the_others(text):
    with pytest.raises(InvalidError, match=r"ends with its last train\.py"):
        refuse_unawaited_workers("run.sh", text)
