"""A stated score, values that look like settings, and the warnings about a doubtful winner."""

import struct
from types import SimpleNamespace

import msgspec
import pytest

from hostd.control.results.choosing import Wanted
from hostd.control.results.metrics import AttemptCurve, by_name, continued, drawn_curve
from hostd.control.results.ranking import close_means, incomplete_mean, rank_runs
from hostd.control.results.run import Run
from hostd.jobs.results.places import Place
from hostd.jobs.results.reading import Reading
from hostd.jobs.results.stored import StoredCurve
from hostd.model import LogLine
from hostd.model.jobs import JobProgram, JobTerms
from hostd.runtime.logs.logread import Cursor
from tests.support.results import field, printed, read, record, varint


def results_of(lines, score=""):
    """Read a log whose lines are ten seconds apart, beginning at the Unix time 1,000."""
    reading = Reading([], score=score)
    reading.steps.has_allowance = lambda: True  # No test needs the pool.
    log = [
        LogLine(
            at_us=(1_000 + 10 * at) * 1_000_000, container_id="ct-1", stream="stdout", text=text
        )
        for at, text in enumerate(lines)
    ]
    reading.read_lines(log, Cursor())
    return reading.results


def ranked(*logs, score="", metric=""):
    """Return the names and scores of the runs a, b, … with the best first, and the warnings."""
    runs = []
    for name, lines in zip("abcdefgh", logs, strict=False):
        results = results_of(lines, score)
        row = SimpleNamespace(name=name, terms=JobTerms(), program=JobProgram(score=score))
        named = by_name(results.curves)
        curves = {name: [AttemptCurve(1, each) for each in own] for name, own in named.items()}
        unread = [line for _, line in results.unread]
        runs.append(Run(row, 0, "succeeded", [], curves, unread=unread))
    scores = rank_runs(runs, Wanted.parse(metric))
    order = [(runs[at].name, scores.of_runs[at].value) for at in scores.ranks()]
    return order, " | ".join(scores.ranking.warnings)


def values(found, name):
    return [value for _, value in found[name]]


def box(reward):
    """Return a table as the loggers of reinforcement learning print it."""
    rows = [("eval/", ""), ("   mean_reward", f"{reward:.3g}"), ("time/", "")]
    rows += [("   total_timesteps", 1024), ("train/", ""), ("   loss", 0.25)]
    return ["-" * 36, *(f"| {name:<20} | {value:<9} |" for name, value in rows), "-" * 36]


@pytest.mark.parametrize(
    "rewards",
    [(84.7, 123, 200), (123, 84.7, 200), (123, 187, 200), (500, 500), (0.5, 5), (98.5, 1230)],
    ids=str,
)
def test_every_value_of_a_metric_is_read_however_it_is_rounded(rewards):
    found = printed(*(line for reward in rewards for line in box(reward)))
    assert values(found, "eval_mean_reward") == list(rewards)


@pytest.mark.parametrize(
    ("lines", "name", "expected"),
    [
        (["reward: 21", "reward: 35", "reward: 35"], "reward", [21, 35, 35]),
        (["perplexity 120.5", "perplexity 87"], "perplexity", [120.5, 87]),
        (["val_acc 100.0", "val_acc  99.5"], "val_acc", [100, 99.5]),
        (["reward 987.5", "reward 1,234.5"], "reward", [987.5, 1234.5]),
        (["step 1 energy 5.5", "step 2 energy 5"], "energy", [5.5, 5]),
        (["eval_loss: 0.5", "  eval_loss = 0.25"], "eval_loss", [0.5, 0.25]),
        (["precision: 16", "precision: 0.75", "precision: 16"], "precision", [0.75]),
        (["loss 0.5", "    loss = 0.0"], "loss", [0.5]),
    ],
    ids=str,
)
def test_later_values_of_a_known_metric(lines, name, expected):
    assert values(printed(*lines), name) == expected


def test_the_heading_of_a_box_holds_until_the_next_one():
    rows = (
        "| eval/ |  |",
        "|    mean_reward | 1.5 |",
        "| rollout/ |  |",
        "|    ep_rew_mean | 2.5 |",
    )
    assert set(printed("step 1 loss 0.5", *rows)) == {"loss", "eval_mean_reward", "ep_rew_mean"}


def test_a_setting_that_each_rank_prints_is_no_metric():
    assert set(printed("reward_clip: 10", "step 1 loss 0.5", "reward_clip: 10")) == {"loss"}


