# HOSTD --name collatz --cpu 1 --memory 256M --time 10m
"""A plain script as a batch job: no decorator, no import of hostd.

    cd examples
    hostctl submit batch_job.py 30        # prints the id of the job and returns
    hostctl attach ID                     # follows it; --wait does both
    hostctl job list --all                # the queue, and what has ended

The line above has its options, as with sbatch; those of the command line win. The job gets the
files of the current directory and goes on when you close the laptop.
"""

import sys


def longest_chain(below: int) -> tuple[int, int]:
    """The Collatz chain with the most steps, and where it starts."""
    best = (0, 1)
    for start in range(1, below):
        number, steps = start, 0
        while number != 1:
            number = 3 * number + 1 if number % 2 else number // 2
            steps += 1
        best = max(best, (steps, start))
    return best


thousands = int(sys.argv[1]) if len(sys.argv) > 1 else 10
steps, start = longest_chain(thousands * 1_000)
print(f"below {thousands},000 the chain from {start} is the longest: {steps} steps")
