"""A table from summaries equals that from whole results, and loads only the points that it needs."""

import asyncio
import io
import json
import os
import random
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from hostd.control.results import computing, files
from hostd.control.results.files import ResultsFiles
from hostd.control.results.run import Run, Source
from hostd.control.results.table import Query
from hostd.errors import BlobCorruptError
from hostd.fs import CAS, ImageStore
from hostd.jobs.results import stored, summary
from hostd.jobs.results.series import SeriesSet
from hostd.jobs.results.stored import FILES, LOG, Results
from hostd.model.jobs import JobProgram, JobTerms
from hostd.store.work.job_records import JobAttemptRow, JobRow
from hostd.store.work.jobs import JobStatus

NAMES = ("loss", "val_acc", "val_loss", "test_f1", "lr")
RUNS = 4


def results_of(seed, names=NAMES, points=60):
    dice = random.Random(seed)
    found = SeriesSet()
    axis = ("step", "epoch", "entry")[seed // 100 % 3]
    for step in range(1, points + 1):
        found.now_s = 1_000.0 + step
        for name in names:
            found.add(name, axis, float(step), dice.random())
    marks = stored.pack_points([(0, seed % 10), (points, seed % 10 + 1)])
    curves = [
        msgspec.structs.replace(
            stored.curve_of(name, series, source, "csv", FILES), epoch_ends=marks
        )
        for name, series in found.by_name.items()
        for source in ("a/metrics.csv", "b/metrics.csv")[: 1 + (name == "lr")]
    ]
    return Results(curves, [], [LOG, FILES])


def in_memory(results):
    encoded = msgspec.msgpack.encode(results)
    head = summary.head_of(results, len(encoded))
    return summary.ResultsFile(msgspec.structs.replace(head, encoded=encoded))


class Host:
    """A store of images, with a record of the images that were opened."""

    def __init__(self, folder):
        self.images = ImageStore(CAS(folder / "cas"), folder / "images")
        self.opened = []

    async def _have_index(self, image):
        self.opened.append(image)

    async def _have_blob(self, _):
        pass

    def files(self):
        fs = SimpleNamespace(have_index=self._have_index, have_blob=self._have_blob)
        return ResultsFiles(fs, self.images, 60)

    def saved(self, results):
        async def read():
            return await self.files().of_saved(stored.save(self.images, results))

        return asyncio.run(read())


@pytest.fixture
def host(tmp_path):
    made = Host(tmp_path)
    yield made
    made.images.cas.close()


def runs_of(attempts_files, *, is_resumable=False, nodes=1):
    terms = JobTerms(array=f"0-{RUNS - 1}", is_resumable=is_resumable, nodes=nodes)
    row = JobRow(1, "jb-1", "sweep", "ada", "", 0, terms, JobProgram(), (), "", JobStatus())
    runs = []
    for position, own in enumerate(attempts_files):
        sources = []
        for at, file in enumerate(own):
            number, rank = divmod(at, nodes)
            attempt = JobAttemptRow("ct", "jb-1", position, number + 1, "h", (), 10**9, rank=rank)
            sources.append(Source(attempt, file, frozenset([FILES])))
        attempts = [each.attempt for each in sources]
        runs.append(Run(row, position, "succeeded", attempts, sources=sources))
    return runs


def table(runs, **query):
    out = io.BytesIO()
    order = computing.Order(
        runs=runs, query=Query(**query), notes=set(), now_us=2 * 10**9, total=9, namesakes=["jb-0"]
    )
    computing.write_table(order, out)
    return out.getvalue()


@pytest.mark.parametrize("first_seed", [0, 100, 200], ids=["steps", "epochs", "entries"])
@pytest.mark.parametrize("terms", [{}, {"is_resumable": True}, {"nodes": 2}], ids=str)
def test_summaries_give_the_same_answers_as_whole_results(host, first_seed, terms):
    results = [[results_of(first_seed + 10 * run + at) for at in range(4)] for run in range(RUNS)]
    whole, summed = (
        runs_of([list(map(read, own)) for own in results], **terms)
        for read in (in_memory, host.saved)
    )
    for query in ({"curves": 9}, {"texts": ["loss"]}, {"is_csv": True}):
        assert table(summed, **query) == table(whole, **query)
        assert table(summed[:1], **query) == table(whole[:1], **query)
    score = computing.best_score(summed, is_complete=True)
    assert score is not None
    assert score == computing.best_score(whole, is_complete=True)


def test_the_table_is_one_document_with_all_runs(host):
    found = json.loads(table(runs_of([[host.saved(results_of(run))] for run in range(RUNS)])))
    assert [each["name"] for each in found["items"]] == [f"sweep_{run}" for run in range(RUNS)]
    assert (found["total"], found["namesakes"]) == (9, ["jb-0"])


def test_only_the_scores_curve_and_the_drawn_ones_are_loaded(host, monkeypatch):
    names = ["loss", "val_acc", *(f"acc_class{number}" for number in range(98))]
    runs = runs_of([[host.saved(results_of(run, names))] for run in range(RUNS)])
    loads = []
    pread = os.pread
    monkeypatch.setattr(summary, "_read_whole", pytest.fail)
    monkeypatch.setattr(os, "pread", lambda *place: loads.append(place) or pread(*place))
    table(runs)
    assert len(loads) == RUNS
    table(runs, curves=3)
    assert len(loads) == RUNS + (1 + 3) * RUNS


def test_a_summary_is_small_and_spares_the_second_reading_its_image(host):
    results = results_of(0, [f"acc_class{number}" for number in range(100)], points=400)
    first = host.saved(results)
    assert os.path.getsize(first.summary_path) < first.head.size_bytes / 50
    assert host.saved(results) == first
    assert len(host.opened) == 1


def test_a_summary_is_deleted_with_its_image(host):
    file = host.saved(results_of(0))
    host.images.delete(host.opened[0])
    assert not os.path.exists(file.summary_path)


@pytest.mark.parametrize("kept", [0, 20, -5])
@pytest.mark.parametrize("names", [NAMES, NAMES[:1]], ids=["blob", "inline"])
def test_a_summary_that_a_power_cut_has_torn_changes_no_answer(host, kept, names):
    results = results_of(0, names, points=5)
    path = Path(host.saved(results).summary_path)
    data = path.read_bytes()
    path.write_bytes(data[:kept].ljust(len(data), b"\0"))
    expected = table(runs_of([[in_memory(results)]]), curves=9)
    assert table(runs_of([[host.saved(results)]]), curves=9) == expected


def test_a_full_disk_costs_only_the_summary(host, monkeypatch):
    image = stored.save(host.images, results_of(0))
    monkeypatch.setattr(host.images.cas, "scratch_name", lambda: "/nonexistent/scratch")

    async def read():
        return await host.files().of_saved(image)

    assert table(runs_of([[asyncio.run(read())]])) == table(runs_of([[in_memory(results_of(0))]]))


def test_points_that_have_rotted_are_never_shown(host):
    file = host.saved(results_of(0))
    data = bytearray(Path(file.path).read_bytes())
    data[data.index(results_of(0).curves[0].packed) + 8] ^= 1
    os.chmod(file.path, 0o600)
    Path(file.path).write_bytes(data)
    with pytest.raises(BlobCorruptError) as raised:
        table(runs_of([[file]]), curves=9)
    assert raised.value.fields["summary_path"] == file.summary_path


def test_running_attempts_beyond_a_limit_wait_in_files(host, monkeypatch):
    monkeypatch.setattr(files, "IN_DAEMON_BYTES_MAX", 1)
    results = [results_of(run) for run in range(RUNS)]
    expected = table(runs_of([[in_memory(each)] for each in results]), curves=9)

    async def run():
        request = host.files()
        found = [await request.of_running(each) for each in results]
        assert table(runs_of([[each] for each in found]), curves=9) == expected
        await request.close()
        return found

    first, *others = asyncio.run(run())
    assert first.head.encoded
    assert not any(each.head.encoded or os.path.exists(each.path) for each in others)


def test_a_large_table_and_many_drawn_points_go_to_the_pool():
    head = summary.head_of(Results(), 1_400_000)
    file = summary.ResultsFile(msgspec.structs.replace(head, curve_count=200))
    assert computing.is_small(runs_of([[file]]), 12)
    assert computing.is_small(runs_of([[file]] * RUNS))
    assert not computing.is_small(runs_of([[file]] * RUNS), 200)
    assert not computing.is_small(runs_of([[file] * 20] * RUNS))
