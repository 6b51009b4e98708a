"""``import_sklearn``'s new containers, measured finely enough for bars of 3 and 5 %.

The speed of a shared machine drifts by more than that from one run to the next. So all ways are
under way at once and take turns: each is a process group, and all but one are stopped. A way has the
whole machine during its turns, and its time is their sum: from the first mount to the last unmount.
``control`` is the plain directory once more, and shows what noise is left. Only for content in the
page cache: a disk would work on between turns.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import os
import signal
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from multiprocessing.connection import Connection
from typing import NamedTuple

from benchmarks.import_sklearn import MODES, Times, build_image, many_containers, opened, paired
from benchmarks.measure import report, summary
from hostd.ids import ImageId

TURN_S = 0.05
TURN_OF_MANY_S = 0.5
"""Long enough for each of 40 processes to run several times."""


class Worker(NamedTuple):
    """The processes of one way. It is sent a number of containers, and answers when they are gone."""

    group: int
    pipe: Connection


def work(name: str, image: ImageId, pipe: Connection) -> None:
    async def serve() -> None:
        async with opened(name, image) as way:
            while count := await asyncio.to_thread(pipe.recv):
                await many_containers(way, Times(), count)
                pipe.send(count)

    os.setpgid(0, 0)
    asyncio.run(serve())


@contextmanager
def worker(name: str, image: ImageId) -> Iterator[Worker]:
    """One that has filled the caches."""
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.get_context("spawn").Process(target=work, args=(name, image, theirs))
    process.start()
    theirs.close()
    assert process.pid is not None
    try:
        ours.send(1)
        ours.recv()
        yield Worker(process.pid, ours)
    finally:
        os.killpg(process.pid, signal.SIGCONT)
        ours.send(0)
        process.join()


def one_round(workers: Mapping[str, Worker], count: int) -> dict[str, float]:
    """Seconds that each way needs for so many containers at once."""
    for group, pipe in workers.values():
        os.killpg(group, signal.SIGSTOP)
        pipe.send(count)
    took_s, busy = dict.fromkeys(workers, 0.0), dict(workers)
    while busy:
        for name, (group, pipe) in list(busy.items()):
            begin = time.perf_counter()
            os.killpg(group, signal.SIGCONT)
            if pipe.poll(TURN_S if count == 1 else TURN_OF_MANY_S):
                pipe.recv()
                del busy[name]
            os.killpg(group, signal.SIGSTOP)
            took_s[name] += time.perf_counter() - begin
    return took_s


def compare(image: ImageId, modes: Sequence[str], count: int, rounds: int) -> dict[str, object]:
    with ExitStack() as stack:
        workers = {n: stack.enter_context(worker(n, image)) for n in (*modes, "plain", "control")}
        found = [one_round(workers, count) for _ in range(rounds)]
    times = {name: [each[name] for each in found] for name in workers}
    plain = times.pop("plain")
    ratios = {f"{name}_vs_plain": paired(own, plain) for name, own in times.items()}
    return {**ratios, "plain": summary(plain, unit="s")}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="of many; four times as many of one")
    parser.add_argument("--together", type=int, default=40, help="containers at once")
    options = parser.parse_args()
    image = build_image()
    figures = {
        "one": compare(image, MODES, 1, 4 * options.rounds),
        "together": compare(image, MODES[:1], options.together, options.rounds),
        "bars": {"one": "erofs <= 1.03, fuse <= 1.4", "together": "erofs <= 1.05"},
    }
    report("import_in_turns", figures)


if __name__ == "__main__":
    main()
