"""The rows and the first failure of a run."""

from hostd.control.apps.call_runs import Run, summary_of
from hostd.model import CallInfo


def call(name, function, parent="", *, at=0, until=100, state="succeeded", **more):
    fields = {"kind": "unary", "inputs_total": 1, "inputs_done": 1, **more}
    return CallInfo(
        id=name,
        app_id="ap-1",
        function_id="fu-1",
        function=function,
        state=state,
        created_at_us=at,
        finished_at_us=until,
        parent=parent and f"{parent}:0",
        **fields,
    )


def summary(root, *nested, may_see=lambda _: True):
    run = Run(root)
    for each in nested:
        run.children.setdefault(each.parent.partition(":")[0], []).append(each)
    return summary_of(run, may_see=may_see, now_us=500)


def test_many_calls_of_one_function_share_a_row_and_so_do_their_nested_calls():
    parts = [call(f"p{n}", "part", "root", at=n) for n in range(3_000)]
    checks = [call(f"c{n}", "check", f"p{n}", at=n) for n in range(3_000)]
    loads = [call(f"l{n}", "load", "root", at=5_000 + n) for n in range(2)]
    rows = summary(call("root", "nightly"), *parts, *checks, *loads).rows
    assert [(each.depth, each.function, each.calls) for each in rows] == [
        (0, "nightly", 1),
        (1, "part", 3_000),
        (2, "check", 3_000),
        (1, "load", 1),
        (1, "load", 1),
    ]


def test_a_shared_row_leads_to_its_first_failed_call():
    parts = [
        call(f"p{n}", "part", "root", state="failed" if n == 3 else "succeeded") for n in range(5)
    ]
    row = summary(call("root", "nightly"), *parts).rows[1]
    assert (row.call_id, row.state) == ("p3", "failed")


def test_a_map_fails_with_its_first_failed_input_and_not_at_its_end():
    failure = {"inputs_failed": 1, "failed_at_us": 10, "failed_input": 7, "error": {"code": "x"}}
    mapped = call("map", "part", "root", kind="map", state="cancelled", until=90, **failure)
    other = call("other", "load", "root", state="failed", until=50)
    found = summary(call("root", "nightly", state="failed", until=80), other, mapped)
    assert (found.first_failure.call_id, found.first_failure.input) == ("map", 7)
    assert found.rows[2].state == "failed"


def test_a_cancelled_call_is_no_failure():
    cancelled = call("map", "part", "root", state="cancelled", error={"code": "cancelled"})
    assert summary(call("root", "nightly"), cancelled).first_failure is None


def test_the_error_of_a_call_that_the_reader_may_not_see_is_left_out():
    failed = call("inner", "load", "root", state="failed", error={"detail": "private"})
    found = summary(call("root", "nightly"), failed, may_see=lambda each: each.id == "root")
    assert (found.first_failure.function, found.first_failure.error) == ("load", None)


def test_a_run_with_an_open_call_lasts_until_now():
    spawned = call("inner", "load", "root", state="running", until=None)
    assert summary(call("root", "nightly"), spawned).until_us == 500
