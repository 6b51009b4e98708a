"""People who never wait for a save get what a plain directory gives them, or their work fails."""

import os
import shutil
from functools import partial

import pytest

from tests.cluster.lab import installed
from tests.daemon_process import ROOT
from tests.support.impatient_story import STEPS, ImpatientStory
from tests.support.seeds import first_seed
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.own_python, pytest.mark.cluster, pytest.mark.root, pytest.mark.long]
FIRST = first_seed("HOSTD_STORY_FIRST")
SEEDS = range(FIRST, FIRST + int(os.environ.get("HOSTD_STORY_SEEDS", "2")))
LENGTH = 8
GUARDS = {
    "queue_stages": {
        "runtime/attachments.py": "await self.waits.before_mount(question, notify, can_requeue=can_requeue)"
    },
    "follow_on_other_host": {
        "store/work/jobs.py": "list_attempts(db, [each.container_id for each in command.attempts])"
    },
    "change_by_client": {
        "control/objects/volumes.py": "await self.commit_waits.before_change(volume_id)"
    },
    "append_at_once": {"fs/saving/merging.py": "self._collide(own, seen, newest, at)"},
    "cancel_and_resubmit": {
        "runtime/volumes/writers/host_commits.py": "return partial(self._after_stop, volume, allocation)"
    },
    "call_warm_functions": {"agent/functions/volume_gate.py": "self._link.keep_inputs_back()"},
    "map_over_files": {"agent/functions/volume_gate.py": "await volume.settle()"},
    "ask_a_server": {"runtime/attachments.py": "begin(volume.attend)"},
    "append_under_a_lock": {
        "runtime/volumes/locks/mount_locks.py": "await self.volume.catch_up_for_lock(version)"
    },
    # The refusal covers only the moment until the deletion, which the story may be too slow for.
    "purge": {
        "control/work/logs.py": (
            'raise NotFoundError(f"there is no log of {ident}: its job was purged or has expired")'
        ),
        "agent/saved_logs.py": "await self.delete_orphans()",
    },
}
"""For each step, these statements of these files are the guard that it needs."""


@pytest.fixture(autouse=True)
def _leaves_nothing():
    """The lab ends all daemons, and what they started."""


@pytest.mark.parametrize("step", GUARDS)
def test_the_story_finds_a_missing_guard(tmp_path, monkeypatch, step):
    monkeypatch.delenv("PYTHONPATH", raising=False)
    for name in ("hostd", "ui"):
        shutil.copytree(ROOT / name, tmp_path / name)
    for path, statement in GUARDS[step].items():
        source = (tmp_path / "hostd" / path).read_text()
        assert statement in source
        (tmp_path / "hostd" / path).write_text(source.replace(statement, "pass"))
    with (
        SmallLab(2, has_base_image=True, install=partial(installed, source=tmp_path)) as lab,
        ImpatientStory(lab, 0) as story,
    ):
        assert story.tell([step])


@pytest.fixture(scope="module")
def lab():
    with SmallLab(2, has_base_image=True) as lab:
        yield lab


def test_each_step_gives_the_result_of_a_plain_directory(lab):
    with ImpatientStory(lab, -1) as story:
        story.tell(STEPS)
        assert story.differences == []


@pytest.mark.parametrize("seed", SEEDS)
def test_no_difference_from_a_plain_directory_is_silent(lab, seed):
    with ImpatientStory(lab, seed) as story:
        assert story.tell(story.random_steps(LENGTH)) == []
