"""One person's content is found without reading the jobs of the others."""

import asyncio
import json
from contextlib import nullcontext

from hostd.store.files.owned_content import OwnedContent
from tests.support.counted_reads import Counting, state

INSERT = """INSERT INTO jobs VALUES (NULL, :id, 'train', :owner, 'main', 1, '{}', '{}', :layers, '',
'failed', 0, 0, 1, 0, 0, 0, 2, '', NULL, NULL, '{}')"""


def content(owner, jobs_of_bob):
    """Return what is found in a state with three jobs of ada, and the steps that it took."""
    reader = Counting(state())
    reader.snapshot = lambda: nullcontext(reader)
    for number, each in enumerate(["ada"] * 3 + ["bob"] * jobs_of_bob):
        layers = json.dumps([f"im-code{number}", "im-base"])
        reader.db.execute(INSERT, {"id": f"fc-{number}", "owner": each, "layers": layers})
    return asyncio.run(OwnedContent(reader).all(owner)), reader.steps


def test_a_person_has_their_part_of_the_whole():
    hers = {key: names for key, names in content(None, 5)[0].items() if key[2] == "ada"}
    assert [len(names) for names in hers.values()] == [3]
    assert content("ada", 5)[0] == hers


def test_the_jobs_of_others_cost_nothing():
    assert content("ada", 500) == content("ada", 5)
