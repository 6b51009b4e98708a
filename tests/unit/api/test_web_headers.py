"""What web functions see of a request, and browsers of their answer."""

from multidict import CIMultiDict

from hostd.api.auth.sessions import COOKIE
from hostd.api.gateway.web_exchange import forwarded


def test_the_session_of_the_web_ui_stays_out_of_apps() -> None:
    """Cookies know hosts, not ports: browsers send ours to the endpoints beside us."""
    sent = CIMultiDict([("Cookie", f"theme=dark; {COOKIE}=secret; user=7"), ("Accept", "*/*")])
    assert forwarded(sent, frozenset()) == {"Cookie": "theme=dark; user=7", "Accept": "*/*"}
    assert "Cookie" not in forwarded(CIMultiDict({"Cookie": f"{COOKIE}=secret"}), frozenset())


def test_apps_cannot_sign_a_browser_in() -> None:
    answer = CIMultiDict([("Set-Cookie", f"{COOKIE}=forged; Path=/"), ("Set-Cookie", "a=1")])
    assert forwarded(answer, frozenset()).getall("Set-Cookie") == ["a=1"]
