"""Which figure of a trainer's output becomes a run's score, and when hostd warns of it."""

from itertools import accumulate

import msgspec
import pytest

from hostd.control.results.choosing import Wanted
from hostd.control.results.metrics import AttemptCurve, by_name, continued
from hostd.control.results.scores import score_runs
from hostd.control.results.settings_text import settings_in
from hostd.jobs.results.printed import PrintedLines
from hostd.jobs.results.series import SeriesSet
from hostd.jobs.results.stored import StoredCurve, curve_of
from tests.support.results import event, printed, read, reader_of

LUCK = (0.24, -0.1, 0.03, -0.08, -0.21, 0.12)
"""The batches of a pass deviate so much from its mean."""


def curves_of(*lines):
    reader, found = PrintedLines(), SeriesSet()
    for line in lines:
        reader.read(found, line)
        # The state goes through a checkpoint, as it may between any two lines.
        data = msgspec.msgpack.encode((reader, found))
        reader, found = msgspec.msgpack.decode(data, type=tuple[PrintedLines, SeriesSet])
    return [curve_of(name, each, "the log", "log", "log") for name, each in found.by_name.items()]


def scored(curves, text=""):
    scores = score_runs([by_name(curves)], Wanted.parse(text))
    return scores.of_runs[0], " ".join(scores.ranking.warnings)


def training(heading="", batch="", result=""):
    """Yield three epochs, whose validation reaches 0.7 in the second."""
    for epoch, level in enumerate((0.5, 0.7, 0.6)):
        yield from (f"Epoch: [{epoch}][{step}/100] acc 0.99" for step in (50, 100))
        yield heading
        values = [level + each for each in LUCK]
        for n, (value, total) in enumerate(zip(values, accumulate(values), strict=True), 1):
            yield batch.format(e=epoch, n=n, value=f"{value:.4f}", mean=f"{total / n:.4f}")
        yield result.format(e=epoch, level=level)


@pytest.mark.parametrize(
    "form",
    [
        {"batch": "Test: [{n}/6] Acc@1 {value} ({mean})"},
        {"batch": "Test: [{n}/6] Acc@1 {value}", "result": " * Acc@1 {level}"},
        {"batch": "Val [{e}][{n}/6] top1 {value}"},
        {"batch": "epoch {e} val batch {n} accuracy {value}"},
        {"batch": "epoch {e} val step {n} accuracy {value}"},
        {"batch": "eval step {n}/6 acc {value}"},
        {"batch": "Validating: 50%|# | {n}/6 [00:01<00:01, acc={mean}]"},
        {"batch": "Validating: 50%|# | {n}/6 [00:01<00:01, acc={value}]"},
        {"batch": "val [{n}/6] acc {value}", "result": "epoch {e} val_acc {level}"},
        {"heading": "Running validation", "batch": "[{n}/6] acc {value}"},
        {"batch": "[{n}/6] acc {value}"},
        {"heading": "== Evaluation ==", "result": "accuracy: {level}"},
        {"result": "epoch {e} acc {level} (validation)"},
        {"result": "epoch={e} acc={level} split=dev"},
        {"result": "Accuracy of the model on the 500 test pictures: {level}"},
        {"batch": "Test: [{n}] acc {value} ({mean})"},
        {"heading": "Test Error:", "result": "  accuracy = {level}"},
        {"result": "val top-5 acc 0.9, top-1 acc {level}"},
        {"result": "epoch {e} accuracy (train/val): 0.9/{level}"},
        {"result": "epoch {e} accuracy: train 0.9, val {level}"},
        {"result": "Validation accuracy after epoch {e}: {level}"},
        {"result": "The validation accuracy is {level}"},
        {"result": "epoch {e} test_acc 0.9 val_acc5 0.95 val_acc {level}"},
    ],
    ids=str,
)
@pytest.mark.parametrize("text", ["", "accuracy"])
def test_the_score_is_the_best_whole_evaluation(form, text):
    curves = curves_of(*training(**form))
    score, _ = scored(curves, text)
    assert score.value == pytest.approx(0.7)
    assert {each.name: each.count for each in curves}[score.metric] == 3
    assert {each.name: each.count for each in curves}["acc"] == 6


def test_batches_without_a_count_are_warned_of():
    assert "single batches" in scored(curves_of(*training(batch="val_acc {value}")))[1]


def test_a_pass_that_was_cut_off_does_not_count():
    lines = [*training(batch="Test: [{n}/6] acc {value} ({mean})"), "Test: [1/6] acc 0.99 (0.99)"]
    assert scored(curves_of(*lines))[0].value == 0.7


@pytest.mark.parametrize("total", ["", "/900"])
def test_evaluations_at_the_steps_of_the_training_stay_apart(total):
    lines = [f"eval step {step}{total} loss 0.{step}" for step in (100, 200)]
    assert printed(f"step 50{total} loss 0.9", *lines)["eval_loss"] == [(100, 0.1), (200, 0.2)]


def test_a_plain_name_follows_the_split_of_its_line():
    found = printed("epoch 1 train_loss 0.2 acc 0.9", "epoch 1 val_loss 0.4 acc 0.7")
    assert (found["acc"], found["val_acc"]) == ([(1, 0.9)], [(1, 0.7)])


def test_a_summary_of_the_training_is_not_taken_for_the_evaluation_before_it():
    found = printed("step 5 loss 0.3", "Validating", "epoch 1 acc 0.99")
    assert set(found) == {"loss", "acc"}


