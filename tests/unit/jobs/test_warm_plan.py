"""Which imports a template runs for a job's command, and when there is nothing for it to do."""

from __future__ import annotations

from pathlib import Path

import pytest

from hostd.agent.functions.blueprint import UnfitError
from hostd.jobs.warm.leading_imports import SOURCE_BYTES_MAX
from hostd.jobs.warm.plan import Plan, make_plan
from hostd.runtime.spec import ContainerSpec


def plan(root: Path, files: dict[str, str | bytes], *command: str, path: str = "") -> Plan:
    for name, text in files.items():
        (file := root / "job" / name).parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(text if isinstance(text, bytes) else text.encode())
        file.chmod(0o755)
    env = {"PYTHONPATH": f"{path}:/run/hostd/lib/path".lstrip(":")}
    words = command or ("python", "train.py")
    return make_plan(ContainerSpec(id="ct", rootfs=root, args=words, env=env, cwd="/job"))


def statements(found: Plan) -> list[str]:
    return [each.statement for each in found.imports]


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("import a, b.c as d; import e\nx = 1\nimport f", ["import a", "import b.c", "import e"]),
        ("'doc'\nfrom __future__ import annotations\n# c\n\nimport a", ["import a"]),
        ("from a import (\n  b as c,  # why\n  d,\n)\nfrom e import *", ["from a import b, d", "from e import *"]),
        (b"\xef\xbb\xbfimport a\r\nimport \\\r\n b\r\n", ["import a", "import b"]),
        (b"# coding: latin-1\n# \xe4\nimport a\n", ["import a"]),
        ("import a\ntry:\n    import b\nexcept ImportError: pass\nimport c", ["import a"]),
        ("import a\nf'{print(1)}'\nimport b", ["import a"]),
        ("import a\n'x'.join(y)\nimport b", ["import a"]),
        ("import a\ntype Newer[T] = t'syntax\nimport b", ["import a"]),
        ("import a\nimport (\n", ["import a"]),
        ("import a\nimport b\0\n", ["import a"]),
        ("import a\nfrom . import b\nimport c", ["import a"]),
        pytest.param("import a\n".ljust(SOURCE_BYTES_MAX - 9, "#") + "\nimport bcd\n", ["import a"], id="cut"),
    ],
)  # fmt: skip
def test_the_imports_end_at_the_first_other_statement(
    tmp_path: Path, source: str | bytes, expected: list[str]
) -> None:
    assert statements(plan(tmp_path, {"train.py": source})) == expected


def test_own_modules_are_entered_in_the_order_in_which_python_runs_them(tmp_path: Path) -> None:
    files: dict[str, str | bytes] = {
        "train.py": "import a\nfrom lab import net\nimport wandb, tools.io\nimport never",
        "lab/__init__.py": "import b\nfrom .util import helper",
        "lab/util.py": "import lab, c",
        "lab/net.py": "from . import util\nimport d",
        "wandb/run.log": "",
        "src/tools/io.py": "import e\nprint()",
    }
    found = plan(tmp_path, files, path="src")
    assert found.packages == ["a", "b", "c", "d", "wandb", "e"]


def test_a_directory_into_which_pip_has_installed_is_not_the_users_own(tmp_path: Path) -> None:
    files: dict[str, str | bytes] = {
        "train.py": "import a",
        "site/a.py": "print()",
        "site/a-1.dist-info/METADATA": "",
    }
    assert plan(tmp_path, files, path="site").packages == ["a"]


@pytest.mark.parametrize(
    ("command", "words", "arguments"),
    [
        ("python3.12 -uB -X dev train.py -m x", "python3.12 -uB -X dev train.py", "-m x"),
        ("/opt/bin/python -Wignore -um train 1", "/opt/bin/python -Wignore -um train", "1"),
        ("./train.py 1", "python3 ./train.py", "1"),
    ],
)
def test_the_command_is_split_after_its_program(
    tmp_path: Path, command: str, words: str, arguments: str
) -> None:
    found = plan(tmp_path, {"train.py": "#!/usr/bin/env python3\nimport a"}, *command.split())
    assert (" ".join(found.command.words), " ".join(found.command.arguments)) == (words, arguments)


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("torchrun train.py", "its command is torchrun, not python"),
        ("python -I train.py", "cannot run python -I"),
        ("python -", "cannot run python -"),
        ("python -u", "names no script"),
        ("python -m", "names no script"),
        ("python -m pytest", "pytest is not one of the job's own modules"),
        ("python absent.py", "absent.py is not a regular file"),
        ("python plain.py", "it imports no installed package"),
        ("python late.py", "line 2 of late.py runs code before"),
        ("bin/python train.py", "/job/bin/python is a script"),
    ],
)
def test_a_job_that_cannot_be_forked_is_told_why(tmp_path: Path, command: str, reason: str) -> None:
    files: dict[str, str | bytes] = {
        "train.py": "import a",
        "plain.py": "import os",
        "late.py": "import os\nos.chdir('/')\nimport a",
        "bin/python": "#!/bin/sh",
    }
    with pytest.raises(UnfitError, match=reason):
        plan(tmp_path, files, *command.split())
