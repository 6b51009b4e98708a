"""The real TensorBoard shows the curves of jobs in a real browser. It is installed with pip."""

import os
import shutil
import ssl
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect

from tests.browser import Tab, open_browser
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.quiet_network import QuietNetwork

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(1_800),
    pytest.mark.filterwarnings("ignore:.*blocks the running event loop"),
]
INSTALL_MS = 900_000
TRAIN = """
import os, sys, time
from tensorboardX import SummaryWriter

writer = SummaryWriter(sys.argv[1], flush_secs=1)
for step in range(200):
    writer.add_scalar("loss", int(os.environ.get("HOSTD_ARRAY_INDEX", 9)), step)
if sys.argv[2:]:
    while not os.path.exists("/tmp/go-on"):
        writer.flush()
        time.sleep(0.2)
    writer.add_scalar("loss", 0.5, 200)
writer.close()
"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    settings = {"api.listen": f"127.0.0.1:{free_port()}", "web.listen": f"127.0.0.1:{free_port()}"}
    if bundle := ssl.get_default_verify_paths().cafile:
        settings["runtime.ca_bundle"] = bundle
    (code := tmp_path_factory.mktemp("code")).joinpath("train.py").write_text(TRAIN)
    with ExitStack() as stack:
        host = DaemonProcess(shared_data_dir(), **settings)
        stack.callback(shutil.rmtree, host.data_dir / "workspaces", ignore_errors=True)
        stack.enter_context(host)
        host.hostctl("user", "add", "ada", check=True)
        token = host.client().request("POST", "/api/v1/tokens", {"user": "ada"})["token"]
        env = {"HOSTD_URL": f"http://{settings['api.listen']}", "HOSTD_TOKEN": token}

        def run(*words, status=0):
            done = host.hostctl(*words, env=env, cwd=code, timeout_s=900)
            assert done.returncode == status, done.stderr
            return done

        stack.callback(host.hostctl, "workspace", "stop", "tensorboard", env=env)
        stack.callback(run, "job", "cancel", "--mine")
        network = stack.enter_context(QuietNetwork())
        for setting in ("api.listen", "web.listen"):
            network.reach(int(settings[setting].partition(":")[2]))
        with network.entered():
            browser = stack.enter_context(open_browser())
        yield SimpleNamespace(host=host, env=env, run=run, browser=browser, network=network)


def submit(lab, name, *words):
    options = "--name", name, "--cpu", "0.1", "--pip", "tensorboardX"
    return lab.run("-q", "submit", *options, *words).stdout.strip()


def last_points(page):
    """Return the last step and value of each run, as TensorBoard gives them to its page."""
    return page.evaluate(
        """async () => {
          const get = async (path) => (await fetch(`data/plugin/scalars/${path}`)).json();
          const points = {};
          for (const run of Object.keys(await get("tags"))) {
            points[run] = (await get(`scalars?tag=loss&run=${run}`)).at(-1).slice(1);
          }
          return points;
        }"""
    )


def test_the_button_and_the_command_show_ended_and_running_jobs_and_all_tasks(lab):
    lab.run("volume", "create", "logs")
    sweep = submit(lab, "sweep", "--array", "0-2", "train.py", "runs")
    lab.run("attach", sweep)
    own = submit(lab, "own", "train.py", "runs", "wait")
    mounted = submit(lab, "mounted", "--volume", "logs:/logs", "train.py", "/logs/a", "wait")
    of_sweep = {f"sweep-{sweep[-6:]}/{index}/runs": [199, index] for index in range(3)}

    ui = Tab(lab.browser, lab.host, user="ada").open(f"/jobs/{sweep}")
    with ui.context.expect_page() as opened:
        ui.get_by_role("button", name="TensorBoard").click()
    board = opened.value
    run, failure = board.get_by_text("/2/runs"), board.get_by_text("cannot be opened")
    expect(run.or_(failure).first).to_be_visible(timeout=INSTALL_MS)
    assert not failure.count(), board.inner_text("body")
    wait_for("all tasks are shown", lambda: last_points(board) == of_sweep)
    if directory := os.environ.get("HOSTD_TEST_SCREENSHOTS"):
        board.screenshot(path=Path(directory, "tensorboard.png"))

    command = [sys.executable, "-m", "hostd.cli", "-qo", "id", "tensorboard", own, mounted]
    environ = lab.host.environ | lab.env
    with subprocess.Popen(command, env=environ, stdout=subprocess.PIPE, text=True) as process:
        try:
            link = process.stdout.readline().strip()
            lab.network.reach(urlsplit(link).port)
            board = ui.context.new_page()
            board.goto(link)
            board.wait_for_url("**/tensorboard/**")
            running = {f"own-{own[-6:]}/runs": [199, 9], f"mounted-{mounted[-6:]}/a": [199, 9]}
            wait_for("the running jobs", lambda: last_points(board) == running, deadline_s=300)
            for job in (own, mounted):
                lab.run("exec", job, "--", "touch", "/tmp/go-on")
            grown = {run: [200, 0.5] for run in running}
            wait_for("their new points", lambda: last_points(board) == grown, deadline_s=300)
        finally:
            process.terminate()

    # The page does not reload by itself, so it must open with the jobs that were named last.
    with ui.context.expect_page() as opened:
        ui.get_by_role("button", name="TensorBoard").click()
    expect(opened.value.get_by_text("/2/runs").first).to_be_visible()
    expect(opened.value.get_by_text("mounted-")).to_have_count(0)


def test_a_job_that_has_left_no_curves_is_named(lab):
    job = lab.run("-q", "submit", "--no-files", "true").stdout.strip()
    lab.run("attach", job)
    done = lab.host.hostctl("tensorboard", job, env=lab.env)
    assert done.returncode
    assert "has saved no event files of TensorBoard" in done.stderr
