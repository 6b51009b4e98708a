"""An event loop waits for sandboxes, queues, calls and jobs without a thread, and loses no output."""

import asyncio
import queue
import threading
import time

import psutil
import pytest

import hostd
from hostd.errors import OutputLostError


@pytest.fixture(scope="module")
def box(daemon):
    with hostd.Sandbox.create(isolation="runc", timeout=3600, client=daemon.client()) as made:
        yield made


def sdk_threads():
    return sum(each.name.startswith(("hostd-aio", "asyncio_")) for each in threading.enumerate())


async def waiting_without_threads(*works):
    """Start these, and return their tasks once all of them wait and none has a thread."""
    tasks, calm_since = [asyncio.ensure_future(each) for each in works], time.monotonic()
    async with asyncio.timeout(60):
        while time.monotonic() < calm_since + 0.3:
            await asyncio.sleep(0.01)
            calm_since = time.monotonic() if sdk_threads() else calm_since
    assert [each for each in tasks if each.done()] == []
    return tasks


async def listed(iterable):
    return [each async for each in iterable]


def test_every_long_wait_is_without_a_thread_and_ends_with_its_result(daemon):
    job = hostd.Job.submit("true", no_files=True, hold=True)

    async def main(items):
        own = await hostd.Sandbox.create.aio("sh", "-c", "read a; echo $a", isolation="runc")
        cat = await own.exec.aio("sh", "-c", "echo first; cat")
        tasks = await waiting_without_threads(
            listed(cat.stdout),
            cat.stderr.read.aio(),
            cat.wait.aio(),
            anext(own.watch.aio("/tmp")),
            items.get.aio(),
            anext(items.iterate.aio(partition="p", item_poll_timeout=60)),
            job.wait.aio(),
            own.stdout.read.aio(),
            own.wait.aio(),
        )
        cat.stdin.write("second")
        cat.stdin.write_eof()
        await cat.stdin.drain.aio()
        await own.mkdir.aio("/tmp/new")
        await items.put.aio(1)
        await items.put.aio(2, partition="p")
        await job.cancel.aio()
        await asyncio.wait(tasks[:-2])
        own.stdin.write("bye\n")
        await own.stdin.drain.aio()
        return await asyncio.gather(*tasks)

    with hostd.Queue.ephemeral() as items:
        lines, errors, status, event, *numbers, ended, said, own_status = asyncio.run(main(items))
    assert (lines, errors, status, numbers) == (["first\n", "second"], "", 0, [1, 2])
    assert (event.paths, ended["state"], said, own_status) == (
        ["/tmp/new"],
        "cancelled",
        "bye\n",
        0,
    )


def test_a_full_input_is_waited_for_without_a_thread(box):
    async def main():
        script = "while [ ! -e /tmp/go ]; do sleep 0.05; done; wc -c"
        count = await box.exec.aio("sh", "-c", script)
        count.stdin.write(bytes(30_000_000))
        count.stdin.write_eof()
        tasks = await waiting_without_threads(count.stdin.drain.aio())
        await box.filesystem.write_text.aio("", "/tmp/go")
        await asyncio.gather(*tasks)
        return await count.stdout.read.aio()

    assert asyncio.run(main()) == "30000000\n"


def test_whatever_builds_an_image_waits_for_it_without_a_thread(box):
    def app_with(name):
        app = hostd.App(name)
        app.function(image=image, serialized=True, name="one")(lambda: 1)
        return app

    async def run(app):
        async with app.run():
            return await app.registered_functions["one"].remote.aio()

    async def main():
        tasks = await waiting_without_threads(
            run(app_with("runs")),
            app_with("deployed").deploy.aio(),
            image.hydrate.aio(),
            image.publish.aio("waited-for"),
            box.mount_image.aio("/mnt/built", image),
            hostd.Job.submit.aio("true", image=image, no_files=True),
        )
        async with asyncio.timeout(120):
            while not all(each.done() for each in tasks):
                for process in psutil.process_iter(["cmdline"]):
                    if process.info["cmdline"] == ["sleep", seconds]:
                        process.terminate()
                await asyncio.wait(tasks, timeout=0.2)
        return await asyncio.gather(*tasks)

    seconds = f"300.{time.time_ns()}"  # No other process has this command, and no cache the step.
    image = hostd.Image.debian_slim("3.15").run_commands(f"sleep {seconds} || true")
    result, deployed, built, _, _, job = asyncio.run(main())
    assert (result, deployed.app_id[:3], job.wait()["state"]) == (1, "ap-", "succeeded")
    assert hostd.Image.from_name("waited-for").hydrate().object_id == built.object_id
    assert box.filesystem.stat("/mnt/built/etc").is_dir()


def test_a_cancelled_wait_loses_neither_a_line_nor_an_item(box):
    async def main(items):
        cat = await box.exec.aio("sh", "-c", "printf beg; cat")
        for each in await waiting_without_threads(anext(cat.stdout), items.get.aio()):
            each.cancel()
            await asyncio.wait([each])
        cat.stdin.write("in\n")
        await cat.stdin.drain.aio()
        await items.put.aio("item")
        found = await anext(cat.stdout), await items.get.aio(timeout=60)
        await cat.stdout.aclose()
        with pytest.raises(queue.Empty):
            await items.get.aio(timeout=0.01)
        return found

    with hostd.Queue.ephemeral() as items:
        assert asyncio.run(main(items)) == ("begin\n", "item")


def test_a_silence_that_is_too_long_ends_a_watch(box):
    assert asyncio.run(listed(box.watch.aio("/srv", timeout=1))) == []


def test_output_that_is_printed_takes_one_thread_for_all_commands(box, capsys):
    started = [box.exec("head", "-n1", stdout=hostd.StreamType.STDOUT) for _ in range(5)]
    assert sum(each.name == "hostd-print" for each in threading.enumerate()) == 1
    for number, each in enumerate(started):
        each.stdin.write(f"{number}\n")
        each.stdin.drain()
        assert each.wait() == 0
    assert capsys.readouterr().out.split() == list("01234")


def test_long_output_is_whole_after_the_wait(box):
    process = box.exec("sh", "-c", "printf BEGIN; head -c 10000000 /dev/zero", text=False)
    assert process.wait() == 0
    assert process.stdout.read() == b"BEGIN" + bytes(10_000_000)


@pytest.mark.long
def test_output_beyond_the_limit_is_an_error_and_then_its_end_can_be_read(box):
    process = box.exec("sh", "-c", "head -c 520M /dev/zero; printf END", text=False)
    assert process.wait() == 0
    with pytest.raises(OutputLostError, match="kept only the last 4,194,304"):
        process.stdout.read()
    assert process.stdout.read() == bytes((4 << 20) - 3) + b"END"


def test_ls_works_with_the_default_isolation(daemon):
    with hostd.Sandbox.create() as made:
        assert made.exec("ls", "-l", "/etc").wait() == 0
