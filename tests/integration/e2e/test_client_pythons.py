"""hostctl and the SDK on older Pythons than the daemon's, with only the client's dependencies."""

import subprocess
import tomllib

import pytest

from tests.daemon_process import ROOT, DaemonProcess, shared_data_dir
from tests.support.pythons import OLDEST_CLIENT, python_of

pytestmark = pytest.mark.root
IMPORT_ALL = """
import importlib, pkgutil, hostd.cli, hostd.sdk
for package in (hostd.cli, hostd.sdk):
    for module in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
        try:
            module.name.endswith("__main__") or importlib.import_module(module.name)
        except ModuleNotFoundError as error:
            print(error.name.partition(".")[0])
"""
OPTIONAL = {"rattler", "msvcrt"}
"""Only a module that runs in builds imports the first, and one for Windows the second."""


@pytest.fixture(scope="module")
def host():
    with DaemonProcess(shared_data_dir()) as host:
        yield host


@pytest.fixture(
    scope="module", params=[OLDEST_CLIENT, pytest.param("3.13", marks=pytest.mark.long), "3.14"]
)
def python(request, host, tmp_path_factory):
    program, libraries = python_of(request.param), tmp_path_factory.mktemp("libraries")
    needs = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    pip = [program, "-m", "pip", "install", "--quiet", "--target", libraries]
    subprocess.run([*pip, *needs], check=True, timeout=600)
    environ = host.environ | {"PYTHONPATH": f"{ROOT}:{libraries}"}

    def run(*words, cwd=ROOT, status=0):
        options = {"capture_output": True, "text": True, "timeout": 300}
        done = subprocess.run([program, *words], env=environ, cwd=cwd, check=False, **options)
        assert done.returncode == status, done.stderr
        return done.stderr if status else done.stdout

    run.version = request.param
    return run


def test_every_module_of_the_client_is_importable(python):
    assert set(python("-c", IMPORT_ALL).split()) <= OPTIONAL


def test_a_job_is_submitted_followed_and_fetched(python, tmp_path):
    (tmp_path / "train.py").write_text("open('model', 'w').write('weights'); print('trained')")
    job = python("-m", "hostd.cli", "-q", "submit", "train.py", cwd=tmp_path).strip()
    assert "trained" in python("-m", "hostd.cli", "attach", job)
    python("-m", "hostd.cli", "job", "get", job, cwd=tmp_path)
    assert (tmp_path / "model").read_text() == "weights"


def test_a_function_is_called(python):
    assert "many: [0, 1, 4, 9, 16]" in python("-m", "hostd.cli", "run", "examples/hello.py")


def test_ordinary_values_come_back_from_the_default_image_and_bytecode_is_refused(python):
    *changed, hint = python("tests/integration/e2e/programs/ordinary_values.py").splitlines()
    assert changed == []
    assert f'python_version="{python.version}"' in hint


MAIN = """
import hostd
{top}
app = hostd.App("two")
@app.function(cpu=0.1)
def work(value):
    {inside}
if __name__ == "__main__":
    with app.run():
        work.remote({value})
"""


def hint_for(python, directory, top="", inside="pass", value="1"):
    (directory / "helper.py").touch()
    (directory / "main.py").write_text(MAIN.format(top=top, inside=inside, value=value))
    return python("main.py", cwd=directory, status=1).splitlines()[-1]


@pytest.mark.parametrize("place", ["top", "inside"])
def test_a_plain_script_is_told_how_to_bring_its_second_file(python, tmp_path, place):
    assert ".add_local_python_source('helper')" in hint_for(
        python, tmp_path, **{place: "import helper"}
    )


def test_a_plain_script_is_told_which_python_to_ask_for(python, tmp_path):
    programs = [{"value": "lambda: 1"}, {"top": "from collections import Mapping"}]
    if python.version != OLDEST_CLIENT:
        programs[1:] = [{"top": "type Rate = float"}, {"inside": "from itertools import batched"}]
    for each in programs:
        assert f'python_version="{python.version}"' in hint_for(python, tmp_path, **each)


@pytest.mark.long
def test_an_executor_runs_a_program_of_two_files_on_the_clients_python(python, tmp_path):
    (tmp_path / "helper.py").write_text("from sys import version")
    (tmp_path / "main.py").write_text(
        "import helper, hostd\nwith hostd.Executor(cpu=0.1) as pool:\n"
        "    print(pool.submit(lambda: helper.version).result())"
    )
    assert python("main.py", cwd=tmp_path).startswith(f"{python.version}.")