@pytest.mark.parametrize(
    ("score", "line"),
    [
        ("fitness:max", "fitness {}"),
        ("fitness:max", "generation 3 is over, and the whole population has reached fitness {}"),
        ("fitness:max", "fitness      {}"),
        ("fitness:max", "    fitness = {}"),
        ("fitness:max", "| fitness | {} |"),
        ("fitness:max", "step 5 | Fitness: {} | took 3s"),
        ("fitness:max", '{{"fitness": {}, "host": "a", "note": "b"}}'),
        ("fitness:max", "{{'fitness': {}, 'epochs': 3}}"),
        ("pass@1:max", "pass@1: {}"),
        ("win rate:max", "the agent got a win rate {}"),
        ("eval/solved:max", "eval solved {}"),
        ("reward", "reward: {}"),
    ],
)
def test_a_stated_score_is_read_from_any_report_and_ranks(score, line):
    logs = [["epoch 1 val_acc 0.9", line.format(12)], ["epoch 1 val_acc 0.5", line.format(30)]]
    assert ranked(*logs, score=score) == ([("b", 30), ("a", 12)], "")


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("out.json", '{"fitness": 12, "seed": 1}'),
        ("out.csv", "name,fitness,seconds\nx,12,3\n"),
        ("out.jsonl", '{"fitness": 12, "host": "a", "note": "b"}\n'),
        ("run.log", "fitness 12\n"),
    ],
)
def test_a_stated_score_is_read_from_files(tmp_path, name, content):
    (tmp_path / name).write_text(content)
    place = Place(root=tmp_path, top="/", access="files", earlier=lambda path: None)
    assert values(read(Reading([place], score="fitness:max")), "fitness") == [12]


def test_no_similar_metric_stands_for_a_stated_score():
    order, warnings = ranked(["epoch 1 val_acc5 0.9 val_loss 0.2"], score="val_acc")
    assert order == []
    assert "no run has reported val_acc" in warnings


def test_a_stated_score_is_not_mixed_with_longer_names():
    log = ["step 1 loss 0.5", "step 1 policy loss 0.1", "config: loss 0.01"]
    assert ranked(log, score="loss")[0] == [("a", 0.5)]


def test_a_metric_that_is_asked_for_goes_before_the_stated_score():
    logs = ["epoch 1 val_acc 0.9 energy 2.5"], ["epoch 1 val_acc 0.8 energy 1.5"]
    assert ranked(*logs, score="energy:min", metric="acc")[0][0] == ("a", 0.9)
    assert ranked(*logs, score="energy:min", metric="energy") == ([("b", 1.5), ("a", 2.5)], "")


def test_a_tie_is_named_and_the_overfitted_run_comes_second():
    logs = ["epoch 1 val_acc 0.9 val_loss 0.8"], ["epoch 1 val_acc 0.9 val_loss 0.3"]
    order, warnings = ranked(*logs)
    assert [name for name, _ in order] == ["b", "a"]
    assert warnings == "b and a tie with a score of 0.9; b stands first for its better val_loss"


def test_the_test_data_breaks_no_tie():
    logs = ["epoch 1 val_acc 0.9 test_acc 0.89"], ["epoch 1 val_acc 0.9 test_acc 0.9"]
    assert ranked(*logs)[1] == "a and b tie with a score of 0.9, so their order means nothing"


OVERFITS = ["epoch 1 eval_token_acc 0.5 eval_loss 0.9", "epoch 2 eval_token_acc 0.71 eval_loss 2.0"]
STEADY = ["epoch 1 eval_token_acc 0.5 eval_loss 1.5", "epoch 2 eval_token_acc 0.70 eval_loss 1.0"]


def test_a_held_out_figure_that_disagrees_at_the_best_step_is_named():
    warnings = ranked(OVERFITS, STEADY)[1]
    assert "eval_loss disagrees: b has 1, and a, which stands first, has 2" in warnings


def test_figures_on_different_axes_are_compared_at_the_same_evaluation():
    def log(*rewards):
        for number, reward in enumerate(rewards, 1):
            yield f"Eval num_timesteps={500 * number}, episode_reward={reward:.2f} +/- 1.50"
            yield from box(reward)

    assert ranked(log(370, 141), log(359, 245)) == ([("a", 370), ("b", 359)], "")


def test_a_stated_score_settles_a_disagreement():
    assert ranked(OVERFITS, STEADY, score="eval_token_acc")[1] == ""


