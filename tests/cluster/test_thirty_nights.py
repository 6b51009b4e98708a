"""``examples/warehouse`` runs for 30 nights on two hosts, with a real PostgreSQL, DuckDB and dbt.

The daemons' clocks jump from one night to the next. Containers keep the machine's clock, so a run
that asked it for the date would load the wrong day. The month is played once, and each test then
checks one of its results.
"""

import os
import re
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from playwright.sync_api import expect

from tests.browser import chromium, open_browser
from tests.cluster.lab import wait_for
from tests.fakes.webhook import webhook
from tests.support.warehouse import EXAMPLE, SERVERS, PlainMachine, lab_with_image, shop

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long, pytest.mark.timeout(3_600)]

SCHEDULE = "warehouse.nightly"
BERLIN = ZoneInfo("Europe/Berlin")
NIGHTS = range(1, 31)
DAYLIGHT_TIME_BEGINS = 19
"""On 28 March 2027, Berlin's clocks jump from 2:00 to 3:00, over the schedule's 2:30."""
MISSED, SKIPPED, WRONG_MODEL, WRONG_PASSWORD = (5, 6), (11, 12), 16, 26
BAD_NIGHTS = (*MISSED, *SKIPPED, WRONG_MODEL, WRONG_PASSWORD)
MESSAGES = {
    7: "missed",
    8: "is ok again",
    11: "skipped",
    13: "is ok again",
    16: "dbt has failed",
    17: "is ok again",
    26: "password authentication failed",
    27: "is ok again",
}
"""The nights that end with a message at the webhook, and a part of each message's text."""
DEPLOY_DURING_RUN = 22
NEW_PASSWORD = "the-second-password"
DEADLINE_S = 600

MODEL = "transforms/models/daily_sales.sql"
WITH_TYPO = ("pipeline.py", "app = ", "with image.imports():\n    import duck_db\napp = ")
WITH_WRONG_MODEL = (MODEL, "sum(amount)", "-sum(amount)")
WITH_NEW_COLUMN = (MODEL, "AS revenue", "AS revenue, max(amount) AS largest")
ALARM = """
import hostd

@(app := hostd.App("alarm")).function(schedule=hostd.Period(years=50))
def ring(): ...
"""
SALES_BY_POSTGRES = """
    SELECT (ordered_at AT TIME ZONE 'Europe/Berlin')::date, region, product, count(*), sum(amount)
    FROM orders GROUP BY 1, 2, 3 ORDER BY 1, 2, 3
"""


def due_time(night):
    """Return the time at which Debian's cron would run a night."""
    if night == DAYLIGHT_TIME_BEGINS:
        return datetime(2027, 3, 28, 3, tzinfo=BERLIN)
    return datetime(2027, 3, 9, 2, 30, tzinfo=BERLIN) + timedelta(days=night)


def day_of(night):
    """Return the day that a night loads, as the tables have it."""
    return str(due_time(night).date() - timedelta(days=1))


