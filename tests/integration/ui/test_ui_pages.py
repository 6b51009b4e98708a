"""Every page in a real browser: it shows what the API says, can be read by all, and runs no foreign text."""

import json
import re
import threading

import pytest
from playwright.sync_api import expect

import hostd
from tests.browser import Tab, violations
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess
from tests.fakes.nvidia_host import add_gpus, build_nvml
from tests.support.ui_pages import pages


@pytest.mark.parametrize(
    ("looks", "step"),
    [
        pytest.param([(390, "light")], 4, id="some"),
        pytest.param(
            [(390, "light"), (1400, "light"), (1400, "dark"), (390, "dark")],
            1,
            id="all",
            marks=pytest.mark.long,
        ),
    ],
)
def test_pages_can_be_read_by_all(tab, host, looks, step):
    """Wide and narrow, light and dark; each page is loaded once, and axe reads one in ``step``."""
    one = tab(bypass_csp=True)
    found = {}
    for number, (name, path) in enumerate(pages(host).items()):
        page = one.open(path)
        expect(page.locator(".waiting")).to_have_count(0)
        if name == "call-log":
            page.wait_for_selector(".lines .block div")
        # What users wrote (names, logs, errors) is text, or the title would be "owned".
        assert page.title().endswith("hostd"), name
        assert page.locator("main img").count() == 0, name
        if not number % step:
            found |= violations(page, name, looks)
    assert found == {}, json.dumps(found, indent=1)


CONTRAST = """canvas => {
  const light = (rgb) => rgb.map((part) => part / 255)
    .map((part) => (part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4))
    .reduce((sum, part, at) => sum + part * [0.2126, 0.7152, 0.0722][at], 0);
  if (!canvas.isConnected) return 0;  // It is being replaced.
  const panel = getComputedStyle(canvas.closest(".panel")).backgroundColor;
  const behind = light(panel.match(/[0-9.]+/g).slice(0, 3).map(Number));
  // The left edge has the figures of the axis and nothing else.
  const { data } = canvas.getContext("2d").getImageData(0, 0, 40, canvas.height);
  let best = 1;
  for (let at = 0; at < data.length; at += 4) {
    if (data[at + 3] < 250) continue;
    const ink = light([...data.slice(at, at + 3)]);
    best = Math.max(best, (Math.max(ink, behind) + 0.05) / (Math.min(ink, behind) + 0.05));
  }
  return best;
}"""


def test_figures_in_charts_have_enough_contrast(tab):
    """Canvases are nothing to axe. The ratio is that of WCAG 2.2, 1.4.3."""
    page = tab().open("/")
    chart = page.locator(".chart canvas").first
    expect(chart).to_be_visible()
    for scheme in ("light", "dark"):
        page.emulate_media(color_scheme=scheme)
        # It is drawn anew a moment after the colours have changed.
        wait_for(f"contrast in {scheme}", lambda: chart.evaluate(CONTRAST) >= 4.5)


def test_lists_and_pages_of_work_name_its_owner(tab, host):
    addresses, browser = pages(host), tab()
    for name in ("apps", "calls", "containers", "sandboxes"):
        page = browser.open(addresses[name])
        expect(page.get_by_role("columnheader", name="Owner")).to_be_visible()
        expect(page.get_by_role("cell", name="root", exact=True).first).to_be_visible()
        page.get_by_label("User").fill("ada")
        expect(page.locator(".empty")).to_contain_text("Nothing fits")
    for name in ("app", "call", "container", "sandbox"):
        page = browser.open(addresses[name] + ("?tab=about" if name == "sandbox" else ""))
        expect(page.locator(".facts div", has_text="Owner").locator("dd")).to_have_text("root")


def test_foreign_text_stays_text_in_logs(tab, host):
    page = tab().open(pages(host)["call-log"])
    expect(page.locator(".lines")).to_contain_text("red <img src=x")
    assert page.title().endswith("hostd")


def test_a_log_whose_connection_broke_is_asked_for_again(tab, host):
    one = tab()
    one.page.route("**/api/v1/logs/**", lambda route: route.abort(), times=1)
    expect(one.open(pages(host)["call-log"]).locator(".lines")).to_contain_text("alpha=")
    problem = {"code": "not_found", "status": 404, "detail": "there is no log"}
    one.page.route("**/api/v1/logs/**", lambda route: route.fulfill(status=404, json=problem))
    one.page.reload()
    expect(one.page.locator("main")).to_contain_text("there is no log")
    one.wrong.clear()  # the browser notes the break


