"""All that the client knows about the daemons of older releases.

From 0.4.0 on, the daemon that makes a reply states its version in the header ``Hostd-Version``.
Earlier daemons are recognised by their replies and by the sentences of their errors, which cannot
change any more. No other module of the client may look at such signs.
"""

from __future__ import annotations

import re
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from hostd import __version__
from hostd.errors import (
    Error,
    InvalidError,
    NotFoundError,
    PermissionDeniedError,
    VersionMismatchError,
)

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from hostd.sdk.api.replies import RunComparison
    from hostd.sdk.api.request import Request

Release = tuple[int, ...]
UPGRADE_HINT = "the administrator runs hostctl upgrade apply"


def parse_release(version: str) -> Release:
    """Return the major and the minor number of a version. A patch does not change the API."""
    return tuple(int(part) for part in version.split(".")[:2] if part.isdecimal())


OWN_RELEASE = parse_release(__version__)


def release_of(version: str | None, reply: Any = None, records: Sequence[str] = ()) -> Release:
    """Return the release that a daemon has stated, or else the newest that its reply allows."""
    if version:
        return parse_release(version)
    if "JobDetails" in records and "code_id" not in reply:
        return (0, 2)
    if "VolumeFileList" in records and any("target" not in each for each in reply["items"][:1]):
        return (0, 2)
    return (0, 3)


def records_job_sources(release: Release) -> bool:
    """Return whether a new job may have the fields ``git`` and ``unchanged``."""
    return release >= (0, 3)


def streams_volume_files(release: Release) -> bool:
    """Return whether many files of a volume can be read with one request."""
    return release >= (0, 3)


def spells_names(release: Release) -> bool:
    """Return whether the paths of volumes may have the escapes of ``hostd.file_names``."""
    return release >= (0, 7)


def repeats_sandbox_starts(release: Release) -> bool:
    """Return whether a repeated request for a sandbox gets the one that was made already."""
    return release >= (0, 7)


def keeps_file_times(release: Release) -> bool:
    """Return whether the steps of a recipe may have the field ``times_ns``."""
    return release >= (0, 7)


def drop_file_times(record: Any) -> None:
    """Remove the field ``times_ns`` from a BuildRequest or a JobRecipe and all its steps."""
    if isinstance(record, list):
        for each in record:
            drop_file_times(each)
    elif isinstance(record, dict):
        record.pop("times_ns", None)
        for name in ("parts", "request", "recipe", "shortcut", "steps", "fallback"):
            drop_file_times(record.get(name))


def schema_change(plan: Mapping[str, Any]) -> str:
    """Return a phrase if an upgrade raises the schema. A leader before 0.6.0 states no schemas."""
    if not plan.get("schema"):
        return "rises" if parse_release(plan["version"]) >= (0, 6) else ""
    if plan["new_schema"] > plan["schema"]:
        return f"rises from {plan['schema']} to {plan['new_schema']}"
    return ""


def rank_runs(
    table: RunComparison, release: Release, texts: Sequence[str], *, needs_scores: bool
) -> None:
    """Rank the runs of a daemon before 0.6.0, which has no scores, by one series in place."""
    if release >= (0, 6):
        return
    if needs_scores:
        raise VersionMismatchError("--all and --mean-over need hostd 0.6.0", hint=UPGRADE_HINT)
    parts = [text.partition(",")[0].strip().lower() for text in texts]
    found = {part: [e for e in table["metrics"] if part in e["name"].lower()] for part in parts}
    table["unmatched"] = [part for part in parts if not found[part]]
    if not parts or table["unmatched"]:
        return
    metric = min(found[parts[0]], key=lambda each: each["name"].lower() != parts[0])
    values = []
    for at, run in enumerate(table["items"]):
        own = run["metrics"].get(metric["name"])
        if own and (value := own["best"] if metric["goal"] else own["last"]) is not None:
            values.append((-value if metric["goal"] == "max" else value, at))
    for rank, (_, at) in enumerate(sorted(values), 1):
        table["items"][at]["rank"] = rank
    table["notes"].append(f"ranked by one value of {metric['name']}, which may be a lucky batch")


