"""The words that people read for phases and for changes."""

import re
from pathlib import Path

from hostd.api.route import V1
from hostd.api.server import ROUTES
from hostd.model import PHASES
from hostd.shared.phase_names import PHASE_NAMES


def test_phases_have_the_same_names_in_hostctl_and_the_web_ui():
    script = (Path(__file__).parents[2] / "ui/lib/waterfall.js").read_text()
    assert dict(re.findall(r'(\w+): \["\w+", "([^"]+)"\]', script)) == PHASE_NAMES
    assert tuple(PHASE_NAMES) == PHASES


UNNOTED = ("/blobs", "/call/", "/dicts/", "/queues/", "/results", "/objects/heartbeat")
UNNOTED += ("/volumes/{id}/fits", "/volume-sync", "/parse/")
"""Paths below /api/v1 that carry data, keep something alive, or are sent again and again."""


def test_every_change_has_its_words_for_the_list_of_events():
    for route in ROUTES:
        if route.method != "GET":
            is_noted = not route.without_token and not route.path.removeprefix(V1).startswith(
                UNNOTED
            )
            assert bool(route.event) == (is_noted or route.path.endswith("/clear")), route.path
