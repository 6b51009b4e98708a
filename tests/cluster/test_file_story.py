"""Every write is readable, was replaced by somebody who had seen it, or belongs to failed work.

Every third story has a live volume, in which nothing may need a report.
"""

import os
from contextlib import contextmanager

import pytest

from tests.cluster.lab import installed
from tests.support.file_story import LiveStory, Story
from tests.support.seeds import first_seed
from tests.support.small_lab import SmallLab

pytestmark = [
    pytest.mark.own_python,
    pytest.mark.cluster,
    pytest.mark.root,
    pytest.mark.takes_turns,
]
FIRST = first_seed("HOSTD_STORY_FIRST")
EVER_FAILED = (0, 97459173, 212892617)
"""Add the seed of each story that finds a fault. Every run tells these stories again."""
SEEDS = sorted({*EVER_FAILED, *range(FIRST, FIRST + int(os.environ.get("HOSTD_STORY_SEEDS", "2")))})
LENGTH = 24


@contextmanager
def stories_on(install):
    with SmallLab(2, disks={2: 4_000}, has_base_image=True, install=install) as lab:
        recipe = {"steps": [{"op": "from", "image": "debian_slim"}]}
        *_, last = lab.hosts[0].client().lines("POST", "/api/v1/builds", {"recipe": recipe})
        yield lambda seed: (LiveStory if seed % 3 == 2 else Story)(lab, last["image_id"], seed)


@pytest.fixture(scope="module")
def new_story():
    with stories_on(installed) as make:
        yield make


def test_no_write_is_lost_when_a_host_that_was_given_up_returns(new_story):
    with new_story(-3) as story:
        assert story.lab.leader() is story.host
        story.change_in_workspace()
        story.change_in_job()
        story.tell(1, {"give_up_host": 1})
        assert story.lost_in_silence() == set()


@pytest.mark.parametrize("seed", SEEDS)
def test_no_write_is_lost_in_silence(new_story, seed):
    with new_story(seed) as story:
        story.tell(LENGTH)
        if seed % 2:  # The other stories stop their workspaces in the middle of things.
            story.wait_until_workspaces_see_the_volume()
        assert story.lost_in_silence() == set()
