"""Published libraries that are built on Modal, unchanged and used as their manuals say."""

import json
import subprocess
import textwrap
from pathlib import Path

import pytest

from tests.daemon_process import ROOT
from tests.modal_libraries import libraries, libraries_of_python_3_12

# The first test installs the libraries for all later runs. That installation has its own limit.
pytestmark = [pytest.mark.long, pytest.mark.timeout(func_only=True)]
TIMEOUT_S = 800
WITHOUT_ROUTE = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
"""Some libraries report their use to their makers. The daemon's Unix socket needs no network."""


class Project:
    """A directory, and an environment with the libraries, hostd and ``hostctl modal install``."""

    def __init__(self, daemon, directory: Path, cached: Path) -> None:
        self.folder, home = directory / "project", directory / "venv"
        self.folder.mkdir()
        subprocess.run([cached / "bin/python", "-m", "venv", "--without-pip", home], check=True)
        [packages] = home.glob("lib/python3.??/site-packages")
        (packages / "libraries.pth").write_text(f"{ROOT}\n{cached / packages.relative_to(home)}\n")
        self.env = {
            "HOSTD_SOCKET": str(daemon.socket),
            "HOME": str(directory),
            "PATH": f"{home}/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "HARBOR_TELEMETRY": "off",
            "DAGSTER_DISABLE_TELEMETRY": "1",
        }
        self.python("-m", "hostd.cli", "modal", "install")

    def write(self, name: str, text: str) -> None:
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(textwrap.dedent(text))

    def python(self, *words: str, has_tunnels: bool = False) -> str:
        done = subprocess.run(
            [*([] if has_tunnels else WITHOUT_ROUTE), "python", *words], env=self.env,
            cwd=self.folder, capture_output=True, text=True, timeout=TIMEOUT_S,
            stdin=subprocess.DEVNULL,
        )  # fmt: skip
        assert done.returncode == 0, done.stdout[-4_000:] + done.stderr[-6_000:]
        return done.stdout

    def run(self, program: str, *, has_tunnels: bool = False) -> str:
        """Run a program, and return the last line that it printed."""
        self.write("program.py", program)
        return self.python("program.py", has_tunnels=has_tunnels).splitlines()[-1]


@pytest.fixture
def project(daemon, tmp_path):
    return Project(daemon, tmp_path, libraries())


@pytest.fixture
def project_of_python_3_12(daemon, tmp_path):
    return Project(daemon, tmp_path, libraries_of_python_3_12())


def test_swe_rex_keeps_a_shell_in_an_image_that_it_names(project):
    said = project.run("""
        import asyncio, logging, modal
        from swerex.deployment.modal import ModalDeployment
        from swerex.runtime.abstract import BashAction, CreateBashSessionRequest, ReadFileRequest

        modal.Image.debian_slim().pip_install("swe-rex==1.4.0", "aiohttp").publish("with-rex")
        logging.disable()

        async def main():
            deployment = ModalDeployment(image="with-rex", install_pipx=False, startup_timeout=600)
            await deployment.start()
            runtime, sandbox = deployment.runtime, deployment.sandbox
            assert (await deployment.get_modal_log_url()).endswith(sandbox.object_id)
            await runtime.create_session(CreateBashSessionRequest(startup_timeout=120))
            await runtime.run_in_session(BashAction(command="A=kept; echo written > /note"))
            seen = await runtime.run_in_session(BashAction(command="echo $A"))
            note = await runtime.read_file(ReadFileRequest(path="/note"))
            await deployment.stop()
            await sandbox.terminate.aio()
            print(seen.output.strip(), note.content.strip())

        asyncio.run(main())
    """, has_tunnels=True)  # fmt: skip
    assert said == "kept written"


def test_smolagents_runs_two_kernels_behind_their_own_tunnels(project):
    said = project.run("""
        from smolagents import AgentLogger, LogLevel, ModalExecutor

        executors = [ModalExecutor([], AgentLogger(LogLevel.OFF)) for _ in range(2)]
        for number, executor in enumerate(executors):
            executor(f"number = {number + 6}")
        print(*(executor("print(number * 7)").logs.strip() for executor in executors))
        for executor in executors:
            executor.cleanup()
    """, has_tunnels=True)  # fmt: skip
    assert said == "42 49"


