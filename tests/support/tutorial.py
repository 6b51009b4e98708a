"""The tutorial as a shell script, and what it promises."""

import json
import re

from tests.support.manual_examples import script_of


def script_of_tutorial(beginning=""):
    return script_of("admin/tutorial", beginning)


def check_training(said, models):
    for promised in ("going on after epoch 40", "epoch 80", "attempt 2", "the sweep is done"):
        assert promised in said
    assert len(re.findall(r"/data/results/\d/model.json:accuracy", said)) == 3
    assert re.search(r"sweep_0 +0\.1 +0\.9", said)
    best, *others = (json.loads(model)["accuracy"] for model in models)
    assert best > max(0.9, *others)
