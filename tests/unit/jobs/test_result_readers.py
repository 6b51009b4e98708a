"""Which points come from which lines and files, and which give none."""

import os

import pytest

from hostd.control.results.arguments import arguments_of
from hostd.control.results.metrics import AttemptCurve, by_name, metric_of, nan_warnings
from hostd.fs.tree import small_file
from hostd.jobs.results import reading as reading_module
from hostd.jobs.results.series import SERIES_MAX
from tests.support.results import event, field, printed, read, reader_of, record


@pytest.mark.parametrize(
    ("line", "name", "step"),
    [
        ("step 40 loss 0.43", "loss", 40),
        ("step=40,loss=0.43,lr=1e-4", "loss", 40),
        ("Step 1,040: loss = 4.3e-1.", "loss", 1_040),
        ("step:2K ep:7 loss:0.430", "loss", 2_000),
        ("40 | loss 0.43 | 12ms", "loss", 40),
        ("2027-01-02 10:11:12,345 INFO loss: 0.43 at step 40", "loss", 40),
        ("\x1b[31mstep: 40 \x1b[32mloss:  0.43\x1b[0m", "loss", 40),
        ("Epoch [1/5], Step [40/600], Loss: 0.43", "Loss", 40),
        ("Epoch: [3][ 40/500]\tLoss 0.43 (0.9)", "Loss", 40),
        ("01/02 10:11:12 - Epoch(val) [3][40/500] loss: 0.43", "val_loss", 3),
        ("Test: [40/500] Loss 0.43", "test_Loss", 1),
        ("epoch 3 | 40/500 batches | ms/batch 12.00 | loss 0.43", "loss", 40),
        ("epoch 3: train loss 0.9, val loss 0.43", "val_loss", 3),
        ("{'loss': 0.43, 'learning_rate': 5e-05, 'epoch': 0.5}", "loss", 0.5),
        ("{'loss': '0.43', 'epoch': '0.5'}", "loss", 0.5),
        ('{"step": 40, "train": {"loss": 0.43}}', "train/loss", 40),
        ("step 40 loss tensor(0.4300, device='cuda:0', grad_fn=<Mean>)", "loss", 40),
        ("Epoch 0:  40%|####  | 40/100 [00:04<00:06, 9.9it/s, loss=0.43]", "loss", 40),
        ("40/40 - 2s - 4ms/step - accuracy: 0.9 - loss: 0.43", "loss", 40),
        ("[40]\ttrain-logloss:0.43", "train-logloss", 40),
        ("|    value_loss   | 0.43   |", "value_loss", 1),
        ("step 40 energy 0.43", "energy", 40),
    ],
)
def test_a_printed_line_gives_its_point(line, name, step):
    assert printed(line)[name] == [(step, 0.43)]


@pytest.mark.parametrize(
    "line",
    [
        "Collecting focal-loss==0.7",
        "Successfully installed accelerate-1.2 focal-loss-0.7",
        "Found existing installation: rouge 1.0",
        "focal-loss                0.7",
        "  Downloading loss-1.0-py3-none-any.whl (12 kB)",
        "[3/10] Building CXX object loss.cpp.o",
        "loss.c:12:5: warning: conversion may cause loss 0.5",
        "   12 |   float loss = 0.5;",
        "    loss = 0.0",
        "Step 3/10 : RUN pip install torch 2.1",
        '10.0.0.1 - "GET /run?step=3&loss=0.4 HTTP/1.1" 200 12',
        "4 packets transmitted, 4 received, 0% packet loss, time 3003ms",
        '{"level": "info", "msg": "accepted", "step": 2, "took": 0.2}',
        "Namespace(lr=0.1, loss=0.5)",
        "{'epochs': 3, 'aux_loss': 0.5}",
        "loss_weight: 0.5",
        "precision: 16",
        "Saved to out/epoch=3-val_loss=0.32.ckpt",
        "Epoch 3: val_loss improved from 0.5 to 0.4, saving model",
        "step 40 loss 0,43",
        "step 40 loss 0.43 loss 0.9",
        "Train loss 1 0.43",
        "step 3 took 0.5s",
        "step 40 loss 0.4step 41",
    ],
)
def test_a_doubtful_line_gives_no_point(line):
    assert printed(line) == {}


def test_steps_that_start_over_in_each_epoch_keep_rising():
    lines = (f"epoch {e} [{i}/100] loss 0.5" for e in (1, 2) for i in (50, 100))
    assert [step for step, _ in printed(*lines)["loss"]] == [50, 100, 150, 200]


def test_lines_of_two_processes_are_no_new_epoch():
    lines = (f"step {step} loss 0.5" for step in (10, 11, 10, 12))
    assert printed(*lines)["loss"][-1] == (12, 0.5)


