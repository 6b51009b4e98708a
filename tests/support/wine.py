"""A laptop with conda-forge's Python for Windows, under Debian's wine."""

import shutil
import subprocess
import sys
import tomllib
from contextlib import ExitStack, contextmanager

from scripts.bundle.lock import CONDA_OPTIONS
from tests.daemon_process import ROOT
from tests.kept import kept
from tests.support.programs import micromamba, require

PYTHON = "3.12"
TIMEOUT_S = 1200
USER = "Zoë Ng"
"""The home directory has a space and an accent, as many do."""


def _python_and_wheels():
    needs = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]

    def make(directory):
        options = (*CONDA_OPTIONS, "--platform", "win-64", "--prefix", directory / "python")
        subprocess.run(
            [micromamba(), "create", *options, f"python={PYTHON}"], check=True, timeout=TIMEOUT_S
        )
        # It is laid out for Linux, and wine could take it for Lib.
        shutil.rmtree(directory / "python/lib", ignore_errors=True)
        # wine 8 crashes in this optional module, with which pip asks for the version of Windows.
        (directory / "python/DLLs/_wmi.pyd").unlink()
        pip = [sys.executable, "-m", "pip", "download", "-q", "--dest", directory / "wheels"]
        pip += ["--platform", "win_amd64", "--python-version", PYTHON, "--only-binary", ":all:"]
        subprocess.run([*pip, *needs, "colorama"], check=True, timeout=TIMEOUT_S)

    return kept("python-for-windows", (PYTHON, needs), make)


class WindowsLaptop:
    """Runs lines of bash in which ``python`` and ``hostctl`` are programs for Windows."""

    def __init__(self, directory):
        files, self._programs = _python_and_wheels(), directory / "bin"
        self.home = directory / "prefix/drive_c/users" / USER
        self.environ = {
            "PATH": f"{self._programs}:/usr/bin:/bin",
            "HOME": str(directory),
            "USER": USER,
            "LANG": "C.UTF-8",
            "TERM": "xterm",
            "WINEPREFIX": str(directory / "prefix"),
            "WINEDEBUG": "-all",
            "WINEDLLOVERRIDES": "mscoree=;mshtml=",
            "WINEPATH": f"Z:{files}/python/Library/bin",
            "PIP_NO_INDEX": "1",
            "PIP_COMPILE": "0",
            "PIP_FIND_LINKS": f"Z:{files}/wheels",
        }
        self._programs.mkdir()
        (self._programs / "curl.exe").symlink_to(shutil.which("curl"))
        self._offer("python", files / "python/python.exe")
        self._offer("hostctl", self.home / ".local/bin/hostctl.exe")

    def _offer(self, name, program):
        (self._programs / name).write_text(f'#!/bin/sh\nexec wine "{program}" "$@"\n')
        (self._programs / name).chmod(0o755)

    def install(self, line):
        """Run the lab's line for Windows. Afterwards ``python`` can import hostd."""
        done = self.run(line)
        self._offer("python", self.home / ".local/share/hostd/client/Scripts/python.exe")
        return done

    def run(self, script, *, status=0):
        """Run a script in the current directory. Its output is decoded, with its line ends kept."""
        options = {"env": self.environ, "capture_output": True, "timeout": TIMEOUT_S}
        done = subprocess.run(["bash", "-ec", script], input=b"", **options)
        done.stdout, done.stderr = (
            each.decode(errors="replace") for each in (done.stdout, done.stderr)
        )
        assert done.returncode == status, done.stdout + done.stderr
        return done

    def console(self, line):
        """Start a command in a console."""
        import pexpect

        options = {"encoding": "utf-8", "timeout": 120, "dimensions": (40, 200)}
        return pexpect.spawn("/bin/bash", ["-c", f"exec {line}"], env=self.environ, **options)


@contextmanager
def windows_laptop(directory):
    require("wine")
    laptop = WindowsLaptop(directory)
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, directory / "prefix")
        # This ends only the programs of this prefix.
        stack.callback(laptop.run, "wineserver -k; wineserver -w")
        # wine's server and desktop start here and stay, or they would hold a later command's pipes.
        laptop.run(
            'exec >/dev/null 2>&1; mkdir "$WINEPREFIX"; wineserver -p; wine winecfg -v win10'
        )
        program = "import ctypes; ctypes.windll.user32.GetDesktopWindow(); input('ready'.upper())"
        stack.enter_context(laptop.console(f'python -c "{program}"')).expect("READY")
        yield laptop
