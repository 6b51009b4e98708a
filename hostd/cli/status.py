"""hostctl status."""

from __future__ import annotations

from typing import Any

import click

from hostd.cli.group import Command
from hostd.cli.lab_summary import Lines, summary
from hostd.cli.output import print_record
from hostd.cli.settings import Settings
from hostd.cli.units import age, size
from hostd.errors import Error, NotFoundError, PermissionDeniedError, VersionMismatchError
from hostd.sdk.api import API, routes

LEADER_TIMEOUT_S = 3.0
"""The leader knows the work, and a host's status is wanted most when there is none."""


@click.command(cls=Command)
@click.pass_obj
def command(settings: Settings) -> None:
    """Show free GPUs, the queue, your work and the host's health.

    If no leader answers, it shows the host's own part and then fails.
    """
    record = settings.api.call(routes.show_status())
    lines: Lines = [
        ("host", record["host_id"]),
        ("version", f"{record['version']} (protocol {record['protocol_version']})"),
        ("up for", age(record["started_at_us"])),
        ("containers", record["containers"]),
        ("images", f"served the {record['fs_mode']} way, run by {record['oci_runtime']}"),
        ("machine", f"{record['cpu_count']} CPUs, {size(record['memory_bytes'])} memory"),
        ("disk free", f"{size(record['disk_free_bytes'])} at {record['data_dir']}"),
    ]
    lines += [
        ("unwell", f"on host {each['host']}, {each['text']} (for {age(each['since_us'])})")
        for each in record.get("conditions", ())
    ]
    settings.client().accepts_older_lab = False  # Only the host's own status is read from any lab.
    leader, fields = API(settings.client(), LEADER_TIMEOUT_S), dict[str, Any]()
    failure: Error | None = None
    try:
        fields, first = summary(leader)
        lines[:0] = first
        answer = leader.call(routes.list_problems())
    except Error as error:
        lines.append(("apps", f"not known: {error.text}"))
        answer = None
        # These refusals come from a lab that works.
        if not isinstance(error, (NotFoundError, PermissionDeniedError, VersionMismatchError)):
            failure = error
    if answer is not None:
        fields["problems"] = answer["items"]
        failing = [
            ("late" if each["kind"] == "late" else "failing", f"{each['function']}: {each['text']}")
            for each in answer["items"]
        ]
        lines += failing or [("apps", "no crash loop, no failing or late schedule")]
        lines += _copies(leader, fields)
    print_record(settings, {"id": record["host_id"], **record, **fields}, lines)
    if failure is not None:
        raise failure


def _copies(leader: API, fields: dict[str, Any]) -> Lines:
    """Add the last count of copies to the fields, and return its line."""
    try:
        copies = leader.call(routes.show_copies())
    except Error as error:
        return [("copies", f"not known: {error.text}")]
    fields["copies"] = copies
    return [("copies", copies["summary"])]
