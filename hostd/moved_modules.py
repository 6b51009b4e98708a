"""The import paths of released modules that have moved, which programs and pickles may name.

``hostd/__init__.py`` loads this module only when an import of hostd finds no file. An old path
gives the very same module object as the new one. hostd's own code uses only the new paths.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType

MOVED = {
    "hostd.api.bodies.upload_quota": "hostd.api.bodies.upload_admission",
    "hostd.assembly.directories": "hostd.peer.directories",
    "hostd.build.base_apt": "hostd.build.debian.base_apt",
    "hostd.build.base_archive": "hostd.build.debian.base_archive",
    "hostd.build.bytecode": "hostd.build.python.bytecode",
    "hostd.build.mmdebstrap": "hostd.build.debian.mmdebstrap",
    "hostd.build.uv_settings": "hostd.build.python.uv_settings",
    "hostd.build.wheel_entry": "hostd.build.python.wheel_entry",
    "hostd.build.wheel_files": "hostd.build.python.wheel_files",
    "hostd.build.wheels": "hostd.build.python.wheels",
    "hostd.cli.cloud": "hostd.cli.cloud.commands",
    "hostd.cli.cloud_keys": "hostd.cli.cloud.cloud_keys",
    "hostd.cli.cloud_options": "hostd.cli.cloud.cloud_options",
    "hostd.cli.cloud_view": "hostd.cli.cloud.cloud_view",
    "hostd.cli.gpu_run": "hostd.cli.workspaces.gpu_run",
    "hostd.cli.gpu_trial": "hostd.cli.trials.gpu_trial",
    "hostd.cli.gpu_trial_program": "hostd.cli.trials.gpu_trial_program",
    "hostd.cli.job": "hostd.cli.jobs.job",
    "hostd.cli.job_get": "hostd.cli.jobs.job_get",
    "hostd.cli.job_open": "hostd.cli.jobs.job_open",
    "hostd.cli.job_provenance": "hostd.cli.jobs.job_provenance",
    "hostd.cli.job_view": "hostd.cli.jobs.job_view",
    "hostd.cli.lasting_forward": "hostd.cli.ports.lasting_forward",
    "hostd.cli.modal": "hostd.cli.modal.commands",
    "hostd.cli.modal_command": "hostd.cli.modal.modal_command",
    "hostd.cli.modal_lists": "hostd.cli.modal.modal_lists",
    "hostd.cli.model": "hostd.cli.model.commands",
    "hostd.cli.model_sources": "hostd.cli.model.model_sources",
    "hostd.cli.origin": "hostd.cli.jobs.origin",
    "hostd.cli.port_forward": "hostd.cli.ports.port_forward",
    "hostd.cli.provider_login": "hostd.cli.access.provider_login",
    "hostd.cli.ssh": "hostd.cli.workspaces.ssh",
    "hostd.cli.ssh_proxy": "hostd.cli.workspaces.ssh_proxy",
    "hostd.cli.submit_doubts": "hostd.cli.jobs.submit_doubts",
    "hostd.cli.submit_slurm": "hostd.cli.jobs.submit_slurm",
    "hostd.cli.submit_words": "hostd.cli.jobs.submit_words",
    "hostd.cli.tensorboard": "hostd.cli.jobs.tensorboard",
    "hostd.cli.ui_forward": "hostd.cli.ports.ui_forward",
    "hostd.cli.user_invite": "hostd.cli.access.user_invite",
    "hostd.cli.user_provider": "hostd.cli.access.user_provider",
    "hostd.cli.workspace": "hostd.cli.workspaces.workspace",
    "hostd.cli.workspace_open": "hostd.cli.workspaces.workspace_open",
    "hostd.control.work.job_curves": "hostd.control.jobs.job_curves",
    "hostd.control.work.job_diff": "hostd.control.jobs.job_diff",
    "hostd.control.work.job_entrypoint": "hostd.control.jobs.job_entrypoint",
    "hostd.control.work.job_files": "hostd.control.jobs.job_files",
    "hostd.control.work.job_layer": "hostd.control.jobs.job_layer",
    "hostd.control.work.job_origins": "hostd.control.jobs.job_origins",
    "hostd.control.work.job_program": "hostd.control.jobs.job_program",
    "hostd.control.work.job_provenance": "hostd.control.jobs.job_provenance",
    "hostd.control.work.job_updates": "hostd.control.jobs.job_updates",
    "hostd.control.work.job_views": "hostd.control.jobs.job_views",
    "hostd.control.work.job_workspaces": "hostd.control.jobs.job_workspaces",
    "hostd.control.work.jobs": "hostd.control.jobs.jobs",
    "hostd.control.work.jobs_as_calls": "hostd.control.jobs.jobs_as_calls",
    "hostd.fs.census": "hostd.fs.versions.census",
    "hostd.fs.compare": "hostd.fs.versions.compare",
    "hostd.fs.disks.write_wait": "hostd.fs.disks.disk_calls",
    "hostd.fs.flats": "hostd.fs.versions.flats",
    "hostd.fs.link_ahead": "hostd.fs.saving.link_ahead",
    "hostd.fs.linking": "hostd.fs.saving.linking",
    "hostd.fs.linking_program": "hostd.fs.saving.linking_program",
    "hostd.fs.patches": "hostd.fs.versions.patches",
    "hostd.fs.patching": "hostd.fs.versions.patching",
    "hostd.fs.pieces": "hostd.fs.versions.pieces",
    "hostd.fs.prefetch": "hostd.fs.fetching.prefetch",
    "hostd.fs.read_around": "hostd.fs.fetching.read_around",
    "hostd.fs.shedding": "hostd.fs.saving.shedding",
    "hostd.fs.stat_ahead": "hostd.fs.fetching.stat_ahead",
    "hostd.fs.summary": "hostd.fs.versions.summary",
    "hostd.fs.view": "hostd.fs.versions.view",
    "hostd.fs.volume_space": "hostd.fs.versions.volume_space",
    "hostd.sdk.conda_files": "hostd.sdk.projects.conda_files",
    "hostd.sdk.differences": "hostd.sdk.modal_names.differences",
    "hostd.sdk.digests": "hostd.sdk.transfer.digests",
    "hostd.sdk.download": "hostd.sdk.transfer.download",
    "hostd.sdk.download_target": "hostd.sdk.transfer.download_target",
    "hostd.sdk.job_arguments": "hostd.sdk.submission.job_arguments",
    "hostd.sdk.job_as_call": "hostd.sdk.submission.job_as_call",
    "hostd.sdk.job_directory": "hostd.sdk.submission.job_directory",
    "hostd.sdk.job_draft": "hostd.sdk.submission.job_draft",
    "hostd.sdk.job_files": "hostd.sdk.submission.job_files",
    "hostd.sdk.job_git": "hostd.sdk.submission.job_git",
    "hostd.sdk.job_ignore": "hostd.sdk.submission.job_ignore",
    "hostd.sdk.job_image": "hostd.sdk.submission.job_image",
    "hostd.sdk.job_options": "hostd.sdk.submission.job_options",
    "hostd.sdk.job_origin": "hostd.sdk.submission.job_origin",
    "hostd.sdk.job_routes": "hostd.sdk.submission.job_routes",
    "hostd.sdk.job_script": "hostd.sdk.submission.job_script",
    "hostd.sdk.job_source": "hostd.sdk.submission.job_source",
    "hostd.sdk.job_submit": "hostd.sdk.submission.job_submit",
    "hostd.sdk.job_sweep": "hostd.sdk.submission.job_sweep",
    "hostd.sdk.job_update": "hostd.sdk.submission.job_update",
    "hostd.sdk.loopback": "hostd.sdk.modal_names.loopback",
    "hostd.sdk.modal_config": "hostd.sdk.modal_names.modal_config",
    "hostd.sdk.modal_errors": "hostd.sdk.modal_names.modal_errors",
    "hostd.sdk.modal_experimental": "hostd.sdk.modal_names.modal_experimental",
    "hostd.sdk.modal_file": "hostd.sdk.modal_names.modal_file",
    "hostd.sdk.modal_startup": "hostd.sdk.modal_names.modal_startup",
    "hostd.sdk.model_app": "hostd.sdk.serving.model_app",
    "hostd.sdk.project_dependencies": "hostd.sdk.projects.project_dependencies",
    "hostd.sdk.requirements": "hostd.sdk.projects.requirements",
    "hostd.sdk.timeouts": "hostd.sdk.modal_names.timeouts",
    "hostd.sdk.tunnel_names": "hostd.sdk.modal_names.tunnel_names",
    "hostd.sdk.upload_streams": "hostd.sdk.transfer.upload_streams",
    "hostd.sdk.volume_download": "hostd.sdk.transfer.volume_download",
    "hostd.store.accounting": "hostd.store.lab.accounting",
    "hostd.store.attempt_orders": "hostd.store.work.attempt_orders",
    "hostd.store.attempts": "hostd.store.work.attempts",
    "hostd.store.backups": "hostd.store.files.backups",
    "hostd.store.cloud": "hostd.store.cloud.cloud_state",
    "hostd.store.cloud_records": "hostd.store.cloud.cloud_records",
    "hostd.store.cloud_spending": "hostd.store.cloud.cloud_spending",
    "hostd.store.deleted_volumes": "hostd.store.files.deleted_volumes",
    "hostd.store.former_workers": "hostd.store.cloud.former_workers",
    "hostd.store.guests": "hostd.store.cloud.guests",
    "hostd.store.holders": "hostd.store.files.holders",
    "hostd.store.job_actions": "hostd.store.work.job_actions",
    "hostd.store.job_import_times": "hostd.store.work.job_import_times",
    "hostd.store.job_logs": "hostd.store.work.job_logs",
    "hostd.store.job_outputs": "hostd.store.work.job_outputs",
    "hostd.store.job_records": "hostd.store.work.job_records",
    "hostd.store.job_replays": "hostd.store.work.job_replays",
    "hostd.store.job_volumes": "hostd.store.work.job_volumes",
    "hostd.store.job_workspaces": "hostd.store.work.job_workspaces",
    "hostd.store.jobs": "hostd.store.work.jobs",
    "hostd.store.joining": "hostd.store.access.joining",
    "hostd.store.lineage": "hostd.store.access.lineage",
    "hostd.store.model_usage": "hostd.store.lab.model_usage",
    "hostd.store.origins": "hostd.store.work.origins",
    "hostd.store.owners": "hostd.store.access.owners",
    "hostd.store.policy": "hostd.store.access.policy",
    "hostd.store.shares": "hostd.store.lab.shares",
    "hostd.store.unix_accounts": "hostd.store.access.unix_accounts",
    "hostd.store.usage": "hostd.store.lab.usage",
    "hostd.store.workspaces": "hostd.store.files.workspaces",
}


def spec_of(old_name: str) -> ModuleSpec | None:
    """Return how to import a module by its old path, or None if no module had that path."""
    if old_name not in MOVED:
        return None
    return ModuleSpec(old_name, _AliasLoader())  # type: ignore[arg-type]  # It needs no base class.


def attribute_of(package: str, name: str) -> object:
    """Return a name of the module whose old path is that of a package."""
    if name == "__all__":
        return [each for each in vars(import_module(MOVED[package])) if not each.startswith("_")]
    if name.startswith("__"):
        raise AttributeError(f"module {package!r} has no attribute {name!r}")
    # ``from package import submodule`` comes here too, and must not load the other module.
    if find_spec(f"{package}.{name}") is not None:
        return import_module(f"{package}.{name}")
    return getattr(import_module(MOVED[package]), name)


class _AliasLoader:
    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python make a placeholder."""

    def exec_module(self, placeholder: ModuleType) -> None:
        """Replace the placeholder, since an import returns what ``sys.modules`` has afterwards."""
        sys.modules[placeholder.__name__] = import_module(MOVED[placeholder.__name__])
