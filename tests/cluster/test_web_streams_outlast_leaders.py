"""A web stream needs only the host that its client has reached and that of its container.

The tests share one lab. Containers run on its first host, and clients ask the second.
"""

from __future__ import annotations

import http.client
import itertools
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from threading import Event
from typing import Any

import pytest

from tests.cluster.guests import GuestLab, lab_with_guests
from tests.cluster.jobs import host_id_of, restart
from tests.cluster.lab import wait_for
from tests.cluster.moving_the_lead import let_lead
from tests.daemon_process import DaemonProcess

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

APP = """
import asyncio, hostd
app = hostd.App("streams")
waiting = []
async def count(scope, receive, send):
    if scope["type"] != "http":
        return
    size, more = 0, True
    while more:
        message = await receive()
        size, more = size + len(message["body"]), message["more_body"]
    if scope["path"].endswith("/hold"):
        waiting.append(asyncio.Event())
        await waiting[-1].wait()
    while scope["path"].endswith("/release") and not waiting:
        await asyncio.sleep(0.05)
    if scope["path"].endswith("/release"):
        waiting.pop().set()
    await send({"type": "http.response.start", "status": 200, "headers": []})
    if scope["method"] == "POST":
        seen = dict(scope["headers"]).get(b"authorization", b"none")
        return await send({"type": "http.response.body", "body": b"%d %s" % (size, seen)})
    for number in range(int(scope["query_string"] or 10**9)):
        await send({"type": "http.response.body", "body": b"%d\\n" % number, "more_body": True})
        await asyncio.sleep(0.05)
    await send({"type": "http.response.body"})
@app.function(timeout=900, max_containers=1, cpu=0.1, env={"VERSION": "VERSION_HERE"})
@hostd.concurrent(max_inputs=32)
@hostd.asgi_app(label="count", requires_proxy_auth=True)
def stream(): return count
@app.function(cpu=0.1)
@hostd.asgi_app(label="rare", rate_limit=0.01, requires_proxy_auth=False)
def rare(): return count
"""


def deploy(lab: GuestLab, directory: Path, version: str) -> None:
    (directory / "streams.py").write_text(APP.replace("VERSION_HERE", version))
    lab.hostctl("deploy", str(directory / "streams.py"))


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GuestLab]:
    with lab_with_guests("unused", members=3) as made:
        made.wait_for_voters()
        for host_id in (*map(host_id_of, made.members[1:]), made.guests["unused"].id):
            made.hostctl("host", "cordon", host_id)
        deploy(made, tmp_path_factory.mktemp("app"), "one")
        yield made
        made.hostctl("app", "stop", "streams")


@pytest.fixture
def token(lab: GuestLab) -> dict[str, str]:
    made = lab.ask("POST", "/proxy-tokens", {"environments": ["main"]})
    return {"Modal-Key": made["id"], "Modal-Secret": made["secret"]}


@contextmanager
def asked(
    host: DaemonProcess, path: str, headers: dict[str, Any], body: bytes | None = None
) -> Iterator[http.client.HTTPResponse]:
    with closing(http.client.HTTPConnection(host.settings["web.listen"], timeout=120)) as link:
        link.request("GET" if body is None else "POST", path, body, headers)
        with link.getresponse() as response:
            yield response


def running(lab: GuestLab) -> int:
    return int(lab.ask("GET", "/endpoints/count")["requests_running"])


def test_eight_clients_see_no_error_through_a_deploy_a_rollback_and_a_leaders_end(
    lab: GuestLab, token: dict[str, str], tmp_path: Path
) -> None:
    _, entry, leader = lab.members
    let_lead(lab, leader)
    is_over, progress = Event(), [0] * 8

    def one_stream(client: int) -> None:
        with asked(entry, "/web/count/", token) as response:
            for number in itertools.takewhile(lambda _: not is_over.is_set(), itertools.count()):
                assert response.readline() == b"%d\n" % number
                progress[client] += 1

    def many_streams(client: int) -> None:
        while not is_over.is_set():
            with asked(entry, "/web/count/?5", token) as response:
                assert (response.status, response.read()) == (200, b"0\n1\n2\n3\n4\n")
            progress[client] += 5

    def wait_for_all() -> None:
        goal = [each + 30 for each in progress]
        wait_for(
            "every client has gone on",
            lambda: any(each.done() for each in clients) or all(map(int.__ge__, progress, goal)),
        )
        assert [each.exception() for each in clients if each.done()] == []

    def address() -> str:
        return str(entry.client().request("GET", "/api/v1/endpoints/count")["url"])

    with ThreadPoolExecutor(8) as pool, ExitStack() as stack:
        stack.callback(is_over.set)
        clients = [pool.submit(one_stream if n < 4 else many_streams, n) for n in range(8)]
        wait_for_all()
        listed = address()
        deploy(lab, tmp_path, "two")
        wait_for_all()
        lab.hostctl("app", "rollback", "streams")
        wait_for_all()
        restart(leader)
        wait_for_all()
        assert address() == listed
        let_lead(lab, leader)
        leader.kill9()
        stack.callback(leader.start)
        wait_for_all()
        assert address() == listed == f"http://{entry.settings['web.listen']}/web/count/"
    assert [each.exception() for each in clients] == [None] * 8


