"""The words that people read for phases and for changes."""

import re
from pathlib import Path

from hostd.api.event_texts import TEXTS
from hostd.api.routes.events import summaries
from hostd.api.server import ROUTES
from hostd.model import PHASES
from hostd.phase_names import PHASE_NAMES


def test_phases_have_the_same_names_in_hostctl_and_the_web_ui():
    script = (Path(__file__).parents[2] / "ui/lib/waterfall.js").read_text()
    assert dict(re.findall(r'(\w+): \["\w+", "([^"]+)"\]', script)) == PHASE_NAMES
    assert tuple(PHASE_NAMES) == PHASES


def test_every_change_that_is_noted_has_its_words():
    noted = summaries(ROUTES).values()
    assert {f"{each.method} {each.path.removeprefix('/api/v1')}" for each in noted} == set(TEXTS)
