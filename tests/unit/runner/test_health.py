"""When failed probes of a health path end a model's engine."""

import socket

import pytest

from hostd.runner.web import health
from hostd.runner.web.engine_watch import EngineWatch


class Scripted(health.Health):
    """Takes the status of each probe from an iterator, in place of a server."""

    def __init__(self, statuses):
        super().__init__(8000, "/health")
        self.statuses = statuses

    def _status(self, timeout_s):
        return next(self.statuses)


@pytest.mark.parametrize("status", [0, 503], ids=["no answer", "status 503"])
def test_failed_probes_count_only_while_an_engine_has_no_work(status, monkeypatch):
    monkeypatch.setattr(health, "PROBE_EVERY_S", 0)
    watch, probes = EngineWatch(8000, "busy"), []

    def statuses():
        with socket.socket() as connection, watch.following(connection):
            for _ in range(20):
                probes.append("busy")
                yield status
        while True:
            probes.append("idle")
            yield status

    assert "repeatedly" in Scripted(statuses()).wait_unhealthy(watch.is_working)
    # The first probe was sent before the request came, so it counts.
    assert probes == ["busy"] * 20 + ["idle"] * (health.PROBE_FAILURES - 1)
