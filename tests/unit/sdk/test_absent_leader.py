"""What a client does when a host answers that nobody leads, or refuses a link for a moment."""

import time
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from hostd.errors import ConnectionError
from hostd.sdk import asking
from hostd.sdk.link.dialer import Dialer
from hostd.sdk.waiting import finish, with_deadline
from hostd.sdk.websocket import HandshakeRefused


def asked(*, follows=False, is_of_container=False):
    """Return the steps of a request that finds a leader at its fourth attempt."""
    answer = Mock(side_effect=[*[ConnectionError("no leader", no_leader=True)] * 3, "answered"])

    def act():
        yield from ()
        return answer()

    client = SimpleNamespace(was_answered=True, is_of_container=is_of_container)
    return asking.repeat_steps(client, act, follows=follows)


def test_an_ordinary_request_is_not_repeated():
    with pytest.raises(ConnectionError, match="no leader"):
        finish(asked())


@pytest.mark.parametrize("who", ["follows", "is_of_container"])
def test_followers_and_containers_wait_for_a_leader(who, monkeypatch):
    monkeypatch.setattr(
        asking, "time", SimpleNamespace(monotonic=Mock(side_effect=range(1, 999, 10)))
    )
    assert finish(asked(**{who: True})) == "answered"


def test_a_follower_keeps_its_own_deadline():
    with pytest.raises(ConnectionError, match="no leader"):
        finish(with_deadline(time.monotonic(), asked(follows=True)))


@pytest.mark.parametrize(("status", "handshakes"), [(503, 2), (429, 2), (404, 1)])
def test_only_a_lasting_refusal_turns_links_off(status, handshakes):
    dialer = Dialer(Mock())
    dialer._open = Mock(side_effect=HandshakeRefused(status, b""))
    for _ in range(2):
        dialer.connect("/api/v1/status", 1)
    assert dialer._open.call_count == handshakes