@pytest.mark.parametrize("persistence", ["tar", "snapshot_filesystem", "snapshot_directory"])
def test_openais_agents_work_in_a_session_and_resume_it(project, persistence):
    said = project.run(f"""
        import asyncio, io, pathlib, modal
        from agents.extensions.sandbox.modal import (
            ModalImageSelector, ModalSandboxClient, ModalSandboxClientOptions)
        from agents.sandbox import LocalSnapshotSpec, Manifest
        from agents.sandbox.entries import File

        async def main():
            client = ModalSandboxClient(image=ModalImageSelector.from_image(modal.Image.debian_slim()))
            session = await client.create(
                manifest=Manifest(entries={{"given.txt": File(content=b"given")}}),
                snapshot=LocalSnapshotSpec(base_path=pathlib.Path("snapshots").absolute()),
                options=ModalSandboxClientOptions("agents", workspace_persistence={persistence!r}))
            async with session:
                await session.write(pathlib.Path("more/own.txt"), io.BytesIO(b" own"))
                done = await session.exec("cat given.txt more/own.txt > both.txt; ls; exit 3")
                assert (done.exit_code, done.stdout.split()) == (3, [b"both.txt", b"given.txt", b"more"])
                assert await session.read_bounded(pathlib.Path("both.txt"), max_bytes=5) == b"given"
                terminal = await session.pty_exec_start("read a; echo $a$a", tty=True, yield_time_s=0.3)
                update = await session.pty_write_stdin(session_id=terminal.process_id, chars="ab\\n", yield_time_s=1)
                output = update.output
                while update.exit_code is None:
                    update = await session.pty_write_stdin(session_id=terminal.process_id, chars="", yield_time_s=1)
                    output += update.output
                assert b"abab" in output, output
            async with await client.resume(session.state) as resumed:
                print((await resumed.read(pathlib.Path("both.txt"))).read().decode())

        asyncio.run(main())
    """)  # fmt: skip
    assert said == "given own"


def test_langchain_runs_commands_and_moves_files(project):
    said = project.run("""
        import modal
        from langchain_modal import ModalSandbox

        box = modal.Sandbox.create(app=modal.App.lookup("langchain", create_if_missing=True))
        backend = ModalSandbox(sandbox=box)
        sent = backend.upload_files([("/tmp/a.txt", b"one"), ("/tmp", b"two")])
        assert backend.edit("/tmp/a.txt", "one", "three").error is None
        got = backend.download_files(["/tmp/a.txt", "/none", "/tmp"])
        done = backend.execute("cat /tmp/a.txt; exit 3", timeout=0)
        box.terminate()
        print(done.output, done.exit_code, got[0].content, *(each.error for each in sent + got))
    """)  # fmt: skip
    assert said == "three 3 b'three' None is_directory None file_not_found is_directory"


def test_tinkers_pool_runs_programs_and_knows_a_sandbox_that_has_ended(project):
    said = project.run("""
        import asyncio, modal
        from tinker_cookbook.sandbox import SandboxTerminatedError
        from tinker_cookbook.sandbox.modal_sandbox import ModalSandbox, ModalSandboxPool

        async def main():
            pool = ModalSandboxPool(pool_size=2)
            runs = [pool.run_in_workdir({"a.py": f"print({n} * 7)"}, ["python", "a.py"]) for n in range(3)]
            results = [each.stdout.strip() for each in await asyncio.gather(*runs)]
            await pool.terminate()
            terminated, expired = await ModalSandbox.create(), await ModalSandbox.create(timeout=1)
            await terminated.cleanup()
            await (await modal.Sandbox.from_id.aio(expired.sandbox_id)).wait.aio(False)
            for box in (terminated, expired):
                try:
                    results.append(await box.run_command("true"))
                except SandboxTerminatedError:
                    results.append("ended")
            print(*results)

        asyncio.run(main())
    """)  # fmt: skip
    assert said == "0 7 14 ended ended"


def test_hydra_sweeps_in_containers(project):
    project.write("conf/config.yaml", "defaults: [_self_, override hydra/launcher: modal]\nn: 0\n")
    project.write("sweep.py", """
        import os, hydra

        @hydra.main(version_base=None, config_path="conf", config_name="config")
        def main(config):
            print(f"result {config.n * 7} {os.environ['HOSTD_IS_REMOTE']}")

        if __name__ == "__main__":
            main()
    """)  # fmt: skip
    said = project.python("sweep.py", "--multirun", "n=1,2")
    assert "result 7 1" in said
    assert "result 14 1" in said


