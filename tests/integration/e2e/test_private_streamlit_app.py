"""A real browser opens a private Streamlit app as its owner, a teammate and a stranger."""

import pytest
from playwright.sync_api import expect

from tests.browser import open_browser
from tests.support.endpoint_lab import NAMES, endpoint_lab

pytestmark = [pytest.mark.long, pytest.mark.whole_image]

PROGRAM = '''
import pathlib, subprocess, hostd
app = hostd.App("board", image=hostd.Image.debian_slim().uv_pip_install("streamlit"))
SCRIPT = """
import streamlit as st
st.title("Unpublished results")
st.text("credentials: %d" % str(st.context.headers.to_dict()).count("WyJ"))
if file := st.file_uploader("Notes"):
    st.text("received " + file.read().decode())
"""

@app.function()
@hostd.concurrent(max_inputs=100)
@hostd.web_server(8000, startup_timeout=180)
def page():
    pathlib.Path("/tmp/board.py").write_text(SCRIPT)
    options = "--server.port 8000 --server.headless true --browser.gatherUsageStats false"
    subprocess.Popen(["streamlit", "run", "/tmp/board.py", *options.split()])
'''


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with endpoint_lab(tmp_path_factory.mktemp("programs")) as made:
        made.printed = made.deploy("ada", PROGRAM)[0]
        made.board = f"{made.web}/web/board-page/"
        yield made


@pytest.fixture(scope="module")
def browser():
    with open_browser(flags=[f"--host-resolver-rules={NAMES}"]) as opened:
        yield opened


def use(page):
    """The page's text comes over a WebSocket, and the file goes in a request of its own."""
    expect(page.get_by_text("credentials: 0")).to_be_visible()
    file = {"name": "notes.txt", "mimeType": "text/plain", "buffer": b"the notes"}
    page.locator("input[type=file]").set_input_files(file)
    expect(page.get_by_text("received the notes")).to_be_visible()


@pytest.mark.parametrize("name", ["127.0.0.1", "lab.test"])
def test_the_owner_clicks_the_printed_address(lab, browser, name):
    page = lab.tab(browser)
    page.goto(lab.printed.replace("127.0.0.1", name))
    use(page)


def test_a_teammate_gets_in_while_the_app_is_shared(lab, browser):
    lab.share("share", "board-page", "bo")
    page = lab.tab(browser, "bo")
    page.goto(lab.board)
    use(page)
    lab.share("unshare", "board-page", "bo")
    page.reload()
    expect(page.locator("main")).to_contain_text("belongs to ada")


def test_a_stranger_is_asked_to_sign_in_and_then_refused(lab, browser):
    page = lab.tab(browser)
    page.goto(lab.board)
    lab.sign_in(page, "eve")
    expect(page.locator("main")).to_contain_text("belongs to ada")
