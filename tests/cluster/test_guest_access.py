"""What a guest gets of a real lab, and what it is refused.

One guest is a daemon. The other is this process, with a guest's certificate: it is given a job that
it never runs, and asks for what it likes.
"""

from __future__ import annotations

import asyncio
import http.client
import json
import socket
import threading
from contextlib import ExitStack, suppress
from typing import Any, get_args

import msgspec
import pytest
import uvloop
from msgspec.structs import replace

from hostd.control.access.guest_requests import COMMANDS
from hostd.errors import Error, InvalidError, PermissionDeniedError
from hostd.ids import new_id
from hostd.model.allocations import HeldAllocation
from hostd.model.conflicts import VolumeAuthor
from hostd.peer import Peers, apply_pending
from hostd.peer.access import SERVICES, Caller
from hostd.peer.guest_store import REQUEST, Answer, Request, Subject
from hostd.peer.port import HostsPort
from hostd.peer.relay import CONNECT, GUEST_API
from hostd.peer.reports import Reporter
from hostd.peer.site import join_site
from hostd.peer.trust import Trust
from hostd.store import CommitVolume, domains
from hostd.store.files.attempt_files import SaveLateFiles
from hostd.store.files.conflicts import CommitRecord, RecordConflicts
from hostd.store.files.volume_locks import ReleaseLocks
from hostd.store.lab.accounting import Reading, RecordReadings
from hostd.store.work.attempt_orders import NoteIsolation
from hostd.store.work.jobs import AttemptEnd, ReportJobAttempts
from tests.cluster.guests import holders_of, lab_with_guests
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import wait_for
from tests.unit.peer.hosts_on_loopback import no_http

pytestmark = [pytest.mark.cluster, pytest.mark.root]

CONTENT = {"blob.chunks", "blob.have", "blob.read", "image.manifest"}
OF_THE_LAB = CONTENT | {
    *("blob.keep", "blob.verify", "bulk.spare"),
    *("traces.find", "traces.record", "traces.related"),
    *("external.read", "external.manifest", "external.sign"),
    *("guest.request", "guest.api", "web.take", "logs.keep", "upgrade.read"),
}
PROPOSED = {
    *("ReportJobAttempts", "RecordReadings", "CommitVolume", "RecordConflicts", "RecordImage"),
    *("NoteIsolation", "ReleaseLocks"),
    "SaveLateFiles",
}
SECRETS = {name: f"the-secret-of-{name}-job" for name in ("real", "played", "lab")}


class PlayedGuest:
    """The connections of a guest, on a loop of their own."""

    def __init__(self, lab) -> None:
        self.row, self.leader = lab.guests["played"], host_id_of(lab.members[0])
        self.claimed: list[HeldAllocation] = []
        self._loop = uvloop.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._thread.start()
        self.do(self._start())

    def do(self, work) -> Any:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(60)

    async def _start(self) -> None:
        apply_pending(self.row.data_dir)
        trust = Trust(self.row.data_dir / "pki")
        self.peers = Peers(trust, address="127.0.0.1:1", member="the leader's")
        Reporter(self.row.data_dir, allocations=lambda: self.claimed).offer(self.peers)
        join_site(self.peers)
        self.peers.serve(CONNECT, self._answer_with_a_page)
        self._running = asyncio.get_running_loop().create_task(self.peers.run())
        self._port = HostsPort(trust, self.peers, no_http, listen=self.row.address)
        await self._port.start()

    async def _answer_with_a_page(self, channel) -> None:
        await channel.receive()
        self.heard = await channel.receive()
        channel.send_nowait(
            b"HTTP/1.0 200 OK\r\nSet-Cookie: a=b\r\nContent-Type: text/html\r\n\r\n"
        )

    def close(self) -> None:
        async def end() -> None:
            self._running.cancel()
            await asyncio.wait([self._running])
            await self._port.close()

        with suppress(AssertionError):
            wait_for("the daemons' ends", lambda: not self.peers.connected, deadline_s=30)
        self.do(end())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def say(self, host_id, service: str, *messages: bytes) -> bytes:
        async def converse() -> bytes:
            await self.peers.wait_connected(host_id, timeout_s=60)
            channel = self.peers.open(host_id, service)
            for message in messages:
                channel.send_nowait(message)
            if service != GUEST_API:
                channel.end()
            try:
                return await channel.receive() or b""
            finally:
                channel.reset()

        return self.do(converse())

    def ask(self, subject, key: str = "", number: int = 0) -> Any:
        question = self.peers.request(self.leader, REQUEST, Request(subject, key, number), Answer)
        return msgspec.msgpack.decode(self.do(question).value)

    def propose(self, command) -> Any:
        return self.ask("propose", domains.encode(command).decode())

    def http(self, path: str, **headers: str) -> int:
        lines = [f"GET /api/v1{path} HTTP/1.0", *(f"{k}: {v}" for k, v in headers.items()), "\r\n"]
        return int(self.say(self.leader, GUEST_API, b"api", "\r\n".join(lines).encode()).split()[1])


