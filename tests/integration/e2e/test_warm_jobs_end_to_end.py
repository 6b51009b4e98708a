"""``submit --warm``: a forked job does what an ordinary one does, or starts the ordinary way."""

from __future__ import annotations

import contextlib
import io
import json
import textwrap
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import hostd
from hostd.runtime.cgroup import CgroupTree
from hostd.runtime.naming import Names
from hostd.sdk.logs import read_lines
from hostd.sdk.submission.job_files import list_files
from tests import census
from tests.cluster.lab import wait_for
from tests.daemon_process import CACHE, DaemonProcess
from tests.ml_libraries import ml_libraries

SETTINGS = {"runtime.host_directories": f"{CACHE / 'kept'}:ro"}
PACKAGES = {
    "heavy": """
        import importlib.util, logging, multiprocessing, os, platform, random, sys, tempfile
        IMPORTED_IN = platform.node()
        LEVEL = os.environ.get("LEVEL")
        HAS_PLUGIN = importlib.util.find_spec("plugin") is not None
        HAS_SETTINGS = os.path.exists("heavyrc")
        GENERATOR = random.Random()
        SCRATCH = tempfile.mkdtemp()
        print("heavy is here", file=sys.stderr)
        def is_forked(): return IMPORTED_IN != os.uname().nodename
    """,
    "slow": "import time; time.sleep(4)",
    "indexed": "import os; VALUE = os.environ.get('HOSTD_ATTEMPT')",
    "parses": "import sys; VALUE = sys.argv[1:]",
    "writes": "VALUE = open('import.log', 'a').write('x')",
    "makes": "import os; VALUE = os.mkdir('made')",
    "threaded": """
        import threading
        thread = threading.Thread(target=threading.Event().wait, daemon=True, name="watcher")
        thread.start()
        VALUE = 1
    """,
    "broken": "raise RuntimeError('no driver')",
}
FORKED, ORDINARY = "--warm: the job starts with ", "--warm: the job starts the ordinary way: "


class Run:
    """A job that was submitted."""

    def __init__(self, daemon: DaemonProcess, job_id: str) -> None:
        self.daemon, self.id = daemon, job_id

    def ended(self) -> dict[str, Any]:
        path = f"/api/v1/jobs/{self.id}?wait_s=5"

        def shown() -> Any:
            job = self.daemon.client().request("GET", path, timeout=60)
            return job["ended_at_us"] and job

        return dict(wait_for("it has ended", shown, deadline_s=240))

    def lines(self, stream: str) -> list[str]:
        lines = read_lines(self.daemon.client(), self.id, tail=100_000, follow=False)
        return [each["text"] for each in lines if each["stream"] == stream]

    def result(self) -> dict[str, Any]:
        """All that a user gets of it."""
        last = self.ended()["attempts"][-1]
        return {
            **{key: last[key] for key in ("outcome", "exit_status", "reason")},
            **{stream: self.lines(stream) for stream in ("stdout", "stderr")},
            "files": sorted(each.path for each in list_files(self.daemon.client(), self.id)),
        }

    def start(self) -> str:
        """Return what the log says about the way in which it has started."""
        self.ended()
        (line,) = [each for each in self.lines("system") if each.startswith((FORKED, ORDINARY))]
        return "forked" if line.startswith(FORKED) else line.removeprefix(ORDINARY)

    def wait_ready(self) -> Run:
        wait_for("it is ready", lambda: "ready" in self.lines("stdout"), deadline_s=120)
        return self


Submit = Callable[..., Run]


@pytest.fixture(scope="module")
def image(daemon: DaemonProcess) -> hostd.Image:
    sources = {name: textwrap.dedent(text) for name, text in PACKAGES.items()}
    install = (
        "import pathlib, site; top = pathlib.Path(site.getsitepackages()[0]);"
        " top.mkdir(parents=True, exist_ok=True);"
        f" [(top / (name + '.py')).write_text(text) for name, text in {sources!r}.items()]"
    )
    step = f"RUN {json.dumps(['python', '-c', install])}"
    return hostd.Image.debian_slim().dockerfile_commands(step)


