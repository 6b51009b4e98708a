"""`make bench` runs what the benchmarks' page names, and goes on where it stopped."""

import re
import subprocess

import pytest

from benchmarks import __main__ as bench


def add(root, name, body):
    program = f'import sys, time\nif __name__ == "__main__":\n    {body}\n'
    (root / f"benchmarks/{name}.py").write_text(program)


def results(root):
    return {path.stem: path.read_text() for path in bench.results_folder(root).glob("*.json")}


@pytest.fixture
def root(tmp_path, monkeypatch):
    monkeypatch.setattr(bench, "OPTIONS", {"copy": ["--mib 1", "--mib 2"]})
    (tmp_path / "benchmarks").mkdir()
    (tmp_path / "benchmarks/__init__.py").touch()
    (tmp_path / ".gitignore").write_text(".test-data\n__pycache__\n")
    add(tmp_path, "copy", "print(sys.argv[2], end='')")
    commit = "git init -q && git -c user.name=a -c user.email=a@lab commit -q --allow-empty -m a"
    subprocess.run(["sh", "-c", commit], cwd=tmp_path, check=True)
    return tmp_path


def test_a_failure_stops_no_other_benchmark_and_is_the_only_one_repeated(root, capsys):
    add(root, "broken", "print('half'); sys.exit(3)")
    assert bench.main([], root) == 1
    assert results(root) == {"copy_--mib_1": "1", "copy_--mib_2": "2"}
    capsys.readouterr()
    assert bench.main([], root) == 1
    assert capsys.readouterr().out.splitlines()[:-1] == ["== broken", "FAILED: broken"]


def test_a_result_counts_only_for_its_code_and_kernel(root, monkeypatch):
    assert bench.main(["copy"], root) == 0
    assert bench.main(["--pending"], root) == 0
    with monkeypatch.context() as other:
        other.setenv("HOSTD_TEST_KERNEL", "5.16")
        assert bench.main(["--pending"], root) == 1
    add(root, "copy", "print('changed')")
    assert bench.main(["--pending"], root) == 1


def test_a_benchmark_that_hangs_is_ended(root, monkeypatch, capsys):
    monkeypatch.setattr(bench, "TIMEOUT_S", 0.5)
    monkeypatch.setattr(bench, "CLEAN_UP_S", 10)
    add(root, "hung", "time.sleep(600)")
    assert bench.main(["hung"], root) == 1
    assert "hung did not end" in capsys.readouterr().err
    assert results(root) == {}


def test_an_unknown_name_is_refused(root, capsys):
    with pytest.raises(SystemExit):
        bench.main(["cpoy"], root)
    assert "cpoy is not among the benchmarks" in capsys.readouterr().err


def test_the_benchmarks_of_an_old_lab_are_found_without_the_program_that_makes_it():
    names = [run.split()[0] for run in bench.all_runs(bench.ROOT) if run.startswith("old_lab")]
    assert names == ["old_lab", "old_lab.copies", "old_lab.writes"]


def test_the_page_names_the_options_that_make_bench_uses():
    runs = bench.all_runs(bench.ROOT)
    names = "|".join(run.split()[0] for run in runs)
    pages = ("docs/benchmarks.md", "docs/internals/measurements.md")
    page = "".join((bench.ROOT / each).read_text() for each in pages)
    named = re.findall(rf"`((?:{names}) [-a-z][^`]*)`", page)
    assert set(named) == {run for run in runs if " " in run}
