"""Merges the lines of all processes, and names the largest functions and files that no test ran."""

import json
import warnings

import coverage

from tests.support.measuring.recording import PRODUCT

ROWS = 30


def write(results):
    """Print the summary, and leave every file's and function's lines in ``coverage.json``."""
    measurement = coverage.Coverage(
        data_file=results / "lines", source=[str(PRODUCT)], config_file=False
    )
    measurement.set_option("report:include_namespace_packages", True)
    # A process that was killed while it saved has left a file that cannot be read.
    warnings.filterwarnings("ignore", "Data file .*|Couldn't use data file .*")
    measurement.combine([str(results / "raw")], keep=True)
    data = measurement.get_data()
    data.add_lines(_appended_lines(results / "raw"))
    data.touch_files([str(path) for path in PRODUCT.rglob("*.py")])
    percent = measurement.json_report(outfile=str(results / "coverage.json"))
    files = json.loads((results / "coverage.json").read_text())["files"]

    _print_largest("Files with the most statements that did not run", _missed_by_file(files))
    _print_largest("Largest functions that were never called", _uncalled_functions(files))
    selected, ended = (_tests(results / "raw", name) for name in ("selected", "ended"))
    print(f"\n{len(ended)} of {len(selected)} tests ran {percent:.1f} % of hostd's statements.")
    print("Code that runs only inside containers is not measured.")
    print(f"For all lines: python -m coverage html --data-file {results / 'lines'}")


def _appended_lines(raw):
    lines = {}
    for path in raw.glob("appended.*"):
        # What follows the last newline was cut short by a kill.
        for record in path.read_text().split("\n")[:-1]:
            for name, numbers in json.loads(record).items():
                lines.setdefault(name, set()).update(numbers)
    return lines


def _tests(raw, name):
    return {test for path in raw.glob(f"{name}.*") for test in path.read_text().splitlines()}


def _missed_by_file(files):
    for path, file in files.items():
        yield len(file["missing_lines"]), f"{path} (of {file['summary']['num_statements']})"


def _uncalled_functions(files):
    for path, file in files.items():
        for name, function in file["functions"].items():
            if name and (lines := function["missing_lines"]) and not function["executed_lines"]:
                yield len(lines), f"{path}:{lines[0]}-{lines[-1]} {name}"


def _print_largest(title, rows):
    print(f"\n{title}:")
    for statements, place in sorted(rows, reverse=True)[:ROWS]:
        print(f"{statements:6}  {place}")
