"""The error that is quoted from a job's output, its hint, and the causes of arrays and gangs."""

import pytest
from msgspec.structs import replace

from hostd.jobs.causes import cause_of, causes_of, summary_of
from hostd.jobs.ends import name_end
from hostd.jobs.error_line import QUOTE_CHARS_MAX, error_line, final_crash, last_message
from hostd.jobs.gang_ends import end_of_gang
from hostd.jobs.saved_state import KeptAttempt, Stop
from hostd.model import LogLine
from hostd.model.jobs import JobProgram, JobSignal, JobTerms
from hostd.model.objects import HostMount
from hostd.model.slurm import SlurmJob, SlurmWishes
from hostd.runtime.activity import Activity
from hostd.runtime.spec import ContainerExit
from hostd.store.work.job_records import JobAttemptRow, JobRow
from hostd.store.work.jobs import JobStatus, TaskStatus

PEER = "RuntimeError: [gloo/transport/tcp/pair.cc:553] Connection closed by peer [10.0.0.2]:43702"


def log(text):
    """Lines of standard error; those that begin with > went to standard output."""
    return [
        LogLine(
            at_us=0,
            container_id="ct-1",
            stream="stdout" if line.startswith(">") else "stderr",
            text=line.removeprefix(">"),
        )
        for line in text.split("\n")
    ]


def raised(error, prefix="", path="/root/job/train.py"):
    lines = (
        "Traceback (most recent call last):",
        f'  File "{path}", line 7, in <module>',
        "    main()",
        '  File "/usr/lib/python3/dist-packages/lib/x.py", line 99, in main',
        "    raise Error(text)",
        *error.split("\n"),
    )
    return "".join(f"{prefix}{line}\n" for line in lines)


def job(**terms):
    program = JobProgram(directory="/root/job", mounts=(HostMount(host_path="/d", path="/data"),))
    return JobRow(1, "fc-1", "a", "ada", "main", 0, JobTerms(**terms), program, (), "", JobStatus())


TORCHRUN = raised(
    "torch.distributed.elastic.multiprocessing.errors.ChildFailedError: \n=========\n"
    "train.py FAILED\nRoot Cause (first observed failure):\n[0]:\n  exitcode  : 1 (pid: 30817)",
    path="<frozen runpy>",
)
OUTPUTS = {
    "exception": (raised("KeyError: 'lr'"), "train.py:7: KeyError: 'lr'"),
    "class of any name": (raised("lib.BadShard: 7"), "train.py:7: lib.BadShard: 7"),
    "chain": (
        raised("KeyError: 1") + "\nDuring handling of the above exception…\n\n" + raised("OSError: b"),
        "train.py:7: OSError: b",
    ),
    "syntax": ('  File "a.py", line 2\n    def f(:\n   ^\nSyntaxError: bad', "a.py:2: SyntaxError: bad"),
    "message on two lines": (
        raised("RuntimeError: Error(s) in loading:\n\tMissing key(s): w"),
        "train.py:7: RuntimeError: Error(s) in loading: Missing key(s): w",
    ),
    "colours": ("\x1b[1;35mValueError\x1b[0m: \x1b[35mbad\x1b[0m", "ValueError: bad"),
    "summaries at exit": (
        raised("ValueError: nan") + "wandb: Run summary:\n 3%|# | 3/99 [2.1it/s]\n>done\n",
        "train.py:7: ValueError: nan",
    ),
    "script's own complaint": (raised("OSError: b") + "error: step failed", "train.py:7: OSError: b"),
    "subprocess": (
        "cp: cannot stat 'x': No such file or directory\n" + raised("subprocess.CalledProcessError: 1"),
        "cp: cannot stat 'x': No such file or directory",
    ),
    "torchrun": (
        raised(PEER, "[rank0]: ") + raised("KeyError: 1", "[rank1]: ") + raised("KeyError: 2", "[rank2]: ") + TORCHRUN,
        "worker 1: train.py:7: KeyError: 1",
    ),
    "only a lost peer": (raised(PEER) + TORCHRUN, f"train.py:7: {PEER}"),
    "exception group": (
        raised("ExceptionGroup: unhandled errors in a TaskGroup (1 sub-exception)", "  | ", "main.py")
        + "  +-+---------------- 1 ----------------\n" + raised("KeyError: 1", "    | ") + "    +---------",
        "train.py:7: KeyError: 1",
    ),
    "argparse": ("usage: a.py [-h]\na.py: error: unrecognized arguments: -x", "a.py: error: unrecognized arguments: -x"),
    "shell": (">begin\njob.sh: line 3: nvcc: command not found", "job.sh: line 3: nvcc: command not found"),
    "R": ("Error in library(brms) : there is no package\nExecution halted", "Error in library(brms) : there is no package"),
    "C++": ("terminate called\n  what():  bad_alloc", "what(): bad_alloc"),
    "an error that it survived": (raised("OSError: retry") + ">step\n" * 40, ""),
    "a measured error": (">test error: 0.12", ""),
}  # fmt: skip


