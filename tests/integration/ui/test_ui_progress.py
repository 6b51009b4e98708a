"""A slow run with a simulated GPU, as its owner and a colleague see it."""

import pytest
from playwright.sync_api import expect

from tests.browser import violations
from tests.daemon_process import DaemonProcess, shared_data_dir
from tests.gpu_lab import Users, give_gpus

pytestmark = pytest.mark.long

TRAINER = """\
import time
for step in range(30_000, 100_000):
    print(f"step {step}/100000")
    time.sleep(0.2)
"""


@pytest.fixture(scope="module")
def host(tmp_path_factory, _own_network):
    made = DaemonProcess(shared_data_dir(), **{"api.listen": "127.0.0.1:0"})
    give_gpus(made, tmp_path_factory.mktemp("gpus"))
    with made:
        yield made


def test_only_the_owner_sees_the_progress_and_the_stacks(tab, host, tmp_path):
    users = Users(host, tmp_path)
    users.api("PATCH", "cluster/policy", {"ownership": True})
    (tmp_path / "slow.py").write_text(TRAINER)
    job = users.submit("ada", "slow", "--gpus 1 --time 30m python3 slow.py")
    path = f"/jobs/{job}?tab=diagnosis"
    bob = tab(user="bob")
    queue = tab(user="ada").open("/queue")
    expect(queue.locator(".queue")).to_contain_text("% done, ends in about", timeout=90_000)
    expect(bob.open("/queue").locator(".queue")).to_contain_text("(private)")
    expect(bob.page.locator(".queue")).not_to_contain_text("% done")
    expect(bob.open(path).locator("main")).to_contain_text("private")
    page = tab(user="ada", bypass_csp=True).open(path)
    expect(page.locator("main")).to_contain_text("its GPU is")
    page.get_by_role("button", name="Read the Python stacks").click()
    expect(page.locator("pre")).to_contain_text("<module> (slow.py:")
    assert violations(page, path, [(1400, "light"), (390, "dark")]) == {}
    users.hostctl("ada", "job", "cancel", job)
