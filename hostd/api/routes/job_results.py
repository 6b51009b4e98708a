"""Routes for the metrics of jobs, and the table that compares runs."""

from __future__ import annotations

from typing import BinaryIO

from aiohttp import web

from hostd.api.auth.admission import is_viewer, owner_of
from hostd.api.auth.job_access import checked_job, opened_job
from hostd.api.auth.ownership import acts_for, may_access, may_use
from hostd.api.auth.unix_identity import check_home_owner
from hostd.api.route import IS_LEADERLESS, route
from hostd.api.routes.calls import number_of
from hostd.api.routes.usage import csv_file
from hostd.control.access import things
from hostd.control.results.comparison import CODE, VARIABLES, Comparisons, MayRead
from hostd.control.results.job_scores import JOBS_MAX, ListedScores
from hostd.control.results.table import Query
from hostd.errors import InvalidError, PermissionDeniedError
from hostd.jobs.results.series import SERIES_MAX
from hostd.jobs.results.stored import FILES, HOME, LOG
from hostd.model.job_results import JobScores, RunComparison
from hostd.store import Store
from hostd.store.work.job_records import JobRow

_QUERY = (
    ("others", "further jobs or tasks, separated by commas"),
    ("metrics", "only the metrics that match these texts, separated by commas; the first ranks"),
    ("all", "1: also the owners' other jobs with the same names"),
    ("mean_over", "average the scores over these values, separated by commas"),
)


def _rights(store: Store, request: web.Request) -> MayRead:
    verdicts: dict[tuple[str, str], bool] = {}

    async def may_see(row: JobRow, access: str) -> bool:
        if (row.id, access) not in verdicts:
            verdicts[row.id, access] = await check(row, access)
        return verdicts[row.id, access]

    async def check(row: JobRow, access: str) -> bool:
        """A curve has the readers of its source."""
        if access == LOG:
            return may_access(request, things.of_job(row), "see")
        if access == VARIABLES:  # As in job diff, not even an operator sees their values.
            return row.owner == owner_of(request) and not is_viewer(request)
        try:
            await opened_job(store, request, row.id)
            if access == CODE:
                check_home_owner(request, row)
                return True
        except PermissionDeniedError:
            return False
        if access == FILES or is_viewer(request):
            return access == FILES
        volume = None if access == HOME else await store.objects.find(access)
        return acts_for(request, row.owner) if volume is None else may_use(request, volume)

    return may_see


async def _table(
    store: Store,
    comparisons: Comparisons,
    request: web.Request,
    ref: str,
    *,
    curves: int = 0,
    is_csv: bool = False,
) -> BinaryIO:
    refs = [ref, *_listed(request, "others")]
    jobs = [await checked_job(store, request, each, "see") for each in refs]
    query = Query(
        texts=_listed(request, "metrics"),
        curves=curves,
        mean_over=_listed(request, "mean_over"),
        with_namesakes=request.query.get("all") == "1",
        is_csv=is_csv,
    )
    return await comparisons.table(jobs, _rights(store, request), query)


def _listed(request: web.Request, name: str) -> list[str]:
    texts = (each.strip() for each in request.query.get(name, "").split(","))
    return list(dict.fromkeys(filter(None, texts)))


@route(
    "GET /jobs/{id}/results",
    public=False,
    grows=True,
    reply=RunComparison,
    query=(*_QUERY, ("curves", "so many of the first metrics come with their points")),
)
async def compare_runs(
    store: Store, comparisons: Comparisons, request: web.Request, ref: str
) -> web.Response:
    """Compare the runs of jobs in their arguments, metrics and costs."""
    curves = number_of(request, "curves", 0, SERIES_MAX)
    table = await _table(store, comparisons, request, ref, curves=curves)
    return web.Response(body=table, content_type="application/json")


@route("GET /jobs/{id}/results.csv", public=False, grows=True, query=_QUERY, media="text/csv")
async def export_runs(
    store: Store, comparisons: Comparisons, request: web.Request, ref: str
) -> web.Response:
    """Download the table of runs for a spreadsheet."""
    return csv_file("runs", await _table(store, comparisons, request, ref, is_csv=True))


@route(
    "GET /scores",
    public=False,
    grows=True,
    without_leader=True,
    query=(("jobs", "up to 200 whole ids, separated by commas"),),
)
async def list_scores(store: Store, scores: ListedScores, request: web.Request) -> JobScores:
    """List the scores of ended jobs."""
    ids = _listed(request, "jobs")
    if len(ids) > JOBS_MAX:
        raise InvalidError(f"jobs has {len(ids)} ids", hint=f"ask for {JOBS_MAX} at a time")
    if IS_LEADERLESS in request:  # A list of jobs must not wait for a leader.
        return JobScores(items=[], pending=ids)
    rows = sorted(await store.jobs.by_ids(ids), key=lambda row: -row.number)
    rows = [row for row in rows if may_access(request, things.of_job(row), "see")]
    return await scores.of(rows, owner_of(request), _rights(store, request))
