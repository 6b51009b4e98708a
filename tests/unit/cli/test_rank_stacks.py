"""The stacks of a gang are headed by rank, and point out the one that differs."""

from hostd.cli.stacks import Stacks, difference_lines, stack_lines

WAITS = ["barrier (c10d.py:9)", "main (train.py:20)", "<module> (train.py:30)"]
LOADS = ["read (io.py:5)", "main (train.py:12)", "<module> (train.py:30)"]


def rank(number, *workers):
    def process(pid, command, frames):
        threads = [{"name": "MainThread", "frames": frames}]
        return {"pid": pid, "command": command, "threads": threads, "problem": ""}

    processes = [process(2, "python /bin/torchrun train.py", [f"poll (api.py:{number})"])]
    processes += [process(3 + n, "python -u train.py", each) for n, each in enumerate(workers)]
    processes += [process(9, "python -m uploader", [f"send (up.py:{number})"])]
    return Stacks(
        {"container_id": f"ct-{number}", "processes": processes, "notes": []}, "cu", number
    )


def test_a_rank_is_named_in_its_heading():
    assert next(stack_lines(rank(1, WAITS))).startswith("Python stacks in rank 1 (ct-1)")


def test_one_worker_of_one_rank_differs():
    ranks = [rank(0, WAITS, WAITS), rank(1, WAITS, LOADS), rank(2, WAITS, WAITS)]
    assert list(difference_lines(ranks)) == [
        "Rank 1 differs from the others:",
        "  rank 1 is in read (io.py:5), called from main (train.py:12)",
        "  ranks 0, 2 are in barrier (c10d.py:9)",
    ]


def test_of_two_ranks_neither_is_blamed():
    assert next(difference_lines([rank(0, WAITS), rank(1, LOADS)])) == "The ranks differ:"


def test_launchers_and_helpers_are_no_difference():
    lines = difference_lines([rank(0, WAITS), rank(1, WAITS)])
    assert list(lines) == ["Ranks 0, 1 are at the same place."]
