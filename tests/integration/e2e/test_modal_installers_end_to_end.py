"""The name ``modal`` after pip and uv have installed Modal's own client over ours."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.daemon_process import ROOT
from tests.kept import kept
from tests.support.pythons import python_of_default_image

pytestmark = pytest.mark.long
UV = "uv==0.13.15"
REAL = "modal==1.4.3"
"""What openai-agents[modal] pins."""
WHOSE = "python -c 'import modal; print(modal.Sandbox.__module__)'"
OURS = ("hostd.sdk.sandbox\n", *["modal client version: 1.7.1 (hostd)\n"] * 2)


def uv_directory() -> Path:
    def make(top: Path) -> None:
        subprocess.run(
            [sys.executable, "-m", "pip", "install", "-q", "--target", top, UV], check=True
        )

    return kept("uv", UV, make) / "bin"


class Environment:
    """A virtual environment into which hostd is installed as a package."""

    def __init__(self, folder: Path) -> None:
        self.folder, home = folder, folder / ".venv"
        # Modal's own client refuses Python 3.15.
        subprocess.run([python_of_default_image(), "-m", "venv", home], check=True)
        self.env = {
            **{key: value for key, value in os.environ.items() if key != "PYTHONPATH"},
            "VIRTUAL_ENV": str(home),
            "PATH": f"{home}/bin:{uv_directory()}:/usr/sbin:/usr/bin:/sbin:/bin",
            "UV_CACHE_DIR": str(folder / "uv-cache"),
        }
        self.install(f"uv pip install {ROOT} aiohttp rich")

    def install(self, line: str) -> None:
        self._run(["sh", "-c", line], 0)

    def sh(self, line: str, status: int = 0) -> subprocess.CompletedProcess:
        """Run without a network, so that the real client could never reach its cloud."""
        return self._run(["unshare", "--net", "sh", "-c", line], status)

    def meanings(self) -> tuple[str, ...]:
        lines = (WHOSE, "modal --version", "python -m modal --version")
        return tuple(self.sh(line).stdout for line in lines)

    def has_real_client(self) -> bool:
        return any(self.folder.glob(".venv/lib/*/site-packages/modal/__init__.py"))

    def _run(self, words: list[str], status: int) -> subprocess.CompletedProcess:
        done = subprocess.run(words, env=self.env, cwd=self.folder, capture_output=True, text=True, timeout=600)  # fmt: skip
        assert done.returncode == status, done.stdout[-2_000:] + done.stderr[-2_000:]
        return done


@pytest.fixture
def environment(tmp_path):
    return Environment(tmp_path)


@pytest.mark.parametrize(
    "line",
    [f"pip install --no-compile {REAL}", "uv pip install 'openai-agents[modal]==0.30.0'"],
    ids=["pip", "uv"],
)
def test_the_name_and_the_command_stay_ours_until_they_are_uninstalled(environment, line):
    environment.sh("hostctl modal install")
    environment.install(line)
    assert environment.has_real_client()
    assert environment.meanings() == OURS
    environment.sh("hostctl modal install")
    assert "import modal now means" in environment.sh("hostctl modal uninstall").stderr
    assert environment.sh(WHOSE).stdout == "modal.sandbox\n"


def test_force_takes_the_name_from_a_client_that_is_there_and_may_go(environment):
    environment.install(f"uv pip install {REAL}")
    assert "--force" in environment.sh("hostctl modal install", 5).stderr
    environment.sh("hostctl modal install --force")
    assert environment.meanings() == OURS
    environment.install("uv pip uninstall modal")
    assert environment.sh(WHOSE).stdout == OURS[0]
    environment.sh("hostctl modal install")
    assert environment.meanings() == OURS


def test_a_sync_that_removes_hostd_is_loud_even_where_the_error_is_caught(environment):
    environment.sh("hostctl modal install")
    (environment.folder / "pyproject.toml").write_text(
        f'[project]\nname = "p"\nversion = "1"\nrequires-python = ">=3.11"\ndependencies = ["{REAL}"]\n'
    )
    environment.install("uv sync")
    assert environment.has_real_client()
    done = environment.sh("python -c 'try: import modal\nexcept ImportError: print(\"absent\")'")
    assert (done.stdout, "hostd is not installed there any more" in done.stderr) == (
        "absent\n",
        True,
    )
    assert "hostd is not installed there any more" in environment.sh("modal --version", 1).stderr