def test_a_clear_winner_gets_no_warning():
    first = ["epoch 1 val_acc 0.9 val_loss 0.31 val_recall 0.5"]
    assert ranked(first, ["epoch 1 val_acc 0.8 val_loss 0.30 val_recall 0.9"])[1] == ""


def test_one_run_is_not_told_that_another_may_come_first():
    assert "come first" not in ranked(["epoch 1 acc 0.9"])[1]
    assert "come first" in ranked(["epoch 1 acc 0.9"], ["epoch 1 acc 0.8"])[1]


@pytest.mark.parametrize(("second", "is_tie"), [(0.895, True), (0.85, False)])
def test_means_within_their_standard_error_tie(second, is_tie):
    groups = [SimpleNamespace(mean=mean, deviation=0.02, count=4) for mean in (0.9, second)]
    assert bool(close_means(groups)) == is_tie


@pytest.mark.parametrize(
    "line",
    [
        "epoch 2 val_acc 0,93",
        "epoch 2 loss 0.1 val_acc 93/100",
        "epoch 2 val_acc [0.93, 0.91]",
        "epoch 2 val_acc 0.93 val_acc 0.95",
        "epoch 2: the model has reached val_acc 0.93",
        "val_acc improved to 0.93",
        "At long last we have tried all that we could think of here, and so: val_acc=0.93",
        "On the validation data, the model gets an accuracy of 0.93",
        '{"val_acc": 0.93, "host": "a", "note": "b"}',
    ],
)
def test_a_line_that_names_the_score_and_gives_no_point_is_quoted(line):
    warnings = ranked(["epoch 1 val_acc 0.8"], ["epoch 1 val_acc 0.7", line])[1]
    assert warnings.startswith('lines of b name val_acc and gave no point, such as "')
    assert "93" in warnings


@pytest.mark.parametrize(
    "line",
    [
        "Epoch 1: val_acc improved from 0.5 to 0.8123, saving model",
        "Epoch 1: val_acc did not improve from 0.81234",
        "Metric val_acc improved by 0.012 >= min_delta = 0.0. New best score: 0.812",
        "Epoch 1, global step 90: 'val_acc' reached 0.81234 (best 0.81234), saving model to 'a'",
        "Saved to out/epoch=1-val_acc=0.81.ckpt",
        "best val_acc 81.2",
        "At long last we have tried all that we could think of here, and so: train_acc=0.99",
    ],
)
def test_a_line_that_repeats_the_score_gives_no_warning(line):
    assert ranked(["epoch 1 val_acc 0.7"], [line, "epoch 1 val_acc 0.81234"])[1] == ""


MIXES = "mixes several folds, data sets or the like"


@pytest.mark.parametrize("score", ["", "val_acc"])
@pytest.mark.parametrize(
    ("template", "parts"),
    [
        ("Fold {n}: val_acc {v}", "fold 1 and fold 2"),
        ("Fold {n} Epoch 1 val_acc 0.5\nFold {n} Epoch 2 val_acc {v}", "fold 1 and fold 2"),
        ("== Fold {n}/5 ==\nEpoch 1/3 val_acc 0.5\nEpoch 2/3 val_acc {v}", "fold 1 and fold 2"),
        ("Training on fold_{n}\nloss 0.4\nval_acc {v}", "fold 1 and fold 2"),
        ("-- Seed {n} --\nepoch 1 val_acc {v}", "seed 1 and seed 2"),
        ("Run: 0{n}, Epoch: 01, val_acc: {v}", "run 1 and run 2"),
        ('{{"fold": {n}, "epoch": 1, "val_acc": {v}}}', "fold 1 and fold 2"),
        ("epoch 1 [{data}] val_acc {v}", "mnist and svhn"),
        ("[{data}] val_acc {v}", "mnist and svhn"),
        ("epoch 1 loss 0.5\n{data}: epoch 1 val_acc {v}", "mnist and svhn"),
        ("step 100 val_acc {v} dataset={data}", "mnist and svhn"),
        ("epoch 1 dataloader {n}: val_acc {v}", "dataloader 1 and dataloader 2"),
        ('{{"epoch": 1, "dataset": "{data}", "val_acc": {v}}}', "mnist and svhn"),
    ],
)
def test_a_score_that_mixes_folds_or_data_sets_is_doubted(template, parts, score):
    def log(*figures):
        for n, (data, v) in enumerate(zip(("mnist", "svhn"), figures, strict=True), 1):
            yield from template.format(n=n, data=data, v=v).split("\n")

    warnings = ranked(log(0.95, 0.6), log(0.9, 0.85), score=score)[1]
    assert f"val_acc of a and b {MIXES} ({parts})" in warnings


