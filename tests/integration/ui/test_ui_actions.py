"""Every action of the pages is done once, and the API says that it happened."""

import pytest
from playwright.sync_api import expect
from prometheus_client.parser import text_string_to_metric_families

from tests.browser import act
from tests.cluster.lab import wait_for

pytestmark = pytest.mark.main_path

WAITS = """
import hostd, time
app = hostd.App("patient")
@app.function()
def waits(seconds: int = 600): time.sleep(seconds)
"""


@pytest.fixture
def api(host):
    return lambda path: host.client().request("GET", f"/api/v1/{path}")


def test_function_is_tried_with_a_form_and_its_call_has_graph_and_files(tab, api):
    one = tab()
    page = one.open(f"/apps/{api('deployments/main/report')['app']['id']}/greet?tab=try")
    form = page.locator(".try")
    expect(form).to_contain_text("greet(name: str, times: int = 1, *, loud: bool = False)")
    form.get_by_label("name").fill("ada")
    form.get_by_label("times").fill("twice")
    form.get_by_role("button", name="Call").click()
    expect(form.get_by_role("alert")).to_contain_text('times is "twice", expected integer')
    form.get_by_label("times").fill("2")
    form.get_by_label("loud").select_option("true")
    form.get_by_role("button", name="Call").click()
    expect(form.locator("pre")).to_have_text('[ "ADA", "ADA" ]')
    one.wrong[:] = [each for each in one.wrong if "status of 4" not in each]  # the refusal

    form.get_by_role("link").click()
    run = page.get_by_role("table", name="Calls of this run")
    expect(run.get_by_role("row", name="morning")).to_contain_text("succeeded")
    page.get_by_role("tab", name="Call graph").click()
    expect(page.get_by_role("cell", name="└ morning")).to_be_visible()
    page.get_by_role("tab", name="Artifacts").click()
    with page.expect_download() as download:
        page.get_by_role("link", name="name.txt").click()
    assert download.value.path().read_text() == "ada"
    page.get_by_role("button", name="Public link").click()
    assert page.request.get(page.locator("dialog pre").inner_text()).text() == "ada"


def test_work_is_stopped_and_scaled(tab, host, api, tmp_path):
    (tmp_path / "patient.py").write_text(WAITS)
    one = tab()
    running = host.begin("run", str(tmp_path / "patient.py"))
    try:
        call = wait_for(
            "the call runs",
            lambda: [
                each
                for each in api("calls?state=running&function=waits")["items"]
                if each["container_id"]
            ],
        )[0]
        page = one.open(f"/apps/{call['app_id']}/waits")
        act(page, "Scale", **{"At most": "3"})
        assert api(f"functions/{call['function_id']}")["max_containers"] == 3

        act(one.open(f"/containers/{call['container_id']}"), "Stop")
        gone = f"containers/{call['container_id']}"
        wait_for("the container is gone", lambda: api(gone)["state"] == "exited")

        act(one.open(f"/calls/{call['id']}"), "Cancel call")
        wait_for("it is cancelled", lambda: api(f"calls/{call['id']}")["state"] == "cancelled")
        assert api(f"calls/{call['id']}/inputs")["total"] == 1
    finally:
        running.terminate()
        running.wait(60)


def test_a_job_is_found_followed_cancelled_and_counted(tab, host, api, tmp_path):
    script = "echo '<img src=x> begun'; echo 42 > 'a b.txt'; sleep 600"
    job = host.hostctl("submit", "--name", "fit", "sh", "-c", script, cwd=tmp_path).stdout.strip()
    one = tab()
    page = one.open("/queue")
    expect(page.get_by_role("row").filter(has_text="running")).to_contain_text("<img src=x>")
    expect(one.open(f"/calls/{job}")).to_have_url(f"{one.base}/jobs/{job}")
    expect(page.locator(".lines")).to_contain_text("<img src=x> begun")
    page.get_by_role("tab", name="Resources").click()
    expect(page.locator(".chart canvas")).to_have_count(2)
    page.get_by_role("button", name="Cancel").click()
    expect(page.locator("dialog h2")).to_have_text("Cancel root's job fit?")
    page.locator("dialog").get_by_role("button", name="Cancel").click()
    page.get_by_role("tab", name="Files").click()
    with page.expect_download() as download:
        page.get_by_role("link", name="Download a b.txt").click()
    assert download.value.path().read_text() == "42\n"
    expect(page.get_by_role("button", name="Rerun")).to_be_enabled()

    used = {row["id"]: row["core_hours_used"] for row in api("usage?by=user,kind")["items"]}
    assert {"root/job", "root/sandbox"} <= used.keys()
    assert used["root/function"] > 0
    families = text_string_to_metric_families(host.client().read("/metrics").decode())
    jobs = next(each.samples for each in families if each.name == "hostd_jobs")
    assert [(each.labels, each.value) for each in jobs] == [
        ({"owner": "root", "state": "cancelled"}, 1)
    ]


