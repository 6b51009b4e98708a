"""In a lab with a wildcard name, a browser uses a private endpoint at a name of its own."""

import pytest
from playwright.sync_api import expect

from tests.browser import open_browser
from tests.support.endpoint_lab import NAMES, endpoint_lab, fetch

pytestmark = pytest.mark.takes_turns

PROGRAM = """
import hostd
app = hostd.App("board")

@app.function()
@hostd.wsgi_app(label="board")
def page():
    def answer(environ, start):
        start("200 OK", [("Content-Type", "text/plain")])
        return [b"results at " + environ["PATH_INFO"].encode()]
    return answer
"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with endpoint_lab(tmp_path_factory.mktemp("programs"), **{"web.domain": "lab.test"}) as made:
        made.printed = made.deploy("ada", PROGRAM)[0]
        yield made


@pytest.mark.parametrize("address", ["board.lab.test:{}/x", "gpu.test:{}/web/board/x"])
def test_a_signed_in_browser_ends_at_the_endpoints_own_origin(lab, address):
    with open_browser(flags=[f"--host-resolver-rules={NAMES}"]) as browser:
        page = lab.tab(browser, "ada")
        page.goto(f"http://{address.format(lab.port)}")
        expect(page.locator("body")).to_contain_text("results at /x")
        assert page.url.startswith(("http://board.lab.test:", "http://board.localhost:"))


def test_a_page_at_a_neighbouring_name_cannot_use_the_cookie(lab):
    with open_browser(flags=[f"--host-resolver-rules={NAMES}"]) as browser:
        page = lab.tab(browser)
        page.goto(lab.printed)
        expect(page.locator("body")).to_contain_text("results at /")
        private = page.url
        page.goto(private.replace("board", "neighbour"))
        with page.expect_response(private) as answer:
            page.evaluate(
                f"void fetch('{private}', {{mode: 'no-cors', credentials: 'include', method: 'POST'}})"
            )
        assert answer.value.status == 401


def test_the_printed_link_works_without_a_browser(lab):
    url = lab.printed.replace("board.lab.test", "127.0.0.1")
    assert fetch(f"{url}x", {"Host": f"board.lab.test:{lab.port}"}) == (200, "results at /x")
