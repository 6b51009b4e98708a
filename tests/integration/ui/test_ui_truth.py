"""Pages say what is true, and show what the API says about an action's effects."""

import re

import pytest
from playwright.sync_api import expect

from tests.browser import act
from tests.support.ui_actions import Things

pytestmark = pytest.mark.takes_turns


@pytest.fixture
def things(host, tmp_path):
    return Things(host, tmp_path)


@pytest.mark.parametrize(
    ("code", "heading", "mark"),
    [
        ("gang", "Its ranks may not have worked together", "check its ranks"),
        ("crash", "The program may have crashed", "may have crashed"),
    ],
)
def test_a_warning_is_headed_and_marked_by_its_code(tab, things, code, heading, mark):
    job, one = things.job(is_held=True), tab()
    shown = things.ask("GET", job) | {"warnings": ["any words"], "warning_codes": [code]}
    one.page.route(f"**/api/v1{job}", lambda route: route.fulfill(json=shown))
    one.page.route("**/api/v1/jobs?*", lambda route: route.fulfill(json={"items": [shown]}))
    expect(one.open(job).get_by_role("note").locator("strong")).to_have_text(heading)
    expect(one.open("/queue").get_by_role("row", name=things.name)).to_contain_text(mark)


def test_close_scores_are_told_apart_and_the_legend_has_the_scores(tab, things):
    script = "echo epoch 1 val_loss 20000; echo epoch 2 val_loss {a}; echo epoch 3 val_loss 30000"
    each = ("--each", "a=12345.10,12345.24,12345.123456789", "--score", "val_loss:min")
    words = ("--no-files", "--wait", "--cpu=0.05", "--name", things.name, *each, script)
    things.host.hostctl("submit", *words, check=True)
    table = things.ask("GET", f"/jobs/{things.name}/results")
    scores = [f"{run['score']['value']:.7g}" for run in table["items"]]
    assert len(set(scores)) == 3
    results = tab().open(f"/jobs/{things.name}").get_by_role("region", name="Results")
    expect(results.locator(".legend span")).to_contain_text([f": {each}" for each in scores])
    expect(results.locator("td strong")).to_have_text("12345.1")
    expect(results).not_to_contain_text(" tie ")


def test_a_drain_shows_its_jobs_before_and_its_deadline_afterwards(tab, things):
    job, host, one = things.job(command=["sleep", "600"], grace_s=0), things.the_host(), tab()
    things.wait(job, "running")
    page = one.open(host)
    try:
        page.get_by_role("button", name="Drain").click()
        expect(page.locator("dialog .effects")).to_contain_text(things.name)
        page.keyboard.press("Escape")
        act(page, "Drain", Minutes="30")
        drain = page.get_by_role("region", name="Drain")
        expect(drain).to_contain_text(re.compile(f"deadline.*{things.name}", re.DOTALL))
        expect(page.locator(".notes")).to_contain_text("is stopped at the deadline")
        row = one.open("/queue").get_by_role("row", name=things.name)
        expect(row).to_contain_text(re.compile(r"a drain stops it in 2\d min"))
    finally:
        things.ask("PATCH", host, {"state": "active"})
        things.ask("POST", f"{job}/cancel")


def test_removing_a_user_says_beforehand_what_becomes_of_their_jobs(tab, things):
    things.user()
    act(tab(user=things.name).open("/queue"), "New job", Name="theirs", Command="sleep 30")
    page = tab().open("/admin")
    page.get_by_role("row", name=things.name).get_by_role("button", name="Remove").click()
    expect(page.locator("dialog .effects")).to_contain_text("theirs")


def test_a_rerun_tasks_time_is_that_of_its_attempts(things):
    things.wait(job := things.job(array="0-1"), "succeeded")
    things.ask("POST", f"{job}_1/rerun")
    task = things.wait(f"{job}_1", "succeeded")
    ran_us = [each["ended_at_us"] - each["started_at_us"] for each in task["attempts"]]
    assert (len(ran_us), task["run_s"]) == (2, sum(ran_us) / 1e6)


def test_a_step_that_does_not_divide_the_hour_is_spelled_out(tab, things):
    job = things.job(schedule={"cron": "*/45 * * * *", "timezone": "UTC"})
    row = tab().open("/schedules").get_by_role("row", name=things.name)
    expect(row).to_contain_text("every hour at :00, :45")
    things.ask("POST", f"{job}/cancel")


def test_a_preview_follows_its_file(tab, things):
    page = tab().open(things.volume())
    page.get_by_role("button", name="a.txt", exact=True).click()
    expect(page.locator(".preview pre")).to_have_text("second")
    things.put("latest")
    expect(page.locator(".preview pre")).to_have_text("latest")


def test_a_function_that_an_app_lacks_is_called_missing(tab, things):
    app = things.ask("GET", "/deployments/main/report")["app"]["id"]
    expect(tab().open(f"/apps/{app}/nothing").locator("main")).to_contain_text("has no function")
