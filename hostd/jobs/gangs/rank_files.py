"""Reports the files that a rank has left behind, and fails a gang that has half a checkpoint."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import Final

from msgspec.structs import replace

from hostd.errors import Error
from hostd.ids import now_us
from hostd.log import get_logger
from hostd.model.conflicts import path_text
from hostd.model.jobs import JobOutcome
from hostd.store import Store
from hostd.store.work.job_records import JobAttemptRow
from hostd.store.work.jobs import AttemptEnd
from hostd.store.work.rank_findings import Finding, ReportRankFinding

log = get_logger(__name__)

REPORT_S: Final = 5.0
ADVICE: Final = (
    "write checkpoints into a live volume, or into the working directory, which the ranks share if"
    " their hosts have NFS"
)
_HALF: Final = (
    "half a checkpoint is left: the ranks do not share a directory that one of them has {} and in"
    " which another has shards; the log names it, and all files are kept; " + ADVICE
)
_LINES: Final[Mapping[Finding, str]] = {
    "left_behind": "warning: rank {} has renamed or deleted the directory {}, in which rank {} has"
    " files that stay behind",
    "renamed_shards": "this job will count as failed: rank {} has renamed the directory {}, in"
    " which rank {} has shards that stay behind",
    "deleted_shards": "this job cannot succeed: rank {} has deleted the directory {}, in which rank"
    " {} has its only shards",
    "renamed_temporary": "this job cannot succeed: rank {} has renamed the directory {}, in which"
    " rank {} has shards that stay behind",
}


class RankFiles:
    """The findings of ``left_behind.py`` about one rank. Used on the event loop."""

    def __init__(
        self, store: Store, row: JobAttemptRow, directory: str, say: Callable[[str], None]
    ) -> None:
        self._store = store
        self._row = row
        self._prefix = os.fsencode(directory).rstrip(b"/") + b"/"
        self.own: set[Finding] = set()
        self.of_peers: set[Finding] = set()
        """What other ranks have answered, which counts even if the state has not heard it."""
        self._say: Callable[[str], None] | None = say
        self._unsaid: list[str] = []
        self._void: tuple[Finding, ...] = ()

    def note_outcome(self, outcome: JobOutcome) -> None:
        """Take how the rank has ended, before its files are judged for the last time.

        A rank that has not finished its work keeps to itself what counts only after a success.
        Otherwise a peer that succeeds at the same moment would fail, and prevent the next attempt.
        """
        if outcome not in ("succeeded", "stopped"):
            self._void = ("renamed_temporary", "deleted_shards")

    def say(self, line: str) -> None:
        """Write a line into the rank's log, or keep it if that is closed."""
        (self._say or self._unsaid.append)(line)

    def close_log(self) -> None:
        """Keep further lines for ``take_unsaid``, because the rank has ended."""
        self._say = None

    def take_unsaid(self) -> tuple[str, ...]:
        """Return the lines that another rank must write into its log."""
        unsaid, self._unsaid = tuple(self._unsaid), []
        return unsaid

    async def report(self, finding: Finding, remover: int, path: bytes) -> None:
        """Record a finding in the state, and name its directory in the log."""
        if finding not in self.own and finding not in self._void:
            self.own.add(finding)
            name = path_text(path.removeprefix(self._prefix))
            self.say(f"{_LINES[finding].format(remover, name, self._row.rank)}; {ADVICE}")
            command = ReportRankFinding(
                at_us=now_us(), container_id=self._row.container_id, finding=finding
            )
            try:
                await self._store.propose(command, timeout_s=REPORT_S)
            except Error as error:
                log.warning("a rank's finding may not be recorded", why=error.text)

    async def judged(self, end: AttemptEnd) -> AttemptEnd:
        """Return the rank's end, which is a failure if any rank has half a checkpoint.

        A rank that has ended gives its findings to the rank that has caused them, before that ends.
        So one of the two always sees them. No further attempt follows, as it would resume there.
        """
        if end.outcome in ("cancelled", "lost"):
            return end
        recorded = await self._store.rank_findings.of_attempt(end.container_id)
        findings = self.own | self.of_peers | recorded
        has_succeeded = end.outcome == "succeeded"
        if "renamed_shards" in findings or ("renamed_temporary" in findings and has_succeeded):
            reason = _HALF.format("renamed")
        elif "deleted_shards" in findings and has_succeeded:
            reason = _HALF.format("deleted")
        else:
            return end
        reason = f"{end.reason}; {reason}"
        return replace(end, outcome="failed", reason=reason, is_final=True)


async def why_torn(store: Store, row: JobAttemptRow) -> str:
    """Return why an attempt must not start from its volumes, or nothing.

    A volume may have one rank's part of a checkpoint, and lack the part of a rank that was lost.
    Only a person can tell, so a rerun does start.
    """
    if row.gang is None or row.number == 1 or row.follows_rerun:
        return ""
    attempts = await store.jobs.attempts(row.job_id, row.position)
    last = max((e.number for e in attempts if e.number < row.number and e.began_at_us), default=0)
    lost = [each for each in attempts if each.number == last and each.outcome == "lost"]
    if not lost or "own_commit" not in await store.rank_findings.of_attempt(lost[0].container_id):
        return ""
    return (
        "was not started again: a volume may have half a checkpoint, because a host was lost just"
        " after one rank had committed alone; check the volume and hostctl volume conflicts, and"
        " then use hostctl job rerun"
    )
