"""A job without a script, which lasts as long as the srun or salloc that has asked for it."""

from __future__ import annotations

import contextlib
import signal
import sys
import time

from hostd.slurm import CommandError, link, submission
from hostd.slurm.job_options import CLASSES

TYPE_CHECKING = False
if TYPE_CHECKING:
    from hostd.slurm.arguments import Options
    from hostd.slurm.client import Client, Record

QUIET_WAIT_S = "1"
_ENDING = (signal.SIGTERM, signal.SIGHUP)


class Allocation:
    """Making one waits in the queue; an interrupted wait cancels the job."""

    def __init__(self, command: str, client: Client, options: Options, words: list[str]) -> None:
        draft = submission.draft(command, options, words, {"is_detached": "no-shell" in options})
        draft["slurm"] |= {"is_batch": False, "requeues": False}
        if options.get("qos") not in CLASSES:  # Nobody could start it again.
            draft["work_class"] = "nonpreemptible"
        self._client, self._command, self._is_quiet = client, command, "quiet" in options
        self._limit_s = options.number("immediate", 0) if options.get("immediate") else 1
        self._is_immediate = "immediate" in options
        for each in _ENDING:
            signal.signal(each, signal.default_int_handler)
        self.id = submission.submit(command, client, draft, options)
        try:
            self.job = self._wait()
            self._link = link.connect(self.job, 0)
            self._link.send({"op": "hold"})
            self.variables: dict[str, str] = self._link.receive()[0]["variables"]
        except (KeyboardInterrupt, CommandError, OSError) as error:
            client.patience_s = 0
            with contextlib.suppress(CommandError):
                client.post(f"/jobs/{self.id}/cancel")
            if isinstance(error, CommandError):
                raise
            raise CommandError(f"Job allocation {self.id} has been revoked") from None

    def say(self, text: str) -> None:
        """Unless ``--quiet``."""
        if not self._is_quiet:
            print(f"{self._command}: {text}", file=sys.stderr)

    def _wait(self) -> Record:
        job = self._client.get(f"/jobs/{self.id}", {"wait": ["start"], "wait_s": [QUIET_WAIT_S]})
        if waits := not (job["nodes"] or job["has_ended"] or job["is_placed"]):
            self.say(f"job {self.id} queued and waiting for resources")
        deadline_s = time.monotonic() + self._limit_s - int(QUIET_WAIT_S)
        while self._is_immediate and not (job["is_placed"] or job["has_ended"]):
            if time.monotonic() >= deadline_s:
                raise CommandError("Unable to allocate resources: Requested nodes are busy")
            job = self._client.get(f"/jobs/{self.id}", {"wait": ["start"], "wait_s": ["1"]})
        job = job if job["nodes"] else submission.wait(self._client, self.id, "start")
        if job["has_ended"]:
            raise CommandError(f"Unable to allocate resources: job {self.id} {job['why']}")
        if waits:
            self.say(f"job {self.id} has been allocated resources")
        return job

    def end(self, status: int) -> None:
        """Give it back; sacct shows this exit status."""
        self._link.send({"status": status})
        self._link.close()
