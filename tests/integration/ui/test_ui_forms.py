"""Every action does what was asked, once, and only on the state that the person saw."""

import json
import re
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Error, expect

from tests.browser import act
from tests.cluster.lab import wait_for
from tests.daemon_process import ROOT
from tests.support.ui_actions import ACTIONS, Place, Things

ALWAYS = {("new_job", "New job"), ("job_change", "Change"), ("admin", "New token")}
ALWAYS |= {("admin", "Change role"), ("secrets", "Replace"), ("jobs", "Run now")}
"""The other actions use the same code, and are long tests."""
PREPARING = ("/api/v1/parse/", "/api/v1/builds", "/api/v1/session")
VALUES = "all => all.map((each) => (each.type === 'checkbox' ? each.checked : each.value))"
OUTDATED = "This has changed since you opened it"


@pytest.fixture
def things(host, tmp_path):
    made = Things(host, tmp_path)
    yield made
    made.ask("PATCH", made.the_host(), {"state": "active"})


def button(place, text):
    return place.get_by_role("button", name=text, exact=True)


class Visit:
    """A page with one action. The host's first answer to that action is lost."""

    def __init__(self, tab, place, text):
        self.tab, self.page, self.place, self.text = tab, tab.page, place, text
        self.dialog = self.page.locator("dialog:not(.once)")
        self.sent = []
        """The method and path, the key and the status of each request that changes something."""
        self.page.route("**/api/v1/**", self._pass_on)

    def _pass_on(self, route):
        request, path = route.request, urlsplit(route.request.url).path
        reply = self.place.replies.get(path.removeprefix("/api/v1"))
        if request.method == "GET" and reply is not None:
            return route.fulfill(json=reply)
        if request.method == "GET" or (path.startswith(PREPARING) and "links" not in path):
            return route.continue_()
        answer = None if self.place.replies else route.fetch(timeout=0)
        status = answer.status if answer else 200
        if status != 401:
            self.sent.append(
                (f"{request.method} {path}", request.headers["idempotency-key"], status)
            )
        if len(self.sent) == 1:
            return route.abort()
        return route.fulfill(response=answer) if answer else route.fulfill(json={})

    def opener(self):
        main = self.page.locator("main")
        place = main.locator("tr, li", has_text=self.place.row) if self.place.row else main
        return button(place, self.text).first

    def fill(self):
        for label, value in self.place.fields.items():
            for each in self.dialog.get_by_label(re.compile(f"^(User, )?{label}|{label}$")).all():
                is_choice = each.evaluate("each => each.tagName") == "SELECT"
                each.select_option(value) if is_choice else each.fill(value)
        for typed in self.dialog.locator("label", has_text="to confirm").all():
            typed.locator("input").fill(typed.locator("strong").inner_text())

    def open_and_fill(self):
        self.opener().click()
        expect(self.dialog).to_be_visible()
        self.fill()

    def values(self):
        return self.dialog.locator("input, select, textarea").evaluate_all(VALUES)


def abandon(visit):
    visit.opener().dblclick()
    expect(visit.dialog).to_be_visible()
    first = visit.values()
    visit.fill()
    button(visit.dialog, "Back").click()
    visit.opener().click()
    expect(visit.dialog).to_be_visible()
    assert visit.values() == first
    visit.page.keyboard.press("Escape")
    expect(visit.dialog).to_have_count(0)


def change_elsewhere(visit):
    visit.open_and_fill()
    visit.place.elsewhere()
    # The page may not have heard of the change yet, and must then find it out before it sends.
    visit.dialog.locator("form").evaluate("form => form.requestSubmit()")
    expect(visit.dialog).to_contain_text(OUTDATED)
    expect(button(visit.dialog, visit.text)).to_be_disabled()
    visit.place.undo()
    visit.tab.open(visit.place.page)


