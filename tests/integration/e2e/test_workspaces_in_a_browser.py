"""Two people use their workspaces in a real browser, with the real JupyterLab and code-server.

Ada comes through ``hostctl workspace open``, and Bob from the web UI through the lab's wildcard name.
The tools are installed from the package registries. HOSTD_TEST_SCREENSHOTS names a directory for pictures.
"""

import os
import re
import shutil
import ssl
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect

from tests.browser import Tab, act, open_browser
from tests.cluster.lab import wait_for
from tests.daemon_process import ROOT, DaemonProcess, free_port, shared_data_dir
from tests.fakes.nvidia_host import gpu_uuid
from tests.fakes.simulated_driver import SimulatedDriver
from tests.quiet_network import QuietNetwork
from tests.unix_accounts import person
from tests.workspace_visitor import opened_by_hostctl

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(1_800),
    pytest.mark.filterwarnings("ignore:.*blocks the running event loop"),
]
INSTALL_MS = 900_000
GPU_KERNEL = "Python 3 (borrows a GPU)"


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    # The daemon takes 127.1 for a host name, and speaks TLS there as it does beyond the loopback.
    settings = {"api.listen": f"127.0.0.1:{free_port()}", "web.listen": f"127.1:{free_port()}"}
    settings["web.domain"] = "lab.localhost"  # Browsers resolve it without DNS.
    if bundle := ssl.get_default_verify_paths().cafile:
        settings["runtime.ca_bundle"] = bundle
    daemon = DaemonProcess(shared_data_dir(), **settings)
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, daemon.data_dir / "workspaces", ignore_errors=True)
        driver = stack.enter_context(SimulatedDriver(tmp_path_factory.mktemp("gpus"), 2))
        daemon.prefix = driver.prefix
        mounts = stack.enter_context(ExitStack())
        stack.enter_context(daemon)
        # The next daemon must have the same simulated driver, and the mounts of this one.
        held = mounts.enter_context(open(f"/proc/{daemon.process.pid}/ns/mnt"))
        same = f"--mount=/proc/{os.getpid()}/fd/{held.fileno()}"
        daemon.prefix = ["nsenter", same, f"--wdns={ROOT}", *driver.prefix[-2:]]
        ada, bob = (stack.enter_context(person(daemon, name)) for name in ("ada", "bob"))
        for each in (ada, bob):
            stack.callback(each.run, "workspace", "stop", "dev", timeout_s=600)
        network = stack.enter_context(QuietNetwork())
        for setting in ("api.listen", "web.listen"):
            network.reach(int(settings[setting].partition(":")[2]))
        with network.entered():
            browser = stack.enter_context(open_browser())
        yield SimpleNamespace(host=daemon, ada=ada, bob=bob, browser=browser, network=network)


def picture(page, name):
    if directory := os.environ.get("HOSTD_TEST_SCREENSHOTS"):
        page.screenshot(path=Path(directory, f"{name}.png"))


def inside(who, line):
    container = who.ask("GET", "/workspaces/dev")["container_id"]
    return who.run("exec", container, "--", "sh", "-c", line).stdout


@contextmanager
def through_hostctl(lab, who):
    with opened_by_hostctl(lab.host.environ | who.env, "dev") as (link, _):
        lab.network.reach(urlsplit(link).port)
        yield link


def new_tab(page, role, name):
    """Click a link or button that opens a tab, and return that tab."""
    with page.context.expect_page() as opened:
        page.get_by_role(role, name=name).click()
    return opened.value


def run_cell(page, code):
    """Run code in the last cell of the notebook, and return the locator of its output."""
    cells = page.locator(".jp-Notebook:visible .jp-CodeCell")
    cell = cells.nth(cells.count() - 1)
    cell.locator(".cm-content").fill(code)
    page.keyboard.press("Shift+Enter")
    return cell.locator(".jp-OutputArea")


def wait_for_kernel(page):
    expect(page.locator("#jp-bottom-panel")).to_contain_text(f"{GPU_KERNEL} | Idle")


def begin_notebook(page, who, name):
    """Start a notebook with the kernel that borrows a GPU, and return the GPU that a cell sees."""
    card = page.locator(f'.jp-LauncherCard[data-category="Notebook"][title="{GPU_KERNEL}"]')
    card.click(timeout=INSTALL_MS)
    wait_for_kernel(page)
    output = run_cell(page, f"import os; owner = '{name}'; os.environ['NVIDIA_VISIBLE_DEVICES']")
    expect(output).to_contain_text("GPU-")
    page.keyboard.press("Control+s")
    page.get_by_role("button", name="Rename and Save").click()
    wait_for("the notebook is saved", lambda: f"owner = '{name}'" in inside(who, "cat ~/*.ipynb"))
    return re.search(r"GPU-[\w-]+", output.inner_text())[0]


