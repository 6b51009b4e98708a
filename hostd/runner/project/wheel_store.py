"""Runs a project's installers so that the wheel store provides their files (``build/WHEELS.md``).

This process holds the step's one connection to the daemon. It lends the connection to hostd's own
programs, which run on the environment's Python, and never to what an installer starts.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Mapping, Sequence

from hostd.runner import wheel_step
from hostd.runner.project import SOURCE
from hostd.runner.project.previous_installs import NotAsFreshError, PreviousInstalls

if TYPE_CHECKING:
    from hostd.runner.project.step import Step

_UV_SETTING = re.compile(r"(no-(?:build-isolation(?:-package)?|cache))\s*=")
_UV_VARIABLES = ("UV_NO_CACHE", "UV_NO_BUILD_ISOLATION", "UV_CONFIG_FILE")
_WHEEL_NAME = re.compile(r"[A-Za-z0-9](?:[\w.]*[A-Za-z0-9])?-.+", re.ASCII)
_FOREIGN_BUILD = re.compile(r"\s*Building (?!\S+ @ file://|file://)")
_HAND_OVER = (
    f"import sys; sys.path.insert(0, {str(Path(__file__).parents[3])!r}); "
    "from hostd.runner.project.installed_wheels import main; main()"
)


class WheelStore:
    """Unless ``connect`` finds the store usable, each installer does all its work itself."""

    def __init__(self, step: Step) -> None:
        self._step = step
        self._daemon: wheel_step.Daemon | None = None
        self._files: Sequence[str] = ()
        self._has_wheels_to_hand_over = False
        self._restored: dict[str, list[str]] = {}
        """What ``PreviousInstalls.install`` has returned."""

    def connect(self, files: Sequence[str]) -> None:
        """Use the store if the daemon offers it. ``files`` are those of the project."""
        self._files = files
        if not os.path.exists(wheel_step.SOCKET):
            return
        daemon = wheel_step.Daemon()
        why = wheel_step.obstacle()
        if self._step.plan["build_needs"]:
            why = "the project's build uses the installed packages"
        if why is None:
            self._daemon = daemon
        else:
            wheel_step.say_plain(why)

    def run_uv(self, *words: str) -> None:
        """Run a command of uv that installs. With the store, uv only links to its cache."""
        # uv caches a wheel of --find-links by its name, whatever has become of the file.
        wheels = {os.path.basename(each) for each in self._files if each.endswith(".whl")}
        names = {each.partition("-")[0] for each in wheels if _WHEEL_NAME.fullmatch(each)}
        words += tuple(f"--refresh-package={each}" for each in sorted(names))
        why = self._daemon and self._uv_obstacle()
        if why:
            wheel_step.say_plain(why)
        if why or self._daemon is None:
            self._step.run(*words, "--compile-bytecode")
            return
        daemon = self._daemon

        def watch(line: str) -> None:
            # uv also links the tools of a build, and not all of them work that way.
            if _FOREIGN_BUILD.match(line) or "Failed to build" in line:
                daemon.give_up("uv builds a package from source")

        def run() -> str:
            return self._step.run(*words, env={**os.environ, **wheel_step.UV_LINKS}, on_line=watch)

        self._has_wheels_to_hand_over = True
        if not PreviousInstalls.can_serve(self._step, words):
            run()
            return
        previous = PreviousInstalls(self._step, words, daemon.parent)
        try:
            self._restored.update(previous.install(run, is_afresh=daemon.is_afresh))
        except NotAsFreshError as error:
            daemon.begin_afresh(str(error))

    def run_pip(self, python: str, words: Sequence[str], env: Mapping[str, str]) -> None:
        """Run ``pip install``. Most files of its wheels are absent until the step has ended."""
        title = " ".join(words)
        if self._daemon is None or not self._is_recent(python):
            self._step.run(python, "-I", "-m", *words, env=env, title=title)
        else:
            self._lend([python, "-I", wheel_step.PROGRAM, *words], env, title)

    def require_all_files(self, why: str) -> None:
        """Begin the step again if files are absent because uv has not linked their wheels."""
        if self._daemon is not None and self._restored:
            self._daemon.begin_afresh(why)

    def options_of_poetry(self) -> list[str]:
        """Return the options of ``poetry install``, which compiles only without the store."""
        if self._daemon is None:
            return ["--compile"]
        self._has_wheels_to_hand_over = True
        return []

    def hand_over(self) -> None:
        """Give the store what uv and Poetry have installed. No installer may run afterwards."""
        if self._daemon is None or not self._has_wheels_to_hand_over:
            return
        python = shutil.which("python3") or sys.executable
        if not self._is_recent(python):
            self._daemon.give_up("the project's Python is older than 3.8")
        restored = self._step.scratch / "restored.json"
        restored.write_text(json.dumps(self._restored))
        words = [python, "-I", "-B", "-c", _HAND_OVER, str(restored)]
        if self._step.plan["tool"] == "poetry":
            words += [str(self._step.cache / "poetry"), "poetry.lock"]
        try:
            self._lend(words, os.environ, "take the wheels from the store")
        except Exception as error:  # noqa: BLE001 - whatever it is, the plain step can run
            self._daemon.give_up(str(error))

    def _lend(self, words: Sequence[str], env: Mapping[str, str], title: str) -> None:
        assert self._daemon is not None
        descriptor = self._daemon.fileno()
        env = {**env, wheel_step.LENT_VARIABLE: str(descriptor)}
        self._step.run(*words, env=env, title=title, descriptors=[descriptor])

    def _is_recent(self, python: str) -> bool:
        if os.path.samefile(python, sys.executable):
            return True
        check = "import sys; sys.exit(sys.version_info < (3, 8))"
        return self._step.ask(python, "-I", "-c", check) is not None

    def _uv_obstacle(self) -> str | None:
        plan = self._step.plan
        script = os.path.basename(plan["file"]) if plan["tool"] == "script" else ""
        for path in self._files:
            if path.endswith(".whl"):  # uv's cache does not tell it from the wheels of an index.
                return f"{path} is a wheel of your own, which is not shared"
            if os.path.basename(path) in ("pyproject.toml", "uv.toml", script):
                setting = _UV_SETTING.search(Path(SOURCE, path).read_text(errors="replace"))
                if setting:
                    return f"{path} sets {setting[1]}"
        return next((f"{name} is set" for name in _UV_VARIABLES if os.environ.get(name)), None)
