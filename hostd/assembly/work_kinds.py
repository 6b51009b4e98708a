"""The wiring of the table of kinds."""

from __future__ import annotations

from typing import TYPE_CHECKING, assert_never

from hostd.assembly.scheduling import Scheduling
from hostd.assembly.state import State
from hostd.assembly.work import Work
from hostd.control.work.kinds.apps import AppKind, ModelKind
from hostd.control.work.kinds.builds import BuildKind
from hostd.control.work.kinds.calls import CallKind
from hostd.control.work.kinds.jobs import JobKind
from hostd.control.work.kinds.kind import Kind
from hostd.control.work.kinds.sandboxes import SandboxKind
from hostd.control.work.kinds.shells import GPURunKind, ShellKind
from hostd.control.work.kinds.workspaces import WorkspaceKind
from hostd.model.work import WorkKind

if TYPE_CHECKING:
    from hostd.assembly.control import Control


def make_kind(
    name: WorkKind, state: State, scheduling: Scheduling, work: Work, control: Control
) -> Kind:
    """Return one row of the table. The type checker refuses a ``WorkKind`` that has no case."""
    store, clock, allocator = state.store, state.clock, scheduling.allocator
    runs = control.runs
    kind: Kind
    match name:
        case "job":
            kind = JobKind(
                store,
                work.jobs,
                control.jobs,
                control.job_views,
                control.job_explanations,
                control.job_diagnosis,
            )
        case "call":
            kind = CallKind(work.dispatcher, control.calls)
        case "app" | "model":
            parts = control.apps, control.deployments, control.app_problems, control.served_models
            of_apps = store, state.history, work.dispatcher, *parts, control.sandbox_makers
            kind = AppKind(*of_apps) if name == "app" else ModelKind(*of_apps)
        case "sandbox":
            kind = SandboxKind(store, runs)
        case "shell":
            kind = ShellKind(runs)
        case "workspace":
            kind = WorkspaceKind(store, clock, runs, control.workspaces, control.home_copies)
        case "gpu-run":
            kind = GPURunKind(runs)
        case "build":
            kind = BuildKind(
                store, clock, allocator, work.builder, control.build_history, state.cluster
            )
        case _:
            assert_never(name)
    return kind
