"""A live volume is created, shown and converted in the web UI."""

import pytest
from playwright.sync_api import expect

from tests.browser import act
from tests.cluster.lab import wait_for

pytestmark = pytest.mark.takes_turns


def test_a_new_live_volume_shows_the_files_of_a_running_job(tab, host):
    def run(*words):
        return host.hostctl("-qy", *words).stdout.strip()

    one = tab()
    page = one.open("/volumes")
    page.get_by_role("button", name="New volume").click()
    dialog = page.locator("dialog")
    dialog.get_by_label("Name").fill("sweeps")
    dialog.get_by_label("Kind").select_option("live")
    expect(dialog).to_contain_text("WAL mode")
    dialog.get_by_role("button", name="New volume").click()
    expect(page.get_by_role("row").filter(has_text="sweeps")).to_contain_text("live")

    options = ("--no-files", "--name", "writer", "--cpu", "0.1", "--volume", "sweeps:/runs")
    job = run("submit", *options, "touch '/runs/<b>table'; echo ready; exec sleep 600")
    wait_for("the job's start", lambda: "ready" in run("logs", job))
    page.get_by_role("link", name="sweeps").click()
    for text in ("<b>table", "live, on one host", "job writer"):
        expect(page.locator("main")).to_contain_text(text)
    run("job", "cancel", job)
    expect(page.locator("main")).to_contain_text("all its files")
    act(page, "Change kind")
    expect(page.locator("main")).not_to_contain_text("Mounted by")
