"""Maps and generators of any size run in bounded memory, and their finished work is kept."""

import re
import signal
import subprocess
import sys
import time
import uuid

import flowing
import pytest

import hostd
from hostd.sdk import stream, value_spool
from tests.integration.e2e.conftest import PROGRAMS

MIB = 2**20
PROGRAM = PROGRAMS / "flowing.py"


def until(condition):
    deadline = time.monotonic() + 120
    while not (found := condition()):
        assert time.monotonic() < deadline, "it did not happen in time"
        time.sleep(0.05)
    return found


@pytest.fixture(scope="module")
def app(daemon):
    with flowing.app.run():
        yield flowing.app


@pytest.fixture
def state(daemon):
    name = f"flow-{uuid.uuid4().hex[:8]}"
    yield hostd.Dict.from_name(name, create_if_missing=True).hydrate()
    daemon.hostctl("dict", "delete", name, "--yes")


def open_call(daemon, function):
    calls = daemon.client().request("GET", f"/api/v1/calls?function={function}")["items"]
    return next((each for each in calls if not each["finished_at_us"]), None)


def paused_call(daemon, function):
    return until(lambda: (call := open_call(daemon, function)) and "paused" in call["why"] and call)


def test_a_map_reads_large_inputs_only_as_there_is_room_for_them(daemon, app, state):
    read, read_ahead = [], []

    def photos():
        for number in range(60):
            if number == 8:
                state["loaded"] = True
            read.append(number)
            yield bytes(3 * MIB)

    for size in flowing.size_of.map(photos(), kwargs={"state": state}):
        assert size == 3 * MIB
        count = len(read)  # Before the daemon is asked, whose count may only be higher then.
        call = open_call(daemon, "size_of")
        read_ahead.append(0 if call is None else count - call["inputs_done"])
    assert len(read_ahead) == 60
    assert (
        max(read_ahead) <= 16
    )  # 32 MiB, one input for each container and one more, and overshoot.


def test_a_map_pauses_while_its_loop_takes_nothing_and_runs_no_input_twice(daemon, app):
    results = flowing.render.map(range(100))
    container, first_run, _ = next(results)
    assert paused_call(daemon, "render")["inputs_done"] < 40
    rest = [result[:2] for result in results]
    assert rest == [(container, first_run + number) for number in range(1, 100)]


def test_an_ordered_map_goes_on_when_held_results_have_filled_its_window(daemon, app, state):
    def seeds():
        yield from range(60)
        until(lambda: (call := open_call(daemon, "render_after")) and call["inputs_done"] >= 31)
        state["first may end"] = True

    results = flowing.render_after.map(seeds(), kwargs={"state": state})
    assert [seed for seed, _ in results] == list(range(60))


def test_a_nested_map_gets_more_than_its_window(app):
    assert flowing.render_all.remote(40) == 80 * MIB


@pytest.mark.parametrize("method", ["frames", "frames_awaited"])
@pytest.mark.parametrize("camera", [flowing.Camera, flowing.SharedCamera], ids=["alone", "shared"])
def test_a_generator_waits_for_a_slow_loop(daemon, app, monkeypatch, camera, method):
    arrived = []
    items_of = stream._items
    monkeypatch.setattr(stream, "_items", lambda *args: arrived.extend(args[0]) or items_of(*args))
    frames = getattr(camera(), method).remote_gen(120)
    next(frames)
    paused_call(daemon, method)
    if camera is flowing.SharedCamera:
        assert camera().label.remote(1) == -1  # The container's other inputs go on.
        arrived.pop()
    ahead = [len(arrived) - number for number, _ in frames]
    assert len(ahead) == 119
    assert max(ahead) < 60


def test_a_paused_generator_can_be_cancelled_and_keeps_its_container(daemon, app):
    def containers():
        listed = daemon.client().request("GET", "/api/v1/containers")["items"]
        return {each["id"] for each in listed if each["function"] == "Camera"}

    frames = flowing.Camera().frames.remote_gen(10**9)
    next(frames)
    paused_call(daemon, "frames")
    before = containers()
    frames.close()
    assert flowing.Camera().label.remote(1) == -1
    assert containers() == before != set()


def test_a_loop_may_call_the_only_container_of_its_generator(app):
    camera = flowing.Camera()
    labels = [camera.label.remote(number) for number, _ in camera.frames.remote_gen(50)]
    assert labels == [-number for number in range(50)]