def test_a_new_call_appears_by_itself_and_its_time_is_shown(tab, host, tmp_path):
    page = tab().open("/calls")
    (tmp_path / "live.py").write_text(
        "import hostd\napp = hostd.App('live')\n@app.function()\ndef appears(): return 1\n"
    )
    assert host.hostctl("run", str(tmp_path / "live.py")).returncode == 0
    page.get_by_role("link", name="appears").first.click()
    expect(page.locator(".waterfall")).to_contain_text("runc_create")
    expect(page.locator("h1")).to_contain_text("succeeded")


def test_a_viewer_sees_everything_and_changes_nothing(tab, host):
    one = tab(role="viewer")
    image = pages(host)["image"]
    expect(one.open(image).get_by_role("button", name="Delete")).to_be_disabled()
    refused = one.page.evaluate(
        "fetch('/api/v1/apps/ap-x/stop', {method: 'POST'}).then((r) => r.status)"
    )
    assert refused == 403
    one.wrong.clear()  # the browser notes the refusal


def test_an_admin_lets_somebody_in_and_shuts_them_out(tab, browser, host):
    page = tab(permissions=["clipboard-write"]).open("/admin")
    page.get_by_role("button", name="Add a user").click()
    page.get_by_label("Name").fill("grace")
    page.get_by_label("Role").select_option("viewer")
    page.locator("dialog").get_by_role("button", name="Add a user").click()
    row = page.get_by_role("row").filter(has_text="grace")
    row.get_by_role("button", name="Link").click()
    page.locator("dialog").get_by_role("button", name="Link").click()
    link = page.locator("dialog.once pre").inner_text()
    page.get_by_role("button", name="Done").click()

    theirs = browser.new_context()
    other = theirs.new_page()
    other.goto(link)
    other.get_by_role("link", name="Data", exact=True).click()
    other.get_by_role("link", name="Secrets").click()
    expect(other.get_by_role("button", name="New secret")).to_be_disabled()
    row.get_by_role("button", name="Disable").click()
    page.locator("dialog").get_by_role("button", name="Disable").click()
    expect(row).to_contain_text("disabled")
    expect(other.locator("h1")).to_contain_text("Sign in")
    theirs.close()
    host.hostctl("user", "delete", "grace")


def test_a_page_that_lost_its_host_says_so_and_goes_on_later(tab):
    one, sockets, is_cut = tab(), [], threading.Event()

    def join(socket):
        sockets.append(socket)
        socket.close() if is_cut.is_set() else socket.connect_to_server()

    one.page.route_web_socket(re.compile("/api/v1/live$"), join)
    one.page.route("**/healthz", lambda route: route.abort())
    page = one.open("/secrets")
    button = page.get_by_role("button", name="New secret")
    expect(page.locator(".link.live")).to_be_visible()
    expect(button).to_be_enabled()
    is_cut.set()
    sockets[-1].close()
    expect(page.locator(".lost")).to_contain_text("This host does not answer")
    expect(page.get_by_role("cell", name="openai")).to_be_visible()
    expect(button).to_be_disabled()
    is_cut.clear()
    expect(page.locator(".lost")).to_have_count(0)
    expect(button).to_be_enabled()
    one.wrong.clear()  # the browser notes each refusal


def test_a_reply_that_arrives_empty_is_asked_for_again(tab):
    one = tab()
    one.page.route_web_socket(re.compile("/api/v1/live$"), lambda _: None)  # No news comes.
    one.page.route("**/api/v1/secrets", lambda route: route.fulfill(body=""), times=1)
    expect(one.open("/secrets").get_by_role("cell", name="openai")).to_be_visible()


def test_a_link_works_once_and_strangers_see_the_login(browser, host):
    link = host.client().request("POST", "/api/v1/session/links", {})
    base = f"http://{host.client().request('GET', '/api/v1/status')['listen']}"
    for signed_in in (True, False):
        context = browser.new_context()
        page = context.new_page()
        # Browsers drop the tab, and would go to another site.
        page.goto(base + link["path"].replace("#", "?next=/%09/127.0.0.1:1/#"))
        page.wait_for_selector("nav.places" if signed_in else ".failure")
        context.close()
    context = browser.new_context()
    page = context.new_page()
    page.goto(base + "/calls")
    expect(page.locator("h1")).to_contain_text("Sign in")
    assert page.request.get(base + "/api/v1/calls").status == 401
    context.close()


def test_the_palette_finds_a_page_by_keys(tab):
    page = tab().open("/")
    page.keyboard.press("/")
    page.get_by_role("combobox").fill("contain")
    page.keyboard.press("Enter")
    expect(page.locator("h1")).to_contain_text("Containers")


