"""docs/guides/tutorial.md, as it is written, on a machine that has nothing: from install.sh to a model."""

import json
import re

import pytest

from tests.bundle import URL, served
from tests.daemon_process import ROOT
from tests.machine import Machine, bare_debian_11

pytestmark = [pytest.mark.root, pytest.mark.long]


def script_of_tutorial():
    """Its shell blocks in their order; a Python block is saved under the name that it is given."""
    text = (ROOT / "docs/guides/tutorial.md").read_text()
    parts = []
    for before, language, code in re.findall(r"(.*?)```(\w+)\n(.*?)```", text, re.DOTALL):
        if language == "python":
            name = re.search(r"Save this as `(.+?)`", before)[1]
            code = f"cat > {name} <<'END'\n{code}END\n"
        parts.append(code)
    return "".join(parts)


def test_the_tutorial_leads_to_a_trained_model(bundle):
    script = script_of_tutorial().replace("https://files.lab.example/hostd", URL)
    with Machine(bare_debian_11()) as machine, served(bundle.parent, machine):
        said = machine.run(f'sudo() {{ "$@"; }}; cd /root\n{script}').stdout
        models = [machine.run(f"cat /root/circle/results/{n}/model.json").stdout for n in range(3)]
    for promised in ("going on after epoch 40", "epoch 80", "attempt 2", "the sweep is done"):
        assert promised in said
    best, *others = (json.loads(model)["accuracy"] for model in models)
    assert best > max(0.9, *others)
