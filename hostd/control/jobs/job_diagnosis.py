"""The lines with which ``explain`` says why a running job is slow or hangs."""

from __future__ import annotations

import asyncio
import math
import signal
from collections import Counter
from dataclasses import dataclass
from typing import Final

from hostd.errors import Error, NotFoundError
from hostd.ids import HostId
from hostd.model.jobs import JobAttemptInfo, JobDetails
from hostd.peer import Cluster
from hostd.runtime.load import SERVICE, Load, LoadOf, Loads
from hostd.shared.units import spell_progress

ATTEMPTS_MEASURED: Final = 4
ASK_TIMEOUT_S: Final = 5.0
BUSY_GPU_PCT: Final = 70
FILE_WAIT_SHARE: Final = 0.3
FULL_SHARE: Final = 0.85
_SIGNALS: Final = {each.value: each.name for each in signal.Signals}


@dataclass(frozen=True)
class JobDiagnosis:
    """Asks the hosts of a job what its threads do."""

    host_id: HostId
    cluster: Cluster
    loads: Loads

    async def lines(self, job: JobDetails) -> list[str]:
        """Return the findings for the first running attempts, of which quiet ones come first."""
        running = [e for e in job.attempts if e.outcome == "running" and not e.reason]
        running.sort(key=lambda each: not _is_quiet(each))
        if not running:
            return []
        measured = running[:ATTEMPTS_MEASURED]
        lines = []
        if (each := job.progress) is not None:
            text = spell_progress(each.text, each.fraction, each.ends_in_s, each.at_least_s)
            lines += [f"progress: {text}"] if text else []
        for own in await asyncio.gather(*(self._of_attempt(job, one) for one in measured)):
            lines += own
        if more := len(running) - len(measured):
            lines.append(f"{more:,} more of its containers run, and were not measured")
        first = running[0]
        ref = job.id if first.index is None else f"{job.id.partition('_')[0]}_{first.index}"
        lines.append(f"hint: hostctl explain --stacks {ref} shows where its Python code is")
        return sorted(dict.fromkeys(lines), key=lambda line: line.startswith("hint: "))

    async def _of_attempt(self, job: JobDetails, attempt: JobAttemptInfo) -> list[str]:
        parts = {"task": attempt.index, "rank": attempt.rank}
        prefix = "".join(f"{name} {at}: " for name, at in parts.items() if at is not None)
        try:
            async with asyncio.timeout(ASK_TIMEOUT_S):
                load = await self._load(attempt)
        except NotFoundError:
            return [f"{prefix}its container is being prepared, or has just ended"]
        except (Error, TimeoutError) as error:
            why = error.text if isinstance(error, Error) else "it did not answer"
            return [f"{prefix}host {attempt.host} has not measured it: {why}"]
        found = findings(load, job.cpu, has_gpu=bool(attempt.gpus), is_quiet=_is_quiet(attempt))
        return [each if each.startswith("hint: ") else prefix + each for each in found]

    async def _load(self, attempt: JobAttemptInfo) -> Load:
        wanted = LoadOf(attempt.container_id)
        if attempt.host_id == self.host_id or (peers := self.cluster.peers) is None:
            return await self.loads.answer(self.host_id, wanted)
        host_id = HostId(attempt.host_id)
        return await peers.request(host_id, SERVICE, wanted, Load, timeout_s=ASK_TIMEOUT_S)


def _is_quiet(attempt: JobAttemptInfo) -> bool:
    return attempt.progress is not None and attempt.progress.quiet_s is not None


def findings(load: Load, cpu: float, *, has_gpu: bool, is_quiet: bool) -> list[str]:
    """Return the figures of one container, what they suggest, and what may help."""
    if load.cores is None:
        return ["it has just started, and has not been measured yet"]
    figures = [
        f"it uses {load.cores:.1f} cores with --cpu {cpu:g}",
        f"it waits for data from files {load.file_wait_share * 100:.0f} % of the time",
    ]
    if load.gpu_pct is not None:
        figures.insert(0, f"its GPU is {load.gpu_pct:.0f} % busy")
    elif has_gpu:
        figures.insert(0, "the driver does not say how busy its GPU is")
    lines = ["; ".join(figures)]
    for number, count in Counter(load.killed_by).items():
        name = _SIGNALS.get(number, f"signal {number}")
        lines.append(f"{name} has killed {count} of its child processes, unnoticed by the parent")
    if load.stopped:
        lines.append(f"a signal has stopped {load.stopped} of its processes; SIGCONT resumes them")
    return lines + _cause(load, load.cores, cpu, is_quiet=is_quiet)


def _cause(load: Load, cores: float, cpu: float, *, is_quiet: bool) -> list[str]:
    is_gpu_busy = (load.gpu_pct or 0) >= BUSY_GPU_PCT
    if is_gpu_busy and not is_quiet:
        return []
    who = "it" if load.gpu_pct is None else "its GPU"
    if load.fetch_wait_share >= FILE_WAIT_SHARE:
        return [
            f"{who} probably waits for files that its host is still fetching from other machines",
            "hint: the host keeps them while it has room, so later reads and jobs there are faster",
        ]
    if load.file_wait_share >= FILE_WAIT_SHARE:
        return [
            f"{who} probably waits for data, because reading or writing files takes long",
            "hint: more loader workers, fewer and larger files, or a volume in place of NFS help",
        ]
    if is_quiet and (is_gpu_busy or load.busiest_share >= FULL_SHARE):
        return ["it is busy but does not step, as in an endless loop or a wait for another rank"]
    if is_quiet:
        return ["its threads sleep, as in a wait for a lock, another process or the network"]
    is_one_thread = load.busiest_share >= FULL_SHARE and load.runnable < 1.5
    more = f"hint: --cpu {max(math.ceil(load.runnable), math.floor(cpu) + 1)} gives it more cores"
    if load.waiting_for_cores >= 0.5 and load.runnable > cpu:
        return [f"{who} is probably held back by its cores, for which its threads queue", more]
    if is_one_thread and load.gpu_pct is not None:
        return [
            "its GPU probably waits for one thread, which keeps a core busy",
            "hint: prepare batches in several processes, as with num_workers, and raise --cpu",
        ]
    if is_one_thread:
        return ["one thread does all its work, so more cores would not help"]
    if cores >= FULL_SHARE * cpu and load.runnable >= FULL_SHARE * max(cpu, 1):
        return [f"{who} is probably held back by its cores, which are all busy", more]
    if load.gpu_pct is not None:
        return ["neither cores nor files hold its GPU back; small batches or the network may"]
    return []