def test_the_palette_finds_a_tab_and_the_manual_and_is_closed_on_a_phone(tab):
    one = tab(viewport={"width": 390, "height": 800})
    page = one.open("/queue")
    page.get_by_role("button", name="Search or jump").click()
    page.get_by_role("button", name="Close").click()
    expect(page.locator("dialog")).to_have_count(0)
    page.keyboard.press("Control+k")
    page.get_by_role("combobox").fill("settings")
    page.keyboard.press("Enter")
    expect(page.get_by_role("tab", selected=True)).to_have_text("Settings")
    page.keyboard.press("Control+k")
    page.get_by_role("combobox", name="Search").fill("How do I submit a job?")
    with one.context.expect_page() as opened:
        page.keyboard.press("Enter")
    expect(opened.value.locator(".hits a").first).to_be_visible()


def test_the_palette_finds_a_stopped_workspace_by_its_name(tab, host):
    ask = host.client().request
    wanted = {"name": "thesis", "image_id": ask("GET", "/api/v1/images")["items"][0]["id"]}
    ask("POST", "/api/v1/workspaces", wanted)
    try:
        page = tab().open("/")
        page.keyboard.press("/")
        page.get_by_role("combobox").fill("thesis workspace")
        page.get_by_role("option").filter(has_text="thesis").click()
        expect(page.locator("h1")).to_contain_text("thesis")
        page.goto("about:blank")
    finally:
        ask("DELETE", "/api/v1/workspaces/thesis")


def test_a_command_in_a_sandbox_shows_what_it_wrote(tab, host):
    page = tab().open(pages(host)["sandbox"])
    page.get_by_label("Command").fill("echo $((6 * 7)); false")
    page.keyboard.press("Enter")
    expect(page.locator(".commands pre")).to_contain_text("42")
    expect(page.locator(".commands pre")).to_contain_text("status 1")


def test_a_long_command_in_a_sandbox_shows_its_output_and_is_stopped(tab, host):
    page = tab().open(pages(host)["sandbox"])
    page.get_by_label("Command").fill("echo $((6 * 7)); sleep 600 | cat; echo never")
    page.keyboard.press("Enter")
    expect(page.locator(".commands pre")).to_contain_text("42")
    for name in ("About", "Commands"):  # The command is still there after a look elsewhere.
        page.locator("main").get_by_text(name, exact=True).click()
    page.get_by_role("button", name="Stop the command").click()
    expect(page.locator(".commands pre")).to_contain_text("status 143")
    page.get_by_label("Command").fill("cat /proc/[0-9]*/comm | grep -c sleep | sed s/^/count=/")
    page.keyboard.press("Enter")
    expect(page.locator(".commands pre").last).to_contain_text("count=0")


def test_the_wheel_scrolls_a_terminal(tab, host):
    page = tab().open(pages(host)["sandbox"] + "?tab=terminal")
    page.locator(".xterm-helper-textarea").press_sequentially("seq 1000 1200\n")
    expect(page.locator(".xterm-rows")).to_contain_text("1200")
    page.locator(".terminal").first.hover()
    page.mouse.wheel(0, -3_000)
    expect(page.locator(".xterm-rows")).not_to_contain_text("1200")


def test_a_log_is_downloaded_whole_and_as_text(tab, host):
    page = tab().open(pages(host)["call-log"])
    page.get_by_label("Search the whole log").fill("nothing has this")
    expect(page.locator(".lines")).to_contain_text("No lines with this")
    with page.expect_download() as download:
        page.get_by_role("link", name="Download the log").click()
    text = download.value.path().read_text()
    assert re.search(r"^alpha=-1 .*red", text, re.MULTILINE)
    assert "\x1b" not in text


def test_a_schedule_is_paused_and_a_secret_made_and_deleted(tab, host):
    one = tab()
    page = one.open("/schedules")
    row = page.get_by_role("row").filter(has_text="morning")
    row.get_by_role("button", name="Pause").click()
    expect(row).to_contain_text("paused")
    row.get_by_role("button", name="Resume").click()
    expect(row.get_by_role("button", name="Pause")).to_be_visible()

    page = one.open("/secrets")
    page.get_by_role("button", name="New secret").click()
    page.get_by_label("Name").fill("made-here")
    page.get_by_label("Variables").fill("# a comment\nexport TOKEN='a b'\n")
    page.locator("dialog").get_by_role("button", name="New secret").click()
    row = page.get_by_role("row").filter(has_text="made-here")
    expect(row).to_contain_text("TOKEN")
    row.get_by_role("button", name="Delete").click()
    page.get_by_label("to confirm").fill("made-here")
    page.locator("dialog").get_by_role("button", name="Delete").click()
    expect(row).to_have_count(0)


