"""Each host serves its manual: in a real browser, with a search, and to a coding agent."""

import json
import re

import pytest
from playwright.sync_api import expect

from tests.browser import violations

pytestmark = pytest.mark.takes_turns


def test_the_manual_is_reached_from_the_web_ui_and_searched(tab):
    browser = tab()
    with browser.context.expect_page() as opened:
        browser.open("/queue").get_by_role("link", name="Manual").click()
    expect(opened.value.get_by_role("heading", level=1)).to_have_text("The hostd manual")
    page = browser.page
    # The queue's page asks the API at intervals, and would be refused once the cookie is gone.
    page.goto("about:blank")
    browser.context.clear_cookies()
    page.goto(f"{browser.base}/manual")
    page.get_by_role("searchbox").fill("hostd RECOVER voters")
    page.get_by_role("searchbox").press("Enter")
    page.locator(".hits a[href*=when-hosts-fail]").first.click()
    expect(page.locator("h2:target, h1:target")).to_be_in_viewport()
    page.goto(f"{browser.base}/manual/?q=<img src=x onerror=document.title='owned'>")
    expect(page.get_by_role("heading", level=1)).to_contain_text("<img src=x")
    page.goto(f"{browser.base}/manual/reference/screenshots")
    assert page.evaluate(
        "document.images.length && [...document.images].every(i => i.naturalWidth)"
    )
    page.goto(f"{browser.base}/manual/reference/errors")
    assert violations(page, "manual", [(390, "dark"), (1280, "light")]) == {}
    assert page.request.get(f"{browser.base}/manual/..%2FREADME").status == 404


def test_the_sidebar_leads_from_page_to_page_on_a_wide_and_a_narrow_screen(tab):
    browser = tab()
    page = browser.open("/manual/use/run-jobs")
    contents = page.get_by_role("navigation", name="Contents")
    expect(contents.locator("[aria-current]")).to_have_text("Run jobs")
    contents.get_by_text("For admins").click()
    contents.locator("a[href$='admin/backup']").click()
    expect(contents.locator("[aria-current]")).to_be_in_viewport()
    assert violations(page, "sidebar", [(1280, "light"), (390, "dark")]) == {}
    expect(contents).not_to_be_in_viewport()
    page.get_by_role("link", name="Contents").click()
    expect(contents).to_be_in_viewport()


def test_errors_link_to_the_manual(tab, host):
    browser = tab()
    link = browser.open("/volumes/vo-none").get_by_role("link", name="About this error").first
    browser.page.goto(browser.base + link.get_attribute("href"))
    expect(browser.page.locator("td:target")).to_have_text("not_found")


def test_the_commands_for_coding_agents_work_as_printed(host, tmp_path):
    text = host.hostctl("manual", "coding-agents").stdout
    (work := tmp_path / "work").mkdir()
    (work / "train.py").write_text("open('model.pt', 'w').write('w')\nimport no_such_module\n")
    lines = "".join(re.findall(r"(?s)```sh\n(.*?)```", text)).splitlines()
    submitted, attached, shown, explained, logs, got = (
        host.hostctl(*line.split()[1:], cwd=work) for line in lines
    )
    job = json.loads(shown.stdout)
    assert (job["id"], job["state"]) == (json.loads(submitted.stdout)["id"], "failed")
    assert (attached.returncode, job["exit_status"], bool(job["reason"])) == (1, 1, True)
    assert "no_such_module" in job["causes"][0]["reason"]
    assert job["causes"][0]["hint"]
    assert json.loads(explained.stdout)
    assert any("no_such_module" in json.loads(line)["text"] for line in logs.stdout.splitlines())
    assert json.loads(got.stdout)
    assert (tmp_path / "trial/model.pt").read_text() == "w"