def end_session(visit, has_dialog):
    page, cookies = visit.page, visit.tab.context.cookies()
    expect(visit.opener()).to_be_enabled()
    if has_dialog:
        visit.open_and_fill()
    last = (button(visit.dialog, visit.text) if has_dialog else visit.opener()).element_handle()
    visit.tab.context.clear_cookies()
    if visit.place.replies:  # The host never sees this action, so it has to refuse something else.
        page.reload()
    else:
        try:
            last.evaluate("each => each.click()")
        except Error:  # A request for news has been refused first.
            page.wait_for_url("**/login?*")
    expect(page.locator("h1")).to_have_text("Sign in to hostd")
    visit.tab.context.add_cookies(cookies)
    page.evaluate("setInterval(() => dispatchEvent(new Event('focus')), 200)")
    expect(page).to_have_url(visit.tab.base + visit.place.page)


def times_done(things, request, since_us):
    events = things.ask("GET", f"/events?since_us={since_us}")["items"]
    return sum(each["request"] == request and "browser" in each["actor"] for each in events)


WITHOUT_DIALOG = {"Run now", "Keep", "Start", "Enable", "Reject", "Take back", "Back up now"}
WITHOUT_DIALOG |= {"New key", "Public link", "Call", "workspaces Restore"}
WITHOUT_DIALOG |= {"schedules Pause", "schedules Resume"}


@pytest.mark.parametrize(
    ("source", "text"),
    [pytest.param(*each, marks=() if each in ALWAYS else pytest.mark.long) for each in ACTIONS],
)
def test_an_action_is_done_once_and_only_as_it_was_seen(tab, things, source, text):
    place, one = ACTIONS[source, text](things), tab()
    has_dialog = WITHOUT_DIALOG.isdisjoint((text, f"{source} {text}"))
    visit = Visit(one, place, text)
    one.open(place.page)
    if has_dialog:
        abandon(visit)
    if place.elsewhere is not None:
        change_elsewhere(visit)
    end_session(visit, has_dialog)
    assert visit.sent == []

    since_us = things.ask("GET", "/events?limit=1")["items"][0]["at_us"]
    if has_dialog:
        visit.open_and_fill()
    (button(visit.dialog, text) if has_dialog else visit.opener()).dblclick(delay=30)
    wait_for("the repeat", lambda: one.page.wait_for_timeout(50) or len(visit.sent) >= 2)
    expect(visit.dialog).to_have_count(0)
    expect(one.page.locator(".toast.bad")).to_have_count(0)
    request, _, status = visit.sent[0]
    assert status < 300
    assert [each for each in visit.sent if each[0] == request] == [visit.sent[0]] * 2
    if text == "Call":  # Calls are not among the events.
        calls = f"/calls?app={place.page.split('/')[2]}"
        assert len(wait_for("the call", lambda: things.ask("GET", calls)["items"])) == 1
    elif not place.replies:
        assert wait_for("its event", lambda: times_done(things, request, since_us)) == 1
    one.page.unroute_all(behavior="ignoreErrors")
    one.wrong[:] = [each for each in one.wrong if not re.search("Failed to load|WebSocket", each)]


def test_a_thing_is_shared_once_and_only_as_it_was_asked(tab, things):
    """This dialog stays open and shows the present grants, so nothing in it can be outdated."""
    things.user()
    volume, one = things.object("volume"), tab()
    visit = Visit(one, Place(f"/volumes/{volume}", fields={"User name": things.name}), "Share")
    grants = visit.dialog.get_by_role("listitem")
    one.open(visit.place.page)
    abandon(visit)
    end_session(visit, has_dialog=True)
    assert visit.sent == []

    since_us = things.ask("GET", "/events?limit=1")["items"][0]["at_us"]
    visit.open_and_fill()
    things.ask("POST", f"/sharing/{volume}", {"grantees": ["*"], "access": "read"})
    expect(grants).to_contain_text(["the lab (read)"])
    button(visit.dialog, "Share").dblclick(delay=30)
    wait_for("the repeat", lambda: one.page.wait_for_timeout(50) or len(visit.sent) >= 2)
    expect(grants).to_have_count(2)
    assert visit.sent == [visit.sent[0]] * 2
    assert wait_for("its event", lambda: times_done(things, visit.sent[0][0], since_us)) == 1
    one.page.unroute_all(behavior="ignoreErrors")
    one.wrong.clear()  # The browser notes the lost answer and the refusals.