@pytest.fixture
def submit(
    daemon: DaemonProcess, image: hostd.Image, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Submit:
    monkeypatch.chdir(tmp_path)

    def run(script: str, *command: str, files: Any = None, **options: Any) -> Run:
        for name, text in {"train.py": script, **(files or {})}.items():
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_text(textwrap.dedent(text).lstrip("\n"))
            (tmp_path / name).chmod(0o755)
        options = {"image": image, "cpu": 0.1, "warm": True, **options}
        return Run(
            daemon, hostd.Job.submit(*command or ("python", "train.py"), **options).object_id
        )

    return run


DESCRIBES_ITSELF = """
    '''A docstring.'''
    from __future__ import annotations
    import atexit, inspect, multiprocessing, os, platform, resource, signal, subprocess, sys
    import threading
    import heavy
    def square(n): return n * n
    class Last:
        def __del__(self): print("deleted")
    if __name__ == "__main__":
        print(sys.argv, sys.orig_argv, sys.path, sys.flags, __doc__, sys.dont_write_bytecode)
        print(sorted(globals()), globals().get("__file__"), __package__, os.getcwd())
        print([each.function for each in inspect.stack()], "sitecustomize" in sys.modules)
        print({k: v for k, v in sorted(os.environ.items()) if not k.startswith("HOSTD_")})
        print(sorted(os.environ), os.environ["HOSTD_CONTAINER_ID"].endswith(platform.node()))
        print(open("/proc/self/cmdline").read().split("\\0"), sorted(os.listdir("/proc/self/fd")))
        wanted = ("Uid", "Gid", "Groups", "Cap", "Umask", "Threads", "NoNew", "Cpus_allowed")
        print([e for e in open("/proc/self/status") if e.startswith(wanted)])
        print([signal.getsignal(each) for each in sorted(signal.valid_signals())])
        of_terminals = {signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU}  # catatonit blocks them.
        print(signal.pthread_sigmask(signal.SIG_BLOCK, []) - of_terminals)
        print(open("/proc/self/limits").read(), os.getppid(), os.getpgid(0) == os.getpid())
        print(repr(sys.stdin.read()), os.path.isdir(heavy.SCRATCH), os.stat, type(sys.argv))
        for method in ("fork", "spawn"):
            with multiprocessing.get_context(method).Pool(1) as pool:
                print(pool.map(square, [2, 3]))
        import hostd
        print(hostd.Job.from_id(os.environ["HOSTD_JOB_ID"]).object_id[:3], hostd.is_local())
        unclosed, last = open("result.txt", "w"), Last()
        unclosed.write("kept")
        atexit.register(print, "at exit")
        threading.Thread(target=lambda: (threading.main_thread().join(), print("late"))).start()
"""


@pytest.mark.parametrize(
    "command",
    [
        ("python", "-u", "-O", "-W", "ignore", "train.py", "--lr", "1 2", ""),
        ("python3", "-m", "train", "x"),
        ("./train.py", "x"),
    ],
)
def test_a_forked_job_cannot_tell_that_it_is_one(submit: Submit, command: tuple[str, ...]) -> None:
    script = "#!/usr/bin/env python3" + textwrap.dedent(DESCRIBES_ITSELF)
    warm, ordinary = submit(script, *command), submit(script, *command, warm=False)
    assert warm.start() == "forked"
    assert set(warm.result()["stdout"]) ^ set(ordinary.result()["stdout"]) == set()
    assert warm.result() == ordinary.result()
    assert warm.result()["stdout"][-3:] == ["late", "at exit", "deleted"]


@pytest.mark.parametrize(
    ("ending", "status"),
    [
        ("def f(): raise ValueError('bad')\nf()", 1),
        ("raise SystemExit(3)", 3),
        ("raise KeyboardInterrupt", 130),
        ("import ctypes; ctypes.string_at(0)", 139),
        ("def (", 1),
    ],
)
def test_it_ends_as_an_ordinary_job_does(submit: Submit, ending: str, status: int) -> None:
    script = f"import json, pip\n{ending}\n"
    warm, ordinary = submit(script), submit(script, warm=False)
    assert warm.start() == "forked"
    assert warm.result() == ordinary.result()
    assert warm.result()["exit_status"] == status


def test_its_memory_limit_holds(submit: Submit) -> None:
    job = submit("import heavy\nkept = b'x' * 2**29", memory=128)
    assert (job.start(), job.result()["outcome"]) == ("forked", "out_of_memory")


def test_tasks_share_a_template_and_have_their_own_index_and_seeds(submit: Submit) -> None:
    script = """
        import os, random, heavy
        print(os.environ["HOSTD_ARRAY_INDEX"], heavy.IMPORTED_IN, heavy.is_forked(),
              random.random(), heavy.GENERATOR.random(), sep="\\t", end="\\n", flush=True)
    """
    result = submit(script, array="0-3").result()
    indexes, templates, forked, *drawn = zip(*map(str.split, result["stdout"]), strict=True)
    assert (sorted(indexes), len(set(templates)), set(forked)) == (list("0123"), 1, {"True"})
    assert [len(set(each)) for each in drawn] == [4, 4]
    assert result["stderr"] == ["heavy is here"] * 4


def test_edited_code_and_new_arguments_use_the_same_template(submit: Submit) -> None:
    def run(version: int, **options: Any) -> list[str]:
        script = f"from lab import net\nimport sys\nprint({version}, sys.argv[1], *net.seen)"
        files = {
            "lab/__init__.py": "",
            "lab/net.py": f"import heavy\nseen = {version}, heavy.LEVEL, heavy.IMPORTED_IN",
            f"results-{version}/data.txt": "",
            "logging/run.txt": "A folder of data hides no installed package.",
        }
        job = submit(script, "python", "train.py", f"a{version}", files=files, **options)
        assert job.start() == "forked"
        return str(job.result()["stdout"][0]).split()

    first, second, other = run(1), run(2), run(3, env={"LEVEL": "high"})
    assert (first[:4], second[:4]) == (["1", "a1", "1", "None"], ["2", "a2", "2", "None"])
    assert first[4] == second[4] != other[4]
    assert other[3] == "high"


SHOWS = "import heavy\nprint(heavy.HAS_PLUGIN, heavy.HAS_SETTINGS, heavy.LEVEL)"


@pytest.mark.parametrize(
    ("script", "files", "reason"),
    [
        (f"import os\nos.environ['LEVEL'] = '9'\n{SHOWS}", {}, "line 2 of train.py runs code"),
        (f"import setup\n{SHOWS}", {"setup.py": "print(1)"}, "line 1 of setup.py runs code"),
        ("import heavy", {"heavy.py": "print('mine')"}, "line 1 of heavy.py runs code"),
        (SHOWS, {"plugin.py": ""}, "own /root/job/plugin.py"),
        (SHOWS, {"plugin/notes.txt": ""}, "own /root/job/plugin"),
        (SHOWS, {"heavyrc": ""}, "own /root/job/heavyrc"),
        (SHOWS, {"platform.py": "node = lambda: print('mine')"}, "own /root/job/platform.py"),
        ("import indexed\nprint(indexed.VALUE)", {}, "read $HOSTD_ATTEMPT"),
        ("import writes", {}, "write /root/job/import.log"),
        ("import makes", {}, "write /root/job/made"),
        ("import threaded", {}, "left a thread running (watcher)"),
        ("import broken", {}, "`import broken` raised RuntimeError: no driver"),
    ],
)
def test_where_the_result_could_differ_it_starts_the_ordinary_way(
    submit: Submit, script: str, files: dict[str, str], reason: str
) -> None:
    warm, ordinary = submit(script, files=files), submit(script, files=files, warm=False)
    assert reason in warm.start()
    assert warm.result() == ordinary.result()


def test_other_commands_and_gangs_start_the_ordinary_way(submit: Submit) -> None:
    shell, gang = submit("", "sh", "-c", "true"), submit("import heavy", nodes=1)
    assert shell.start() == "its command is sh, not python or a Python script"
    assert gang.start() == "the imports of a gang may depend on the rank"
    assert shell.result()["outcome"] == gang.result()["outcome"] == "succeeded"


def test_imports_that_read_the_arguments_serve_only_equal_ones(submit: Submit) -> None:
    for argument, start in (("a", "forked"), ("b", "read sys.argv"), ("a", "forked")):
        job = submit("import parses\nprint(parses.VALUE)", "python", "train.py", argument)
        assert start in job.start()
        assert job.result()["stdout"] == [f"['{argument}']"]


def test_a_package_on_a_volume_is_imported_again_when_it_has_changed(submit: Submit) -> None:
    volume = hostd.Volume.from_name("warm-packages", create_if_missing=True)
    options = {"volumes": {"/site": volume}, "env": {"PYTHONPATH": "/site"}}
    for version in ("1", "22"):
        with volume.batch_upload(force=True) as upload:
            upload.put_file(io.BytesIO(b""), "/shared-1.dist-info/METADATA")
            upload.put_file(io.BytesIO(f"VERSION = {version}".encode()), "/shared.py")
        job = submit("import shared\nprint(shared.VERSION)", **options)
        assert (job.start(), job.result()["stdout"]) == ("forked", [version])


@pytest.mark.long
def test_explain_suggests_it_when_imports_took_most_of_the_time(submit: Submit) -> None:
    def explained(script: str, **options: Any) -> str:
        job = submit(script, **{"warm": False, **options})
        job.ended()
        return job.daemon.hostctl("explain", job.id).stdout

    assert "hostctl submit --warm does them once" in explained("import slow")
    assert "--warm" not in explained("import slow", warm=True)
    assert "--warm" not in explained("print('code first')\nimport slow")
    own = {"mine.py": "import pip, time\ntime.sleep(4)"}
    assert "--warm" not in explained("import mine", files=own)


def test_the_flag_and_the_line_in_a_script(daemon: DaemonProcess, submit: Submit) -> None:
    for first_line, flags in (("#HOSTD --warm", ()), ("", ("--warm",))):
        Path("train.py").write_text(f"{first_line}\nimport pip\nprint('done')\n")
        done = daemon.hostctl("submit", *flags, "--wait", "python", "train.py")
        assert (done.returncode, done.stdout) == (0, "done\n")
        assert f"{FORKED}pip imported" in done.stderr


SAVES = """
    import os, signal, sys, time
    import heavy
    def save(number, _):
        open("checkpoint", "w").write("1")
        print("saved", heavy.is_forked())
        sys.exit(0)
    if os.path.exists("checkpoint"):
        sys.exit(print("resumed", heavy.is_forked()))
    signal.signal(signal.SIGTERM, save)
    print("ready")
    while not os.path.exists("/tmp/enough"):
        time.sleep(0.02)
    print("enough")
    sys.exit(7)
"""


def test_a_signal_for_the_script_alone_reaches_it_once(submit: Submit) -> None:
    script = """
        import signal, heavy
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
        print("ready")
        print(signal.sigwait([signal.SIGUSR1]).name, heavy.is_forked(), signal.sigpending())
    """
    job = submit(script, signal="B:USR1@3599", time="2h").wait_ready()
    assert job.daemon.hostctl("job", "update", job.id, "--time", "1h").returncode == 0
    assert job.result()["stdout"] == ["ready", "SIGUSR1 True set()"]


def test_it_saves_at_a_stop_and_a_rerun_finds_its_files(submit: Submit) -> None:
    job = submit(SAVES, grace="10m").wait_ready()
    assert job.daemon.hostctl("job", "cancel", job.id).returncode == 0
    assert job.result()["stdout"] == ["ready", "saved True"]
    assert job.daemon.hostctl("job", "rerun", job.id).returncode == 0
    assert job.result()["stdout"][-1] == "resumed True"


@pytest.mark.long
def test_it_outlives_the_daemon_and_may_end_without_one(submit: Submit) -> None:
    running, ending = submit(SAVES).wait_ready(), submit(SAVES).wait_ready()
    daemon = running.daemon

    def root_of(job: Run) -> Path:
        shown = daemon.client().request("GET", f"/api/v1/jobs/{job.id}")
        return Path(daemon.run_dir / "rootfs" / shown["attempts"][0]["container_id"])

    roots = root_of(running), root_of(ending)
    daemon.kill9()
    daemon.start()
    daemon.kill9()
    (roots[1] / "tmp/enough").touch()
    wait_for("one has ended", lambda: _scripts_running(daemon) == 1)
    daemon.start()
    assert (ending.result()["exit_status"], ending.lines("stdout")) == (7, ["ready", "enough"])
    done = daemon.hostctl("exec", roots[0].name, "--", "touch", "/tmp/enough")
    assert (running.result()["exit_status"], running.lines("stdout")) == (7, ["ready", "enough"]), (
        done.stderr
    )
    wait_for(
        "no template is left", lambda: not any("/tp-" in e for e in census.take(daemon.run_dir))
    )


def _scripts_running(daemon: DaemonProcess) -> int:
    count = 0
    for pid in CgroupTree.read().everything(Names.of(daemon.run_dir).cgroup).processes():
        with contextlib.suppress(OSError):  # It has ended.
            is_script = Path(f"/proc/{pid}/cmdline").read_bytes() == b"python\0train.py\0"
            count += is_script and b"HOSTD_JOB_ID=" in Path(f"/proc/{pid}/environ").read_bytes()
    return count


TRAINS = """
    import numpy as np
    import torch
    from transformers import AutoModel, AutoTokenizer
    print(np.random.rand(), torch.rand(1).item())
    torch.manual_seed(0)
    words = AutoTokenizer.from_pretrained("/ml/model")(["a small lab"], return_tensors="pt")
    model = AutoModel.from_pretrained("/ml/model").train()
    loss = model(**words).last_hidden_state.sum()
    loss.backward()
    batches = torch.utils.data.DataLoader(range(4), batch_size=2, num_workers=1, shuffle=True)
    print(loss.item(), list(batches), torch.get_num_threads())
"""


@pytest.mark.long
@pytest.mark.timeout(2_400)
def test_pytorch_and_transformers_compute_the_same(submit: Submit) -> None:
    options = {
        "volumes": {"/ml": hostd.HostDirectory(str(ml_libraries()), read_only=True)},
        "env": {"PYTHONPATH": "/ml/lib", "HF_HUB_OFFLINE": "1"},
        "cpu": 2,
    }
    jobs = [submit(TRAINS, warm=is_warm, **options) for is_warm in (True, True, False)]
    assert [job.start() for job in jobs[:2]] == ["forked"] * 2
    drawn, computed = zip(*(job.result()["stdout"] for job in jobs), strict=True)
    assert len(set(computed)) == 1
    assert len({number for line in drawn for number in line.split()}) == 6
