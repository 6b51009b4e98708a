"""hostctl status."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import click

from hostd.cli.group import Command
from hostd.cli.lab_summary import Lines, summary
from hostd.cli.output import print_record
from hostd.cli.settings import Settings
from hostd.cli.units import age, size
from hostd.errors import Error, NotFoundError

LEADER_TIMEOUT_S = 3.0
"""The leader knows the work, and a host's status is wanted most when there is none."""


@click.command(cls=Command)
@click.pass_obj
def command(settings: Settings) -> None:
    """Show free GPUs, the queue, your work and the host's health."""
    record = settings.request("GET", "/api/v1/status")
    lines: Lines = [
        ("host", record["host_id"]),
        ("version", f"{record['version']} (protocol {record['protocol_version']})"),
        ("up for", age(record["started_at_us"])),
        ("containers", record["containers"]),
        ("images", f"served the {record['fs_mode']} way, run by {record['oci_runtime']}"),
        ("machine", f"{record['cpu_count']} CPUs, {size(record['memory_bytes'])} memory"),
        ("disk free", f"{size(record['disk_free_bytes'])} at {record['data_dir']}"),
    ]
    get = partial(settings.client().request, "GET", timeout=LEADER_TIMEOUT_S)
    try:
        fields, first = summary(get)
        record.update(fields)
        lines[:0] = first
        answer = get("/api/v1/problems")
    except NotFoundError:  # The leader is of hostd 0.1.0.
        pass
    except Error as error:
        lines.append(("apps", f"not known: {error.text}"))
    else:
        record["problems"] = answer["items"]
        failing = [("failing", f"{each['function']}: {each['text']}") for each in answer["items"]]
        lines += failing or [("apps", "no crash loop, no failing schedule")]
        lines += _copies(get, record)
    print_record(settings, {"id": record["host_id"], **record}, lines)


def _copies(get: Callable[[str], Any], record: dict[str, Any]) -> Lines:
    """Add the last count of copies to the record, and return its line."""
    try:
        record["copies"] = get("/api/v1/cluster/copies")
    except NotFoundError:  # Leaders before 0.4.0 count none.
        return []
    except Error as error:
        return [("copies", f"not known: {error.text}")]
    return [("copies", record["copies"]["summary"])]
