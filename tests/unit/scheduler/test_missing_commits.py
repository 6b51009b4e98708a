"""Which requests wait for the commits that their volumes lack."""

from dataclasses import replace

import pytest

from hostd.scheduler.missing_commits import MissingCommit, MissingCommits
from hostd.scheduler.request import AllocationRequest, Tier

READER = AllocationRequest(
    id="jb-1_3", kind="job", owner="ada", name="next", submitted_at_us=1, volume_ids=("vo-1",)
)
WRITER = replace(READER, written_ids=("vo-1",))
FAILED = MissingCommit("ct-1", "why")
SILENT = FAILED._replace(is_silent=True)
STOPPING = FAILED._replace(is_stopping=True)


@pytest.mark.parametrize(
    ("commit", "request_", "waits"),
    [
        (FAILED, READER, True),
        (FAILED, replace(READER, volume_ids=("vo-2",)), False),
        (SILENT, READER, True),
        (SILENT, replace(WRITER, id="jb-stranded_2"), False),
        (FAILED, replace(WRITER, id="jb-stranded"), True),
        (STOPPING, READER, False),
        (STOPPING, WRITER, True),
        (STOPPING, replace(WRITER, tier=Tier.HEIR), False),
        (STOPPING._replace(container_id="ct-exited"), WRITER, False),
    ],
)
def test_who_waits(commit, request_, waits):
    missing = MissingCommits({"vo-1": [commit]}, frozenset({"jb-stranded"}))
    assert missing.why_waiting(request_, running={"ct-1"}) == ("why" if waits else "")