class Work:
    """A job with a secret and volumes of its own, on a guest."""

    def __init__(self, lab, place: str, script: str) -> None:
        self.volume, self.read_only = (
            lab.ask("POST", "/objects", {"kind": "volume", "name": name, "create": "new"})["id"]
            for name in (place, f"{place}-ro")
        )
        self.secret = lab.secrets[place]
        mounts = "--volume", f"{place}:/v", "--volume", f"{place}-ro:/ro:ro"
        options = "-o", "id", "--no-files", "--label", f"place={place}", "--secret", place, *mounts
        self.id = lab.hostctl("submit", *options, "--", "sh", "-c", script).strip()
        self._lab = lab
        self.container = wait_for("its attempt", self.attempts)[0]["container_id"]

    def shown(self) -> Any:
        return self._lab.ask("GET", f"/jobs/{self.id}")

    def attempts(self) -> Any:
        return self.shown()["attempts"]


@pytest.fixture(scope="module")
def lab():
    # The played guest ends last: until then the daemons would dial it again and again.
    with ExitStack() as last, lab_with_guests("real", "played") as made:
        made.played = PlayedGuest(made)
        last.callback(made.played.close)
        made.secrets = {
            name: made.ask("PUT", "/secrets", {"name": name, "env": {"KEY": value}})["id"]
            for name, value in SECRETS.items()
        }
        made.real = Work(made, "real", "echo $KEY | rev > /v/key; echo has run")
        made.wait_reported("played")
        made.own = Work(made, "played", "true")
        wait_for("the end of the job", lambda: made.real.shown()["ended_at_us"])
        yield made


def test_a_job_runs_on_a_guest_which_then_holds_no_key_and_no_secret_of_others(lab):
    shown, guest = lab.real.shown(), lab.guests["real"]
    assert (shown["state"], shown["attempts"][0]["host_id"]) == ("succeeded", guest.id), shown
    written = lab.ask("GET", f"/volumes/{lab.real.volume}/versions")["items"]
    assert [each["writer"] for each in written] == [lab.real.container]
    assert "has run" in lab.hostctl("logs", lab.real.id)

    assert lab.hostctl("volume", "get", "real", "key", "-") == SECRETS["real"][::-1] + "\n"
    assert holders_of([b"has run"], guest.data_dir), "the search finds things"
    others = [SECRETS["lab"], SECRETS["played"], lab.secrets["lab"], lab.own.id]
    forbidden = [*lab.keys(), *(each.encode() for each in others)]
    assert holders_of(forbidden, guest.data_dir, lab.daemon.run_dir) == set()
    names = {path.name for path in guest.data_dir.rglob("*")}
    assert names.isdisjoint(("api-token", "container-key", "secret-key", "ca.key"))


def test_a_guest_is_shown_as_one_and_its_word_changes_no_row(lab):
    rows = {each["name"]: each for each in lab.ask("GET", "/hosts")["items"]}
    for name, guest in lab.guests.items():
        row = rows[name]
        assert (row["role"], row["vote"], row["is_leader"]) == ("guest", "", False)
        assert (row["address"], row["labels"]) == (guest.address, {"place": name})
    line = next(each for each in lab.hostctl("host", "list").splitlines() if " real " in each)
    assert "guest" in line.split()


def test_a_guests_own_socket_is_no_way_into_the_cluster(lab):
    for method, path in (("GET", "secrets"), ("GET", "hosts"), ("POST", "host-tokens")):
        with pytest.raises(PermissionDeniedError, match="this host is a guest"):
            lab.daemon.client().request(method, f"/api/v1/{path}")


def test_every_service_has_its_line_and_a_guest_opens_only_what_containers_need(lab):
    offered = set()
    for host, allowed in ((lab.members[0], OF_THE_LAB), (lab.daemon, {*CONTENT, "site.claim"})):
        status = host.client().request("GET", "/api/v1/status")
        services = status["statistics"]["services"]
        assert set(services) <= SERVICES.keys(), "say in peer/access.py who may open it"
        offered.update(services)
        opened = set()
        for service in (*services, "a.service.without.a.line"):
            try:
                lab.played.say(status["host_id"], service, b"", b"?\r\n\r\n")
            except Error as error:
                if isinstance(error, PermissionDeniedError) and "may not open" in str(error):
                    continue
            opened.add(service)
        assert opened == allowed
    assert offered == SERVICES.keys(), "a line is left over"
    assert all(Caller.LAB in each for each in SERVICES.values())