def complete(value: Any, records: Sequence[str]) -> None:
    """Give an older daemon's reply the default value of each field that it lacks, in place.

    Args:
        records: the names of the records that the value may be, or may be a list of.
    """
    from copy import deepcopy

    from hostd.sdk.api.generated.defaults import DEFAULTS, INNER_RECORDS, TAGS

    def fill(value: Any, records: Sequence[str]) -> None:
        for each in value if isinstance(value, list) else ():
            fill(each, records)
        for name in records if isinstance(value, dict) else ():
            if name in TAGS and value.get(TAGS[name][0]) != TAGS[name][1]:
                continue
            for key, default in DEFAULTS.get(name, {}).items():
                if key not in value:
                    value[key] = deepcopy(default)
            for key, inner in INNER_RECORDS.get(name, {}).items():
                found = value.get(key.removesuffix(".*"))
                fill(list(found.values()) if found and key.endswith(".*") else found, inner)

    fill(value["items"] if "Page" in records else value, records)


def _is_unknown_route(error: Error) -> bool:
    return isinstance(error, (NotFoundError, InvalidError)) and bool(
        re.match(r"no route [A-Z]+ /|/api/\S+ does not take [A-Z]+$", error.text)
    )


def lacks_route(error: Error) -> bool:
    """Return whether the daemon lacks the route, or cannot serve it until all hosts are newer."""
    if isinstance(error, VersionMismatchError):
        return unknown_field(error) is None
    return _is_unknown_route(error)


@contextmanager
def unless_unknown_route() -> Iterator[None]:
    """Leave a block quietly if the daemon lacks a route that the block can do without."""
    try:
        yield
    except Error as error:
        if not lacks_route(error):
            raise


def lacks_job_queue(error: Error) -> bool:
    """Return whether a submission has failed because a host runs 0.1.0, which has no queue.

    A cluster that has a queue, but is too old for one option of the job, names a later release.
    """
    return lacks_route(error) and not re.search(r"needs hostd (?!0\.2\.)\d", error.text)


def lacks_project_steps(error: Error) -> bool:
    """Return whether a build has failed because the daemon does not know the step ``project``."""
    return isinstance(error, InvalidError) and "Invalid value 'project'" in error.text


def lacks_work_table(error: Error) -> bool:
    """Return whether the caller must find work through the routes of the single kinds.

    That is also so for code in a container, which may use only some of those.
    """
    if isinstance(error, PermissionDeniedError):
        return error.text.endswith("is not for code in containers")
    is_old = isinstance(error, NotFoundError) and release_of(error.daemon_version) < (0, 4)
    return is_old or lacks_route(error)


def unknown_field(error: Error) -> str | None:
    """Return the field of the request's body that the daemon has refused as unknown, if any."""
    found = isinstance(error, InvalidError) and re.search(r"unknown field `(\w+)`", error.text)
    return found[1] if found else None


def refused_option(error: Error) -> str:
    """Return the flag for which a job was refused. A daemon of 0.2.0 begins its text with it."""
    if "option" in error.fields:
        return f"--{error.fields['option']}"
    return error.text.partition(" ")[0].rstrip(":")


def sandbox_end(sandbox: Mapping[str, Any]) -> str:
    """Return the code of a sandbox's end, which a daemon of 0.2.0 gives only as a sentence."""
    if sandbox["reason"] == "its command ended":
        return "exited"
    return "timed_out" if sandbox["returncode"] == 124 else "terminated"


def raise_if_too_old(error: Error, request: Request) -> None:
    """Raise a VersionMismatchError if the request has failed because the daemon is too old."""
    if release_of(error.daemon_version) >= OWN_RELEASE:
        return
    if _is_unknown_route(error):
        lack = f"no route {request.method} {request.template.replace('{}', 'ID')}"
    elif field := unknown_field(error):
        lack = f"unknown field `{field}`"
    else:
        return
    release = f"hostd {error.daemon_version}" if error.daemon_version else "a release before 0.4.0"
    raise VersionMismatchError(
        f"the cluster runs {release}, which is too old for this request ({lack})",
        hint=f"this client is {__version__}; {UPGRADE_HINT}",
    ) from None
