"""The page Workspaces in a lab that has no wildcard name."""

import pytest
from playwright.sync_api import expect

import hostd
from hostd.api.webui import assets
from hostd.cli.workspaces.workspace import DEVELOPER_SETUP
from hostd.sdk.recipe import build_request
from hostd.sdk.upload import Contents
from tests.browser import act

pytestmark = pytest.mark.takes_turns


def test_a_workspace_is_created_used_stopped_deleted_and_restored(tab, host):
    one = tab()
    page = one.open("/workspaces")
    base = host.client().request("GET", "/api/v1/workspaces/desk")["request"]["image_id"]
    builds = []

    def build(route):  # The real build needs Debian's archive.
        builds.append(route.request.post_data_json["recipe"])
        route.fulfill(body=f'{{"kind": "step"}}\n{{"kind": "done", "image_id": "{base}"}}\n')

    page.route("**/api/v1/builds", build)
    act(page, "New workspace", Name="thesis", Memory="0.5")
    of_hostctl = hostd.Image.debian_slim().run_commands(DEVELOPER_SETUP)
    assert builds == [build_request(of_hostctl, Contents(), host.client())["recipe"]]
    row = page.get_by_role("row").filter(has_text="thesis")
    expect(row).to_contain_text("running")
    assert host.client().request("GET", "/api/v1/workspaces/thesis")["request"]["memory_mib"] == 512
    assert host.client().request("GET", "/api/v1/workspaces/thesis")["is_used_for_jobs"]

    row.get_by_role("button", name="JupyterLab").click()
    expect(page.locator("dialog")).to_contain_text("hostctl workspace open thesis jupyter")
    page.get_by_role("button", name="Done").click()
    row.get_by_role("button", name="Terminal").click()
    expect(page.locator(".xterm-rows")).to_contain_text("#")
    page.keyboard.type("echo in $HOSTD_WORKSPACE\n")
    expect(page.locator(".xterm-rows")).to_contain_text("in thesis")
    act(page, "Stop")
    expect(page.locator(".empty")).to_contain_text("The workspace is stopped")
    act(page, "Delete", typed="thesis")
    row.get_by_role("button", name="Restore").click()
    # For a moment it may be in both lists, which are fetched one after the other.
    expect(row.filter(has_text="stopped")).to_be_visible()


@pytest.mark.long
def test_a_tools_page_shows_why_a_kernel_waits_for_as_long_as_it_does(tab):
    page = tab().open("/workspaces")
    waits = ["2nd in the queue: <b>bob</b> has the GPUs"]
    script = f'<script type="module" src="/ui/{assets().version}/lib/in_use.js"></script>'
    page.route("**/jupyter/lab", lambda route: route.fulfill(body=script, content_type="text/html"))
    page.route("**/api/v1/workspace", lambda route: route.fulfill(json={"gpu_waits": waits}))
    page.goto(page.url.replace("/workspaces", "/jupyter/lab"))
    expect(page.get_by_role("status")).to_contain_text(waits[0])
    waits.clear()
    expect(page.get_by_role("status")).to_have_count(0)


@pytest.mark.long
def test_a_name_that_is_taken_is_refused_in_the_form(tab, host):
    one = tab()
    build = {"recipe": {"steps": [{"op": "from", "image": "debian_slim"}]}, "name": "plain"}
    assert list(host.client().lines("POST", "/api/v1/builds", build))[-1]["kind"] == "done"
    page = one.open("/workspaces")
    page.get_by_role("button", name="New workspace").click()
    page.get_by_label("Name").fill("desk")
    page.get_by_label("Image").select_option("plain")
    page.locator("dialog").get_by_role("button", name="New workspace").click()
    expect(page.get_by_role("alert")).to_contain_text("already")
    one.wrong.clear()  # The browser notes the refusal.
