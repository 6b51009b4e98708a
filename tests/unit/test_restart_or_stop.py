"""On SIGTERM, the daemon asks systemd whether it is restarted, and must then keep its work."""

import asyncio
import os

import pytest

from hostd import running

pytestmark = pytest.mark.anyio


@pytest.fixture
def terminate(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(running, "own_unit", lambda: "hostd.service")
    monkeypatch.setattr(running, "SHUTDOWN_MARK", tmp_path / "nologin")

    def with_systemctl(script):
        (tmp_path / "systemctl").write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / "systemctl").chmod(0o755)
        orders = running.Orders()
        orders.terminate()
        return orders

    return with_systemctl


@pytest.mark.parametrize(("job", "order"), [("restart", "leave"), ("stop", "stop")])
async def test_the_daemon_goes_on_until_systemd_answers(terminate, tmp_path, job, order):
    orders = terminate(f"until [ -e {tmp_path}/go ]; do sleep 0.05; done; echo 7 hostd {job}")
    assert not orders.leave.is_set()
    (tmp_path / "go").touch()
    assert await asyncio.wait_for(getattr(orders, order).wait(), 60)


@pytest.mark.parametrize(("shuts_down", "order"), [(False, "leave"), (True, "stop")])
async def test_without_an_answer_only_a_shutdown_ends_work(
    terminate, monkeypatch, shuts_down, order
):
    monkeypatch.setattr(running, "SYSTEMCTL_TIMEOUT_S", 0.1)
    if shuts_down:
        running.SHUTDOWN_MARK.touch()
    orders = terminate("exec sleep 600")
    assert await asyncio.wait_for(getattr(orders, order).wait(), 60)