def test_schedules_run_by_hand_and_apps_stop(tab, host, api, tmp_path):
    (tmp_path / "nightly.py").write_text(
        "import hostd\napp = hostd.App('nightly')\n"
        "@app.function(schedule=hostd.Cron('0 3 * * *'))\ndef clean(): print('done')\n"
    )
    assert host.hostctl("deploy", str(tmp_path / "nightly.py")).returncode == 0
    one = tab()
    page = one.open("/schedules")
    row = page.get_by_role("row").filter(has_text="nightly.clean")
    expect(row).to_contain_text("every day at 03:00 (UTC)")
    row.get_by_role("button", name="Run now").click()
    wait_for("it ran", lambda: api("calls?function=clean&state=succeeded")["items"])
    app = next(each for each in api("apps")["items"] if each["name"] == "nightly")
    with (tmp_path / "nightly.py").open("a") as file:
        file.write("# changed\n")
    assert host.hostctl("deploy", str(tmp_path / "nightly.py")).returncode == 0
    act(one.open(f"/apps/{app['id']}?tab=versions"), "Go back")
    assert api(f"apps/{app['id']}/versions")["items"][0]["tag"] == "as version 1"
    act(page, "Stop")
    wait_for("it stopped", lambda: api(f"apps/{app['id']}")["state"] == "stopped")


def test_a_sandbox_is_made_kept_as_an_image_and_ended(tab, host, api):
    page = tab().open("/sandboxes")
    act(page, "New sandbox", **{"Name, if it needs one": "drawn"})
    expect(page.locator("h1")).to_contain_text("drawn")
    sandbox = page.url.rpartition("/")[2]
    # Else its image would be the one that it began with.
    assert host.hostctl("sandbox", "exec", sandbox, "--", "touch", "/kept").returncode == 0
    act(page, "Snapshot")
    expect(page.get_by_role("tab", name="How it was made")).to_be_visible()
    image = page.url.rpartition("/")[2]
    assert api(f"images/{image}")["id"] == image
    act(page, "Delete")
    expect(page).to_have_url(page.url.rpartition("/images")[0] + "/images")
    assert image not in {each["id"] for each in api("images")["items"]}
    page.go_back()
    page.goto(page.url.partition("/images")[0] + f"/sandboxes/{sandbox}")
    act(page, "End")
    wait_for("it ended", lambda: api(f"sandboxes/{sandbox}")["state"] == "stopped")


def test_what_is_kept_is_made_and_deleted(tab, host, api, tmp_path):
    one = tab(permissions=["clipboard-write"])
    act(one.open("/volumes"), "New volume", Name="drafts")
    volume = next(
        each["id"] for each in api("objects?kind=volume")["items"] if each["name"] == "drafts"
    )
    (tmp_path / "a.txt").write_text("a")
    assert host.hostctl("volume", "put", "drafts", str(tmp_path / "a.txt")).returncode == 0
    page = one.open(f"/volumes/{volume}")
    act(page, "Remove")
    expect(page.locator(".empty")).to_be_visible()
    page.get_by_role("tab", name="Versions").click()
    expect(page.locator("main")).to_contain_text("All versions on disk")
    act(page, "Restore")
    files = f"volumes/{volume}/files?path=/"
    wait_for("the file is back", lambda: api(files)["items"])
    act(page, "Delete", typed="drafts")
    wait_for(
        "it is deleted",
        lambda: volume not in {each["id"] for each in api("objects?kind=volume")["items"]},
    )
    act(one.open("/volumes"), "Bring back", Name="saved")
    wait_for("it is back", lambda: not api("deleted-volumes")["items"])
    assert api(files)["items"]
    assert host.hostctl("-y", "volume", "delete", "saved").returncode == 0

    assert host.hostctl("dict", "create", "scratch").returncode == 0
    page = one.open("/objects")
    row = page.get_by_role("row").filter(has_text="scratch")
    row.get_by_role("button", name="Delete").click()
    page.get_by_label("to confirm").fill("scratch")
    page.locator("dialog").get_by_role("button", name="Delete").click()
    expect(row).to_have_count(0)


