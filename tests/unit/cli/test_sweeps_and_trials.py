"""How ``--each`` is read, and what ``submit`` says about a job that differs from its trial."""

from pathlib import Path

import pytest

from hostd.cli.jobs.submit_doubts import doubts
from hostd.errors import InvalidError
from hostd.jobs.sweeps import array_of, check_sweep
from hostd.model.jobs import JobProgram, Sweep
from hostd.sdk.submission.job_arguments import options_of
from hostd.sdk.submission.job_draft import JobDraft
from hostd.sdk.submission.job_script import find_script
from hostd.sdk.submission.job_sweep import row_of_totals, sweep_of


@pytest.fixture(autouse=True)
def _directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("train.py").touch()


def warnings(*arguments, **given):
    words = ["train.py", *arguments]
    script = find_script(words)
    job = JobDraft(words, script, *options_of(given, script, pytest.fail), pytest.fail)
    return "\n".join(doubts(job, script, is_separated=False))


def test_a_file_is_combined_with_a_list():
    Path("runs.csv").write_bytes(b'\xef\xbb\xbflr;note\r\n1e-3;"a;b"\r\n\r\n007;\r\n')
    assert sweep_of(["runs.csv", "sizes=[1,2],[3]"]) == {
        "names": ["lr", "note", "sizes"],
        "rows": [[*row, e] for row in (["1e-3", "a;b"], ["007", ""]) for e in ("[1,2]", "[3]")],
    }


def test_a_file_in_a_code_page_is_refused_with_its_line():
    Path("prompts.csv").write_bytes("prompt\r\nkočka na střeše\r\n".encode("cp1250"))
    with pytest.raises(InvalidError, match="prompts.csv, line 2: not UTF-8") as refusal:
        sweep_of(["prompts.csv"])
    assert refusal.value.hint == "save it as UTF-8"


@pytest.mark.parametrize(
    ("texts", "content", "error"),
    [
        (["lr=1,"], "", "lacks a value"),
        (["lr=1", "lr=2"], "", "twice"),
        (["run.csv"], "", "is no file"),
        ([f"{name}=1,2,3,4,5,6,7" for name in "abcde"], "", "16,807 tasks"),
        (["runs.csv"], "lr\n", "no row"),
        (["runs.csv"], "0.1,1\n0.2,2\n", "not a name"),
        (["runs.csv"], "lr,seed\n0,1,1\n", "runs.csv:2 does not fit"),
    ],
)
def test_a_mistaken_sweep_is_refused(texts, content, error):
    Path("runs.csv").write_text(content)
    with pytest.raises(InvalidError, match=error):
        sweep_of(texts)


def test_array_throttles_a_sweep_and_cannot_exceed_it():
    sweep = Sweep(names=["x"], rows=[["a"], ["b"]])
    assert array_of(sweep, "%1") == "0-1%1"
    with pytest.raises(InvalidError, match="0-1"):
        array_of(sweep, "0-2")


def test_a_value_that_a_shell_would_read_again_is_refused():
    sweep = Sweep(names=["x"], rows=[["1"], ["a; b"]])
    with pytest.raises(InvalidError, match="for code"):
        check_sweep(JobProgram(command=("sh", "-c", "eval echo {x}"), each=sweep))


def test_a_misspelled_name_is_pointed_out():
    assert "{lrr} stays as it is" in warnings("{lrr}", each=["lr=1,2"])
    assert warnings("--lr={lr}", each=["lr=1,2"]) == ""


def test_a_variable_that_no_shell_expands_is_pointed_out():
    assert "no shell replaces $HOSTD_ARRAY_INDEX" in warnings("$HOSTD_ARRAY_INDEX", array="0-1")


def test_ignored_results_are_named_and_ignored_data_is_not():
    Path(".gitignore").write_text("out/\ndata/\n")
    for name in ("out", "data"):
        Path(name).mkdir()
        Path(name, "file").touch()
    assert "starts with out/, which" in warnings(array="0-1")
    assert warnings(array="0-1", gitignore=True) == ""


def test_a_package_that_the_workspace_would_hide_is_named():
    Path("src/fold").mkdir(parents=True)
    Path("src/fold/__init__.py").touch()
    assert "package fold" in warnings(workspace="dev")
    assert warnings(workspace="dev", env=["PYTHONPATH=src"]) == ""


@pytest.mark.parametrize("units", ["1/step,s", "[-],(min)", ",seconds"])
def test_a_row_of_units_is_pointed_out(units):
    Path("runs.csv").write_text(f"lr,wait\n{units}\n1e-3,5\n0.1,6\n")
    assert "runs.csv:2 becomes a task" in warnings("{lr}", "{wait}", each=["runs.csv"])


def test_a_word_among_a_rows_numbers_is_a_value():
    Path("runs.csv").write_text("lr,wait\nauto,4\n1e-3,5\n")
    assert warnings("{lr}", "{wait}", each=["runs.csv"]) == ""


@pytest.mark.parametrize(
    ("last", "tasks", "warning"),
    [
        ("Total,,30", 2, "runs.csv:4 is left out"),
        ("TOTAL:,0.3", 2, "runs.csv:4 is left out"),
        (",,30", 3, "runs.csv:4 becomes a task"),
        ("Average,0.15,15", 3, "runs.csv:4 becomes a task"),
        ("total,0.1,10", 3, "runs.csv:4 becomes a task"),
        ("sum,0.1,10", 3, ""),
        ("c,0.3,30", 3, ""),
    ],
)
def test_a_row_of_totals_is_left_out_or_pointed_out(last, tasks, warning):
    Path("runs.csv").write_text(f"name,lr,epochs\na,0.1,10\nb,0.2,20\n{last}\n")
    assert len(sweep_of(["runs.csv"])["rows"]) == tasks
    assert row_of_totals("runs.csv").partition(",")[0] == warning
