"""Which OCI runtime is used when the configuration leaves it to hostd."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest

from hostd.clock import SystemClock
from hostd.config import RuntimeConfig
from hostd.runtime import Container, Runtime

pytestmark = pytest.mark.root


async def program_chosen(run_dir: Path) -> str:
    runtime = Runtime(config=RuntimeConfig(), run_dir=run_dir, clock=SystemClock())
    await runtime.start()
    try:
        return runtime.program.name
    finally:
        await runtime.close()


async def test_crun_is_used_where_a_container_runs_on_it(run_dir: Path) -> None:
    assert await program_chosen(run_dir) == "crun"


async def test_a_trial_container_is_deleted_also_after_its_time_limit(run_dir, monkeypatch):
    delete = Container.delete

    async def delete_slowly(container):
        await asyncio.sleep(3)
        await delete(container)

    monkeypatch.setattr("hostd.runtime.runtime.TRIAL_TIMEOUT_S", 3)
    monkeypatch.setattr(Container, "delete", delete_slowly)
    runtime = Runtime(config=RuntimeConfig(), run_dir=run_dir, clock=SystemClock())
    await runtime.start()
    try:
        assert runtime._containers == {}
    finally:
        await runtime.close()


async def test_runc_is_used_where_crun_does_not_work(
    run_dir: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    broken = tmp_path / "crun"
    broken.write_text(
        '#!/bin/sh\n[ "$1" = --version ] && echo "crun version 9.9" && exit 0\nexit 1\n'
    )
    broken.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    assert await program_chosen(run_dir) == "runc"


UNDER_THE_UNIFIED_TREE = """
import asyncio, os, sys
from pathlib import Path
from hostd.runtime import syscalls
from hostd.runtime.cgroup import CgroupTree
from tests.integration.runtime.test_runtime_program import program_chosen

tree, run_dir, is_read_only = CgroupTree.read(), Path(sys.argv[1]), sys.argv[2] == "True"
if tree.version == "hybrid":
    place = tree.unified.mount_point
    syscalls.unmount(place)
    syscalls.mount("none", place, "tmpfs", syscalls.MS_RDONLY * is_read_only)
    beneath = os.open(place, os.O_RDONLY)
    syscalls.mount("none", place, "cgroup2")
print(asyncio.run(program_chosen(run_dir)), *(os.listdir(beneath) if tree.version == "hybrid" else ()))
"""


@pytest.mark.parametrize("is_read_only", [False, True], ids=["writable", "read-only as in systemd"])
def test_crun_works_with_hybrid_control_groups_and_leaves_nothing_under_the_unified_tree(
    run_dir: Path, is_read_only: bool
) -> None:
    script = [sys.executable, "-c", UNDER_THE_UNIFIED_TREE, str(run_dir), str(is_read_only)]

    said = subprocess.check_output(["unshare", "--mount", *script], text=True, timeout=60)

    assert said.splitlines()[-1] == "crun"