@pytest.mark.parametrize(
    "line", ["aux_loss: 0.4", "config: dice=0.125", "target val accuracy 0.95", "loss_eps 0.125"]
)
def test_a_setting_is_no_metric(line):
    assert set(printed(line, "step 1 loss 0.5")) == {"loss"}


def test_a_lucky_batch_does_not_win_among_training_figures():
    lucky = curves_of(*(f"step {n} loss {0.01 if n == 999 else 0.6}" for n in range(1_000)))
    steady = curves_of(*(f"step {n} loss 0.5" for n in range(50)))
    scores = score_runs([by_name(lucky), by_name(steady)], Wanted("loss"))
    assert scores.ranks() == {1: 1, 0: 2}
    assert scores.of_runs[0].value == pytest.approx(0.594, abs=0.001)
    assert "training figure" in scores.ranking.warnings[0]
    assert lucky[0].lowest == (999, 0.01)


@pytest.mark.parametrize(
    ("text", "metric", "warning"),
    [
        ("accuracy", "val_accuracy", ""),
        ("test_acc", "test_accuracy", ""),
        ("train_accuracy", "accuracy", "training figure"),
        ("energy", "val_energy", "val_energy:max"),
        ("energy:max", "val_energy", ""),
    ],
)
def test_every_series_can_rank(text, metric, warning):
    line = "epoch 1 accuracy 0.9 val_accuracy 0.8 test_accuracy 0.7 energy 1.5 val_energy 2.5"
    score, warnings = scored(curves_of(line), text)
    assert score.metric == metric
    assert warning in warnings if warning else not warnings


def test_a_quantity_that_few_runs_have_ranks_only_on_request():
    lines = ("epoch 1 loss 0.5", "epoch 1 loss 0.4", "epoch 1 loss 0.3 bleu 20.5")
    runs = [by_name(curves_of(line)) for line in lines]
    assert score_runs(runs, Wanted()).ranking.metric == "loss"


def test_a_run_without_the_validation_figure_has_no_rank():
    runs = [curves_of("epoch 1 acc 0.99"), curves_of("epoch 1 acc 0.8 val_acc 0.7")]
    assert score_runs(list(map(by_name, runs)), Wanted("acc")).ranks() == {1: 1}


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("results.json", b'{"val_acc": 0.75}'),
        ("m.csv", b"epoch,val/accuracy\n1,0.75\n"),
        ("m.csv", b"epoch,batch,split,acc\n1,9,train,1\n1,1,val,1\n1,2,val,0.5\n"),
        ("tfevents", b"".join(event("val/acc", 1, value) for value in (1, 0.5, 0.75))),
    ],
)
def test_a_file_goes_before_the_log(tmp_path, name, content):
    (tmp_path / name).write_bytes(content)
    read(reading := reader_of(tmp_path))
    score, _ = scored(curves_of("epoch 1 val_acc 0.8") + reading.results.curves)
    assert (score.value, score.source) == (0.75, name)


def test_curves_of_an_earlier_release_rank():
    (curve,) = curves_of(*(f"step {n} loss {n}.5" for n in range(4)))
    fields = StoredCurve.__struct_fields__
    old = {name: getattr(curve, name) for name in fields[: fields.index("packed") + 1]}
    assert scored([msgspec.convert(old, StoredCurve)])[0].value == 3


def test_the_runs_of_hydra_get_curves_of_their_own():
    lines = ["[10:00][HYDRA] \t#0 : a=1", "epoch 1 val_loss 0.2"]
    lines += ["[10:01][HYDRA] \t#1 : a=2", "epoch 1 val_loss 0.4"]
    assert printed(*lines) == {"#0/val_loss": [(1, 0.2)], "#1/val_loss": [(1, 0.4)]}
    score, warnings = scored(curves_of(*lines))
    assert score.metric == "#0/val_loss"
    assert "--each" in warnings
    assert scored(curves_of(*lines), "#1/val_loss")[0].value == 0.4


@pytest.mark.parametrize(
    ("first", "second", "steps"),
    [
        ([(0, 50), (1, 20)], [(2, 20)], [220]),
        ([(1, 50), (2, 20), (3, 10)], [(2, 60)], [160]),
        ([(1, 50), (1, 100)], [(2, 50)], [150]),
        ([(1, 50), (2, 20)], [(1, 50)], [50]),
        ([(1, 10), (2, 20)], [(3, 30)], [30]),
    ],
)
def test_a_resumed_attempt_goes_on_at_its_epoch(first, second, steps):
    curves = [
        AttemptCurve(number, *curves_of(*(f"epoch {e} [{n}/100] loss 0.5" for e, n in places)))
        for number, places in enumerate((first, second), 1)
    ]
    assert [step for step, _ in continued(curves, is_resumable=True)[1].curve.points()] == steps


@pytest.mark.parametrize(
    "text",
    [
        "opt:\n  lr: 0.1  # rate\n  name: 'a #1'\n",
        '[opt]\r\nlr = 0.1\r\nname = "a #1"\r\n',
        '{"opt": {"lr": 0.1, "name": "a #1"}}',
        "opt.lr: float = 0.1\nopt.name = 'a #1'",
    ],
)
def test_settings_are_named_alike_in_all_formats(text):
    assert settings_in(text) == {"opt.lr": "0.1", "opt.name": "a #1"}
