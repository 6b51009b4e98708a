"""``hostctl doctor --gpu``: tries the free GPUs of all hosts at once, with scavenger jobs."""

from __future__ import annotations

import time
from collections.abc import Callable, Generator
from contextlib import closing
from typing import Any

from hostd.cli.output import Item
from hostd.cli.settings import Settings
from hostd.cli.trials import gpu_trial_program
from hostd.cli.trials.trial import (
    LOOK_S,
    FailedError,
    Finding,
    Steps,
    Timer,
    Trial,
    Waiting,
    python_command,
    side_by_side,
)
from hostd.sdk.api import routes
from hostd.sdk.api.replies import GPUInfo
from hostd.sdk.gpus.engine_builds import card_of
from hostd.sdk.jobs import Job
from hostd.shared.gpu_kinds import kind_of

STEP_S = 60.0
"""For each thing that is waited for."""
TAKEN_MIB, PART_MIB = 64, 1_024
"""What a job takes besides CUDA's own, and what it asks for when it shares."""
FIX = "check nvidia-smi and dmesg on the host"


def try_gpus(settings: Settings) -> Generator[Item, None, None]:
    """The findings, as they are made. No job is left behind."""

    def list_gpus() -> list[GPUInfo]:
        return settings.api.call(routes.list_gpus())["items"]

    if not list_gpus():
        yield _finding("gpus", "fail", "no host has a GPU", "hostctl doctor says what a host lacks")
    with closing(gpu_steps(settings, Timer(), list_gpus)) as steps:
        for each in steps:
            if each is None:
                time.sleep(LOOK_S)
            else:
                status = "warn" if each.status == "skip" else each.status
                yield _finding(each.subject, status, each.found, each.fix)


def gpu_steps(settings: Settings, timer: Timer, list_gpus: Callable[[], list[GPUInfo]]) -> Steps:
    """Try the GPUs of all hosts side by side. This is also a step of ``doctor --lab``."""
    gpus = list_gpus()
    hosts = dict.fromkeys(each["host_id"] for each in gpus)
    with closing(side_by_side(_Trial(settings, timer, gpus, key).run() for key in hosts)) as steps:
        for each in steps:
            yield each
            if each is None:
                gpus[:] = list_gpus()


def _finding(name: str, status: str, found: str, fix: str = "") -> Item:
    return {"id": name, "status": status, "found": found, "why": "", "fix": fix}


class _Trial(Trial):
    """Of one host. ``gpus`` are those of the cluster, and are kept up to date."""

    def __init__(self, settings: Settings, timer: Timer, gpus: list[GPUInfo], host_id: str) -> None:
        self._gpus = gpus
        self._host_id = host_id
        self._own = [each for each in gpus if each["host_id"] == host_id]
        super().__init__(settings, self._own[0]["host"], timer)

    def run(self) -> Steps:
        yield from map(self._state, self._own)
        free = [e for e in self._own if not (e["container_id"] or e["closed"] or e.get("outage"))]
        for model in dict.fromkeys(each["model"] for each in free):
            yield from self.attempt(self._whole([e for e in free if e["model"] == model]), FIX)
        if any(one["memory_mib"] for each in self._own for one in each.get("holders", ())):
            yield self.say("skip", "sharing is not tried beside others who share", "try later")
        elif any(each.get("memory_mib", 0) >= 3 * PART_MIB for each in free):
            is_unified = any(each.get("is_unified") for each in free)
            yield from self.attempt(self._shared("memory" if is_unified else "gpu_memory"), FIX)

    def _state(self, gpu: GPUInfo) -> Finding:
        which = f"GPU {gpu['minor']} ({gpu['model']}, {card_of(gpu).in_words()})"
        if outage := gpu.get("outage"):
            fix = outage["fix"]
            return self.say(
                "fail" if fix else "skip", f"{which} is out of use: {outage['reason']}", fix
            )
        if gpu["closed"] or gpu["container_id"]:
            why = f"its host is {gpu['closed']}" if gpu["closed"] else "it is in use"
            return self.say("skip", f"{which} is not tried: {why}", "try later")
        if not gpu.get("memory_mib"):
            fix = "the host needs libnvidia-ml.so.1 and nvidia-smi -c DEFAULT"
            return self.say("warn", f"{which} can only be given whole", fix)
        if gpu.get("is_unified"):
            shared = f"{gpu['memory_mib']} MiB of its host's memory can be shared by --memory"
            return self.say("ok", f"{which} is healthy; {shared}")
        return self.say("ok", f"{which} is healthy; {gpu['memory_mib']} MiB can be shared")

    def _submit(self, count: int, taken_mib: int, **options: Any) -> Waiting[Job]:
        command = python_command(gpu_trial_program, count, taken_mib)
        return self.submit("gpu", command, hosts=[self._host_id], time=3 * STEP_S, **options)

    def _until(self, job: Job, is_done: Callable[[], object], otherwise: str) -> Steps:
        give_up_s = time.monotonic() + STEP_S
        while True:
            info = self.details(job)
            if is_done():
                return
            if info["ended_at_us"]:
                raise FailedError(f"the trial {info['reason']}")
            if time.monotonic() > give_up_s:
                waits = info["state"] == "queued"
                raise FailedError(f"the trial waits: {info['reason']}" if waits else otherwise)
            yield from self.pause(f"job {info['name']} is {info['state']}")

    def _computing(self, job: Job) -> Steps:
        def is_done() -> bool:
            return any(gpu_trial_program.DONE in each for each in self.log)

        return self._until(job, is_done, "CUDA does not answer in a container")

    def _seen(self, job: Job) -> list[GPUInfo]:
        """The GPUs on which hostd sees the job's memory and load."""
        return [
            gpu
            for gpu in self._gpus
            for each in gpu.get("holders", ())
            if each["job_id"] == job.object_id
            and (each["memory_used_bytes"] or 0) >= TAKEN_MIB << 20
            and gpu["use"]
            and gpu["use"]["busy_pct"]
        ]

    def _whole(self, gpus: list[GPUInfo]) -> Steps:
        kind = kind_of(gpus[0]["model"])
        job = yield from self._submit(len(gpus), TAKEN_MIB, gpu=f"{kind}:{len(gpus)}")
        yield from self._computing(job)
        yield self.say("ok", f"a container computes correctly on {len(gpus)} x {gpus[0]['model']}")
        if all(each.get("memory_mib") for each in gpus):
            otherwise = "its memory and load are not seen; hostd must see the pids of the machine"
            yield from self._until(job, lambda: len(self._seen(job)) == len(gpus), otherwise)
            yield self.say("ok", "its memory and load are seen")

    def _shared(self, option: str) -> Steps:
        part = {"gpu": 1, option: PART_MIB}
        modest = yield from self._submit(1, TAKEN_MIB, **part)
        yield from self._computing(modest)
        greedy = yield from self._submit(1, PART_MIB + TAKEN_MIB, **part)
        otherwise = "a job that takes more of a GPU than it asked for is not ended"
        yield from self._until(
            greedy, lambda: greedy.info()["outcome"] == "out_of_memory", otherwise
        )
        first, second = modest.info(), greedy.info()
        if first["state"] != "running":
            raise FailedError(f"the job beside it did not go on: {first['reason']}")
        if first["attempts"][-1]["gpus"] != second["attempts"][-1]["gpus"]:
            raise FailedError("two jobs that fit one GPU were given two")
        yield self.say("ok", "two jobs share a GPU; the one that took too much was ended")