@pytest.mark.parametrize("first", [1, 2], ids=["the reached host leads", "another host leads"])
def test_under_the_next_leader_a_stream_keeps_its_place_and_ends_with_its_token(
    lab: GuestLab, token: dict[str, str], first: int
) -> None:
    entry = lab.members[1]
    let_lead(lab, lab.members[first])
    wait_for("nothing runs", lambda: running(lab) == 0)
    with asked(entry, "/web/count/", token) as response:
        assert response.readline() == b"0\n"
        let_lead(lab, lab.members[0])
        wait_for("the next leader counts it", lambda: running(lab) == 1)
        for number in range(1, 100):
            assert response.readline() == b"%d\n" % number
        assert running(lab) == 1
        lab.ask("DELETE", f"/proxy-tokens/{token['Modal-Key']}")
        with pytest.raises((ConnectionError, http.client.IncompleteRead)):
            response.read(100_000)
    wait_for("its input has ended", lambda: running(lab) == 0)


def test_the_old_version_outlasts_a_broken_deploy_and_its_leader(
    lab: GuestLab, token: dict[str, str], tmp_path: Path
) -> None:
    home, entry, leader = lab.members
    let_lead(lab, leader)

    def answer() -> bytes:
        with asked(entry, "/web/count/?2", token) as response:
            return response.read()

    assert answer() == b"0\n1\n"
    (tmp_path / "streams.py").write_text(APP + "assert hostd.is_local()\n")
    assert home.hostctl("deploy", str(tmp_path / "streams.py")).returncode == 10
    home.hostctl("deploy", "--wait", "0", str(tmp_path / "streams.py"))  # Now it is published.
    try:
        for next_leader in (entry, home):
            let_lead(lab, next_leader)
            assert [answer() for _ in range(20)] == [b"0\n1\n"] * 20
    finally:
        deploy(lab, tmp_path, "mended")


def test_the_leader_admits_what_other_hosts_carry(lab: GuestLab, token: dict[str, str]) -> None:
    home, entry, leader = lab.members
    let_lead(lab, leader)

    def answer(host: DaemonProcess, path: str, headers: dict[str, Any]) -> tuple[int, bytes]:
        with asked(host, path, headers, bytes(3_000_000 if headers else 1)) as response:
            return response.status, response.read()

    assert answer(entry, "/web/count/", {})[0] == 401
    assert answer(entry, "/web/nothing/", {}) == (404, b"there is no web endpoint nothing\n")
    ours = {"Authorization": "Bearer {Modal-Key}.{Modal-Secret}".format(**token)}
    theirs = {**token, "Authorization": b"Basic \xe4"}
    for host in (home, entry):
        assert answer(host, "/web/count/", ours) == (200, b"3000000 none")
        assert answer(host, "/web/count/", theirs) == (200, b"3000000 Basic \xe4")
    statuses = [answer(host, "/web/rare/", {})[0] for host in (entry, home, leader)]
    assert statuses == [200, 429, 429]


def test_a_parked_response_is_fetched_through_any_host(
    lab: GuestLab, token: dict[str, str]
) -> None:
    home, entry, leader = lab.members
    let_lead(lab, leader)
    entry.stop()
    entry.settings["web.redirect_after_s"] = 1
    entry.start()
    with asked(entry, "/web/count/hold?2", token) as response:
        assert response.status == 303
        location = response.headers["Location"]
    with asked(home, "/web/count/release?1", token) as response:
        assert response.read() == b"0\n"

    def fetched() -> bytes:
        nonlocal location
        with asked(home, location, token) as response:
            location = response.headers.get("Location", "")
            return response.read()

    assert wait_for("the response", fetched) == b"0\n1\n"
