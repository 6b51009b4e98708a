"""The rules by which a project's step chooses architectures, hides secrets and is ended."""

import asyncio
from itertools import count
from types import SimpleNamespace

import pytest

from hostd.build import progress
from hostd.runner.project import cuda_targets, tool_versions
from hostd.sdk.projects.environment import Environment
from hostd.sdk.projects.lab_gpus import plan_fields
from hostd.sdk.projects.steps import ProjectStep


@pytest.mark.parametrize(
    ("lab", "cuda", "expected"),
    [
        ("7.0 8.9 12.0", "12.8", "7.0;8.9;12.0+PTX"),
        ("7.0 8.9 12.0", "13.0", "8.9;12.0+PTX"),
        ("7.0 8.9 12.0", "12.1", "7.0;8.9;9.0+PTX"),
        ("8.9 9.0", "11.7", "8.6+PTX"),
        ("3.5 10.0 8.0", "", "8.0;10.0+PTX"),
        ("6.1", "13.0", None),
    ],
)
def test_only_architectures_that_nvcc_knows_are_named(lab, cuda, expected):
    variables = cuda_targets.variables(cuda_targets.targets(lab.split(), cuda))
    assert variables.get("TORCH_CUDA_ARCH_LIST") == expected


def test_a_cloud_instance_and_a_minor_driver_upgrade_build_nothing_again():
    own = {"host_id": "ho-1", "compute_capability": "8.6", "cuda_version": "13.0"}
    guest = {"host_id": "hg-1", "compute_capability": "7.0", "cuda_version": "12.2"}
    fields = plan_fields([{**own, "cuda_version": "13.2"}, guest], needs_cuda=True)
    assert fields == plan_fields([own], needs_cuda=False)
    assert fields == {"cuda_architectures": ["8.6"], "nvcc_version": "13.0"}


@pytest.mark.parametrize(
    ("text", "expected"),
    [("0.9.1", "==0.9.1"), ("^2.1", ">=2.1,==2.*"), (">= 2.0 <3", ">=2.0,<3"), ("*", "")],
)
def test_a_projects_requirement_on_its_tool_is_read(text, expected):
    assert tool_versions.specifier_of(text) == expected


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("cpu_step_s", "lines_step", "reason"),
    [(0, 0, "neither printed nor computed"), (1, 0, "ran longer"), (0, 1, "ran longer")],
)
async def test_a_step_that_makes_progress_runs_on(monkeypatch, cpu_step_s, lines_step, reason):
    monkeypatch.setattr(progress, "STALL_S", 0.012)
    monkeypatch.setattr(progress, "STEP_S_MAX", 0.036)
    used = count(0, cpu_step_s)
    container = SimpleNamespace(
        wait=asyncio.Event().wait, usage=lambda: SimpleNamespace(cpu_s=next(used))
    )
    with pytest.raises(TimeoutError, match=reason):
        await progress.wait_for_step(container, count(0, lines_step).__next__)


def test_a_job_installs_without_isolation_by_a_step_that_it_may_build(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("HOSTD_CONTAINER_ID", raising=False)
    environment = Environment({"pip": ["kernels --no-build-isolation"]}, None, pytest.fail)
    files = SimpleNamespace(entries=list)
    assert isinstance(environment.image(None, files).steps[-1], ProjectStep)
    monkeypatch.setenv("HOSTD_CONTAINER_ID", "co-1")
    assert environment.image(None, files).steps == environment.image(None, None).steps