@pytest.mark.parametrize(("output", "quoted"), OUTPUTS.values(), ids=OUTPUTS)
def test_the_error_is_found_in_the_output(output, quoted):
    assert error_line(log(output)) == quoted


def test_a_long_error_is_cut():
    assert len(error_line(log("ValueError: " + "x" * 60_000))) == QUOTE_CHARS_MAX


def test_the_last_message_is_no_summary_or_progress_bar():
    assert last_message(log(">epoch 1\nno config\nwandb: Synced")) == "no config"
    assert last_message(log("loading\n>no data, giving up\n 3%|# | 3/99")) == "no data, giving up"


@pytest.mark.parametrize(
    ("reason", "code", "advice"),
    [
        ("ModuleNotFoundError: No module named 'sklearn'", "missing_module", "--pip scikit-learn"),
        ("/usr/bin/python3: No module named einops", "missing_module", "--pip einops"),
        ("No module named 'torch.amp'", "missing_module", "torch has no amp"),
        ("torch.OutOfMemoryError: CUDA out of memory. Tried", "gpu_out_of_memory", "smaller batch"),
        ("RuntimeError: Found no NVIDIA driver on your system", "no_gpu", "--gpus 1"),
        ("OSError: [Errno 30] Read-only file system: '/data/x'", "read_only", "/data is mounted read-only"),
        ("touch: cannot touch '/data/x': Read-only file system", "read_only", "/data is mounted read-only"),
        ("[Errno 2] No such file or directory: '/home/ada/x'", "missing_file", "--volume"),
        ("cat: /data/x: No such file or directory (rank 1)", "missing_file", "/data is mounted"),
        ("ImportError: libGL.so.1: cannot open shared object file: No such file or directory", "missing_library", "Dockerfile"),
        ("job.sh: line 2: conda: command not found", "missing_environment", "environment.yml"),
        ("job.sh: line 2: /home/ada/v/bin/activate: No such file or directory", "missing_environment", "--requirements"),
        ("FileNotFoundError: [Errno 2] No such file or directory: 'ffmpeg'", "missing_file", "this program"),
        ("ImportError: cannot import name 'AdamW' from 'transformers'", "wrong_version", "pin them"),
        ("RuntimeError: Parent directory out does not exist.", "missing_directory", "make this"),
        ("KeyError: 'HF_TOKEN'", "missing_variable", "--secret"),
        ("EOFError: EOF when reading a line", "needs_input", "no keyboard"),
    ],
)  # fmt: skip
def test_common_causes_have_a_code_and_a_hint(reason, code, advice):
    cause = cause_of(f"ended with exit status 1: {reason}", job())
    assert cause.code == code
    assert advice in cause.hint


@pytest.mark.parametrize(
    ("first", "advice"),
    [
        ("[h264_nvenc @ 0x5] OpenEncodeSessionEx failed: unsupported device (2)", "all GPUs"),
        (">==ERROR== ERR_NVGPUCTRPERM - The user does not have permission", "RestrictProfiling"),
        ("No permission to enable cycles event.", "py-spy"),
    ],
)
def test_encoders_and_profilers_are_explained_by_their_first_error(first, advice):
    quoted = error_line(log(f"{first}\nError while opening it\n>Failed!"))
    assert advice in cause_of(quoted, job()).hint


def test_a_hint_knows_what_the_job_asked_for():
    assert "--gpu-memory" in cause_of("CUDA out of memory", job(gpu=("ANY:1@1024",))).hint
    assert "--gpus" not in cause_of("No CUDA GPUs are available", job(gpu=("ANY:1",))).hint
    assert cause_of("KeyError: 'lr'", job()).hint == ""


