"""A deployment proves itself, a run keeps its version, and a changed secret reaches running apps."""

from __future__ import annotations

import json
import threading
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import hostd
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port

PORT = free_port()
SETTINGS = {"web.listen": f"127.0.0.1:{PORT}"}
Program = Callable[[str], Path]
NIGHTLY = """
import hostd
if not hostd.is_local():
    import {module}
app = hostd.App("proved")
@app.function(schedule=hostd.Cron("0 {hour} 1 1 *"))
def report(): return {hour}
"""
PIPELINE = """
import hostd
app = hostd.App("pipeline")
gate = hostd.Queue.from_name("pipeline-gate", create_if_missing=True)
@app.function()
def {step}(_=None): return {version}
@app.cls()
class Table:
    @hostd.method()
    def write(self): return {version}
@app.function()
def night():
    gate.put("begun", partition="out")
    gate.get(timeout=250)
    calls = [{step}.remote(), *{step}.map(range(2)), {step}.spawn().get(), Table().write.remote()]
    return [{version}, *calls]
"""
PAGE = """
import os, hostd
app = hostd.App("page")
secret = hostd.Secret.from_name("page-password")
@app.function(secrets=[secret])
def password(): return os.environ["PASSWORD"]
@app.function(secrets=[secret])
@hostd.wsgi_app(label="page", requires_proxy_auth=False)
def page():
    def answer(environ, start):
        start("200 OK", [])
        return [os.environ["PASSWORD"].encode()]
    return answer
"""


def shown(daemon: DaemonProcess, *command: str) -> Any:
    found = json.loads(daemon.hostctl("-o", "json", *command, check=True).stdout)
    return found.get("items", found)


def test_a_nightly_that_cannot_start_is_not_published(
    daemon: DaemonProcess, program: Program
) -> None:
    def deploy(module: str, hour: int) -> Any:
        return daemon.hostctl("deploy", str(program(NIGHTLY.format(module=module, hour=hour))))

    first = deploy("absent", 1)
    assert first.returncode == 10
    assert "it was not deployed" in first.stderr
    assert "needs module absent" in first.stderr
    assert deploy("json", 2).returncode == 0
    schedules = shown(daemon, "schedule", "list")

    second = deploy("absent", 3)
    assert second.returncode == 10
    assert "version 1 stays" in second.stderr
    assert shown(daemon, "schedule", "list") == schedules
    assert hostd.Function.from_name("proved", "report", client=daemon.client()).remote() == 2
    assert shown(daemon, "calls", "list")[0]["start"] == "warm"
    daemon.hostctl("app", "stop", "proved", check=True)


@pytest.mark.parametrize(
    "interruption",
    [
        "none",
        pytest.param("crash of the daemon", marks=pytest.mark.long),
        pytest.param("loss of all containers", marks=pytest.mark.long),
    ],
)
def test_a_run_and_its_nested_calls_finish_on_their_version(
    daemon: DaemonProcess, program: Program, interruption: str
) -> None:
    client = daemon.client()
    gate = hostd.Queue.from_name("pipeline-gate", create_if_missing=True, client=client)
    daemon.hostctl("deploy", str(program(PIPELINE.format(step="load", version=1))), check=True)
    run = hostd.Function.from_name("pipeline", "night", client=client).spawn()
    gate.get(partition="out", timeout=120)
    daemon.hostctl("deploy", str(program(PIPELINE.format(step="fetch", version=2))), check=True)
    if interruption == "crash of the daemon":
        daemon.kill9()
        daemon.start()
    elif interruption == "loss of all containers":
        daemon.stop()
        daemon.start()
        gate.get(partition="out", timeout=120)
    assert hostd.Function.from_name("pipeline", "fetch", client=client).remote() == 2
    gate.put("go on")
    assert run.get(timeout=120) == [1] * 6
    assert shown(daemon, "calls", "show", run.object_id)["version"] == 1
    wait_for(
        "the old version has no containers",
        lambda: all(each["version"] == 2 for each in shown(daemon, "ps")),
    )
    daemon.hostctl("app", "stop", "pipeline", check=True)


def test_a_changed_secret_reaches_warm_containers_and_loses_no_request(
    daemon: DaemonProcess, program: Program
) -> None:
    def ask() -> str:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"http://127.0.0.1:{PORT}/web/page/", timeout=120) as answer:
                return str(answer.read().decode())
        except OSError as error:
            return repr(error)

    def set_password(value: str) -> None:
        create = ("secret", "create", "page-password", f"PASSWORD={value}", "--force")
        daemon.hostctl(*create, check=True)

    def keep_asking() -> None:
        while not is_done.wait(0.01):
            answers.add(ask())

    set_password("first")
    daemon.hostctl("deploy", str(program(PAGE)), check=True)
    password = hostd.Function.from_name("page", "password", client=daemon.client())
    assert password.remote() == "first"
    answers, is_done = {ask()}, threading.Event()
    reader = threading.Thread(target=keep_asking)
    reader.start()
    try:
        set_password("second")
        assert (ask(), password.remote()) == ("second", "second")
    finally:
        is_done.set()
        reader.join()
    assert answers <= {"first", "second"}

    warm = {each["id"] for each in shown(daemon, "ps") if each["state"] == "idle"}
    set_password("second")
    assert warm <= {each["id"] for each in shown(daemon, "ps") if each["state"] == "idle"}
    daemon.hostctl("app", "stop", "page", check=True)