def test_a_command_in_a_sandbox_runs_once(tab, things):
    things.wait(sandbox := things.sandbox(), "running")
    one = tab()
    visit, page = Visit(one, Place(sandbox), "Run"), one.open(sandbox)
    page.get_by_label("Command").fill("echo >>/tmp/runs; echo ran $(wc -l </tmp/runs)")
    visit.opener().dblclick(delay=30)
    expect(page.locator(".commands pre")).to_contain_text(["ran 1"])
    assert visit.sent == [visit.sent[0]] * 2
    page.get_by_label("Command").fill("echo in all $(wc -l </tmp/runs)")
    visit.opener().click()
    expect(page.locator(".commands pre")).to_contain_text(["ran 1", "in all 1"])
    page.get_by_label("Command").fill("true")
    end_session(visit, has_dialog=False)
    page.unroute_all(behavior="ignoreErrors")
    one.wrong.clear()  # The browser notes the lost answer and the refusals.


def test_no_action_is_left_out():
    found = set()
    for source in (ROOT / "ui").glob("[lp]*/**/*.js"):
        for given in re.findall(r'\$\{Action\}[^>]*?text=("[^"]+"|\$\{.*?\})', source.read_text()):
            found |= {(source.stem, text) for text in re.findall(r'"([A-Z][^"]*)"', given)}
    assert len(found) > 50
    assert found - ACTIONS.keys() == set()


def test_a_job_that_ends_unnoticed_while_change_is_open_is_not_rerun(tab, things):
    job, one = things.waiting_job(), tab()
    one.page.route_web_socket(re.compile("/live$"), lambda _: None)  # No news comes.
    page = one.open(job)
    button(page, "Change").click()
    page.get_by_label("Retries").fill("2")
    things.ask("POST", f"{job}/cancel")
    page.keyboard.press("Enter")
    expect(page.locator("dialog")).to_contain_text(OUTDATED)
    assert things.ask("GET", job)["state"] == "cancelled"


def test_only_what_was_changed_is_sent(tab, things):
    page = tab().open(things.waiting_job())
    with page.expect_request("**/update") as sent:
        act(page, "Change", Retries="2", Cores="0.05")
    assert sent.value.post_data_json == {"rerun": False, "retries": 2}


def test_back_while_the_image_is_prepared_submits_no_job(tab, things):
    page, builds, jobs = tab().open("/queue"), [], []
    page.route("**/api/v1/builds", lambda route: builds.append(route))
    page.route("**/api/v1/jobs", lambda route: jobs.append(route))
    button(page, "New job").click()
    button(page.locator("dialog"), "New job").click()
    expect(page.locator("dialog")).to_contain_text("Preparing the image")
    with page.expect_event("requestfailed"):
        button(page, "Back").click()
    page.reload()
    assert (len(builds), jobs) == (1, [])
    page.unroute_all(behavior="ignoreErrors")


def test_without_any_answer_the_fields_stay_and_trying_again_gets_the_first_token(tab, things):
    one = tab()
    page = one.open("/endpoints?tab=tokens")

    def lose(route):
        route.continue_() if route.request.method == "GET" else (route.fetch(), route.abort())

    page.route("**/proxy-tokens", lose)
    button(page, "New token").click()
    page.get_by_label("What it is for").fill(things.name)
    page.keyboard.press("Enter")
    expect(page.locator("dialog")).to_contain_text("Trying again is safe")
    expect(page.get_by_label("What it is for")).to_be_disabled()
    page.unroute_all(behavior="ignoreErrors")
    button(page.locator("dialog"), "New token").click()
    shown = page.locator("dialog.once pre").inner_text()
    tokens = things.ask("GET", "/proxy-tokens")["items"]
    assert [each["id"] in shown for each in tokens if each["name"] == things.name] == [True]
    one.wrong.clear()  # The browser notes the lost answers.