def test_tasks_are_grouped_by_their_error_without_its_figures():
    tasks = {n: TaskStatus("failed", reason=f"lacks shard{n}", exit_status=1) for n in (1, 2, 3, 7)}
    tasks |= {0: TaskStatus("failed", reason="is other"), 4: TaskStatus("succeeded")}
    assert summary_of(tasks) == "4 tasks (1-3,7) lacks shard1; task 0 is other"
    assert [(each.count, each.tasks) for each in causes_of(job(), tasks)] == [
        (4, "1-3,7"),
        (1, "0"),
    ]


def test_missing_files_of_one_directory_are_one_cause_and_missing_modules_are_not():
    reasons = [
        f"No such file or directory: '{e}'" for e in ("/d/de", "/d/fr", "/e/a", "a.txt", "b.txt")
    ]
    reasons += ["No module named 'a'", "No module named 'b'"]
    tasks = {n: TaskStatus("failed", reason=text) for n, text in enumerate(reasons)}
    assert [each.tasks for each in causes_of(job(), tasks)] == ["0-1", "3-4", "2", "5", "6"]


def test_a_gang_names_the_rank_that_raised_although_its_peer_ended_first():
    first = JobAttemptRow("ct-0", "fc-1", 0, 1, "ho-1", (), 1, outcome="failed", began_at_us=1)
    ranks = [
        replace(first, ended_at_us=5, reason=f"ended: {PEER}"),
        replace(first, rank=1, ended_at_us=9, reason="ended: KeyError: 1"),
    ]
    assert end_of_gang(ranks, "all").reason == "ended: KeyError: 1 (rank 1)"


@pytest.mark.parametrize(
    ("stop", "outcome"), [(f"was ended: rank 0 {PEER}", "failed"), ("was ended: rank 0", "stopped")]
)
def test_a_rank_that_hangs_after_its_error_has_failed_if_its_peer_only_lost_it(stop, outcome):
    kept = KeptAttempt(
        boot_id="", container=None, held=None, lib="", paths=None, earlier=None,
        memory_limit_mib=0, deadline_s=0, time_s=0, stop=Stop("stopped", stop, "SIGTERM", 0, 0), is_signalled=True,
    )  # fmt: skip
    exited = ContainerExit(exit_code=143, signal=None, oom=False, peak_bytes=0)
    assert name_end(job(nodes=2), kept, exited, "", log(raised("KeyError: 1"))).outcome == outcome


@pytest.mark.parametrize(
    ("cpu_s_by_sample", "is_gpu_busy", "is_idle"),
    [
        ([0], False, True),
        ([0.1, *[0] * 14], False, True),
        ([0.1], False, False),
        ([0], True, False),
    ],
)
def test_heartbeats_are_no_work_but_light_work_and_a_gpu_are(cpu_s_by_sample, is_gpu_busy, is_idle):
    activity, cpu_s = Activity(0, 0), 0
    for number in range(1, 151):
        cpu_s += cpu_s_by_sample[number % len(cpu_s_by_sample)]
        activity.add(2 * number, cpu_s=cpu_s, is_gpu_busy=is_gpu_busy)
    assert activity.idle_s == 300 if is_idle else activity.idle_s < 10


def end_after(name, status, slurm=None, output=(), **state):
    program = JobProgram(signal=JobSignal(name=name, before_s=60), slurm=slurm)
    kept = KeptAttempt(
        boot_id="", container=None, held=None, lib="", paths=None, earlier=None,
        memory_limit_mib=0, deadline_s=0, time_s=0, **state,
    )  # fmt: skip
    exited = ContainerExit(exit_code=status, signal=None, oom=False, peak_bytes=0)
    return name_end(job()._replace(program=program), kept, exited, "", output)


@pytest.mark.parametrize("state", ["is_warned", "was_warned"])
@pytest.mark.parametrize(
    ("name", "status", "outcome"),
    [
        ("SIGTERM", 0, "timed_out"),
        ("SIGTERM", 143, "timed_out"),
        ("SIGINT", 1, "timed_out"),
        ("SIGUSR1", 0, "succeeded"),
        ("SIGUSR1", 3, "failed"),
    ],
)
def test_an_exit_after_the_warning_names_the_signal(name, status, outcome, state):
    end = end_after(name, status, **{state: True})
    assert end.outcome == outcome
    assert name in end.reason
    assert not end.is_plain


