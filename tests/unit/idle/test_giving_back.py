"""Threads, cache entries and free memory go back to the system when no work needs them."""

import asyncio
import subprocess
import sys
import threading
import weakref

import pytest

from hostd.fs import CAS, ImageStore, Tree
from hostd.fs.tree import directory, small_file
from hostd.idle import heap, rounds
from hostd.idle.caches import ExpiringCache, expire_unused_entries
from hostd.idle.threads import ShrinkingThreads, end_idle_threads
from hostd.model import ImageConfig
from tests.cluster.lab import wait_for

FREED_IN_THREADS = """
import sys, threading
from hostd.idle import heap
from hostd.linux import libc

if sys.argv[1] == "one":
    heap.use_one_arena()
before = heap.private_bytes()
bytearray(30 << 20)  # A freed mapping makes glibc keep up to twice its size in each arena.
together = threading.Barrier(4)

def work():
    pieces = [b"x" * (1 << 20) for _ in range(20)]
    together.wait()

threads = [threading.Thread(target=work) for _ in range(4)]
for each in threads:
    each.start()
for each in threads:
    each.join()
libc.return_free_memory()
print((heap.private_bytes() - before) >> 20)
"""


def threads_named(prefix):
    return [each for each in threading.enumerate() if each.name.startswith(prefix)]


def burst(pool, count):
    together = threading.Barrier(count)
    for each in [pool.submit(together.wait, 30) for _ in range(count)]:
        each.result()


def test_the_threads_of_a_burst_end_and_further_tasks_still_run():
    with ShrinkingThreads(8, "burst") as pool:
        burst(pool, 8)
        assert len(threads_named("burst")) == 8
        wait_for("the threads' end", lambda: end_idle_threads() or not threads_named("burst"))
        assert pool.submit(int, "7").result() == 7


def test_a_pool_with_a_hung_task_keeps_its_limit():
    is_released = threading.Event()
    with ShrinkingThreads(1, "hung") as pool:
        for _ in range(3):
            pool.submit(is_released.wait, 30)
            end_idle_threads()
        count = len(threads_named("hung"))
        is_released.set()
    assert count == 1


def test_a_pool_that_was_shut_down_takes_no_task():
    pool = ShrinkingThreads(1)
    pool.shutdown()
    with pytest.raises(RuntimeError):
        pool.submit(int)


def test_only_the_entries_that_nobody_uses_expire():
    cache = ExpiringCache()
    cache["used"], cache["unused"] = 1, 2
    for _ in range(2):
        cache.move_to_end("used")
        expire_unused_entries()
    assert cache == {"used": 1}


def test_the_trees_and_indexes_of_images_expire_and_are_read_again(tmp_path):
    images = ImageStore(CAS(tmp_path / "cas"), tmp_path / "images")
    image = images.save(Tree(directory(children={b"a": small_file(b"text")})), ImageConfig())
    tree, reader = images.tree(image), weakref.ref(images.open_index(image))
    expire_unused_entries()
    assert images.tree(image) is tree
    expire_unused_entries()
    expire_unused_entries()
    assert reader() is None
    assert images.tree(image) is not tree
    assert images.tree(image).lookup(b"/a").inline == b"text"
    images.cas.close()


def test_a_source_layer_is_made_without_the_whole_tree_of_its_image(tmp_path, monkeypatch):
    images = ImageStore(CAS(tmp_path / "cas"), tmp_path / "images")
    base = images.save(Tree(directory(children={b"tmp": directory(0o1777)})), ImageConfig())
    monkeypatch.setattr(images, "tree", pytest.fail)
    layer = images.save_source([("/tmp/a", small_file(b""))], base=base)
    assert images.tree_on_demand(layer).lookup(b"/tmp").mode & 0o7777 == 0o1777
    images.cas.close()


def kept_mib(arenas):
    command = [sys.executable, "-c", FREED_IN_THREADS, arenas]
    return int(subprocess.run(command, capture_output=True, check=True, timeout=60).stdout)


def test_memory_that_threads_have_freed_goes_back():
    assert kept_mib("one") < 10 < kept_mib("several")


def test_cycles_are_collected_once_after_the_heap_has_grown(monkeypatch):
    size, collections = [100 << 20], []
    monkeypatch.setattr(heap, "private_bytes", lambda: size[0])
    monkeypatch.setattr(heap.gc, "collect", lambda: collections.append(size[0] >> 20))
    garbage = heap.Garbage()
    for mib in (105, 200, 200, 205, 100, 130):
        size[0] = mib << 20
        garbage.collect_if_grown()
    assert collections == [200, 130]


def test_the_daemons_loop_expires_entries_and_ends_threads(monkeypatch):
    monkeypatch.setattr(rounds, "ROUND_S", 0.001)
    cache = ExpiringCache()
    cache["unused"] = 1

    async def run():
        loop = asyncio.ensure_future(rounds.give_back())
        async with asyncio.timeout(30):
            while cache or threads_named("rounds"):  # noqa: ASYNC110 - nothing reports these
                await asyncio.sleep(0.01)
        loop.cancel()

    with ShrinkingThreads(4, "rounds") as pool:
        burst(pool, 4)
        asyncio.run(run())
