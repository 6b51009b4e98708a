"""Streamlit, Gradio, Datasette and FastAPI work in a real browser, with everybody's defaults.

Each is opened at its printed address on the loopback, and under a name without a wildcard, as a
laptop reaches a lab. The only settings are those that keep the apps off the internet.
"""

import re
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.browser import open_browser
from tests.support.endpoint_lab import NAMES, endpoint_lab, fetch

pytestmark = [pytest.mark.long, pytest.mark.whole_image]

PROGRAM = (Path(__file__).parent / "programs/dashboards.py").read_text()
NOTES = {"name": "notes.txt", "mimeType": "text/plain", "buffer": b"the notes"}
OWN = re.compile(r"http://(127\.0\.0\.1|lab\.test|[\w-]+\.localhost):")


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with endpoint_lab(tmp_path_factory.mktemp("programs")) as made:
        deploy(made, "first")
        yield made
        made.run("ada", "-y", "app", "stop", "boards")


@pytest.fixture(scope="module")
def browser():
    # No other name resolves, so the pages' fonts and scripts from the internet are not fetched.
    rules = f"{NAMES}, MAP *.localhost 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
    with open_browser(flags=[f"--host-resolver-rules={rules}"]) as opened:
        yield opened


@pytest.fixture
def visit(lab, browser):
    """Open an endpoint in a new browser. No request to hostd may fail in any of them."""
    pages, failed = [], []

    def note(answer):
        if answer.status >= 400 and OWN.match(answer.url) and not answer.url.endswith(OPTIONAL):
            failed.append((answer.status, answer.url))

    def opened(label, name="lab.test", path=""):
        pages.append(page := lab.tab(browser))
        page.on("response", note)
        page.goto(lab.printed[label].replace("127.0.0.1", name) + path)
        return page

    yield opened
    for page in pages:
        page.context.close()
    assert not failed


OPTIONAL = ("/favicon.ico", "/manifest.json")
"""Browsers ask for these files, and get 404 from some of the apps on a plain machine too."""


def deploy(lab, version):
    printed = lab.deploy("ada", PROGRAM.replace("@VERSION@", version))
    lab.printed = {re.search(r"/web/([^/]+)/", url)[1]: url for url in printed}


def containers_of(lab, label):
    return lab.root("GET", f"/endpoints/{label}")["containers"]


def downloaded(page, link):
    with page.expect_download() as download:
        link.click()
    return download.value.path().read_text()


def upload(page, content=b"the notes"):
    page.locator("input[type=file]").first.set_input_files({**NOTES, "buffer": content})


def use_streamlit(page, version, notes="the notes"):
    upload(page, notes.encode())
    expect(page.get_by_text(f"{version} got {notes}")).to_be_visible()
    button = page.get_by_role("button", name=f"Save {notes}")
    assert downloaded(page, button) == notes.upper()


def ask_gradio(page, version, question):
    page.get_by_label("question").fill(question)
    page.get_by_role("button", name="Submit").click()
    expect(page.get_by_label("answer")).to_have_value(f"{version} {question} the notes")
    link = page.locator("#result a[download]")
    expect(link).to_have_attribute("download", f"{question}.txt")
    assert downloaded(page, link) == "THE NOTES"


def upload_to_gradio(page):
    upload(page)
    expect(page.locator("a[download]")).to_be_visible()


each_kind = pytest.mark.parametrize("kind", ["server", "asgi"])
each_name = pytest.mark.parametrize("name", ["127.0.0.1", "lab.test"])


@each_name
@each_kind
def test_streamlit_takes_an_upload_gives_a_download_and_links_its_pages(lab, visit, kind, name):
    page = visit(f"streamlit-{kind}", name)
    use_streamlit(page, "first")
    page.get_by_role("link", name="Details").click()
    expect(page.get_by_text("the second page")).to_be_visible()
    assert containers_of(lab, f"streamlit-{kind}") == 1


@each_name
@each_kind
def test_gradio_takes_an_upload_and_gives_a_download(lab, visit, kind, name):
    page = visit(f"gradio-{kind}", name)
    upload_to_gradio(page)
    ask_gradio(page, "first", "why")
    assert containers_of(lab, f"gradio-{kind}") == 1


@each_name
@each_kind
def test_datasette_has_its_style_links_redirects_and_exports(visit, kind, name):
    page = visit(f"datasette-{kind}", name)
    page.get_by_role("link", name="orders", exact=True).click()
    expect(page.locator("table.rows-and-columns")).to_contain_text("pears")
    assert page.evaluate("document.styleSheets[0].cssRules.length") > 10
    page.locator("select[name=_filter_column]").select_option("fruit")
    page.locator("input[name=_filter_value]").fill("apples")
    page.get_by_role("button", name="Apply").click()
    expect(page).to_have_url(re.compile("fruit__exact=apples"))
    page.get_by_label("download file").check()
    export = page.get_by_role("button", name="Export CSV")
    assert downloaded(page, export).split() == ["id,fruit", "1,apples"]


@each_kind
def test_a_program_follows_datasettes_redirect_at_the_endpoints_path(lab, kind):
    url = f"{lab.web}/web/datasette-{kind}/shop/orders.json?_filter_column=id"
    status, text = fetch(f"{url}&_filter_op=exact&_filter_value=2", lab.bearer("ada"))
    assert (status, "pears" in text, "apples" in text) == (200, True, False)


@each_name
@each_kind
def test_fastapi_has_its_docs_an_upload_a_redirect_and_a_websocket(visit, kind, name):
    page = visit(f"fastapi-{kind}", name)
    upload(page)
    assert downloaded(page, page.get_by_role("button", name="Send")) == "THE NOTES"
    expect(page.locator("output")).to_have_text("over the WebSocket")
    page.get_by_role("link", name="docs").click()
    # The page's own script comes from the internet. This is the request that it would make.
    expect(page).to_have_title(re.compile("Swagger UI"))
    schema = re.search(r"url: '([^']+)'", page.content())[1]
    paths = page.evaluate("(url) => fetch(url).then((r) => r.json()).then((s) => s.paths)", schema)
    assert "/upload" in paths


def test_open_pages_survive_a_redeploy_and_new_visitors_get_the_new_version(lab, visit):
    streamlit, gradio = visit("streamlit-server"), visit("gradio-server")
    use_streamlit(streamlit, "first")
    upload_to_gradio(gradio)
    deploy(lab, "second")
    use_streamlit(visit("streamlit-server"), "second")
    ask_gradio(gradio, "first", "still")
    use_streamlit(streamlit, "first", "later notes")
    streamlit.reload()
    use_streamlit(streamlit, "second")
    gradio.reload()
    upload_to_gradio(gradio)
    ask_gradio(gradio, "second", "now")