class Team:
    """Ada owns the pipeline, and the user ci deploys it. Both reach the lab with tokens."""

    def __init__(self, lab, source, hook_url, posts):
        self.lab, self.source, self.posts = lab, source, posts
        self.new_code = self.checkout("new", WITH_NEW_COLUMN)
        self._began_s = time.monotonic()
        self.facts = {}
        """What the month has shown on its way, by name."""
        lab.ctl("cluster", "set", "runtime.open_addresses", f"{source.address}:{source.port}")
        lab.ctl("cluster", "set", "api.callback_networks", f"{source.address}/32")
        self._access, self._tokens = lab.access(), {}
        for user in ("ada", "ci"):
            lab.ctl("user", "add", user)
            self._tokens[user] = lab.api("POST", "/tokens", {"user": user})["token"]
        (lab.work / "alarm.py").write_text(ALARM)
        lab.ctl("deploy", "alarm.py")

        self.ctl("notify", "set", hook_url)
        variables = (f"{name}={value}" for name, value in source.variables.items())
        self.ctl("secret", "create", "shop-db", *variables)
        self.ctl("deploy", EXAMPLE / "pipeline.py")
        self.ctl("app", "share", "warehouse", "--with", "ci", "--change")
        self.ctl("secret", "share", "shop-db", "--with", "ci")
        self.ctl("volume", "share", "warehouse", "--with", "ci", "--change")
        self._ids = {each["function"]: each["id"] for each in lab.api("GET", "/schedules")["items"]}

    def try_ctl(self, *words, user="ada"):
        host = self.lab.host(1)  # Its prefix gives the client the lab's network and clock.
        variables = {**host.environ, **self._access, "HOSTD_TOKEN": self._tokens[user]}
        del variables["HOSTD_SOCKET"]
        return subprocess.run(
            [*host.prefix, sys.executable, "-B", "-m", "hostd.cli", *words],
            env=variables,
            capture_output=True,
            text=True,
            timeout=3 * DEADLINE_S,
        )

    def ctl(self, *words, user="ada"):
        done = self.try_ctl(*words, user=user)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def checkout(self, name, edit):
        """Return a copy of the example in which one text of one file is replaced."""
        code = shutil.copytree(EXAMPLE, self.lab.work / name)
        path, old, new = edit
        text = (code / path).read_text()
        assert text.count(old) == 1
        (code / path).write_text(text.replace(old, new))
        return code

    def runs(self):
        """Return the rows of the schedule's history by their nights."""
        rows = self.lab.api("GET", f"/schedules/{self._ids[SCHEDULE]}/runs")["items"]
        nights = {due_time(night).isoformat(): night for night in NIGHTS}
        assert len({row["due"] for row in rows}) == len(rows)
        return {nights[row["due"]]: row for row in rows}

    def state_of(self, night):
        return self.runs().get(night, {}).get("state")

    def health(self):
        (schedule,) = (e for e in self.lab.api("GET", "/schedules")["items"] if e["owner"] == "ada")
        return schedule["state"]

    def begin(self, night):
        """Move the clocks to a night's due time, and wait until the leader has noticed."""
        set_clocks(self.lab, due_time(night))
        print(f"night {night} begins after {time.monotonic() - self._began_s:.0f} s", flush=True)

        def has_row():
            # The leader looks at its clock once a minute, and whenever any schedule is changed.
            self.lab.api("POST", f"/schedules/{self._ids['alarm.ring']}/resume")
            return self.state_of(night)

        wait_for(f"the row of night {night}", has_row)

    def end(self, night, state="succeeded"):
        """Wait for the end of a night's run, and for the messages that are expected by then."""
        is_open = (None, "waiting", "running")
        wait_for(
            f"night {night}", lambda: self.state_of(night) not in is_open, deadline_s=DEADLINE_S
        )
        run = self.runs()[night]
        assert run["state"] == state, (night, run, self.try_ctl("logs", run["id"]).stdout)
        count = sum(each <= night for each in MESSAGES)
        wait_for(f"the message of night {night}", lambda: len(self.posts) >= count)

    def play(self, *nights, state="succeeded"):
        for night in nights:
            self.begin(night)
            self.end(night, state)

    def fetch_volume(self, name):
        self.ctl("volume", "get", "warehouse", "/", self.lab.work / name)
        return self.lab.work / name


def set_clocks(lab, moment):
    for number in (1, 2):
        lab.set_clock(number, int(moment.timestamp() - time.time()) + 1)


def outage(team):
    """Both hosts are off for nights 5, 6 and 7, and come back on the next morning."""
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda host: host.stop(), team.lab.hosts))
        set_clocks(team.lab, due_time(7) + timedelta(hours=6))
        list(pool.map(lambda host: host.start(), team.lab.hosts))
    team.end(7)


def hung_source(team):
    """The queries of night 10 wait for a lock until after night 12."""
    with team.source.hanging():
        team.begin(10)
        wait_for("a query waits", team.source.waiting_queries, deadline_s=DEADLINE_S)
        team.play(*SKIPPED, state="skipped")
        team.facts["health while it hangs"] = team.health()
    team.end(10)
    team.play(13)


def broken_deploys(team):
    """The first version cannot start. The second one starts, and fails dbt's test at night."""
    typo = team.checkout("typo", WITH_TYPO) / "pipeline.py"
    team.facts["deploy with a typo"] = team.try_ctl("deploy", typo, user="ci")
    team.play(15)
    team.ctl("deploy", team.checkout("wrong", WITH_WRONG_MODEL) / "pipeline.py", user="ci")
    team.play(WRONG_MODEL, state="failed")
    team.ctl("app", "rollback", "warehouse")
    team.play(17)


