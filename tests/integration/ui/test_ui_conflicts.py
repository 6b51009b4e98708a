"""Conflicts on the pages of a volume, a job, the queue and a workspace."""

import pytest
from playwright.sync_api import expect

from tests.browser import act
from tests.cluster.lab import wait_for

pytestmark = pytest.mark.takes_turns

NAME = "<img src=x onerror=alert(1)>&.csv"


def test_a_conflict_is_shown_to_its_loser_and_its_copy_can_be_downloaded(tab, host):
    def run(*words):
        return host.hostctl("-qy", *words).stdout.strip()

    image = host.client().request("GET", "/api/v1/workspaces/desk")["request"]["image_id"]
    volume, mount = run("-o", "id", "volume", "create", "runs"), ("--volume", "runs:/data")
    workspace = run("-o", "id", "workspace", "create", "dev", "--image", image, *mount)
    script = f"until [ -e /tmp/go ]; do sleep 0.1; done; echo job > '/data/{NAME}'"
    job = run("submit", "--no-files", "--name", "sweep", "--cpu", "0.1", *mount, script)
    wait_for("the job's start", lambda: run("exec", job, "echo", "runs"))
    container = host.client().request("GET", f"/api/v1/workspaces/{workspace}")["container_id"]
    run("exec", container, "--", "sh", "-c", f"echo workspace > '/data/{NAME}'")
    run("workspace", "stop", "dev")
    run("exec", job, "touch", "/tmp/go")
    run("attach", job)

    one = tab()
    for path in (f"/jobs/{job}", "/queue?all=1"):
        expect(one.open(path).locator("main")).to_contain_text(f"changed {NAME} first")
    page = one.open(f"/volumes/{volume}")
    page.get_by_text("Conflicts (1)").click()
    with page.expect_download() as started:
        page.get_by_role("link", name=NAME).click()
    assert started.value.path().read_text() == "job\n"
    act(page, "Discard")
    expect(page.locator(".empty")).to_contain_text("No conflicts")
