"""All domains of the state, and from them: the tables, the log's format, and ``apply``.

A new subject is a module like ``images.py`` and one entry in ``DOMAINS``.
"""

from __future__ import annotations

import sqlite3
from typing import Any, Union

import msgspec

from hostd.migrations.commands import translated
from hostd.store import (
    alerts,
    apps,
    artifacts,
    callbacks,
    calls,
    certificates,
    dicts,
    gpu_names,
    hosts,
    images,
    memory_snapshots,
    notifications,
    objects,
    once,
    proxy_tokens,
    queues,
    replies,
    sandboxes,
    schedules,
    secrets,
    traces,
    users,
    volumes,
)
from hostd.store.access import (
    grants,
    id_blocks,
    image_owners,
    joining,
    lineage,
    nonces,
    owners,
    policy,
    unix_accounts,
    uploaders,
    user_names,
    workspace_ties,
)
from hostd.store.change import Apply, Change, Domain
from hostd.store.cloud import cloud_state as cloud
from hostd.store.cloud import former_workers, guests, rented
from hostd.store.engine import deferred_deletions, switch
from hostd.store.files import (
    attempt_files,
    attempt_results,
    backups,
    conflicts,
    deleted_volumes,
    earlier_attempts,
    external_store,
    fences,
    gang_files,
    history_limit,
    left_homes,
    live_volumes,
    purging,
    read_leases,
    retired_versions,
    saves,
    served_weights,
    storage_layout,
    storage_quotas,
    volume_locks,
    volume_writers,
    workspace_options,
    workspaces,
)
from hostd.store.lab import accounting, former_names, model_usage, settings, shares, usage
from hostd.store.pipelines import pipeline_jobs, reported_problems, schedule_runs
from hostd.store.rollback import records as rollback_records
from hostd.store.work import (
    attempt_orders,
    attempts,
    call_purges,
    call_retries,
    job_actions,
    job_expiry,
    job_import_times,
    job_logs,
    job_pages,
    job_replays,
    job_search,
    job_volumes,
    job_workspaces,
    jobs,
    purged_tasks,
    rank_findings,
)

DOMAINS: tuple[Domain, ...] = (
    images.DOMAIN,
    hosts.DOMAIN,
    apps.DOMAIN,
    calls.DOMAIN,
    callbacks.DOMAIN,
    artifacts.DOMAIN,
    schedules.DOMAIN,
    replies.DOMAIN,
    objects.DOMAIN,
    dicts.DOMAIN,
    queues.DOMAIN,
    secrets.DOMAIN,
    sandboxes.DOMAIN,
    traces.DOMAIN,
    volumes.DOMAIN,
    users.DOMAIN,
    certificates.DOMAIN,
    proxy_tokens.DOMAIN,
    memory_snapshots.DOMAIN,
    switch.DOMAIN,
    rollback_records.DOMAIN,
    owners.DOMAIN,
    attempts.DOMAIN,
    usage.DOMAIN,
    shares.DOMAIN,
    gpu_names.DOMAIN,
    jobs.DOMAIN,
    policy.DOMAIN,
    settings.DOMAIN,
    notifications.DOMAIN,
    alerts.DOMAIN,
    backups.DOMAIN,
    accounting.DOMAIN,
    cloud.DOMAIN,
    cloud.TRAFFIC_DOMAIN,
    guests.DOMAIN,
    rented.DOMAIN,
    former_workers.DOMAIN,
    lineage.DOMAIN,
    deleted_volumes.DOMAIN,
    unix_accounts.DOMAIN,
    job_logs.DOMAIN,
    job_actions.DOMAIN,
    attempt_orders.DOMAIN,
    workspaces.DOMAIN,
    workspace_ties.DOMAIN,
    uploaders.DOMAIN,
    id_blocks.DOMAIN,
    user_names.DOMAIN,
    image_owners.DOMAIN,
    job_volumes.DOMAIN,
    job_import_times.DOMAIN,
    job_replays.DOMAIN,
    schedule_runs.DOMAIN,
    reported_problems.DOMAIN,
    pipeline_jobs.DOMAIN,
    conflicts.DOMAIN,
    fences.DOMAIN,
    volume_writers.DOMAIN,
    left_homes.DOMAIN,
    live_volumes.DOMAIN,
    storage_layout.DOMAIN,
    external_store.DOMAIN,
    storage_quotas.DOMAIN,
    purging.DOMAIN,
    workspace_options.DOMAIN,
    job_workspaces.DOMAIN,
    joining.DOMAIN,
    nonces.DOMAIN,
    former_names.DOMAIN,
    model_usage.DOMAIN,
    read_leases.DOMAIN,
    retired_versions.DOMAIN,
    served_weights.DOMAIN,
    saves.DOMAIN,
    attempt_files.DOMAIN,
    earlier_attempts.DOMAIN,
    purged_tasks.DOMAIN,
    job_expiry.DOMAIN,
    job_search.DOMAIN,
    job_pages.DOMAIN,
    call_purges.DOMAIN,
    attempt_results.DOMAIN,
    call_retries.DOMAIN,
    sandboxes.MAKERS_DOMAIN,
    gang_files.DOMAIN,
    rank_findings.DOMAIN,
    history_limit.DOMAIN,
    volume_locks.DOMAIN,
    grants.DOMAIN,
    deferred_deletions.DOMAIN,
    once.domain(lambda db, index, data: apply(db, index, decode_stored(data))),
)

TABLES = "\n".join(domain.tables for domain in DOMAINS)
"""SQL that makes the tables of all domains in a new file."""

_APPLY: dict[type[Change], Apply] = {
    kind: function for domain in DOMAINS for kind, function in domain.commands.items()
}
assert len(_APPLY) == sum(len(domain.commands) for domain in DOMAINS), "a command has two domains"

_encoder = msgspec.json.Encoder()
# Any: the union is made from the list above, which type checkers cannot follow.
_decoder: msgspec.json.Decoder[Any] = msgspec.json.Decoder(Union[tuple(_APPLY)])


def encode(command: Change) -> bytes:
    """The bytes of a log entry: JSON, so that a person can read a log with the sqlite3 shell."""
    return _encoder.encode(command)


def decode(data: bytes) -> Change:
    """Read a log entry back.

    Raises:
        msgspec.DecodeError: it is not a command this version knows.
    """
    command: Change = _decoder.decode(data)
    return command


def decode_stored(data: bytes) -> Change:
    """Read a command back that this or an earlier release has written.

    Raises:
        msgspec.DecodeError: no release up to this one has it, or it has no effect any more.
    """
    try:
        return decode(data)
    except msgspec.DecodeError:
        return decode(translated(data) or data)


def apply(db: sqlite3.Connection, index: int, command: Change) -> object:
    """Do what the command says and return what its proposer learns.

    Args:
        db: inside a transaction of the caller.
        index: place of the command in the log; later entries have greater ones.
        command: decoded from the log.

    Raises:
        Reject: the command does not fit the state; the database is unchanged.
    """
    assert index > 0, index
    answer = _APPLY[type(command)](db, index, command)
    deferred_deletions.begin_new(db)
    return answer