def deploy_during_a_run(team):
    with team.source.hanging():
        team.begin(DEPLOY_DURING_RUN)
        wait_for("a query waits", team.source.waiting_queries, deadline_s=DEADLINE_S)
        team.ctl("deploy", team.new_code / "pipeline.py", user="ci")
    team.end(DEPLOY_DURING_RUN)


def new_password(team):
    """Ada learns of the new password from a failed night. She changes the secret, and no more."""
    team.source.set_password(NEW_PASSWORD)
    team.play(WRONG_PASSWORD, state="failed")
    team.ctl("secret", "create", "shop-db", "--update", f"PGPASSWORD={NEW_PASSWORD}")
    team.play(27)


def backfill_through_a_change_of_leader(team):
    """In a lab of two hosts, the leader hands over when it is stopped."""
    first, last = (str(due_time(night).date()) for night in (NIGHTS[0], NIGHTS[-1]))
    options = ("--from", first, "--to", last, "--skip-succeeded", "--parallel", "3")
    with ThreadPoolExecutor(1) as pool:
        with team.source.hanging():
            backfill = pool.submit(team.try_ctl, "schedule", "run", SCHEDULE, *options)
            wait_for("a query waits", team.source.waiting_queries, deadline_s=DEADLINE_S)
            (old := team.lab.leader()).stop()
            old.start()
            assert team.lab.leader() is not old
        team.facts["backfill"] = backfill.result()


def play_the_month(team):
    lab = team.lab
    lab.ctl("host", "cordon", lab.id(2))
    team.play(1, 2, 3, 4)
    outage(team)
    # The second host takes over the tables, and from night 14 on, both hosts get work.
    lab.ctl("host", "cordon", lab.id(1))
    lab.ctl("host", "uncordon", lab.id(2))
    team.play(8, 9)
    hung_source(team)
    lab.ctl("host", "uncordon", lab.id(1))
    team.play(14)
    broken_deploys(team)
    team.play(18, DAYLIGHT_TIME_BEGINS, 20, 21)
    deploy_during_a_run(team)
    team.play(23, 24, 25)
    new_password(team)
    team.play(28, 29, 30)
    team.facts["runs before the backfill"] = team.runs()
    team.facts["volume before the backfill"] = team.fetch_volume("before")
    backfill_through_a_change_of_leader(team)
    team.facts["runs"] = team.runs()
    team.facts["volume"] = team.fetch_volume("after")


def open_webhook_outside(stack, lab):
    def enter():
        with open(lab.outside[1].removeprefix("--net=")) as namespace:
            os.setns(namespace.fileno())
        return stack.enter_context(webhook(lab.address(SERVERS)))

    with ThreadPoolExecutor(1) as pool:  # Only its thread enters the namespace.
        return pool.submit(enter).result()


@pytest.fixture(autouse=True)
def _leaves_nothing():
    """The lab ends all daemons, and what they started."""


@pytest.fixture(scope="module")
def team():
    lab = lab_with_image(2, clocks=True)
    lab.host(1).settings["web.listen"] = lab.host(2).settings["web.listen"] = "0.0.0.0:7902"
    set_clocks(lab, due_time(1) - timedelta(hours=12))
    with lab, ExitStack() as stack:
        source = stack.enter_context(shop(lab.address(SERVERS), lab.outside, due_time(31)))
        made = Team(lab, source, *open_webhook_outside(stack, lab))
        play_the_month(made)
        yield made


@pytest.fixture(scope="module")
def plain(team, tmp_path_factory):
    return PlainMachine(team.source, tmp_path_factory.mktemp("plain"), team.lab.outside)


def sales_by_postgres(team):
    days = {day_of(night) for night in NIGHTS}
    return [row for row in team.source.sql(SALES_BY_POSTGRES) if row[0] in days]


def test_each_night_has_one_row_that_says_what_became_of_it(team):
    expected = dict.fromkeys(NIGHTS, "succeeded") | dict.fromkeys(MISSED, "missed")
    expected |= dict.fromkeys(SKIPPED, "skipped")
    expected |= dict.fromkeys((WRONG_MODEL, WRONG_PASSWORD), "failed")
    runs = team.facts["runs before the backfill"]
    assert {night: run["state"] for night, run in runs.items()} == expected


