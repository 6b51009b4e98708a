"""A public link opens one file, for a time; files expire with results."""

from contextlib import closing

import pytest

from hostd.clock import SystemClock
from hostd.errors import PermissionDeniedError
from hostd.sdk.client import Client
from hostd.store.artifacts import AddArtifacts
from hostd.store.calls import ExpireCalls
from tests.state_host import TOKEN, StateHost


class Ahead(SystemClock):
    by_us = 0

    def wall_us(self):
        return super().wall_us() + self.by_us


def test_link_is_refused_when_changed_or_expired(tmp_path_factory):
    with (
        StateHost(tmp_path_factory.mktemp("h"), clock=Ahead()) as host,
        closing(Client(url=host.url, token=TOKEN)) as owner,
        closing(Client(url=host.url)) as anybody,
    ):
        store, blob = host.parts.store, host.parts.cas.put_bytes(b"x")
        files = (("a", blob, 1), ("b", blob, 1))
        host.do(store.propose(AddArtifacts(at_us=1, call_id="fc-1", files=files)))
        link = owner.request("POST", "/api/v1/calls/fc-1/artifacts/links", {"path": "a"})["path"]
        assert anybody.read(link) == b"x"
        for change in (
            ("path=a", "path=b"),
            ("us=", "us=9"),
            ("fc-1", "fc-2"),
            ("ure=", "ure=%FF"),
        ):
            with pytest.raises(PermissionDeniedError):
                anybody.read(link.replace(*change))
        host.clock.by_us = 3_601_000_000
        with pytest.raises(PermissionDeniedError):
            anybody.read(link)
        host.do(store.propose(ExpireCalls(at_us=2, results_before_us=2, calls_before_us=0)))
        assert host.do(store.artifacts.of_call("fc-1")) == []