@pytest.mark.parametrize(
    ("column", "cells", "parts"),
    [("fold", "01", ("fold 0", "fold 1")), ("dataset", "xy", ("x", "y")), ("note", "xy", ())],
)
def test_a_table_names_its_folds_or_data_sets(tmp_path, column, cells, parts):
    (tmp_path / "m.csv").write_text(f"epoch,{column},val_acc\n1,{cells[0]},0.9\n1,{cells[1]},0.6\n")
    reading = Reading([Place(root=tmp_path, top="/", access="files", earlier=lambda path: None)])
    read(reading)
    assert {each.name: each.parts for each in reading.results.curves}["val_acc"] == parts


def test_the_remedy_for_folds_ranks_by_their_mean():
    logs = [
        [f"Fold 1: val_acc {x}", f"Fold 2: val_acc {y}", f"Mean val_acc: {(x + y) / 2:.2f}"]
        for x, y in ((0.96, 0.6), (0.9, 0.8))
    ]
    assert ranked(*logs)[1].endswith("choose it with --metric Mean_val_acc")
    expected = ([("b", 0.85), ("a", 0.78)], "")
    assert ranked(*logs, metric="Mean_val_acc") == ranked(*logs, score="Mean_val_acc") == expected


@pytest.mark.parametrize("score", ["", "val_acc"])
@pytest.mark.parametrize(
    "log",
    [
        "n_folds 5\nfold 2\nepoch 1 val_acc 0.7\nsaved out/fold_2/a.pt\nepoch 2 val_acc 0.9",
        "epoch 1 seed 11 val_acc 0.7\nepoch 2 seed 12 val_acc 0.9",
        "epoch 1 val_acc 0.7\nepoch 1 loss 0.5\nepoch 1 val_acc 0.9",
        "[warmup] epoch 1 val_acc 0.7\n[main] epoch 2 val_acc 0.9",
        "epoch 1 val_acc 0.9\nepoch 2 val_acc 0.7\nRestored the best model: epoch 2 val_acc 0.9",
        "[trainer] epoch 1 val_acc 0.9012\n[logger] epoch 1 val_acc 0.90",
        "No improvement: val_acc 0.7\nNew record, saving: val_acc 0.9",
        "[rank0] epoch 1 val_acc 0.9\n[rank1] epoch 1 val_acc 0.9",
    ],
)
def test_an_ordinary_log_mixes_nothing(log, score):
    order, warnings = ranked(log.split("\n"), score=score)
    assert order
    assert MIXES not in warnings


def test_a_stated_score_that_fits_two_data_sets_is_doubted():
    log = ["epoch 1 mnist/val_acc 0.99 svhn/val_acc 0.7"]
    assert "fits both svhn/val_acc and mnist/val_acc" in ranked(log, score="val_acc")[1]
    assert ranked(log, score="mnist/val_acc")[1] == ""


def test_a_curve_that_was_stored_without_parts_opens():
    (curve,) = results_of(["epoch 1 val_acc 0.9"]).curves
    fields = {k: v for k, v in msgspec.structs.asdict(curve).items() if k != "parts"}
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(fields), type=StoredCurve) == curve


@pytest.mark.parametrize("score", ["", "val_acc"])
@pytest.mark.parametrize(
    "line",
    [
        "Epoch 1: loss 0.05 (train) 0.9 (val), acc 0.99 (train) 0.7 (val)",
        "Epoch 1: acc: 0.99 (train), 0.7 (validation) lr 0.1",
        "Epoch 1: acc 0.99 [train] | acc 0.7 [val]",
        "Epoch 1: acc=0.7 (val) / 0.99 (train)",
        "Epoch 1: acc 0.99 on train and 0.7 on the validation set",
        "Epoch 1: [train] acc 0.99 [val] acc 0.7",
        "Epoch 1: acc 0.99 [val] acc 0.7 [test] acc 0.6",
    ],
)
def test_a_mark_of_the_data_belongs_to_its_own_number(line, score):
    assert ranked([line], score=score) == ([("a", 0.7)], "")


