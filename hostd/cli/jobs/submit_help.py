"""Arranges the options of ``hostctl submit --help`` in groups."""

from __future__ import annotations

import click

GROUPS = {
    "Options that most jobs need": "gpus cpu memory time project volume secret name each wait",
    "Software": (
        "pip requirements extra python apt setup build-ssh build-secret rebuild no-project"
        " image entrypoint workspace no-workspace warm"
    ),
    "Files and variables": "env host-dir gitignore no-files shared-dir no-shared-dir",
    "Where the job runs": "gpu-memory host label cloud",
    "When the job starts": "priority class begin hold schedule",
    "Interruptions and failures": "resumable resume-args retries signal grace notify",
    "Arrays and pipelines": "array score input dependency allow-submit",
    "Jobs on several hosts": "nodes spread ends-with network rdma",
}
"""The flags under each heading, in the order of the help. Any others follow at the end."""


def write_options(context: click.Context, formatter: click.HelpFormatter) -> None:
    """Write each visible option of the context's command under the heading of its group."""
    rows: dict[str, tuple[str, str]] = {}
    for parameter in context.command.get_params(context):
        row = parameter.get_help_record(context)
        if row is not None and isinstance(parameter, click.Option):
            rows[parameter.opts[0]] = row
    for heading, flags in GROUPS.items():
        with formatter.section(heading):
            formatter.write_dl([rows.pop(f"--{flag}") for flag in flags.split()])
    with formatter.section("Other options"):
        formatter.write_dl(list(rows.values()))
