"""The column of scores in lists of past work."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from hostd.cli.output import ColumnsOf, print_notes
from hostd.cli.settings import Settings
from hostd.errors import Error, PermissionDeniedError
from hostd.sdk.api import routes
from hostd.sdk.api.replies import JobScore

IDS_AT_ONCE = 200
NAME_CHARS = 20


def scores_of(settings: Settings, ids: Sequence[str]) -> dict[str, JobScore]:
    """Return the scores of ended jobs by id. A list does without those that cannot be had."""
    found: dict[str, JobScore] = {}
    for start in range(0, 0 if settings.output == "id" else len(ids), IDS_AT_ONCE):
        request = routes.list_scores(jobs=",".join(ids[start : start + IDS_AT_ONCE]))
        try:
            reply = settings.api.call(request)
        except PermissionDeniedError:  # Code in a container may list jobs, but not their results.
            break
        except Error as error:
            print_notes(settings, [f"the scores cannot be read: {error.text}"])
            break
        found.update((each["id"], each) for each in reply["items"])
        if reply["pending"]:
            print_notes(settings, ["not all scores have been read yet; list again for more"])
            break
    return found


def score_columns(scores: Mapping[str, JobScore]) -> ColumnsOf[Any]:
    """Return the column, or none if no job has a score."""

    def cell(item: Mapping[str, Any]) -> str:
        score = scores.get(item["id"])
        if score is None:
            return "-"
        name = score["metric"]
        if len(name) > NAME_CHARS:
            name = f"…{name[1 - NAME_CHARS :]}"
        return f"{name}={score['value']:.4g}{'?' if score['is_doubtful'] else ''}"

    return [("SCORE", cell)] if scores else []


def with_scores(reply: Mapping[str, Any], scores: Mapping[str, JobScore]) -> dict[str, Any]:
    """Return a list's reply with the field ``score`` in each item that has one."""
    items = [{**e, "score": scores[e["id"]]} if e["id"] in scores else e for e in reply["items"]]
    return {**reply, "items": items}
