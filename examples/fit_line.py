"""A training script for a sweep of jobs. hostd reads the curve from what it prints.

    cd examples
    hostctl submit --name fit --each lr=0.01,0.1,0.5 fit_line.py --lr {lr}
    hostctl job compare fit --metric loss

It fits a straight line by gradient descent, and needs no library.
"""

import argparse

parser = argparse.ArgumentParser()
parser.add_argument("--lr", type=float, default=0.1, help="the learning rate")
rate = parser.parse_args().lr

points = [(x / 50, 3 * x / 50 + 1) for x in range(-50, 51)]
slope = offset = 0.0
for epoch in range(1, 11):
    errors = [(x, slope * x + offset - y) for x, y in points]
    slope -= rate * 2 * sum(x * error for x, error in errors) / len(points)
    offset -= rate * 2 * sum(error for _, error in errors) / len(points)
    loss = sum(error**2 for _, error in errors) / len(points)
    print(f"epoch {epoch} loss {loss:.4f}")