def test_the_inside_of_a_container_is_seen(tab, host, tmp_path):
    """A function that waits: its container takes a shell, and shows its processes and files."""
    (tmp_path / "wait.py").write_text(
        "import hostd, time\napp = hostd.App('wait')\n@app.function()\ndef waits(): time.sleep(600)\n"
    )
    running = host.begin("run", str(tmp_path / "wait.py"))
    try:
        page = tab().open("/containers")
        page.get_by_role("row").filter(has_text="busy").get_by_role(
            "link", name="wait.waits"
        ).click()
        page.get_by_role("tab", name="Terminal").click()
        page.locator(".xterm-helper-textarea").press_sequentially("echo $((40 + 2))\n")
        expect(page.locator(".xterm-accessibility")).to_contain_text("42")
        page.get_by_role("tab", name="Processes").click()
        expect(page.get_by_role("row").filter(has_text="boot.py")).to_have_count(2)
        page.get_by_role("tab", name="Files").click()
        page.get_by_role("button", name="etc/").click()
        page.get_by_role("button", name="debian_version").click()
        expect(page.locator(".preview pre")).to_contain_text(".")
        page.close()  # An ended container refuses to show its files.
    finally:
        running.terminate()
        running.wait(60)


def test_a_file_goes_into_a_volume_and_out_again(tab, host, tmp_path):
    (tmp_path / "table.csv").write_text("a,b\n1,2\n")
    page = tab().open(pages(host)["volume"])
    page.get_by_label("Upload files").set_input_files(tmp_path / "table.csv")
    page.get_by_role("button", name="table.csv", exact=True).click()
    expect(page.locator(".preview table")).to_contain_text("a")
    with page.expect_download() as download:
        page.get_by_role("link", name="Download").click()
    assert download.value.path().read_text() == "a,b\n1,2\n"
    page.get_by_role("tab", name="Versions").click()
    expect(page.locator("tbody")).to_contain_text("live")


def test_the_files_of_one_upload_make_one_version(tab, host):
    volume = hostd.Volume.from_name("many", create_if_missing=True, client=host.client()).hydrate()
    files = [{"name": f"{n}.txt", "mimeType": "text/plain", "buffer": b"%d" % n} for n in range(12)]
    page = tab().open(f"/volumes/{volume.object_id}")
    page.get_by_label("Upload files").set_input_files(files)
    expect(page.get_by_text("12 uploaded")).to_be_visible()
    versions = host.client().request("GET", f"/api/v1/volumes/{volume.object_id}/versions")
    assert [each["entries"] for each in versions["items"]] == [12]


def test_gpus_of_fifty_hosts_are_shown_with_their_users(tab):
    """No test machine has GPUs: the reply is made here, everything else is real."""
    gpus = [
        {
            "id": f"GPU-{number}",
            "model": "NVIDIA H100 80GB HBM3",
            "minor": number % 8,
            "host_id": f"ho-{number // 8}",
            "host": f"gpu{number // 8:02}",
            "container_id": f"ct-{number}" if number % 4 else "",
            "function": "llm.train" if number % 4 else "",
        }
        for number in range(400)
    ]
    one = tab()
    one.page.route("**/api/v1/gpus", lambda route: route.fulfill(json={"items": gpus}))
    page = one.open("/gpus")
    expect(page.locator(".gpus .tile")).to_have_count(400)
    expect(page.locator("main p").first).to_have_text("100 GPUs are free of 400.")
    user = page.get_by_role("link", name="llm.train").first
    expect(user).to_have_attribute("href", "/containers/ct-1")


def test_what_nvml_tells_a_daemon_is_shown(browser, tmp_path):
    add_gpus(tmp_path, ["NVIDIA L4"] * 2)
    build_nvml(tmp_path)
    daemon = DaemonProcess(tmp_path / "data", **{"api.listen": "127.0.0.1:0"})
    script = 'mount --bind "$0/proc/driver" /proc/driver && LD_LIBRARY_PATH="$0" exec "$@"'
    daemon.prefix = ["unshare", "--mount", "sh", "-c", script, str(tmp_path)]
    with daemon:
        wait_for("a report", lambda: "50" in daemon.hostctl("gpu").stdout)
        one = Tab(browser, daemon)
        with one.context:
            tiles = one.open("/gpus").locator(".gpus .tile")
            expect(tiles).to_contain_text([re.compile("50 %.*61 °C")] * 2)