def test_joblib_runs_in_containers(project):
    said = project.run("""
        import os, joblib, joblib_modal, modal

        def work(n):
            return n * 7, os.environ["HOSTD_IS_REMOTE"]

        image = modal.Image.debian_slim().pip_install(f"joblib=={joblib.__version__}")
        with joblib.parallel_config(backend="modal", n_jobs=2, image=image):
            print(joblib.Parallel()(joblib.delayed(work)(n) for n in range(3)))
    """)  # fmt: skip
    assert said == "[(0, '1'), (7, '1'), (14, '1')]"


def test_dagster_materializes_an_asset_through_the_command(project):
    project.write("remote.py", """
        import modal
        app = modal.App("dagster")

        @app.function()
        def times_seven(n):
            return n * 7, modal.is_local()

        @app.local_entrypoint()
        def main():
            from dagster_pipes import open_dagster_pipes
            with open_dagster_pipes() as pipes:
                value, is_local = times_seven.remote(pipes.get_extra("n"))
                pipes.report_asset_materialization(metadata={"value": value, "local": is_local})
    """)  # fmt: skip
    said = project.run("""
        import dagster
        from dagster_modal import ModalClient

        @dagster.asset
        def answer(context: dagster.AssetExecutionContext, modal: ModalClient):
            return modal.run(func_ref="remote.py", context=context, extras={"n": 6}).get_materialize_result()

        result = dagster.materialize([answer], resources={"modal": ModalClient(".")})
        [made] = result.asset_materializations_for_node("answer")
        print(made.metadata["value"].value, made.metadata["local"].value)
    """)  # fmt: skip
    assert said == "42 False"


def test_inspect_evaluates_samples_in_sandboxes_of_a_dockerfile(project_of_python_3_12):
    project = project_of_python_3_12
    project.write("Dockerfile", "FROM debian_slim\nWORKDIR /task\nRUN echo built > built.txt\n")
    said = project.run("""
        from inspect_ai import Task, eval
        from inspect_ai.dataset import Sample
        from inspect_ai.scorer import match
        from inspect_ai.solver import solver
        from inspect_ai.util import sandbox

        @solver
        def work():
            async def solve(state, generate):
                box = sandbox()
                await box.write_file("deep/own.txt", "own")
                assert await box.read_file("deep/own.txt") == "own"
                for path, error in (("none", FileNotFoundError), ("deep", IsADirectoryError)):
                    try:
                        assert not await box.read_file(path)
                    except error:
                        pass
                assert (await box.exec(["id", "-un"], user="nobody")).stdout == "nobody\\n"
                assert (await box.exec(["wc", "-c"], input="x" * 3_000_000)).stdout == "3000000\\n"
                assert len((await box.exec(["echo", "x" * 100_000])).stdout) == 100_001
                state.output.completion = (await box.exec(["cat", "built.txt", "given.txt"])).stdout
                return state
            return solve

        samples = [Sample(input="?", target=f"built {n}", files={"given.txt": f"{n} "}) for n in "ab"]
        task = Task(dataset=samples, solver=work(), scorer=match(), sandbox=("modal", "Dockerfile"))
        [log] = eval(task, model="none", display="none")
        assert log.status == "success", log.error.traceback
        print(sorted(each.output.completion.split() for each in log.samples))
    """)  # fmt: skip
    assert said == "[['built', 'a'], ['built', 'b']]"


@pytest.mark.parametrize("network", ["", 'network_mode = "no-network"'], ids=["open", "closed"])
def test_harbor_solves_and_verifies_a_task_without_modals_tokens(project_of_python_3_12, network):
    project = project_of_python_3_12
    project.write("task/instruction.md", "Write 42 into answer.txt.\n")
    project.write(
        "task/task.toml", f"[agent]\n{network}\n[environment]\ncpus = 1\nmemory_mb = 512\n"
    )
    project.write("task/environment/Dockerfile", "FROM debian_slim\nWORKDIR /app\n")
    project.write("task/solution/solve.sh", "#!/bin/bash\necho 42 > answer.txt\n")
    project.write("task/tests/test.sh", "#!/bin/bash\ngrep -c 42 /app/answer.txt > /logs/verifier/reward.txt\n")  # fmt: skip
    command = ["run", "--path", "task", "--agent", "oracle", "--env", "modal", "--jobs-dir", "jobs"]
    project.python("-c", "from harbor.cli.main import app; app()", *command)
    [trial] = [json.loads(path.read_text()) for path in project.folder.glob("jobs/*/*/result.json")]
    assert trial["exception_info"] is None
    assert trial["verifier_result"]["rewards"] == {"reward": 1.0}