def test_each_trouble_has_led_to_one_message_and_its_end_to_another(team):
    events = [(post["name"], post["event"]) for post in team.posts]
    assert events == [(SCHEDULE, "failed"), (SCHEDULE, "recovered")] * 4, team.posts
    for post, cause in zip(team.posts, MESSAGES.values(), strict=True):
        assert cause in post["text"]


def test_a_schedule_whose_source_hangs_is_late(team):
    assert team.facts["health while it hangs"] == "late"


def test_a_deploy_that_cannot_start_fails_and_names_the_cause(team):
    done = team.facts["deploy with a typo"]
    assert done.returncode != 0
    assert "No module named 'duck_db'" in done.stderr


def test_the_log_of_a_failed_night_has_the_error_of_its_nested_call(team):
    run = team.facts["runs before the backfill"][WRONG_PASSWORD]
    assert "password authentication failed" in team.ctl("logs", run["id"])


def test_a_bad_night_has_published_nothing(team, plain):
    sales = plain.tables_in(team.facts["volume before the backfill"])["daily_sales"]
    assert {row[0] for row in sales} == {day_of(n) for n in NIGHTS if n not in BAD_NIGHTS}


def test_the_backfill_has_run_the_bad_nights_and_no_others(team):
    assert team.facts["backfill"].returncode == 0, team.facts["backfill"].stderr
    runs = team.facts["runs"]
    assert {run["state"] for run in runs.values()} == {"succeeded"}
    assert {night for night, run in runs.items() if run["cause"] == "backfill"} == set(BAD_NIGHTS)


def test_the_tables_equal_those_of_the_same_code_on_a_plain_machine(team, plain):
    """The night of the deploy has run on the old code, so its day lacks the new column."""
    on_old_code = [n for n in NIGHTS if n <= DEPLOY_DURING_RUN and n not in BAD_NIGHTS]
    on_new_code = [night for night in NIGHTS if night not in on_old_code]
    for code, nights in ((EXAMPLE, on_old_code), (team.new_code, on_new_code)):
        with plain.running(code) as run_night:
            for night in nights:
                run_night(due_time(night))
    assert plain.tables_in(team.facts["volume"]) == plain.tables_in(plain.folder)


def test_the_table_has_each_order_once_also_on_the_day_of_23_hours(team, plain):
    sales = plain.tables_in(team.facts["volume"])["daily_sales"]
    assert [row[:5] for row in sales] == sales_by_postgres(team)
    assert sum(int(row[3]) for row in sales if row[0] == "2027-03-28") == 23 * 12


def test_the_dashboard_refuses_somebody_without_a_token(team):
    url = f"https://{team.lab.address(1)}:7902/web/warehouse-dashboard/"
    curl = ["curl", "-sk", "--noproxy", "*", "-o", os.devnull, "-w", "%{http_code}", url]
    assert subprocess.check_output([*team.lab.outside, *curl], text=True, timeout=60) == "401"


def test_the_dashboard_shows_days_that_are_repeated_after_a_correction(team, plain, tmp_path):
    def summary():
        rows = sales_by_postgres(team)
        return f"{sum(int(row[3]) for row in rows)} orders on {len({row[0] for row in rows})} days"

    wrapper = tmp_path / "chromium"
    wrapper.write_text(f'#!/bin/sh\nexec {" ".join(team.lab.outside)} {chromium()} "$@"\n')
    wrapper.chmod(0o755)
    link = re.search(r"https://\S+", team.ctl("deploy", team.new_code / "pipeline.py"))[0]
    with open_browser(wrapper) as browser:
        page = browser.new_page(ignore_https_errors=True)
        page.goto(link, timeout=DEADLINE_S * 1_000)
        expect(page.get_by_text(summary())).to_be_visible()

        # One day loses all its orders, and the days around it lose some.
        cancelled = "ordered_at BETWEEN '2027-03-20 12:00+01' AND '2027-03-22 12:00+01'"
        team.source.sql(f"DELETE FROM orders WHERE {cancelled}")
        days = ("--from", "2027-03-21", "--to", "2027-03-23", "--parallel", "3")
        team.ctl("schedule", "run", SCHEDULE, *days)
        page.reload()
        expect(page.get_by_text(summary())).to_be_visible()
    sales = plain.tables_in(team.fetch_volume("corrected"))["daily_sales"]
    assert [row[:5] for row in sales] == sales_by_postgres(team)
