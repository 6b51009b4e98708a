"""Sends a job's signals to its programs, and past the launchers that would get in their way.

torchrun hands SIGTERM and SIGINT on, and then waits for as long as a variable allows. Any other
signal kills it. accelerate is torchrun when it has several workers. With a single one, it does not
wait for that variable, and neither does DeepSpeed's launcher. Such a launcher gets no signal while
it has workers, and ends by itself when they have ended.

A program such as tee is spared too, if it reads the output of one that outlives the signal. Its
death would break the pipe, and the other's next line of output would then end the saving.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections import Counter
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Final

from hostd.runtime.container import Container
from hostd.runtime.rules.ending import Program, programs_of
from hostd.shared.launchers import ACCELERATE, DEEPSPEED, call_in_words

LINGER_S: Final = 3.0
"""After its workers' end, a launcher has so long to print its report."""


class Signalling:
    """Signals the programs of one attempt."""

    def __init__(self) -> None:
        self._spared: set[int] = set()
        self._had_workers_at_s = 0.0

    def send(self, container: Container, name: str, *, is_for_script: bool) -> None:
        """Signal the programs, and hold the init, whose end would kill them, until SIGCONT."""
        number = signal.Signals[name]
        if is_for_script:  # The init hands it on.
            container.signal(number)
            return
        container.signal(signal.SIGSTOP)
        programs = programs_of(container)
        children = Counter(each.parent for each in programs)
        self._spared = {e.pid for e in programs if _is_in_way(e, children[e.pid], number)}
        self._had_workers_at_s = time.monotonic()
        spared = self._spared | _readers_of_survivors(programs, self._spared, number)
        for each in programs:
            if each.pid not in spared:
                each.send(number)

    def end_idle_launchers(self, container: Container) -> None:
        """End a stopped job's launchers that have no workers left. They may wait for others."""
        if not self._spared:
            return
        programs, now_s = programs_of(container), time.monotonic()
        if any(each.parent in self._spared and each.pid not in self._spared for each in programs):
            self._had_workers_at_s = now_s
        elif now_s > self._had_workers_at_s + LINGER_S:
            for each in programs:
                if each.pid in self._spared:
                    each.send(signal.SIGTERM)
            self._spared = set()


def _readers_of_survivors(
    programs: Sequence[Program], launchers: Collection[int], number: int
) -> set[int]:
    """Return the later stages of pipelines that would die while an earlier one still writes."""
    waiting = {each.pid: _pipes(each.pid, 0) for each in programs if each.dies_of(number)}
    writers = {each.pid for each in programs if each.catches(number)} | set(launchers)
    readers: set[int] = set()
    while writers:
        outputs = {pipe for pid in writers for pipe in _pipes(pid, 1, 2)}
        writers = {pid for pid, inputs in waiting.items() if inputs & outputs} - readers
        readers |= writers
    return readers


def _pipes(pid: int, *descriptors: int) -> set[str]:
    """Return the names of the pipes that a process has open as these descriptors."""
    names = set()
    for each in descriptors:
        with contextlib.suppress(OSError):  # It has closed the descriptor, or has ended.
            names.add(str(Path(f"/proc/{pid}/fd/{each}").readlink()))
    return {each for each in names if each.startswith("pipe:")}


def _is_in_way(program: Program, children: int, number: int) -> bool:
    if not children:
        return False
    try:
        words = os.fsdecode(Path(f"/proc/{program.pid}/cmdline").read_bytes()).split("\0")
    except OSError:
        return False
    if (call := call_in_words(words)) is None:
        return False
    is_impatient = call.launcher == DEEPSPEED or (call.launcher == ACCELERATE and children == 1)
    return is_impatient or number not in (signal.SIGTERM, signal.SIGINT)
