"""A call and the calls that are nested in it have one log and one table."""

import re
import time
from datetime import UTC, datetime

import nested_run
import pytest

import hostd
from hostd.sdk.client import Client
from hostd.sdk.logs import read_lines
from tests.daemon_process import DaemonProcess, shared_data_dir


@pytest.fixture(scope="module")
def host():
    with DaemonProcess(shared_data_dir()) as process, pytest.MonkeyPatch.context() as patch:
        patch.setenv("HOSTD_SOCKET", str(process.socket))
        nested_run.app.deploy()
        yield process
        process.client().request("POST", f"/api/v1/apps/{nested_run.app.app_id}/stop")
        Client.shared().close()


def spawn(name, *args):
    return hostd.Function.from_name("nested-run", name).spawn(*args).object_id


def output(host, *words):
    return host.hostctl(*words, check=True).stdout.splitlines()


def lines_of_night(day):
    parts = [(f"transform] transformed {day} {n}", f"check] checked {day} {n}") for n in range(4)]
    nested = [f"extract] extracted {day}", *(line for part in parts for line in part)]
    published = f"[publish] published {day}"
    return [f"begun {day}", *(f"[{each}" for each in nested), f"done {day}", published]


@pytest.fixture(scope="module")
def nights(host):
    """Two runs in the same containers, each with what a follower has seen of it."""
    found = {}
    for day in ("monday", "tuesday"):
        call = spawn("nightly", day)
        found[day] = call, output(host, "logs", "-f", call)
    return found


def test_a_follower_gets_the_nested_calls_until_the_last_spawned_one_has_ended(nights):
    for day, (_, followed) in nights.items():
        assert followed == lines_of_night(day)


def test_the_log_of_a_call_has_its_nested_calls_and_no_others(host, nights):
    assert output(host, "logs", nights["monday"][0]) == lines_of_night("monday")


def test_the_log_of_an_app_names_the_function_of_each_line(host, nights):
    assert output(host, "logs", "nested-run", "--grep", "ed monday 3") == [
        "[transform] transformed monday 3",
        "[check] checked monday 3",
    ]


def test_inputs_of_one_map_that_run_together_are_in_its_log(host):
    call = hostd.Function.from_name("nested-run", "beside").spawn_map(range(2)).object_id
    assert sorted(output(host, "logs", "-f", call)) == ["beside 0", "beside 1"]


def moments_of(host, call):
    lines = read_lines(host.client(), call, tail=100, follow=False)
    return [datetime.fromtimestamp(each["at_us"] / 1e6, UTC).isoformat() for each in lines]


def test_a_range_of_time_includes_both_its_ends(host, nights):
    call = nights["monday"][0]
    moments = moments_of(host, call)
    between = "--since", moments[2], "--until", moments[4]
    assert output(host, "logs", call, *between) == lines_of_night("monday")[2:5]
    assert output(host, "logs", "nested-run", *between) == lines_of_night("monday")[2:5]


def test_a_follower_of_an_app_ends_at_its_until(host, nights):
    since = moments_of(host, nights["tuesday"][0])[-1]
    between = "--since", since, "--until", str(time.time() + 1), "--grep", "published"
    assert output(host, "logs", "-f", "nested-run", *between) == ["[publish] published tuesday"]


def test_a_call_is_shown_with_the_first_failure_on_top_and_its_nested_calls(host):
    call = spawn("nightly", "bad")
    output(host, "logs", "-f", call)
    for command in (["calls", "show"], ["explain"]):
        first, *shown = output(host, *command, call)
        assert first.startswith("first failure: input 2 of transform, ")
        assert shown[shown.index("") - 1] == "  ValueError: part 2 is torn"
        rows = re.findall(
            r"^( *\w+)(?: \(\d calls\))? +(succeeded|failed) +\d", "\n".join(shown), re.M
        )
        assert rows[:3] == [
            ("nightly", "failed"),
            ("  extract", "succeeded"),
            ("  transform", "failed"),
        ]


def test_a_run_is_whole_after_a_restart(host, nights):
    call = nights["monday"][0]
    moments, table = moments_of(host, call), output(host, "calls", "show", call)[-5:]
    host.stop()
    host.start()
    assert output(host, "logs", call) == lines_of_night("monday")
    assert output(host, "calls", "show", call)[-5:] == table
    between = "--since", moments[2], "--until", moments[4]
    assert output(host, "logs", "nested-run", *between) == lines_of_night("monday")[2:5]