@pytest.mark.parametrize("is_stated", [False, True])
@pytest.mark.parametrize(
    ("name", "gangs", "expected"),
    [
        ("val_acc", [(0.9, 0.5), (0.85, 0.86)], "rank 0 counts with 0.9, but rank 1 has 0.5, and"),
        ("val_acc", [(0.9, 0.86), (0.89, 0.9)], "by the mean of all ranks b is better"),
        ("val_acc", [(0.9, 0.9), (0.89, 0.99)], "the ranks of b disagree"),
        ("val_acc", [(0.9, 0.5)], "the ranks of a disagree on val_acc"),
        ("val_acc", [(0.9, 0.88), (0.85, 0.86)], ""),
        ("train_loss", [(0.1, 0.15), (0.5, 0.4)], ""),
    ],
)
def test_ranks_that_disagree_are_named(name, gangs, expected, is_stated):
    runs = []
    for label, figures in zip("ab", gangs, strict=False):
        first, second = (
            [AttemptCurve(1, results_of([f"epoch 1 {name} {value}"]).curves[0], rank)]
            for rank, value in enumerate(figures)
        )
        program = JobProgram(score=name if is_stated else "")
        row = SimpleNamespace(name=label, terms=JobTerms(), program=program)
        runs.append(Run(row, 0, "succeeded", [], {name: first}, {name: {1: second}}))
    found = "".join(e for e in rank_runs(runs, Wanted()).ranking.warnings if "ranks" in e)
    assert expected in found
    assert bool(found) == bool(expected)


@pytest.mark.parametrize(("counts", "is_doubted"), [((1, 3), True), ((3, 1), False)])
def test_a_best_mean_that_lacks_runs_is_doubted(counts, is_doubted):
    groups = [SimpleNamespace(mean=0.9, count=count, runs=["x", "y", "z"]) for count in counts]
    assert ("only 1 of its 3 runs" in "".join(incomplete_mean(groups))) == is_doubted


def axes_of(curves):
    return {
        each.name: drawn_curve(AttemptCurve(1, each, None, 1_000)).other_axes for each in curves
    }


def epochs(*numbers):
    for epoch in numbers:
        yield from (f"epoch {epoch} [{step}/100] loss 0.5" for step in (50, 100))
        yield f"epoch {epoch} val_acc 0.5"


def test_steps_epochs_and_times_of_a_log_translate_into_each_other():
    assert axes_of(results_of(epochs(1, 2)).curves) == {
        "loss": {"epoch": [0.5, 1, 1.5, 2], "seconds": [0, 10, 30, 40]},
        "val_acc": {"step": [100, 200], "seconds": [20, 50]},
    }


def test_a_long_curve_keeps_few_marks_and_its_times():
    (curve,) = results_of(f"epoch {n // 7} step {n} loss 0.5" for n in range(2_000)).curves
    drawn = drawn_curve(AttemptCurve(1, curve, None, 1_000))
    assert drawn.other_axes["seconds"] == pytest.approx([10 * step for step in drawn.steps])
    assert len(curve.times) + len(curve.epoch_ends) < 2_500


def test_a_resumed_attempt_that_counts_its_steps_anew_has_no_axis_of_steps():
    attempts = [results_of(epochs(*numbers)).curves[1] for numbers in ((1, 2), (3, 4))]
    curves = continued([AttemptCurve(*each) for each in enumerate(attempts, 1)], is_resumable=True)
    assert ["step" in drawn_curve(each).other_axes for each in curves] == [True, False]


def test_events_have_their_times_and_epochs(tmp_path):
    def event(tag, step, value):
        scalar = field(1, tag.encode()) + b"\x15" + struct.pack("<f", value)
        time = b"\x09" + struct.pack("<d", 1_000 + step)
        return record(time + b"\x10" + varint(step) + field(5, field(1, scalar)))

    pairs = (event("loss", step, 1) + event("train/epoch", step, step / 8) for step in (2, 4))
    (tmp_path / "tfevents").write_bytes(b"".join(pairs))
    reading = Reading([Place(root=tmp_path, top="/", access="files", earlier=lambda path: None)])
    read(reading)
    assert axes_of(reading.results.curves)["loss"] == {"epoch": [0.25, 0.5], "seconds": [2, 4]}


def test_scores_that_differ_in_their_sixth_digit_do_not_tie():
    assert ranked(["epoch 1 val_loss 12345.2"], ["epoch 1 val_loss 12345.1"])[1] == ""