@pytest.mark.parametrize(
    ("before", "after", "outcome"),
    [
        ([], [], "timed_out"),
        (["step 1/100", "step 2/100"], ["step 3/100", "saved"], "timed_out"),
        (["step 1 loss 0.9", "step 2 loss 0.8"], ["step 3 loss 0.7", "saved step 3"], "timed_out"),
        (["step 1/100"], [f"step {n}/100" for n in range(2, 9)], "timed_out"),
        (["step 97/100", "step 98/100"], ["saved", "step 99/100", "step 100/100"], "succeeded"),
        ([f"step {n}/100" for n in range(0, 80, 10)], ["step 80/100", "step 90/100"], "succeeded"),
        ([f"step {n}/1000" for n in range(900, 999)], ["step 999/1000"], "succeeded"),
        (["epoch 1/9", "batch 1/2", "batch 2/2"], ["saved"], "timed_out"),
        (["batch 1/2", "batch 2/2", "batch 1/2"], ["batch 2/2", "saved"], "timed_out"),
        (["step 1 loss 0.9"], [f"step {n} loss 0.5" for n in range(2, 7)], "succeeded"),
    ],
)
def test_a_job_that_leaves_at_its_warning_has_reached_its_limit(before, after, outcome):
    output = [
        LogLine(at_us=(at + 1) * 10**6, container_id="ct-1", stream="stdout", text=text)
        for at, text in enumerate(before + after)
    ]
    warned_at_us = len(before) * 10**6 + 1
    end = end_after("SIGUSR1", 0, output=output, is_warned=True, warned_at_us=warned_at_us)
    assert end.outcome == outcome


def test_an_exit_before_the_warning_is_a_success():
    assert end_after("SIGTERM", 0).outcome == "succeeded"


def test_a_slurm_job_is_judged_by_its_exit_status():
    slurm = SlurmJob(wishes=SlurmWishes(), key="")
    assert end_after("SIGTERM", 0, slurm, is_warned=True).outcome == "succeeded"


@pytest.mark.parametrize(
    "reason",
    [
        "No module named 'yaml'",
        "No module named 'ours'",
        "libGL.so.1: cannot open shared object file",
        "conda: command not found",
        "ended with exit status 127",
        "No such file or directory: 'ffmpeg'",
        "cannot import name 'x'",
    ],
)
def test_a_job_from_a_workspace_is_sent_there_for_its_packages(reason):
    hint = cause_of(reason, job()._replace(program=JobProgram(workspace="dev"))).hint
    assert "in workspace dev" in hint
    assert "--" not in hint.replace("--code", "")


TORCH_FRAMES = (
    "Exception raised from check at Stream.cpp:12 (most recent call first):\n"
    "frame #0: c10::Error::Error(c10::SourceLocation) + 0xac (0x7f07 in libc10.so)\n"
) + "frame #1: <unknown function> + 0x73 (0x7f08 in libtorch_cpu.so)\n" * 30
AGENT = "E0105 11:37:57.903000 558 torch/distributed/elastic/agent/server/api.py:1008] "


@pytest.mark.parametrize(
    ("output", "quoted"),
    [
        (raised("RuntimeError: bad stream") + TORCH_FRAMES, "train.py:7: RuntimeError: bad stream"),
        (raised("RuntimeError: shapes"), "train.py:7: RuntimeError: shapes"),
        (raised("ValueError: NaN at step 5", ">") + ">done", "NaN at step 5"),
        (raised("Diverged") + "wandb: loss 0.1\n" * 40 + "Epoch 1:  5%| 1/20", "Diverged"),
        (raised("KeyError: 1", "[rank1]: ") + raised("x.ChildFailedError: "), "KeyError"),
        (raised("KeyError: 1") + "Exception ignored in: <f>\n" + raised("OSError"), "KeyError"),
        (raised("KeyError") + "\nDuring handling of it:\n\n" + raised("OSError"), "OSError"),
        ("╭─ Traceback (most recent call last) ─╮\n" + "│ x │\n" * 30 + "╰─╯\nOSError", "OSError"),
        ('  File "t.py", line 1\n    (\nSyntaxError: never closed', "t.py:1: SyntaxError"),
        (">step 1\nSegmentation fault (core dumped)", "Segmentation fault"),
        ("job.sh: line 3:    12 Killed      python t.py\n>done", "Killed"),
        ("sh: 1: pyton: not found", "pyton"),
        ("usage: t.py\nt.py: error: unrecognized arguments: --x", "unrecognized"),
    ],
)
def test_a_crash_at_the_end_of_the_output_is_found(output, quoted):
    assert quoted in final_crash(log(output))


