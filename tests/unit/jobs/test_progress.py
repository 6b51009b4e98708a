"""What the counters of a run say about its end, on a virtual clock."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from hostd.jobs.progress.counter import MARKS_MAX
from hostd.jobs.progress.counters import COUNTERS_MAX, Counters, read_lines
from hostd.jobs.progress.forecast import progress_of
from hostd.jobs.progress.reader import ProgressReader
from hostd.model import LogLine
from hostd.model.job_progress import JobProgress


def bar(count, total, title=""):
    return f"\r{title}{100 * count // total:3d}%|██   | {count}/{total} [00:01<00:02,  1.00it/s]"


def at(now_s, lines):
    counters = read_lines(Counters(), [each for each in lines if each[0] <= now_s])
    return progress_of(counters, now_s, now_s)


def steps(form, until=100):
    return [(step, form.format(step)) for step in range(1, until + 1)]


def epochs(heading="", batch="", summary="", count=40):
    """Each epoch takes 30 s, of which the last 10 are its validation."""
    for epoch in range(count):
        start_s = epoch * 30
        names = {"zero": epoch, "one": epoch + 1, "outer": bar(epoch, count)}
        yield start_s, heading.format(**names)
        for step in range(1, 21):
            yield start_s + step, batch.format(step=step, bar=bar(step, 20)[1:], **names)
        for step in range(1, 10):
            yield start_s + 20 + step, bar(step, 9, "Validation: ")
        yield start_s + 30, summary.format(**names)


@pytest.mark.parametrize(
    "form",
    [
        "step {}/1000 loss 0.5",
        "Iteration [{}/1,000]",
        "02/03 04:05:06 rank 0/8 | global_step: {} of 1000 | accuracy 98/100",
        "\x1b[1m{} / 1000 steps\x1b[0m",
        "Steps:  5%|█  | {}/1.00k [00:01<00:09, 1.00it/s]",
        "Training:  5%|█  | {}/1000 [00:01<00:09, 1.00s/epoch]",
    ],
)
def test_steps_with_a_total_give_an_end(form):
    found = at(100, steps(form))
    assert (found.fraction, found.ends_in_s) == (0.1, 900)


@pytest.mark.parametrize(
    "forms",
    [
        {"heading": "Epoch {one}/40", "batch": "{step}/20 ━━━━ 1s 1s/step - loss: 0.5"},
        {"heading": "Epoch {zero}/39"},
        {"heading": "{outer}", "batch": "{bar}\x1b[A"},
        {"heading": "max_epochs: 40", "batch": "Epoch {zero}: {bar}"},
        {"batch": "Epoch [{one}/40], Step [{step}/20], Loss: 0.5"},
        {"batch": "epoch {one}/40 iter {step} loss 0.5 val n/a"},
        {"batch": "[{zero}/40][{step}/20] loss 0.5"},
        {"summary": "epoch {one} of 40: loss 0.5, best epoch 1"},
        {"batch": "{bar}", "summary": "Epoch {one}/40"},
    ],
    ids=str,
)
def test_the_end_of_epochs_includes_their_validation(forms):
    assert at(125, epochs(**forms)).ends_in_s == pytest.approx(1_075, abs=2)


@pytest.mark.parametrize("now_s", [15, 45, 315])
@pytest.mark.parametrize(
    "forms",
    [
        {"batch": "{bar}"},
        {"batch": "Epoch {zero}: {bar}"},
        {"batch": "batch {step}/20 loss 0.5"},
        {"heading": "Start epoch {one}", "batch": "step {step}/20 loss 0.5"},
        {"batch": "E{zero} step {step}/20 loss 0.5"},
        {"batch": "step {step}/23 loss 0.5"},
        {"heading": "Round {one}", "batch": "epoch {step}/20 loss 0.5"},
    ],
    ids=str,
)
def test_an_inner_loop_is_not_taken_for_the_run(forms, now_s):
    found = at(now_s, epochs(**forms))
    assert (found.fraction, found.ends_in_s) == (None, None)


@pytest.mark.parametrize("heading", ["Fold 1/5", "model 1 of 3", "epochs: 3", bar(0, 3)])
def test_one_of_several_loops_gives_only_a_lower_bound(heading):
    found = at(100, [(0, heading), *steps("step {}/1000")])
    assert (found.ends_in_s, found.at_least_s) == (None, 900)


def test_a_bar_without_a_title_needs_evidence():
    lines = [(step, bar(step, 1_000)) for step in range(101)]
    assert at(100, lines) == JobProgress(text="step 100 of 1,000", at_least_s=900, last_step_s=0)
    logged = (100, "{'loss': 0.5, 'learning_rate': 0.001, 'epoch': 0.3}")
    assert at(100, [*lines, logged]).ends_in_s == 900


@pytest.mark.parametrize(
    ("settings", "ends_in_s"),
    [
        ("max_steps = 1000", 900),
        ("train.py --warmup-steps 10 --seed 3 --steps 1000", 900),
        ("max_steps=1000 total_steps=500", None),
        ("max_steps=1000 num_epochs=3", None),
        ("max_steps=50", None),
        ("eval_steps=1000", None),
    ],
)
def test_settings_give_a_total_unless_it_is_doubtful(settings, ends_in_s):
    assert at(100, [(0, settings), *steps("step {} loss 0.5")]).ends_in_s == ends_in_s


def test_a_slow_start_and_a_resume_do_not_bend_the_pace():
    lines = [(0, "step 500/1000"), *((60 + n, f"step {500 + n}/1000") for n in range(1, 41))]
    assert at(100, lines).ends_in_s == 460


def test_buffered_lines_count_at_their_last():
    lines = [(-(-step // 20) * 20, text) for step, text in steps("step {}/1000")]
    assert at(100, lines).ends_in_s == 900


def test_a_run_that_keeps_slowing_down_gets_no_end():
    assert at(2**20, [(2**n, f"step {n}/1000") for n in range(21)]).ends_in_s is None


def test_a_run_that_stops_stepping_loses_its_forecast():
    found = at(500, [*steps("step {}/1000"), (499, "waiting for rank 1")])
    assert (found.quiet_s, found.ends_in_s) == (400, None)


@pytest.mark.parametrize(
    "lines",
    [
        steps("step {}/100"),
        [(n, f"step {n}/100") for n in range(100)],
        [(n, bar(n, 100, "Downloading: ")) for n in range(101)],
        [*steps("step {}/1000"), (300, "step 101/1000")],
        [*steps("step {}/1000"), *((n, bar(n, 900, "Testing: ")) for n in range(101, 500))],
    ],
    ids=["finished", "from zero", "download", "has paused before", "evaluates"],
)
def test_an_expected_silence_is_no_hang(lines):
    assert (at(500, lines) or JobProgress()).quiet_s is None


def test_a_long_run_keeps_a_small_state():
    counters = read_lines(Counters(), steps("step {0}/99999 file 1/{0}", 2_000))
    assert len(counters.by_key) <= COUNTERS_MAX
    assert max(len(each.marks) for each in counters.by_key.values()) <= MARKS_MAX


FORMS = ["epoch {}/{}", "step {}/{}", "epoch {} loss 0.{}", "1%|#| {}/{}", "epochs={} step {}"]
NUMBERS = st.integers(0, 5) | st.integers(0, 10**12)


@given(st.lists(st.tuples(st.integers(0, 99), st.sampled_from(FORMS), NUMBERS, NUMBERS)))
def test_any_output_gives_a_record_that_the_leader_accepts(rows):
    found = at(99, [(at_s, form.format(*numbers)) for at_s, form, *numbers in rows])
    assert msgspec.json.decode(msgspec.json.encode(found), type=JobProgress | None) == found


def log(until):
    return [
        LogLine(at_us=step * 10**6, container_id="ct-1", stream="stdout", text=text)
        for step, text in steps("step {}", until)
    ]


def test_the_next_daemon_goes_on_and_may_read_lines_again(tmp_path):
    first, second = (ProgressReader(["train", "--steps", "100"], "ada") for _ in range(2))
    first.read_log(log(10))
    first.write_checkpoint(tmp_path / "progress")
    second.restore(tmp_path / "progress")
    second.read_log(log(11))
    assert second.progress(11).ends_in_s == 89


@pytest.mark.parametrize("script", ["for s in 1 2; do a.py", "a.py && b.py", "a.py -m lr=1,2"])
def test_a_command_with_several_runs_gives_only_a_lower_bound(script):
    reader = ProgressReader(["sh", "-c", f"{script} --steps 100"], "ada")
    reader.read_log(log(10))
    assert reader.progress(10) == JobProgress(text="step 10 of 100", at_least_s=90, last_step_s=0)


def test_a_reader_that_lags_reports_no_hang():
    reader = ProgressReader([], "ada")
    reader.read_log(log(10))
    assert reader.progress(500, is_behind=True).quiet_s is None


def test_counts_from_files_are_not_quoted():
    reader = ProgressReader([], "ada")
    for at_s, text in steps("step {}/100\n", 10):
        reader.read_file(text.encode(), at_s)
    assert reader.progress(10) == JobProgress(fraction=0.1, ends_in_s=90, last_step_s=0)
