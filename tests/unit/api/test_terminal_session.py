"""A shell ends when its client has left, and waits when only a host on the way was lost."""

from types import SimpleNamespace

import pytest
from aiohttp import WSCloseCode
from aiohttp.test_utils import make_mocked_request

from hostd.api.auth.open_access import IS_ENDED
from hostd.api.forwarding import RELAYED
from hostd.api.terminal_session import Client


@pytest.mark.parametrize(
    ("is_relayed", "code", "has_lost_access", "has_left"),
    [
        (False, WSCloseCode.ABNORMAL_CLOSURE, False, True),
        (True, WSCloseCode.OK, False, True),
        (True, WSCloseCode.ABNORMAL_CLOSURE, False, False),
        (True, WSCloseCode.SERVICE_RESTART, False, False),
        (True, WSCloseCode.ABNORMAL_CLOSURE, True, True),
    ],
)
async def test_only_a_broken_relay_keeps_the_shell(is_relayed, code, has_lost_access, has_left):
    request = make_mocked_request("GET", "/", headers={RELAYED: "1"} if is_relayed else {})
    request[IS_ENDED] = has_lost_access
    socket = SimpleNamespace(closed=True, close_code=code)
    assert Client(request, socket, None, has_terminal=False).has_left == has_left
