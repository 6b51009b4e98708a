"""Breakpoints, stacks and notebooks with real containers."""

import os
import subprocess
import sys

import pexpect
import pytest

from tests.daemon_process import DaemonProcess, shared_data_dir

WAIT_S = 120
PROGRAM = """
import asyncio, ctypes, time, hostd
app = hostd.App("debugged")

@app.function()
def double(number: int):
    result = 2 * number
    breakpoint()
    return result

async def wait_for_data():
    await asyncio.sleep(3600)

@app.function(timeout=12, startup_timeout=100)
async def hang_in_a_task():
    await wait_for_data()

def lock_up():
    mutex = ctypes.create_string_buffer(64)
    for _ in range(2):  # A PyDLL keeps the interpreter's lock, and no signal ends this wait.
        ctypes.PyDLL(None).pthread_mutex_lock(mutex)

@app.function(timeout=12, startup_timeout=100)
def hang_in_c():
    lock_up()

@app.local_entrypoint()
def main():
    print("sum", sum(double.map([1, 2])))

@app.local_entrypoint()
def hang():
    for call in [hang_in_a_task.spawn(), hang_in_c.spawn()]:
        try:
            call.get()
        except hostd.exception.FunctionTimeoutError as error:
            print(error)
"""
NOTEBOOK = """
import hostd
app = hostd.App("notebook")
OFFSET = 100

@app.function()
def add(number):
    return number + OFFSET

@app.cls()
class Model:
    @hostd.enter()
    def load(self):
        self.factor = 2

    @hostd.method()
    def predict(self, number):
        return self.factor * add.remote(number)

with app.run():
    print(Model().predict.remote(1))
"""


@pytest.fixture(scope="module")
def daemon():
    with DaemonProcess(shared_data_dir()) as running:
        yield running


@pytest.fixture
def program(tmp_path):
    (tmp_path / "debugged.py").write_text(PROGRAM)
    return str(tmp_path / "debugged.py")


@pytest.fixture
def terminal(daemon):
    """Starts ``hostctl run`` at a terminal."""
    started = []

    def run(*words):
        command = ["-m", "hostd.cli", "run", *words]
        env = {**os.environ, "HOSTD_SOCKET": str(daemon.socket)}
        started.append(pexpect.spawn(sys.executable, command, env=env, timeout=WAIT_S))
        return started[-1]

    yield run
    for each in started:
        each.close(force=True)


def type_at_prompt(child, text):
    child.expect_exact("(Pdb) ")
    child.sendline(text)


def test_the_inputs_of_a_map_get_the_debugger_in_turn(terminal, program):
    child = terminal(f"{program}::main")
    for _ in range(2):
        type_at_prompt(child, "p f'<{result // number}>'")
        child.expect_exact("'<2>'")
        type_at_prompt(child, "!result = 50")
        type_at_prompt(child, "c")
    child.expect_exact("sum 100")
    assert child.expect(pexpect.EOF) == 0


def test_stepping_out_of_the_function_ends_the_debugger(terminal, program):
    child = terminal(f"{program}::double", "--number", "617")
    while child.expect_exact(["(Pdb) ", pexpect.EOF]) == 0:
        assert b"hostd/runner" not in child.before
        child.sendline("n")
    assert b"1234" in child.before


def test_the_end_of_the_keyboards_input_quits(terminal, program):
    child = terminal(f"{program}::double", "--number", "1")
    child.expect_exact("(Pdb) ")
    child.sendeof()
    child.expect_exact("BdbQuit")


def test_a_breakpoint_without_a_terminal_fails_with_a_hint(daemon, program):
    done = daemon.hostctl("run", f"{program}::double", "--number", "1")
    assert done.returncode != 0
    assert "debugged.py, line 8, has no terminal" in done.stderr
    assert "hostctl run at a terminal" in done.stderr


@pytest.mark.long
def test_a_timeout_shows_the_stack_of_a_task_and_of_code_that_hangs_in_c(daemon, program):
    shown = daemon.hostctl("run", f"{program}::hang").stdout
    for function in ("hang_in_a_task", "wait_for_data", "hang_in_c", "lock_up"):
        assert f", in {function}\n" in shown
    assert "hostd/runner" not in shown


def test_plain_functions_and_classes_of_a_prompt_run(daemon, tmp_path):
    env = {**os.environ, "HOSTD_SOCKET": str(daemon.socket)}
    done = subprocess.run(
        [sys.executable, "-"], input=NOTEBOOK, env=env, cwd=tmp_path, capture_output=True,
        text=True, timeout=WAIT_S, check=False,
    )  # fmt: skip
    assert done.stdout == "202\n", done.stderr
