"""``pytest --resume`` records each result, and runs only what has not passed on this content.

docs/internals/long-tests.md describes its use. With pytest-xdist, the main process reads and writes
the journal, and the workers select the tests and watch the time budget.
"""

import time
from collections import Counter, defaultdict

import pytest

from tests.support.resume.content import Content
from tests.support.resume.journal import Journal, commits_since, current_revision
from tests.support.resume.leftovers import mark_children, stop_leftovers

SUITE = pytest.StashKey[set]()
"""The names of all tests that the command asks for, including those that have passed."""
QUICK_TEST_S = 0.5


def pytest_addoption(parser):
    add = parser.getgroup("resume", "long suites that can stop and go on").addoption
    add("--resume", action="store_true", help="run only what has not passed on this content")
    add("--pending", action="store_true", help="list what has not passed, and run nothing")
    add("--again", action="store_true", help="also run what has passed")
    add("--since", metavar="COMMIT", help="also accept passes on this commit and on later ones")
    add("--budget", metavar="MINUTES", type=float, help="start no test after this time")


@pytest.hookimpl(wrapper=True)
def pytest_cmdline_main(config):
    if config.option.pending:
        config.option.numprocesses = 0  # A list needs no workers.
    return (yield)


def pytest_configure(config):
    option = config.option
    if not option.resume:
        if option.pending or option.again or option.since or option.budget is not None:
            raise pytest.UsageError("--pending, --again, --since and --budget need --resume.")
        return
    if option.budget is not None and not option.budget > 0:
        raise pytest.UsageError("--budget must be a positive number of minutes.")
    if hasattr(config, "workerinput"):
        passed = config.workerinput["passed"]
    else:
        recorder = Recorder(config)
        config.pluginmanager.register(recorder)
        passed = recorder.passed_before
    config.pluginmanager.register(Selector(config, passed))


class Selector:
    """Decides which tests this process runs."""

    def __init__(self, config, passed):
        self._passed = passed
        self._deadline = time.monotonic() + 60 * (config.option.budget or float("inf"))

    @pytest.hookimpl(trylast=True)  # -m and -k have made their choice by then.
    def pytest_collection_modifyitems(self, config, items):
        passed = [item for item in items if item.nodeid in self._passed]
        items[:] = [item for item in items if item.nodeid not in self._passed]
        config.hook.pytest_deselected(items=passed)
        names = [item.nodeid for item in passed]
        if hasattr(config, "workeroutput"):
            config.workeroutput["left_out"] = names
        else:
            config.stash[SUITE].update(names, (item.nodeid for item in items))

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item, nextitem):
        result = yield
        if nextitem is not None and time.monotonic() > self._deadline:
            item.session.shouldstop = "the time budget is used up"
        return result


class Recorder:
    """Writes results as they arrive, and lists at the end what has not passed."""

    def __init__(self, config):
        self._option = config.option
        self._root = config.rootpath
        self._suite = config.stash.setdefault(SUITE, set())
        self._reports = defaultdict(list)
        self._revision = current_revision(self._root)
        self._journal = Journal(self._root)
        self._is_edited = False
        self._content = Content(self._root)
        self._edited_paths = set()
        self._accepted = set()
        if self._option.since:
            self._accepted |= commits_since(self._root, self._option.since)
        outcomes = (
            {} if self._option.again else self._journal.outcomes(self._content, self._accepted)
        )
        self.passed_before = {test for test, outcome in outcomes.items() if outcome == "passed"}

    @pytest.hookimpl(tryfirst=True)  # The workers must inherit the mark.
    def pytest_sessionstart(self, session):
        if self._option.pending:
            return
        stopped = stop_leftovers(self._root)
        if stopped:
            session.config.get_terminal_writer().line(
                f"Stopped the processes that an earlier run left behind: {stopped}."
            )
        mark_children(self._root)

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node):
        node.workerinput["passed"] = self.passed_before

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids):
        self._suite.update(ids)

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node):
        self._suite.update(getattr(node, "workeroutput", {}).get("left_out", ()))

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self):
        return True if self._option.pending else None

    def pytest_runtest_logstart(self, nodeid):
        # This stays the test's latest outcome if the run is killed.
        self._add(nodeid, "interrupted")

    def pytest_runtest_logreport(self, report):
        reports = self._reports[report.nodeid]
        reports.append(report)
        seconds = round(sum(each.duration for each in reports), 2)
        if report.failed:
            self._add(report.nodeid, "failed", seconds=seconds, error=report.longreprtext)
        elif report.when == "teardown" and not any(each.failed for each in reports):
            is_skipped = any(each.skipped and not hasattr(each, "wasxfail") for each in reports)
            if is_skipped:
                self._add(report.nodeid, "skipped")
            elif any(each.when == "call" for each in reports):  # --setup-only calls no test.
                kind = dict(report.user_properties).get("kind")
                self._add(report.nodeid, "passed", seconds=seconds, kind=kind)

    def _add(self, test, outcome, **details):
        # Daemons load the checkout's code when they start, so an edit changes what is tested.
        if outcome != "interrupted" and self._must_look_for_edits(details.get("seconds", 0)):
            changes = Content(self._root).hashes.items() ^ self._content.hashes.items()
            self._edited_paths.update(path for path, _ in changes)
        if any(self._content.affects(path, test) for path in self._edited_paths):
            self._is_edited = True
            self._journal.add(test, f"{self._revision}+edited", outcome, **details)
        else:
            content = self._content.digest_for(test)
            self._journal.add(test, self._revision, outcome, content=content, **details)

    def _must_look_for_edits(self, seconds):
        # A look costs more than most unit tests, which only use code that is loaded already.
        is_large_run = len(self._reports) > 100
        return seconds > QUICK_TEST_S or not is_large_run or len(self._reports) % 100 == 0

    def _outcomes(self):
        verdicts = self._journal.last_verdicts()
        known = {test: f"{verdict} on earlier code" for test, verdict in verdicts.items()}
        known |= self._journal.outcomes(self._content, self._accepted)
        return {test: known.get(test, "not run") for test in sorted(self._suite)}

    def pytest_sessionfinish(self, session, exitstatus):
        if self._suite and exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK
        if self._option.pending and set(self._outcomes().values()) - {"passed", "skipped"}:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter):
        since = f" or since {self._option.since}" if self._option.since else ""
        terminalreporter.section(f"results on {self._revision}{since}")
        outcomes = self._outcomes()
        passes = {test: each["revision"] for test, each in self._journal.latest_passes().items()}
        for test, outcome in outcomes.items():
            if outcome != "passed":
                history = f"last passed on {passes[test]}" if test in passes else "no pass recorded"
                terminalreporter.line(f"{outcome}: {test} ({history})")
        if self._is_edited:
            terminalreporter.line(
                "The checkout changed during the run. The results that this affects do not count."
            )
        counts = sorted(Counter(outcomes.values()).items())
        total = ", ".join(f"{count} {outcome}" for outcome, count in counts)
        terminalreporter.line(f"In total: {total or 'no tests'}.")
