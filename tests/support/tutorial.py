"""A guide as a shell script, and what the tutorial promises."""

import json
import re

from tests.daemon_process import ROOT


def script_of_tutorial(beginning=""):
    return script_of_guide("admin/tutorial", beginning)


def script_of_guide(page, beginning=""):
    """Its shell blocks in their order; a Python block is saved under the name that it is given."""
    text = (ROOT / f"docs/{page}.md").read_text()
    text = text[text.index(beginning) :]
    parts = []
    for before, language, code in re.findall(r"(.*?)```(\w+)\n(.*?)```", text, re.DOTALL):
        if language == "python":
            name = re.search(r"Save this as `(.+?)`", before)[1]
            code = f"cat > {name} <<'END'\n{code}END\n"
        parts.append(code)
    return "".join(parts)


def check_training(said, models):
    for promised in ("going on after epoch 40", "epoch 80", "attempt 2", "the sweep is done"):
        assert promised in said
    assert len(re.findall(r"/data/results/\d/model.json:accuracy", said)) == 3
    assert re.search(r"sweep_0 +0\.1 +0\.9", said)
    best, *others = (json.loads(model)["accuracy"] for model in models)
    assert best > max(0.9, *others)
