"""Keeps the wheels that pip and uv have built, apart for each PyTorch and each set of GPUs.

Both tools know a built wheel only by its source, so they would reuse one that no longer loads.

pip builds in /tmp and lets the backend write into its cache, and some backends get there by a
rename. So pip's cache lies in /tmp during a step, with links to what the user's cache holds.
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import tempfile
from pathlib import Path

from hostd.runner.project import SOURCE
from hostd.runner.project.pytorch import PyTorch
from hostd.runner.project.step import Step, say
from hostd.runner.wheel_step import sha256_of

_SETTINGS = ("TORCH_CUDA_ARCH_LIST", "CUDAARCHS", "FLASH_ATTN_CUDA_ARCHS", "FORCE_CUDA")
"""The user's own values of these change what is built."""


def _digests_of_wheels() -> list[str]:
    digests = []
    for path in sorted(filter(Path.is_file, Path(SOURCE).rglob("*.whl"))):
        with path.open("rb") as file:
            digests.append(sha256_of(file))
    return digests


class BuiltWheels:
    """The caches of one step. Directories that the image itself has chosen stay as they are."""

    def __init__(self, step: Step) -> None:
        self._step = step
        self._steers_uv = os.environ["UV_CACHE_DIR"] == str(step.cache / "uv")
        self._pip = step.scratch / "pip-cache"
        self._torch: PyTorch | None = None
        self._settings = [os.environ[name] for name in _SETTINGS if name in os.environ]
        # In these steps, uv cannot be asked to read the project's wheels again.
        is_unsteered = step.plan["tool"] in ("setup", "pixi")
        self._own_wheels = _digests_of_wheels() if is_unsteered else []
        if os.environ.get("PIP_CACHE_DIR") == str(step.cache / "pip"):
            self._pip.mkdir()
            for name in ("http", "http-v2"):
                (step.cache / "pip" / name).mkdir(parents=True, exist_ok=True)
                (self._pip / name).symlink_to(step.cache / "pip" / name)
            os.environ["PIP_CACHE_DIR"] = str(self._pip)

    def use(self, torch: PyTorch | None) -> None:
        """Offer the wheels that were built against this PyTorch."""
        self.save()
        self._torch = torch
        if self._steers_uv:
            os.environ["UV_CACHE_DIR"] = str(self._directory("uv", torch))
        shutil.rmtree(self._pip / "wheels", ignore_errors=True)
        kept = self._directory("pip", torch) / "wheels"
        if kept.is_dir():
            shutil.copytree(kept, self._pip / "wheels", copy_function=os.symlink)

    def save(self, torch: PyTorch | None = None) -> None:
        """Keep pip's new wheels, as built against ``torch`` or else against that of ``use``."""
        kept = self._directory("pip", torch or self._torch)
        for path in self._pip.glob("wheels/**/*"):
            if path.is_symlink() or not path.is_file():
                continue
            target = kept / path.relative_to(self._pip)
            try:
                target.parent.mkdir(parents=True, exist_ok=True)
                with tempfile.TemporaryDirectory(dir=kept) as new:  # Other builds read the cache.
                    os.replace(shutil.copy(path, new), target)
            except OSError as error:
                say(f"hostd: {path.name} cannot be kept for the next build: {error}")

    def _directory(self, tool: str, torch: PyTorch | None) -> Path:
        facts = [*self._step.plan["cuda_architectures"], *self._settings]
        facts += [torch.version, torch.cuda] if torch else self._locked_torch()
        facts += self._own_wheels if tool == "uv" else []
        if not facts:
            return self._step.cache / tool
        return self._step.cache / f"{tool}-{hashlib.sha256(repr(facts).encode()).hexdigest()[:12]}"

    def _locked_torch(self) -> list[str]:
        """Return the PyTorch of a project in which one ``uv sync`` installs it and builds on it."""
        plan = self._step.plan
        lock = Path(SOURCE, plan["directory"], plan["file"])
        project = lock.parent / "pyproject.toml"
        if plan["tool"] != "uv" or not (lock.is_file() and project.is_file()):
            return []
        if b"no-build-isolation" not in project.read_bytes():
            return []
        return re.findall(r'(?m)^name = "torch"\nversion = "(.+)"', lock.read_text())