def test_a_guest_is_told_only_what_its_own_containers_need(lab):
    ask, own, other = lab.played.ask, lab.own, lab.real
    assert [row[0] for row in ask("attempts")] == [own.container]
    assert ask("secret", own.secret) == {"KEY": SECRETS["played"]}
    assert ask("volume", own.volume)["name"] == "played"
    assert ask("job", own.id)[1] == own.id
    image = ask("job", own.id)[8][-1]
    assert ask("image", image)["id"] == image
    refused = {
        "secret": lab.secrets["lab"],
        "volume": other.volume,
        "version": other.volume,
        "task": other.id,
        "curve": other.container,
        "credential": other.container,
        "identity": "environment:main:user:root",
        "commits": json.dumps({"asker": own.container, "volume_ids": [other.volume]}),
        "lock": json.dumps(
            {"container_id": own.container, "volume_id": other.volume, "path": "Lw=="}
            | {"title": "", "takes_row": True, "version": 0}
        ),
    }
    for subject, key in refused.items():
        with pytest.raises(PermissionDeniedError, match="guest"):
            ask(subject, key)
    unknown = {"attempt": other.container, "job": other.id, "sandbox": "sb-0000", "image": "im-"}
    unknown["restraint"] = other.container
    unknown["order"] = lab.ask("POST", "/sandboxes", {"image_id": image})["id"]
    assert [ask(subject, key) for subject, key in unknown.items()] == [None] * len(unknown)
    assert {*refused, *unknown, "attempts", "deliver", "propose"} == set(get_args(Subject))


def test_a_guest_reaches_the_api_as_its_containers_and_as_nobody_else(lab):
    get = lab.played.http
    admin = json.dumps({"name": "root", "role": "admin", "via": "socket"})
    assert get("/hosts") == get("/hosts", **{"Hostd-Identity": admin, "Hostd-Here": "1"}) == 401
    bearer = {"Authorization": f"Bearer {lab.played.ask('credential', lab.own.container)}"}
    assert get(f"/volumes/{lab.own.volume}/versions", **bearer) == 200
    assert get("/hosts", **bearer) == get("/cluster/backup", **bearer) == 403


def test_a_guest_is_sent_nobodys_token_and_serves_no_page_to_a_browser(lab):
    connection = http.client.HTTPConnection("localhost", timeout=60)
    with socket.socket(socket.AF_UNIX) as connection.sock:
        connection.sock.connect(str(lab.members[0].socket))
        headers = {"Authorization": "Bearer precious", "Cookie": "session=precious"}
        connection.request("GET", f"/api/v1/hosts/{lab.played.row.id}/status", headers=headers)
        with connection.getresponse() as answer:
            assert answer.getheader("Set-Cookie") is None
            assert answer.getheader("Content-Security-Policy") == "sandbox"
    assert lab.played.heard.startswith(b"GET /api/v1/status")
    assert b"precious" not in lab.played.heard


def conflicts_of(container, volume):
    record = CommitRecord(author=VolumeAuthor(title="job", container_id=container))
    return RecordConflicts(at_us=1, volume_id=volume, record=record)


def test_a_guest_proposes_eleven_commands_and_those_for_its_own_containers(lab):
    propose, own, other = lab.played.propose, lab.own, lab.real
    assert {kind.__name__ for kind in COMMANDS} == PROPOSED
    label = {"kind": "LabelHost", "at_us": 1, "id": lab.played.row.id, "labels": {"place": "real"}}
    wrapped = {"kind": "Once", "at_us": 1, "request_id": "r", "command": label}
    for command in (label, wrapped):
        with pytest.raises(PermissionDeniedError, match="may not propose"):
            lab.played.ask("propose", json.dumps(command))
    with pytest.raises(InvalidError, match="damaged"):
        lab.played.ask("propose", "{")

    image = lab.played.ask("job", own.id)[8][0]
    commit = CommitVolume(
        at_us=1, volume_id=own.volume, version=1, image_id=image, entries=0, size_bytes=0,
        writer=own.container,
    )  # fmt: skip
    for command in (
        replace(commit, volume_id=other.volume, version=2),
        replace(commit, volume_id=other.volume, version=2, writer=other.container),
        replace(commit, volume_id=own.read_only),
        ReleaseLocks(at_us=1, volume_id=other.volume, container_id=other.container, version=0),
        conflicts_of(own.container, other.volume),
        conflicts_of(other.container, other.volume),
        conflicts_of(own.container, own.read_only),
        ReportJobAttempts(at_us=1, ends=(AttemptEnd(other.container, 1, "failed"),)),
        ReportJobAttempts(at_us=1, files=((other.container, image),)),
        SaveLateFiles(at_us=1, container_id=other.container, layer=image),
        NoteIsolation(at_us=1, id=other.container),
    ):
        with pytest.raises(PermissionDeniedError, match="guest"):
            propose(command)
    with pytest.raises(Error, match="image"):  # Nothing is acknowledged that the lab does not have.
        propose(replace(commit, image_id="im-" + "0" * 26))
    assert lab.ask("GET", f"/volumes/{own.volume}/versions")["items"] == []


def test_what_a_guest_reports_is_charged_to_nobody_else(lab):
    own = lab.own
    lab.played.claimed = [
        HeldAllocation(id=own.container, kind="job", owner="victim"),
        HeldAllocation(id=new_id("sb"), kind="sandbox", owner="victim", cpu=1),
    ]
    readings = tuple(
        Reading(each.id, "victim", "job", 64, 8, 0, 2**62, 1e9, 1, False)
        for each in lab.played.claimed
    )
    lab.played.propose(RecordReadings(at_us=2**62, readings=readings))
    usage = json.dumps(lab.ask("GET", "/usage"))
    assert "root" in usage
    assert "victim" not in usage
