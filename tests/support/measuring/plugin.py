"""Lets an interrupted run count: the shortest modules go first, and each test saves its lines."""

import os
import sys
from pathlib import Path

import coverage
import pytest

from tests.support.measuring.recording import VARIABLE, Appender

APPENDER = Appender(coverage.Coverage.current(), Path(os.environ[VARIABLE]))


@pytest.hookimpl(wrapper=True, tryfirst=True)  # This sorts after tests/conftest.py has.
def pytest_collection_modifyitems(items):
    from tests.support import suites

    yield
    seconds = suites.seconds_of_modules(items)
    items.sort(key=lambda item: seconds[suites.module_of(item)])
    _note("selected", "w", [item.nodeid for item in items])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    tracer = sys.gettrace()
    result = yield
    sys.settrace(
        tracer
    )  # A test that traces by itself would end the measurement of all later ones.
    APPENDER.append()  # After Ctrl-C, pytest-xdist kills a worker that is slow to end.
    _note("ended", "a", [item.nodeid])
    return result


def _note(name, mode, tests):
    with Path(os.environ[VARIABLE], f"{name}.{os.getpid()}").open(mode) as file:
        file.writelines(f"{each}\n" for each in tests)