@pytest.mark.parametrize(
    ("path", "text", "label", "value", "words"),
    [
        ("/queue", "New job", "Time limit", "99999999", "“Time limit in hours” must be at most"),
        ("/queue", "New job", "Command", "echo 'a", "has no end"),
        ("/admin?tab=invitations", "Invite people", "User names", "Ada!", "“User names” must be"),
        ("/secrets", "Replace", "Variables", "hf_aBcDeFg123", "line 1: expected NAME=value"),
    ],
)
def test_an_error_stands_at_its_field_in_the_forms_words(tab, path, text, label, value, words):
    one = tab()
    page = one.open(path)
    button(page, text).first.click()
    field = page.locator("dialog .field", has_text=label)
    field.get_by_label(label).fill(value)
    button(page.locator("dialog"), text).click()
    expect(field.get_by_role("alert")).to_contain_text(words)
    expect(field.get_by_label(label)).to_be_focused()
    one.wrong.clear()  # The browser notes the refusal.


def test_a_variable_in_a_command_means_the_same_in_new_job_and_in_change(tab, things):
    page = tab().open("/queue")
    sizes = {"Cores": "0.1", "Memory": "0.25", "Time limit": "0.5"}
    act(page, "New job", Command='echo "$N $HOSTD_ATTEMPT"', Variables="N=first", **sizes)
    expect(page.locator(".lines")).to_contain_text("first 1")
    job = things.ask("GET", urlsplit(page.url).path)
    assert (job["cpu"], job["memory_mib"], job["time_s"]) == (0.1, 256, 1_800)
    act(page, "Change and resubmit", Command='echo "then $WORD"', Variables="WORD='a b'")
    expect(page.locator(".lines")).to_contain_text("then a b")


def test_a_changed_command_runs_the_jobs_script_as_submit_does(tab, things, tmp_path):
    (tmp_path / "train.py").write_text("import sys; print('given', *sys.argv[1:])")
    job = things.host.hostctl("-q", "submit", "train.py", "1", cwd=tmp_path, check=True).stdout
    things.wait(path := f"/jobs/{job.strip()}", "succeeded")
    act(page := tab().open(path), "Change and resubmit", Command="train.py 2")
    expect(page.locator(".lines")).to_contain_text("given 2")


def test_the_downloaded_log_of_a_sweep_names_the_task_of_each_line(tab, things):
    job = things.job(array="0-1", command=["sh", "-c", "echo task $HOSTD_ARRAY_INDEX"])
    things.wait(job, "succeeded")
    page = tab().open(f"{job}?tab=log")
    with page.expect_download() as download:
        page.get_by_role("link", name="Download the log").click()
    assert {"[0] task 0", "[1] task 1"} <= set(download.value.path().read_text().splitlines())


def test_a_cleared_maximum_is_lifted(tab, things):
    ids = things.deploy()
    things.ask("PATCH", f"/functions/{ids['work']}/autoscaler", {"max_containers": 2})
    act(tab().open(f"/apps/{ids['app']}/work"), "Scale", **{"At most": ""})
    assert things.ask("GET", f"/functions/{ids['work']}")["max_containers"] is None


def test_try_it_passes_numbers_as_they_were_typed(tab, things, tmp_path):
    (program := tmp_path / "echo.py").write_text(
        "import hostd\napp = hostd.App('echo')\n"
        "@app.function(cpu=0.05)\ndef same(a, *more): return [a, *more, type(more[0]).__name__]\n"
    )
    things.host.hostctl("deploy", str(program), check=True)
    app = things.ask("GET", "/deployments/main/echo")["app"]["id"]
    form = tab().open(f"/apps/{app}/same?tab=try").locator(".try")
    form.locator("input").first.fill("9007199254740993")
    form.locator("input").last.fill("[1.0]")
    button(form, "Call").click()
    expect(form.locator("pre")).to_have_text(json.dumps([9007199254740993, 1.0, "float"], indent=2))


def test_a_session_that_ends_on_a_quiet_page_leads_to_signing_in_and_back(tab, things):
    things.user()
    one = tab(user=things.name)
    page = one.open("/objects?kind=queue")
    things.ask("PATCH", f"/users/{things.name}", {"is_disabled": True})
    expect(page.locator("main")).to_contain_text("Your session has ended")
    things.ask("PATCH", f"/users/{things.name}", {"is_disabled": False})
    page.get_by_label("Token").fill(things.ask("POST", "/tokens", {"user": things.name})["token"])
    page.keyboard.press("Enter")
    expect(page).to_have_url(f"{one.base}/objects?kind=queue")
    one.wrong.clear()  # The browser notes the refusals.
