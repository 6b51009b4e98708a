"""The directory that containers get: complete, readable, without the daemon's code."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import fsspec
import pytest

from hostd.agent.functions.staging import stage
from hostd.runner import libraries
from hostd.runtime.spec import IMPORT_DIRECTORY
from tests.support.pythons import OLDEST_CLIENT, OLDEST_IN_IMAGES, python_of


@pytest.fixture(scope="module")
def lib(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("stage") / "lib"
    before = os.umask(0o077)
    try:
        stage(directory)
        stage(directory)  # once more, as a daemon that starts again
    finally:
        os.umask(before)
    return directory


def test_sdk_works_with_nothing_but_the_staged_files(lib: Path) -> None:
    code = (
        f"import sys; sys.path.insert(0, {str(lib)!r})\n"
        "import hostd, cloudpickle, hostd.errors, hostd.runner.serve\n"
        "assert hostd.App and hostd.is_local\n"
        "print(hostd.__file__, cloudpickle.__file__)\n"
    )
    done = subprocess.run(
        [sys.executable, "-I", "-S", "-c", code], capture_output=True, text=True, check=False
    )
    assert done.stderr == ""
    assert done.stdout.split() == [f"{lib}/hostd/__init__.py", f"{lib}/cloudpickle/__init__.py"]


def test_fsspec_finds_volumes_with_nothing_but_the_staged_files(lib: Path, tmp_path: Path) -> None:
    (tmp_path / "fsspec").symlink_to(Path(fsspec.__file__).parent)
    code = (
        f"import sys; sys.path += [{str(tmp_path)!r}, {str(lib / IMPORT_DIRECTORY)!r}]\n"
        "import hostd, fsspec\n"
        "print(fsspec.get_filesystem_class('hostd').__name__)\n"
    )
    done = subprocess.run(
        [sys.executable, "-I", "-S", "-c", code], capture_output=True, text=True, check=False
    )
    assert (done.stdout, done.stderr) == ("VolumeFileSystem\n", "")


@pytest.mark.slow
@pytest.mark.parametrize("version", [OLDEST_IN_IMAGES, OLDEST_CLIENT])
def test_staged_libraries_work_beside_those_of_the_image(
    lib: Path, tmp_path: Path, version: str
) -> None:
    for name in libraries.NAMES:
        (tmp_path / f"{name}.py").write_text("OWNER = 'the image'")
    code = f"""if True:
        import sys
        sys.path += [{str(tmp_path)!r}, {str(lib)!r}]
        from hostd.runner.project.locks import normalized
        assert normalized("A_b") == "a-b"
        if sys.version_info >= (3, 9):
            from hostd.sdk.dotenv import read
            from hostd.sdk.projects import environment_files, python_versions
            assert read("/dev/stdin") == {{"A": "1"}}
            assert environment_files.dependencies("dependencies: [six]", "f")[0].text == "six"
            assert python_versions.allows("~=3.9", (3, 12, 0))
        import dotenv, packaging, yaml
        print({{dotenv.OWNER, packaging.OWNER, yaml.OWNER}})
    """
    command = [python_of(version), "-ISB", "-c", code]
    done = subprocess.run(command, input="A=1", capture_output=True, text=True, timeout=60)
    assert (done.stderr, done.stdout) == ("", "{'the image'}\n")


def test_every_module_of_hostd_that_the_staged_files_import_is_staged(lib: Path) -> None:
    texts = "".join(path.read_text() for path in (lib / "hostd").rglob("*.py"))
    imported = set(re.findall(r"^ *from hostd\.(\w+)", texts, re.MULTILINE))
    assert "dockerconfig" in imported
    assert imported <= {path.stem for path in (lib / "hostd").iterdir()}


def test_staged_bytecode_is_used_and_names_the_staged_source(lib: Path) -> None:
    code = (
        f"import sys; sys.path.insert(0, {str(lib)!r})\n"
        "import hostd.ids; print(hostd.ids.new_id.__code__.co_filename)\n"
    )
    done = subprocess.run(
        [sys.executable, "-ISBv", "-c", code], capture_output=True, text=True, check=True
    )
    assert done.stdout == f"{lib}/hostd/ids.py\n"
    assert f"code object from '{lib}/hostd/__pycache__/ids." in done.stderr


def test_the_systems_python_compiles_nothing_of_the_staged_files(lib: Path) -> None:
    code = f"import sys; sys.path.insert(0, {str(lib)!r}); import hostd.ids, hostd.runner.serve"
    command = ["/usr/bin/python3", "-ISBv", "-c", code]
    said = subprocess.run(command, capture_output=True, text=True, check=True).stderr
    sources = re.findall(rf"code object from '?{re.escape(str(lib))}(\S+?)'?$", said, re.MULTILINE)
    assert len(sources) > 3
    assert [each for each in sources if not each.endswith(".pyc")] == []


def test_nothing_of_the_daemon_is_there(lib: Path) -> None:
    names = {path.name for path in (lib / "hostd").iterdir()} - {"__pycache__"}
    own = {"__init__.py", "dockerconfig.py", "errors.py", "exception.py", "ids.py", "memory.py"}
    assert names == {*own, "runner", "sdk", "shared", "slurm"}


def test_everything_is_readable_by_everybody(lib: Path) -> None:
    for path in lib.rglob("*"):
        wanted = 0o555 if path.is_dir() else 0o444
        assert path.stat().st_mode & wanted == wanted, path


def test_bytecode_of_this_interpreter_is_there(lib: Path) -> None:
    tag = sys.implementation.cache_tag
    for module in (lib / "hostd" / "runner").glob("*.py"):
        assert (module.parent / "__pycache__" / f"{module.stem}.{tag}.pyc").exists(), module
