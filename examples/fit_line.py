"""A training script for a sweep of jobs. hostd reads the curves from what it prints.

    cd examples
    hostctl submit --name fit --each lr=0.01,0.1,0.5 fit_line.py --lr {lr}
    hostctl job compare fit

It fits a straight line to noisy points by gradient descent, and needs no library. It validates on
points that it has not trained on, and hostd ranks the runs by that score.
"""

import argparse
import random

parser = argparse.ArgumentParser()
parser.add_argument("--lr", type=float, default=0.1, help="the learning rate")
rate = parser.parse_args().lr

noise = random.Random(1)
points = [(x / 100, 3 * x / 100 + 1 + noise.gauss(0, 0.1)) for x in range(-100, 101)]
training, validation = points[::2], points[1::2]
slope = offset = 0.0


def loss_on(data: list[tuple[float, float]]) -> float:
    """Return the mean squared error of the line."""
    return sum((slope * x + offset - y) ** 2 for x, y in data) / len(data)


for epoch in range(1, 11):
    errors = [(x, slope * x + offset - y) for x, y in training]
    slope -= rate * 2 * sum(x * error for x, error in errors) / len(training)
    offset -= rate * 2 * sum(error for _, error in errors) / len(training)
    print(f"epoch {epoch} loss {loss_on(training):.4f} val_loss {loss_on(validation):.4f}")