def test_an_unmarked_validation_stays_out_of_the_training_loss():
    assert printed("Loss: 0.5 391/391", "Loss: 0.9 1/100")["Loss"] == [(391, 0.5)]


def test_a_redrawn_bar_corrects_its_step():
    bar = "\r 1%| | 1/100 [00:01<01:39, loss={}]"
    assert printed(bar.format(0.9) + bar.format(0.8)) == {"loss": [(1, 0.8)]}


def test_a_printed_table_is_read_by_its_titles():
    assert printed("epoch  train_loss  time", "0  0.5  00:03") == {"train_loss": [(0, 0.5)]}


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("m.csv", b"epoch,step,loss,val_loss\n0,1,0.5,\n0,2,0.25,"),
        ("m.csv", b"\xef\xbb\xbfMy run\r\nstep;loss\r\n1;0,5\r\n2;0,25\r\nmean;0,4\r\n"),
        ("m.tsv", "step\tloss\n1\t0.5\n2\t0.25\n".encode("utf-16")),
        ("m.csv", b"step,metric,value\n1,loss,0.5\n2,loss,0.25\n"),
        ("m.jsonl", b'{"step": 1, "loss": 0.5}\nbroken\n{"step": 2, "loss": 0.25}\n'),
        ("metrics.json", b'{"iteration": 1, "loss": 0.5}\n{"iteration": 2, "loss": 0.25}\n'),
        ("history.json", b'{"loss": [0.5, 0.25]}'),
        ("train.log", b"step 1 loss 0.5\nstep 2 loss 0.25\n"),
    ],
)
def test_a_file_gives_its_curve(tmp_path, name, content):
    (tmp_path / name).write_bytes(content)
    assert read(reader_of(tmp_path), is_complete=True) == {"loss": [(1, 0.5), (2, 0.25)]}


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-32"])
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("history.json", '{"loss": [0.5, 0.25]}'),
        ("train.log", "step 1 loss 0.5\nstep 2 loss 0.25\n"),
    ],
)
def test_a_byte_order_mark_is_honoured(tmp_path, name, text, encoding):
    (tmp_path / name).write_bytes(text.encode(encoding))
    assert read(reader_of(tmp_path), is_complete=True) == {"loss": [(1, 0.5), (2, 0.25)]}


def test_bytes_of_two_characters_are_not_taken_for_a_line_end(tmp_path):
    (tmp_path / "train.log").write_bytes("step 1 loss 0.5\n\u0a15\u4e00".encode("utf-16"))
    reader = reader_of(tmp_path)
    assert read(reader) == {"loss": [(1, 0.5)]}
    assert reader.results.notes == []


def test_a_file_in_another_encoding_is_refused_with_its_name_and_line(tmp_path):
    path, reader = tmp_path / "m.csv", reader_of(tmp_path)
    path.write_bytes(b"step,loss,run\r\n1,0.5,a\r")
    read(reader)
    with path.open("ab") as file:
        file.write("\n2,0.25,b\r\n3,0.1,žluť\r\n".encode("cp1250"))
    read(reader)
    ((_, note),) = reader.results.notes
    assert note.endswith("m.csv, line 4: not UTF-8")


def test_a_long_line_that_is_cut_within_a_character_is_passed_over(tmp_path):
    (tmp_path / "train.log").write_text("€" * 100_000 + "\nstep 1 loss 0.5\n", "utf-8")
    assert read(reader_of(tmp_path)) == {"loss": [(1, 0.5)]}


def test_data_and_settings_give_nothing(tmp_path):
    (tmp_path / "predictions.csv").write_text("id,label,loss\n1,2,0.5\n")
    (tmp_path / "train.jsonl").write_text('{"text": "step 1 loss 0.5", "label": 1}\n')
    (tmp_path / "config.json").write_text('{"aux_loss": 0.5}')
    assert read(reader_of(tmp_path)) == {}


def test_links_and_pipes_are_not_read(tmp_path):
    (own := tmp_path / "own").mkdir()
    (tmp_path / "other.csv").write_text("step,loss\n1,0.5\n")
    (own / "link.csv").symlink_to(tmp_path / "other.csv")
    (own / "above").symlink_to(tmp_path)
    os.mkfifo(own / "pipe.csv")
    assert read(reader_of(own)) == {}


def test_a_picture_among_events_is_passed_over_and_damage_is_named(tmp_path):
    damaged = event("loss", 3, 1.0)[:-1] + b"?"
    picture = record(field(4, bytes(300_000)))
    (tmp_path / "tfevents").write_bytes(picture + event("loss", 2, 0.5) + damaged)
    reading = reader_of(tmp_path)
    assert read(reading) == {"loss": [(2, 0.5)]}
    assert reading.results.notes == [("files", "points of tfevents are left out: it is damaged")]