@pytest.mark.parametrize(
    "output",
    [
        raised("OSError: retrying") + ">epoch 2 loss 0.1\n>done",
        raised("OSError: retrying") + "INFO copied a file\n" * 12,
        "Exception ignored in: <function __del__>\n" + raised("OSError"),
        f"{TORCH_FRAMES}\n{AGENT}Error waiting on exit barrier. Elapsed: 0.01 seconds\n"
        + raised("torch.distributed.DistNetworkError: Failed to recv", AGENT),
        "ERROR: pip's dependency resolver\n>test error: low\n>Killed 3 workers",
        "",
    ],
)
def test_an_error_that_a_program_has_survived_is_no_crash(output):
    assert final_crash(log(output)) == ""


@pytest.mark.parametrize(
    "output",
    [
        "stty: 'standard input': Inappropriate ioctl for device\n"
        + raised("ValueError: not enough values to unpack (expected 2, got 0)"),
        raised("OSError: [Errno 25] Inappropriate ioctl for device"),
        raised("subprocess.CalledProcessError: Command '['stty', 'size']' returned 1."),
    ],
)
def test_a_program_that_asks_for_the_terminals_size_gets_a_hint(output):
    assert cause_of(error_line(log(output)), job()).code == "needs_terminal"


@pytest.mark.parametrize(
    "error",
    [
        "OSError: CUDA_HOME environment variable is not set. Please set it",
        "builder.MissingCUDAException: CUDA_HOME does not exist, unable to compile CUDA op(s)",
        "FileNotFoundError: [Errno 2] No such file or directory: '/usr/local/cuda/bin/nvcc'",
        "RuntimeError: Ninja is required to load C++ extensions",
        "RuntimeError: Could not find nvcc and default cuda_home doesn't exist",
        "RuntimeError: Error building extension 'adam': [1/2] cc\n/bin/sh: 1: /x/nvcc: not found",
    ],
)
def test_a_job_that_lacks_nvcc_is_told_the_step_that_brings_it(error):
    assert '--setup "nvcc --version"' in cause_of(error_line(log(raised(error))), job()).hint


def torchrun_report(code):
    error = "torch.distributed.elastic.multiprocessing.errors.ChildFailedError: \n====="
    return raised(error, path="/usr/lib/python3/dist-packages/torch/run.py") + (
        "Failures:\n[1]:\n  time      : 12:00\n  host      : rank1\n  rank      : 2 (local_rank: 0)\n"
        "  exitcode  : -15 (pid: 8)\n-----\nRoot Cause (first observed failure):\n[0]:\n"
        "  time      : 12:00\n  host      : rank1\n  rank      : 3 (local_rank: 1)\n"
        f"  exitcode  : {code} (pid: 9)\n====="
    )


@pytest.mark.parametrize(
    ("output", "worker"),
    [
        (torchrun_report(-11), "worker 3"),
        (raised(PEER, "[rank2]: ") + torchrun_report(-11), "worker 3"),
        ("[ERROR] [launch.py:341] ['python', 't.py'] exits with return code = -11", "a worker"),
        (raised("CalledProcessError: Command 'x' died with <Signals.SIGSEGV: 11>."), "a worker"),
        (raised("ProcessExitedException: process 1 terminated with signal SIGSEGV"), "worker 1"),
        ("[rank: 1] Child process with PID 7 terminated with code -11. Forcefully", "worker 1"),
    ],
    ids=["torchrun", "with a lost peer", "deepspeed", "accelerate", "spawn", "lightning"],
)
def test_a_launchers_report_names_the_signal_of_its_worker(output, worker):
    assert error_line(log(output)) == f"{worker} was killed by SIGSEGV (Segmentation fault)"


@pytest.mark.parametrize("code", [1, -15])
def test_a_workers_exception_comes_before_the_signals_that_its_launcher_sends(code):
    output = raised("ValueError: no data", "[rank3]: ") + torchrun_report(code)
    assert error_line(log(output)) == "worker 3: train.py:7: ValueError: no data"


def test_an_abort_keeps_its_own_message():
    output = "  what():  CUDA error: an illegal memory access\n" + torchrun_report(-6)
    assert error_line(log(output)).startswith(
        "worker 3 was killed by SIGABRT (Aborted), after what"
    )


def test_a_missing_fabric_manager_is_named():
    output = (
        "RuntimeError: Unexpected error from cudaGetDeviceCount(). Did you run some cuda functions"
        " before? Error 802: system not yet initialized"
    )
    assert cause_of(error_line(log(output)), job()).code == "no_fabric_manager"
