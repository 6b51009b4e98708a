"""When containers count as crashing in a loop."""

from hostd.errors import ConnectionError, ContainerExitedError, FunctionImportError
from hostd.functions.failures import STEADY_US


def loops(one):
    return [each.text for each in one.scheduler.crash_loops()]


def die_at_work(one, function, error):
    one.call(function, b"x", kind="unary")
    one.advance(1)
    container = one.launcher.last
    container.ready()
    container.exit(error)


async def test_containers_that_die_under_their_inputs_loop_until_one_answers(one):
    function = one.function()
    die_at_work(one, function, ContainerExitedError("signal 11"))
    assert loops(one) == []
    die_at_work(one, function, ContainerExitedError("signal 11"))
    assert loops(one) == ["2 containers in a row crashed: signal 11"]
    one.call(function, b"x", kind="unary")
    one.launcher.last.ready()
    one.launcher.last.raise_error()
    assert loops(one) == []


async def test_lost_hosts_are_no_crashes(one):
    function = one.function()
    for _ in range(3):
        die_at_work(one, function, ConnectionError("its host is gone"))
    assert loops(one) == []


async def test_a_container_that_stays_ready_ends_the_loop(one):
    one.function(min_containers=1)
    for _ in range(2):
        one.launcher.last.exit(FunctionImportError("import raised\n\nTraceback\nOSError: no GPU"))
        one.advance(1)
    one.launcher.last.ready()
    assert loops(one) == ["2 containers in a row crashed: import raised: no GPU"]
    one.advance(STEADY_US / 1e6 + 1)
    assert loops(one) == []
