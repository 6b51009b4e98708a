"""What web functions see of a request, and browsers of their answer."""

from aiohttp.test_utils import make_mocked_request
from multidict import CIMultiDict

from hostd.api.auth.sessions import COOKIE
from hostd.api.gateway.web_exchange import forwarded, session_of


def test_the_session_of_the_web_ui_stays_out_of_apps() -> None:
    """Cookies know hosts, not ports: browsers send ours to the endpoints beside us."""
    sent = CIMultiDict([("Cookie", f"theme=dark; {COOKIE}=secret; user=7"), ("Accept", "*/*")])
    assert forwarded(sent, frozenset()) == {"Cookie": "theme=dark; user=7", "Accept": "*/*"}
    assert "Cookie" not in forwarded(CIMultiDict({"Cookie": f"{COOKIE}=secret"}), frozenset())


def test_apps_cannot_sign_a_browser_in() -> None:
    answer = CIMultiDict([("Set-Cookie", f"{COOKIE}=forged; Path=/"), ("Set-Cookie", "a=1")])
    assert forwarded(answer, frozenset()).getall("Set-Cookie") == ["a=1"]


def test_only_gradios_requests_stick_by_their_address() -> None:
    def session(path: str, address: str) -> str:
        return session_of(make_mocked_request("GET", path).clone(remote=address))

    joined = session("/web/demo/gradio_api/queue/join", "192.0.2.1")
    assert joined == session("/web/demo/gradio_api/queue/data", "192.0.2.1")
    assert joined != session("/web/demo/gradio_api/queue/data", "192.0.2.2")
    assert session("/web/demo/predict", "192.0.2.1") == ""
