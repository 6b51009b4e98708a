"""How long the passes of private web endpoints last, and where they count."""

import asyncio
from types import SimpleNamespace

import pytest

from hostd.api.auth.endpoint_passes import PASS_COOKIE, EndpointPasses, without_codes
from hostd.model import Identity
from hostd.runtime.network.cookie_filter import PlainFilter

BEGINNING_S = 1_800_000_000
PRINTER = Identity(name="ada", role="user", via="token")


@pytest.fixture
def time():
    return SimpleNamespace(passed_s=0)


@pytest.fixture
def passes(time):
    clock = SimpleNamespace(wall_us=lambda: (BEGINNING_S + time.passed_s) * 1_000_000)
    sealer = SimpleNamespace(sign=lambda *parts: repr(parts))
    return EndpointPasses(SimpleNamespace(clock=clock, sealer=sealer, store=None), "ap-1", "board")


@pytest.mark.parametrize(("passed_s", "cookie_s"), [(0, 3_600), (899, 2_701), (900, None)])
def test_a_printed_link_and_its_cookie_end_soon_after_printing(passes, time, passed_s, cookie_s):
    code, _ = passes.link(PRINTER)
    time.passed_s = passed_s
    cookie = passes.cookie_for(code, "site")
    assert (cookie and cookie[1]) == cookie_s


def test_a_browsers_cookie_lasts_as_long_as_its_session(passes):
    ends_at_us = (BEGINNING_S + 50_000) * 1_000_000
    code, _ = passes.link(Identity(name="ada", role="user", via="browser", ends_at_us=ends_at_us))
    assert passes.cookie_for(code, "site")[1] == 50_000


@pytest.mark.parametrize("site", ["", "another site"])
def test_a_cookie_counts_nowhere_but_at_its_site(passes, site):
    cookie, _ = passes.cookie_for(passes.link(PRINTER)[0], "site")
    assert asyncio.run(passes.bearer_of(cookie, site)) is None


def test_a_tunnel_blanks_the_cookie(passes):
    cookie, _ = passes.cookie_for(passes.link(PRINTER)[0], "site")
    passed = PlainFilter().feed(f"Cookie: {PASS_COOKIE}={cookie}; a=b\r\n".encode())
    assert passed.split() == [b"Cookie:", b"endpoint", b"a=b"]


def test_a_logged_path_has_no_code(passes):
    assert without_codes(f"/web/board/_hostd-{passes.link(PRINTER)[0]}/x") == "/web/board/x"