SLOW_COLLECTION = """() => {
  const timeout = AbortSignal.timeout.bind(AbortSignal), send = window.fetch;
  AbortSignal.timeout = (ms) => Object.assign(timeout(ms), { ms });
  window.fetch = (url, options) => {
    const isLate = String(url).endsWith("/cas/gc") && options.signal.ms < window.neededMs;
    const signal = AbortSignal.abort(new DOMException("", "TimeoutError"));
    return send(url, isLate ? { ...options, signal } : options);
  };
}"""
"""A collection times out at once if the page would wait for less than ``neededMs``."""


def test_an_action_may_take_minutes_and_says_when_its_outcome_is_unknown(tab, api):
    page = tab().open(f"/hosts/{api('hosts')['items'][0]['id']}?tab=store")
    page.evaluate(SLOW_COLLECTION)
    page.evaluate("window.neededMs = 86_400_000")
    for place in ("main", "dialog"):
        page.locator(place).get_by_role("button", name="Collect garbage").click()
    expect(page.locator("dialog")).to_contain_text("may still make it")
    page.keyboard.press("Escape")
    expect(page.locator("dialog")).to_have_count(0)
    page.evaluate("window.neededMs = 600_000")
    act(page, "Collect garbage", timeout_ms=600_000)  # The store has the images of earlier tests.


def test_a_host_rests_and_tokens_come_and_go(tab, host, api):
    one = tab()
    name = api("hosts")["items"][0]["id"]
    page = one.open(f"/hosts/{name}")
    for action, state in (("Drain", "draining"), ("Cordon", "cordoned")):
        act(page, action)
        expect(page.locator("h1")).to_contain_text(state)
        page.get_by_role("button", name="Take back").click()
        expect(page.locator("h1")).to_contain_text("ready")
        assert api(f"hosts/{name}")["state"] == "active"
    act(page, "Set a label", Key="rack", Value="a")
    assert api(f"hosts/{name}")["labels"] == {"rack": "a"}

    assert host.hostctl("user", "add", "linus").returncode == 0
    page = one.open("/admin?tab=tokens")
    page.get_by_role("button", name="New token").click()
    page.get_by_label("User").select_option("linus")
    page.get_by_label("What it is for").fill("desk")
    page.locator("dialog").get_by_role("button", name="New token").click()
    expect(page.locator("dialog.once pre")).to_contain_text("HOSTD_TOKEN=hostd_")
    page.get_by_role("button", name="Done").click()
    row = page.get_by_role("row").filter(has_text="desk")
    row.get_by_role("button", name="Revoke").click()
    page.locator("dialog").get_by_role("button", name="Revoke").click()
    expect(row).to_have_count(0)
    assert "desk" not in {each["name"] for each in api("tokens")["items"]}
    host.hostctl("user", "delete", "linus")

    act(one.open("/endpoints?tab=tokens"), "New token", **{"What it is for": "shop"})
    [token] = api("proxy-tokens")["items"]
    expect(page.locator("dialog.once pre")).to_contain_text(f"Modal-Key: {token['id']}")
    page.get_by_role("button", name="Done").click()
    act(page, "Revoke", row="shop")
    assert api("proxy-tokens")["items"] == []


def test_a_user_is_enabled_promoted_and_removed_and_the_admin_signs_out(tab, host, api):
    def ada():
        return [each for each in api("users")["items"] if each["name"] == "ada"]

    assert host.hostctl("user", "add", "ada").returncode == 0
    assert host.hostctl("user", "change", "ada", "--disable").returncode == 0
    one = tab()
    page = one.open("/admin")
    row = page.get_by_role("row").filter(has_text="ada")
    row.get_by_role("button", name="Enable").click()
    expect(row).to_contain_text("no token")
    row.get_by_role("button", name="Change role").click()
    page.get_by_label("Role").select_option("operator")
    page.locator("dialog").get_by_role("button", name="Change role").click()
    expect(page.locator("dialog")).to_have_count(0)
    assert [(each["role"], each["is_disabled"]) for each in ada()] == [("operator", False)]
    act(page, "Remove", row="ada", typed="ada")
    assert ada() == []

    page.locator("button.person").click()
    page.get_by_role("button", name="Sign out").click()
    expect(page.locator("h1")).to_contain_text("Sign in")
    assert page.request.get(f"{one.base}/api/v1/calls").status == 401
    page.close()
    one.wrong.clear()  # the browser notes requests that were under way


