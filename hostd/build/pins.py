"""The builder's side of steps whose packages come from repositories and from files. Pure.

``hostd/sdk/images/DESIGN.md`` describes the whole. The pins travel in a variable of the step, so
they are a part of its key, and their passwords are hidden like any others.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

import msgspec
from blake3 import blake3

from hostd.build.copying import AnySource, Source
from hostd.build.order import StepOrder
from hostd.build.steps import RunWork
from hostd.model.pins import SOURCE_LABEL, Pin
from hostd.runtime.spec import LIB_TARGET
from hostd.shared.package_sources import PACKAGE_FILE, shown_name

VARIABLE, _COPY_ALL = "HOSTD_PINS", "HOSTD_PINS_COPY_ALL"
_HAS_MOVED = "has moved while the step ran"
"""These three are as in ``hostd/runner/pins/main.py``."""
_START = f"""\
for python in /usr/bin/python3 python3 /usr/local/bin/python3 /opt/conda/bin/python3; do
    "$python" -Ic "import sys; sys.exit(sys.version_info < (3, 8))" 2>/dev/null </dev/null &&
        exec "$python" -X utf8 -IBc "import sys; sys.path.insert(0, '{LIB_TARGET}')
from hostd.runner.pins.main import main; main()" "$@"
done
exec "$@"
"""


def is_lookup(pins: Iterable[Pin]) -> bool:
    """Return whether a step only finds out what its sources give at present."""
    return any(not each.content for each in pins)


def with_pins(work: RunWork, pins: Sequence[Pin]) -> RunWork:
    """Return a step's work with its pins."""
    if not pins:
        return work
    order = {"pins": pins, "reads_input": work.is_project or is_lookup(pins)}
    env = (*work.env, (VARIABLE, msgspec.json.encode(order).decode()))
    files = [] if is_lookup(pins) else [each.content for each in pins if each.revision is None]
    return with_package_files(replace(work, env=env), files)


def with_package_files(work: RunWork, digests: Iterable[str]) -> RunWork:
    """Give a step installers' caches of its own for these files, which they know only by name."""
    if not (found := sorted(set(digests))):
        return work
    name = blake3(msgspec.json.encode([work.package_cache, found])).hexdigest()
    return replace(work, package_cache=name)


def package_files(sources: Iterable[AnySource], *, with_wheels: bool = True) -> list[str]:
    """Return the digests of the wheels and source archives among copied files."""
    return [
        entry.digest or blake3(entry.data or b"").hexdigest()
        for source in sources
        if isinstance(source, Source)
        for entry in source.entries
        if PACKAGE_FILE.search(path := entry.path or source.name)
        and (with_wheels or not path.endswith(".whl"))
    ]


def labels_of(pins: Sequence[Pin]) -> dict[str, str]:
    """Return the labels by which an image records what its names that can move gave."""
    return {
        SOURCE_LABEL + shown_name(each.address, each.revision): each.content
        for each in pins
        if len(each.content) >= 40 and each.content != each.revision and not is_lookup(pins)
    }


def command_of(order: StepOrder) -> tuple[str, ...]:
    """Return what a step's container runs: with pins, the program that enforces them."""
    return ("/bin/sh", "-c", _START, "sh", *order.args) if VARIABLE in order.env else order.args


def mended(order: StepOrder, output: Sequence[str]) -> tuple[StepOrder, str] | None:
    """Return another way to run a step whose branch has moved meanwhile, and the reason for it."""
    if _COPY_ALL in order.env or not any(line.endswith(_HAS_MOVED) for line in output):
        return None
    changed = msgspec.structs.replace(order, env={**order.env, _COPY_ALL: "1"})
    return changed, "the step runs again, with the commits of the submission"
