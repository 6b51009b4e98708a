"""What lets a function's container outlive the daemon.

Its saved state (``agent/saved_state.py``) is written when it is ready. Two files change more often:

    <run>/ct/<id>/inputs        which inputs it has, by ids that their callers know
    <run>/ct/<id>/io/lease      when the container of an exclusive function must have ended

The first file is written when an input comes alone, and for those in quick succession a moment
later: so whoever asks again for an input that takes long finds it running. A short one may run
twice. A long one stays in the file until the next input comes: its runner keeps the answer as long,
which may not have reached the store. A damaged file means that its container is swept, as is one
without.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec

from hostd.agent.saved_state import SavedContainer
from hostd.ids import ContainerId
from hostd.model import FunctionDefinition, FunctionSpec, HeldInput
from hostd.runner import wire
from hostd.runtime.notes import read_note, write_note

RESUME_S = 150.0
"""For a leader that knows of a container to resume it: clients try to reach a host for a minute,
and apps whose images have to be fetched take longer than others."""
LONG_US = 1_000_000
"""An input that has run so long is worth the trouble of not running it again."""
QUICK_US = 50_000
"""Inputs that follow each other faster are written down by ``note_late``."""


class Survivor(SavedContainer, kw_only=True):
    """A function's container that was ready when its daemon went."""

    function: FunctionDefinition
    gpus: list[str]
    inputs: list[HeldInput] = msgspec.field(default_factory=list)

    @property
    def id(self) -> ContainerId:
        """Of the container."""
        return ContainerId(self.container.id)


def streaming_methods(spec: FunctionSpec) -> frozenset[str]:
    """The generators and web endpoints among the methods; ``""`` stands for a function itself.

    Their inputs do not outlive the container's daemon: parts of the answer are lost with it.
    """
    methods = {each.name for each in spec.methods if each.is_generator or each.web is not None}
    return frozenset(methods | {""} if spec.is_generator or spec.web is not None else methods)


def generator_methods(spec: FunctionSpec) -> frozenset[str]:
    """Return the generators among the methods; ``""`` stands for a function itself."""
    methods = {each.name for each in spec.methods if each.is_generator and each.web is None}
    return frozenset(methods | {""} if spec.is_generator and spec.web is None else methods)


def web_methods(spec: FunctionSpec) -> frozenset[str]:
    """Return the web endpoints among the methods; ``""`` stands for a function itself."""
    webs = {"": spec.web, **{each.name: each.web for each in spec.methods}}
    return frozenset(name for name, web in webs.items() if web is not None)


def server_methods(spec: FunctionSpec) -> frozenset[str]:
    """Return the methods with a ``@web_server``; ``""`` stands for a function itself."""
    webs = {"": spec.web, **{each.name: each.web for each in spec.methods}}
    return frozenset(name for name, web in webs.items() if web and web.kind == "server")


def is_exclusive(spec: FunctionSpec) -> bool:
    """Whether none of its inputs may run twice at once."""
    return spec.nonpreemptible and spec.single_use


class Notes:
    """The record of one container's inputs."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._written: list[HeldInput] = []
        self._last_us = -QUICK_US

    def note(self, inputs: Mapping[int, HeldInput], now_us: int) -> None:
        """It is about to get one more input, and has these then."""
        if now_us - self._last_us >= QUICK_US:
            self.note_late(inputs)
        self._last_us = now_us

    def note_late(self, inputs: Mapping[int, HeldInput]) -> None:
        """Write down what was not worth it at once; called several times a second."""
        held = list(inputs.values())
        if held == self._written:
            return
        long_ago_us = time.monotonic_ns() // 1_000 - LONG_US
        if held or not all(each.input_id and each.sent_us < long_ago_us for each in self._written):
            self._written = held
            write_note(self._directory / "inputs", held)


def write_lease(directory: Path, end_s: float) -> None:
    """Tell the watchdog in a container (``runner/lease.py``) when, on the monotonic clock, it ends.

    Args:
        directory: of the container.
    """
    temporary = directory / "io" / ".lease"
    temporary.write_bytes(wire.LEASE.pack(round(end_s * 1e9)))
    temporary.chmod(0o644)
    temporary.replace(temporary.with_name("lease"))


def read_lease(directory: Path) -> float | None:
    """What ``write_lease`` wrote last; None: the container has no lease."""
    try:
        return float(wire.LEASE.unpack((directory / "io" / "lease").read_bytes())[0] / 1e9)
    except FileNotFoundError:
        return None


def with_inputs(run_dir: Path, survivors: Iterable[Survivor]) -> list[Survivor]:
    """Return the containers with their inputs, leaving out one whose record is damaged."""
    found = []
    for each in survivors:
        path = run_dir / "ct" / each.id / "inputs"
        inputs = read_note(path, list[HeldInput]) if path.exists() else []
        if inputs is not None:
            # The connections of web requests have ended with the daemon.
            inputs = [msgspec.structs.replace(held, is_request=False) for held in inputs]
            found.append(msgspec.structs.replace(each, inputs=inputs))
    return found


def remove_others(run_dir: Path, survivors: Iterable[Survivor]) -> None:
    """Delete the directories of all other containers; blocking."""
    kept = {each.id for each in survivors}
    directory = run_dir / "ct"
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    for path in directory.iterdir():
        if path.name not in kept:
            shutil.rmtree(path, ignore_errors=True)