def test_such_a_loop_over_an_endless_generator_gets_an_error(app, monkeypatch):
    monkeypatch.setattr(value_spool, "SPOOL_BYTES_MAX", 4 * MIB)
    camera = flowing.Camera()
    with pytest.raises(hostd.exception.ResourceExhaustedError, match="waits for the container"):
        _ = [camera.label.remote(number) for number, _ in camera.frames.remote_gen(10**9)]


def test_a_failed_input_cancels_later_ones_at_once_and_earlier_ones_are_yielded(app, state):
    results = []
    names = ["good", "slow", "bad", "late", "later"]
    with pytest.raises(ValueError, match="input 2 of measure .* with 'bad'") as caught:
        results.extend(flowing.measure.map(names, kwargs={"state": state}))
    assert results == ["GOOD", "SLOW"]
    assert caught.value.args == ("cannot identify image file", 7)


def test_a_spawned_map_whose_iterator_raises_ends_with_the_inputs_before(app):
    def numbers():
        yield from range(600)
        raise LookupError("no more")

    with pytest.raises(LookupError, match="the 600 inputs before this error") as caught:
        flowing.double.spawn_map(numbers())
    call = hostd.FunctionCall.from_id(re.search(r"fc-\w+", caught.value.__notes__[0])[0])
    assert list(call.iter()) == [2 * number for number in range(600)]


def test_an_app_that_stops_warns_of_the_spawned_calls_that_it_cancels(daemon, capsys):
    other = hostd.App("leaving")
    sleep = other.function(serialized=True, name="sleep")(lambda length: time.sleep(length))
    with other.run():
        sleep.spawn_map([900, 900])
    assert re.search("without a result: 2.*detach=True", capsys.readouterr().err)


@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGKILL], ids=["Ctrl-C", "kill"])
def test_the_results_of_a_detached_map_can_be_fetched_when_its_client_has_gone(
    daemon, state, ending
):
    words = ["run", "--detach", f"{PROGRAM}::doubled", "--name", state.name]
    with subprocess.Popen(
        [sys.executable, "-m", "hostd.cli", *words], env=daemon.environ, stderr=subprocess.PIPE
    ) as client:
        try:
            until(lambda: "client has" in state)
        finally:
            client.send_signal(ending)
        said = client.communicate(timeout=120)[1].decode()
    state["client has gone"] = True
    call = re.search(r"hostctl attach (fc-\w+)", said)[1]
    assert daemon.hostctl("attach", call).stdout.split() == ["0", "2", "4", "6", "8"]


def test_a_failed_detached_map_is_retried_after_its_app_has_ended(daemon, state):
    failed = daemon.hostctl("run", "--detach", f"{PROGRAM}::measured", "--name", state.name)
    assert failed.stdout.split() == ["GOOD", "SLOW"]
    call = re.search(r"input 2 of measure in call (fc-\w+)", failed.stderr)[1]
    ask = daemon.client().request
    app_id = ask("GET", f"/api/v1/calls/{call}")["app_id"]
    until(lambda: ask("GET", f"/api/v1/apps/{app_id}")["state"] == "stopped")
    state["mended"] = True
    retried = daemon.hostctl("calls", "retry", call)
    assert re.search(r"inputs\s+2", retried.stdout), retried.stderr
    assert list(hostd.FunctionCall.from_id(call).iter()) == ["GOOD", "SLOW", "BAD", "LATE"]
    assert [state[f"{name} runs"] for name in ("good", "slow", "bad", "late")] == [1, 1, 2, 2]
    assert ask("GET", f"/api/v1/calls/{call}/inputs")["runs"] == [["succeeded", 4]]
    assert "no failed or cancelled input" in daemon.hostctl("calls", "retry", call).stderr


def test_a_retry_says_why_a_call_cannot_run_again(daemon, app, state):
    waiting = flowing.double.spawn(1, state)
    assert "has not ended" in daemon.hostctl("calls", "retry", waiting.object_id).stderr
    waiting.cancel()
    flowing.render_all.remote(0)
    plain = daemon.client().request("GET", "/api/v1/calls?function=render_all")["items"][0]
    assert "no durable call" in daemon.hostctl("calls", "retry", plain["id"]).stderr
