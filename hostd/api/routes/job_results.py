"""Routes for the metrics of jobs, and the table that compares runs."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import is_viewer
from hostd.api.auth.job_access import opened_job
from hostd.api.auth.names import requested_job
from hostd.api.auth.ownership import acts_for, may_use
from hostd.api.route import route
from hostd.api.routes.calls import number_of
from hostd.api.routes.usage import csv_file
from hostd.control.results.comparison import Comparisons, as_csv
from hostd.errors import PermissionDeniedError
from hostd.jobs.results.series import SERIES_MAX
from hostd.jobs.results.stored import FILES, HOME, LOG
from hostd.model.job_results import RunComparison
from hostd.store import Store
from hostd.store.work.job_records import JobRow

_QUERY = (
    ("others", "further jobs or tasks, separated by commas"),
    ("metrics", "only the metrics whose names contain one of these texts, separated by commas"),
)


async def _table(
    store: Store, comparisons: Comparisons, request: web.Request, ref: str, curves: int
) -> RunComparison:
    verdicts: dict[tuple[str, str], bool] = {}

    async def may_see(row: JobRow, access: str) -> bool:
        if (row.id, access) not in verdicts:
            verdicts[row.id, access] = await check(row, access)
        return verdicts[row.id, access]

    async def check(row: JobRow, access: str) -> bool:
        """A curve has the readers of its source. Everybody may read a job's log."""
        if access == LOG:
            return True
        try:
            await opened_job(store, request, row.id)
        except PermissionDeniedError:
            return False
        if access == FILES or is_viewer(request):
            return access == FILES
        volume = None if access == HOME else await store.objects.find(access)
        return acts_for(request, row.owner) if volume is None else may_use(request, volume)

    jobs = [
        await requested_job(store, request, each) for each in [ref, *_listed(request, "others")]
    ]
    return await comparisons.of(jobs, may_see, texts=_listed(request, "metrics"), curves=curves)


def _listed(request: web.Request, name: str) -> list[str]:
    texts = (each.strip() for each in request.query.get(name, "").split(","))
    return list(dict.fromkeys(filter(None, texts)))


@route(
    "GET /jobs/{id}/results",
    grows=True,
    query=(*_QUERY, ("curves", "so many of the first metrics come with their points")),
)
async def compare_runs(
    store: Store, comparisons: Comparisons, request: web.Request, ref: str
) -> RunComparison:
    """Compare the runs of jobs in their arguments, metrics and costs."""
    curves = number_of(request, "curves", 0, SERIES_MAX)
    return await _table(store, comparisons, request, ref, curves)


@route("GET /jobs/{id}/results.csv", grows=True, query=_QUERY, media="text/csv")
async def export_runs(
    store: Store, comparisons: Comparisons, request: web.Request, ref: str
) -> web.Response:
    """Download the table of runs for a spreadsheet."""
    table = await _table(store, comparisons, request, ref, 0)
    return csv_file("runs", as_csv(table))