def test_a_new_secret_replaces_none(tab, host, api):
    host.hostctl("secret", "create", "precious", "OLD=1", check=True)

    def keys():
        return next(each["keys"] for each in api("secrets")["items"] if each["name"] == "precious")

    one = tab()
    page = one.open("/secrets")
    page.get_by_role("button", name="New secret").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Name").fill("precious")
    dialog.get_by_label("Variables").fill("NEW=2")
    dialog.get_by_role("button", name="New secret").click()
    expect(dialog).to_contain_text("exists")
    assert keys() == ["OLD"]
    one.wrong.clear()  # the browser notes the refusal
    act(one.open("/secrets"), "Replace", row="precious", Variables="NEW=2")
    assert keys() == ["NEW"]


def test_a_failing_schedule_is_red_and_its_call_opens_on_its_traceback(tab, host, api, tmp_path):
    for name in ("broken", "twin"):
        (tmp_path / f"{name}.py").write_text(
            f"import hostd\napp = hostd.App('{name}')\n"
            f"@app.function(schedule=hostd.Cron('0 3 1 1 *'))\ndef sync(): assert {name == 'twin'}\n"
        )
        host.hostctl("deploy", str(tmp_path / f"{name}.py"), check=True)
        host.hostctl("schedule", "run", f"{name}.sync", check=True)
    [problem] = wait_for("it has failed", lambda: api("problems")["items"])
    wait_for("its twin ran", lambda: api("calls?function=sync&state=succeeded")["items"])
    one = tab()
    row = one.open("/schedules").get_by_role("row").filter(has_text="broken.sync")
    expect(row).to_contain_text("failing")
    expect(row.get_by_role("link", name="failed")).to_have_text("✕")
    for path in ("/", f"/apps/{problem['app_id']}", f"/apps/{problem['app_id']}/sync"):
        page = one.open(path)
        expect(page.get_by_label("Needs attention")).to_contain_text("scheduled call failed")
    expect(page.get_by_role("row").filter(has_text="fc-")).to_have_count(1)
    page.get_by_label("Needs attention").get_by_role("link").click()
    expect(page.locator("pre.text")).to_contain_text("line 4, in sync")
    for name in ("broken", "twin"):
        host.hostctl("-y", "app", "stop", name, check=True)


def test_a_day_of_a_schedules_calendar_is_run_again_and_opened(tab, host, api, tmp_path):
    (tmp_path / "days.py").write_text(
        "import datetime, hostd\napp = hostd.App('days')\n"
        "@app.function(schedule=hostd.Cron('0 0 * * *', timezone='Asia/Tokyo'))\n"
        "def load(due: datetime.datetime):\n"
        "    print('loading', due.isoformat())\n    assert due.day != 2\n"
    )
    host.hostctl("deploy", str(tmp_path / "days.py"), check=True)
    done = host.hostctl("schedule", "run", "days.load", "--from=2026-05-01", "--to=2026-05-03")
    assert "2 of 3 due times succeeded; 1 failed" in done.stderr
    (schedule,) = [each for each in api("schedules")["items"] if each["function"] == "days.load"]
    page = tab().open(f"/schedules/{schedule['id']}?month=2026-05")
    expect(page.get_by_role("heading", level=1)).to_contain_text("failing")
    page.get_by_role("link", name="2026-05-02: 1 failed").click()
    expect(page.get_by_role("row").filter(has_text="AssertionError")).to_have_count(1)
    act(page, "Run again")
    runs = f"schedules/{schedule['id']}/runs?first=2026-05-02&last=2026-05-02"
    wait_for("it ran again", lambda: api(runs)["items"][0]["attempts"] == 2)
    page.get_by_role("link", name="Open", exact=True).click()
    page.get_by_role("tab", name="Logs").click()
    expect(page.get_by_text("loading 2026-05-02T00:00:00+09:00").first).to_be_visible()
    host.hostctl("--yes", "app", "stop", "days", check=True)