def edit_notes(page, who, name):
    page.locator(".monaco-workbench").wait_for(timeout=INSTALL_MS)
    page.get_by_role("button", name="Yes, I trust the authors").click()
    page.get_by_role("treeitem", name="notes.txt").click()
    page.locator(".monaco-editor[data-uri$='notes.txt'] .view-lines").click()
    page.keyboard.type(f"by {name}")
    page.keyboard.press("Control+s")
    wait_for("the file is saved", lambda: inside(who, "cat ~/notes.txt") == f"by {name}")


def create_in_the_ui(lab, name):
    tab = Tab(lab.browser, lab.host, user=name, viewport={"width": 1400, "height": 850})
    page = tab.open("/workspaces")
    act(page, "New workspace", Name="dev", Memory="3")
    expect(page.get_by_role("row").filter(has_text="dev")).to_contain_text("running")
    return page


def test_two_people_run_notebooks_on_gpus_edit_files_and_come_back(lab):
    ada_ui, bob_ui = create_in_the_ui(lab, "ada"), create_in_the_ui(lab, "bob")
    picture(bob_ui, "workspaces")
    with through_hostctl(lab, lab.ada) as link:
        home = ada_ui.context.new_page()
        home.goto(link)
        ada = new_tab(home, "link", "JupyterLab")
        picture(home, "tools")
        bob = new_tab(bob_ui, "button", "JupyterLab")
        expect(bob.locator("pre")).to_contain_text("Collecting")
        picture(bob, "installing")
        gpus = {begin_notebook(ada, lab.ada, "ada"), begin_notebook(bob, lab.bob, "bob")}
        assert gpus == {gpu_uuid(0), gpu_uuid(1)}
        assert bob.url.startswith("https://dev-ws")
        picture(ada, "notebook")

        for who in (lab.ada, lab.bob):
            inside(who, "touch ~/notes.txt")
        editors = new_tab(home, "link", "VS Code"), new_tab(bob_ui, "button", "VS Code")
        edit_notes(editors[0], lab.ada, "ada")
        edit_notes(editors[1], lab.bob, "bob")
        picture(editors[1], "editor")
        terminal = new_tab(home, "link", "Terminal")
        expect(terminal.locator(".xterm-rows")).to_contain_text("#")
        terminal.keyboard.type("kept=$((6 * 7)); cat notes.txt\n")
        expect(terminal.locator(".xterm-rows")).to_contain_text("by ada")

        for page, other in ((ada, bob), (bob, ada)):
            stranger = page.context.new_page()
            stranger.goto(other.url)
            expect(stranger.get_by_role("alert")).to_contain_text("not signed in")
        picture(stranger, "refused")
        bobs_notebook = bob.url
        for page in (ada, bob, home, terminal, *editors):
            page.close()

    lab.host.kill9()
    lab.host.start()
    with through_hostctl(lab, lab.ada) as link:
        home = ada_ui.context.new_page()
        home.goto(link)
        ada, bob = new_tab(home, "link", "JupyterLab"), bob_ui.context.new_page()
        bob.goto(bobs_notebook)
        for page, name in ((ada, "ada"), (bob, "bob")):
            wait_for_kernel(page)
            expect(run_cell(page, "owner.upper()")).to_contain_text(name.upper())
        terminal = new_tab(home, "link", "Terminal")
        expect(terminal.locator(".xterm-rows")).to_contain_text("by ada")
        terminal.keyboard.type("echo kept $kept\n")
        expect(terminal.locator(".xterm-rows")).to_contain_text("kept 42")
        picture(terminal, "terminal")
        editor = new_tab(home, "link", "VS Code")
        editor.get_by_role("treeitem", name="notes.txt").click()
        expect(editor.locator(".monaco-editor[data-uri$='notes.txt']")).to_contain_text("by ada")

    # A busy kernel counts as use, and can be interrupted without losing its variables.
    assert inside(lab.bob, "rm -f /tmp/.workspace-in-use; echo gone") == "gone\n"
    sleeping = run_cell(bob, "import time; print('asleep'); time.sleep(900)")
    expect(sleeping).to_contain_text("asleep")
    wait_for("the kernel counts as use", lambda: inside(lab.bob, "ls /tmp/.workspace-in-use"))
    bob.get_by_title("Interrupt the kernel").first.click()
    expect(sleeping).to_contain_text("KeyboardInterrupt")
    with bob.expect_response("**/api/v1/in-use") as reported:
        wait_for("a key is reported", lambda: bob.keyboard.press("Shift") or reported.is_done())
    assert reported.value.status == 204

    # Reloading the tab starts a stopped workspace, which still has the tool and the notebook.
    act(bob_ui, "Stop", row="dev", timeout_ms=400_000)  # It saves the installed tools' many files.
    bob.on("dialog", lambda dialog: dialog.accept())
    bob.reload()
    expect(bob.locator(".jp-Notebook")).to_contain_text("owner = 'bob'")
    assert "Installing" not in inside(lab.bob, "cat /tmp/hostd-jupyter.log")