def test_only_new_bytes_are_read_also_by_the_next_daemon(tmp_path, monkeypatch):
    path = tmp_path / "m.csv"
    path.write_text("step,loss\n" + "".join(f"{n},0.5\n" for n in range(2_000)))
    read(first := reader_of(tmp_path))
    first.write_checkpoint(tmp_path / "checkpoint")
    (second := reader_of(tmp_path)).restore(tmp_path / "checkpoint")
    with path.open("a") as file:
        file.write("2000,0.25\n")
    sizes, pread = [], os.pread
    monkeypatch.setattr(os, "pread", lambda fd, n, at: sizes.append(n) or pread(fd, n, at))
    assert read(second)["loss"][-1] == (2_000, 0.25)
    assert second.results.curves[0].count == 2_001
    assert sum(sizes) < 2_000


def test_a_rewritten_file_replaces_its_points(tmp_path):
    (tmp_path / "m.csv").write_text("step,loss\n1,0.5\n")
    read(reading := reader_of(tmp_path))
    (tmp_path / "m.csv").write_text("step,acc,loss\n1,,0.5\n2,0.9,\n")
    assert read(reading) == {"loss": [(1, 0.5)], "acc": [(2, 0.9)]}


def test_the_rows_of_an_earlier_run_are_left_out(tmp_path):
    (tmp_path / "m.csv").write_text("step,loss\n1,0.5\n2,0.25\n")
    reading = reader_of(tmp_path, lambda path: small_file(b"step,loss\n1,0.5\n"))
    assert read(reading) == {"loss": [(2, 0.25)]}


def test_a_file_that_is_too_long_keeps_its_last_value(tmp_path, monkeypatch):
    monkeypatch.setattr(reading_module, "SEARCH_S", 60)
    (tmp_path / "m.csv").touch()
    (reading := reader_of(tmp_path)).read_files()
    (tmp_path / "m.csv").write_text("step,loss\n" + "".join(f"{n},{n}.5\n" for n in range(9_000)))
    monkeypatch.setattr(reading_module, "LAST_READ_S", 0)
    monkeypatch.setattr(reading_module, "LAST_SEARCH_S", 0)
    assert read(reading)["loss"][-1] == (8_999, 8_999.5)
    assert "faster" in reading.results.notes[0][1]


def test_a_flood_of_names_leaves_room_for_the_loss(tmp_path):
    names = [*(f"layer{n}" for n in range(2 * SERIES_MAX)), "loss"]
    (tmp_path / "tfevents").write_bytes(b"".join(event(name, 1, 0.5) for name in names))
    found = read(reader_of(tmp_path))
    assert "loss" in found
    assert len(found) <= SERIES_MAX


def curves_of(directory, files):
    for name, content in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(content)
    read(reading := reader_of(directory))
    return reading.results.curves


def test_namesakes_of_several_sources_are_told_apart(tmp_path):
    files = {
        "train/tfevents": event("loss", 1, 0.5),
        "validation/tfevents": event("loss", 1, 0.75),
        "train.log": b"step 1 loss 0.5\n",
        "results.json": b'{"loss": 0.1}',
    }
    named = by_name(curves_of(tmp_path, files))
    assert {name: [each.source for each in curves] for name, curves in named.items()} == {
        "loss": ["train/tfevents"],
        "val_loss": ["validation/tfevents"],
        "final/loss": ["results.json"],
    }


@pytest.mark.parametrize(("first_step", "best"), [(1, 0.5), (2, 0.25)])
def test_an_attempt_that_starts_over_outdates_the_best_value(tmp_path, first_step, best):
    files = {"1.tfevents": event("loss", 1, 0.25), "2.tfevents": event("loss", first_step, 0.5)}
    curves = [AttemptCurve(*each) for each in enumerate(curves_of(tmp_path, files), 1)]
    assert metric_of("loss", curves, is_resumable=False, with_points=False).best == best


def test_a_loss_that_only_begins_as_nan_is_no_warning(tmp_path):
    (curve,) = curves_of(tmp_path, {"m.csv": b"step,loss\n0,nan\n1,0.5\n"})
    assert list(nan_warnings("loss", [AttemptCurve(1, curve)], 1)) == []


def test_arguments_are_found_in_all_usual_spellings():
    found = arguments_of(["sh", "-c", "python -u t.py --lr -1 --amp --seed=2 opt.wd=3"])
    assert found == {"command": "python t.py", "lr": "-1", "amp": "yes", "seed": "2", "opt.wd": "3"}
