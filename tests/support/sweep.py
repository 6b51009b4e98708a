"""A small, real training as a sweep, for the tests and the pictures of the web UI."""

TRAIN = """
import math, random, sys

rate, width = float(sys.argv[2]), int(sys.argv[4])
random.seed(1)
points = [(random.uniform(-1, 1), random.uniform(-1, 1)) for _ in range(200)]
units, bias = [[random.gauss(0, 1) for _ in range(4)] for _ in range(width)], 0
for epoch in range(1, 41):
    loss = right = 0
    random.shuffle(points)
    for x, y in points:
        hidden = [math.tanh(a * x + b * y + c) for a, b, c, _ in units]
        score = bias + sum(h * unit[3] for h, unit in zip(hidden, units))
        error = 1 / (1 + math.exp(-score)) - (x * x + y * y < 0.6)
        loss -= math.log(1 - abs(error))
        right += abs(error) < 0.5
        bias -= rate * error
        for h, unit in zip(hidden, units):
            back = error * unit[3] * (1 - h * h)
            unit[:] = [w - rate * g for w, g in zip(unit, (back * x, back * y, back, error * h))]
"""
REPORT_TRAINING = """
    print(f"epoch {epoch} loss {loss / 200:.4f} accuracy {right / 200:.3f}")
"""
REPORT_VALIDATION = """
    unseen, right = random.Random(2), 0
    for x, y in [(unseen.uniform(-1, 1), unseen.uniform(-1, 1)) for _ in range(1000)]:
        score = bias + sum(d * math.tanh(a * x + b * y + c) for a, b, c, d in units)
        right += (score > 0) == (x * x + y * y < 0.6)
    print(f"epoch {epoch} loss {loss / 200:.4f} val_acc {right / 1000:.3f}")
"""


def run_sweep(host, directory, *, report=REPORT_TRAINING, env=None):
    """Run the job ``rates`` to its end. With the default report, hostd warns of overfitting."""
    directory.mkdir()
    (directory / "train.py").write_text(TRAIN + report)
    line = "submit --wait --cpu 0.5 --name rates --each lr=0.1,0.01 --each width=4,16"
    line += " train.py --lr {lr} --width {width}"
    done = host.hostctl(*line.split(), cwd=directory, env=env or {}, timeout_s=600)
    assert done.returncode == 0, done.stderr
