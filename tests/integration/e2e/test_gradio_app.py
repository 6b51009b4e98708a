"""A real Gradio app in two containers serves several browsers at once."""

import re

import pytest
from playwright.sync_api import expect

from tests.browser import open_browser
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir

pytestmark = pytest.mark.long

APP = """
import pathlib, socket, time, hostd
image = hostd.Image.debian_slim().uv_pip_install("gradio").env({"GRADIO_ANALYTICS_ENABLED": "0"})
app = hostd.App("demo", image=image)
@app.function(min_containers=2, max_containers=2)
@hostd.concurrent(max_inputs=100, target_inputs=1)
@hostd.asgi_app(label="demo", requires_proxy_auth=False)
def page():
    import fastapi, gradio
    def answer(question, file):
        yield "thinking"
        while question == "hold":
            time.sleep(0.2)
            yield "thinking"
        time.sleep(2)
        yield f"{question} {pathlib.Path(file).read_text()} {socket.gethostname()}"
    demo = gradio.Interface(answer, ["text", "file"], "text", concurrency_limit=None)
    return gradio.mount_gradio_app(fastapi.FastAPI(), demo, path="/")
"""
VISITORS = 4


@pytest.fixture(scope="module")
def daemon(tmp_path_factory):
    program = tmp_path_factory.mktemp("app") / "demo.py"
    program.write_text(APP)
    with DaemonProcess(shared_data_dir(), **{"web.listen": f"127.0.0.1:{free_port()}"}) as running:
        deployed = running.hostctl("deploy", str(program), timeout_s=800)
        assert deployed.returncode == 0, deployed.stderr

        def states():
            listed = running.client().request("GET", "/api/v1/containers")["items"]
            return [each["state"] for each in listed]

        wait_for("both containers are ready", lambda: states().count("idle") == 2)
        yield running
        running.hostctl("-y", "app", "stop", "demo")


def visit(browser, origin, number):
    """Open the page in a browser of its own, and upload a file."""
    page = browser.new_page()
    page.route(re.compile("^https:"), lambda route: route.abort())  # Its fonts.
    page.goto(f"{origin}/web/demo/")
    file = {"name": "notes.txt", "mimeType": "text/plain", "buffer": b"file-%d" % number}
    page.locator("input[type=file]").set_input_files(file)
    expect(page.locator("a[download]")).to_be_visible()
    return page


def test_each_visitor_gets_the_answers_for_their_own_upload(daemon):
    origin, containers = f"http://{daemon.settings['web.listen']}", set()
    with open_browser() as browser:
        # The first visitor keeps one container busy, so that later ones are sent to the other.
        earliest = visit(browser, origin, 0)
        earliest.get_by_label("question").fill("hold")
        earliest.get_by_role("button", name="Submit").click()
        expect(earliest.get_by_label("output")).to_have_value("thinking")
        pages = [earliest, *(visit(browser, origin, number) for number in range(1, VISITORS))]
        earliest.get_by_role("button", name="Stop").click()
        for turn in ("first", "second"):
            for page in pages:
                expect(page.get_by_role("button", name="Submit")).to_be_visible()
                page.get_by_label("question").fill(turn)
                page.get_by_role("button", name="Submit").click()
            for number, page in enumerate(pages):
                output = page.get_by_label("output")
                expect(output).to_have_value(re.compile(f"^{turn} file-{number} "))
                containers.add(output.input_value().split()[-1])
    assert len(containers) == 2
