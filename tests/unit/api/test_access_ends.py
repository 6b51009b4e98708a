"""Access ends when it is taken away, and no credential yields a mightier or longer one."""

from __future__ import annotations

import http.client
import json
import socket
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass

import pytest

from hostd.api.auth import admission, open_access
from hostd.ids import new_id
from hostd.peer import pace
from hostd.sdk.client import Client
from tests.state_host import TOKEN, StateHost

DAY_S = 86_400


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StateHost]:
    with pytest.MonkeyPatch.context() as patch, StateHost(tmp_path_factory.mktemp("h")) as running:
        patch.setattr(open_access, "LOOK_S", 0.02)
        patch.setattr(admission, "PENALTY_S", 0.001)
        patch.setattr(pace, "PENALTY_S", 0.001)
        yield running


@dataclass
class Holder:
    """Somebody with a token or a cookie."""

    host: StateHost
    headers: dict[str, str]
    record: dict

    def ask(self, method: str, path: str, body: object = None):
        with closing(http.client.HTTPConnection(self.host.url[7:], timeout=30)) as connection:
            data = None if body is None else json.dumps(body)
            headers = {"Origin": self.host.url, **self.headers}
            connection.request(method, "/api/v1" + path, data, headers)
            reply = connection.getresponse()
            return reply.status, json.loads(reply.read() or "null"), reply.headers

    def do(self, method: str, path: str, body: object = None):
        status, record, _ = self.ask(method, path, body)
        assert status < 300, record
        return record

    @property
    def counts(self) -> bool:
        return self.ask("GET", "/session")[0] == 200

    def token(self, **wanted) -> Holder:
        record = self.do("POST", "/tokens", wanted)
        return Holder(self.host, {"Authorization": "Bearer " + record["token"]}, record)

    def link(self, **wanted) -> str:
        return self.do("POST", "/session/links", wanted)["path"].partition("#")[2]

    def browser(self, **wanted) -> Holder:
        _, record, headers = self.ask("POST", "/session", {"code": self.link(**wanted)})
        return Holder(self.host, {"Cookie": headers["Set-Cookie"].partition(";")[0]}, record)

    def person(self, role: str, **wanted) -> Holder:
        name = self.do("POST", "/users", {"name": new_id("x"), "role": role})["name"]
        return self.token(user=name, **wanted)

    def socket(self, path: str) -> socket.socket:
        name, _, port = self.host.url[7:].partition(":")
        connection = socket.create_connection((name, int(port)), 30)
        headers = {"Host": self.host.url[7:], "Origin": self.host.url, **self.headers}
        headers |= {"Upgrade": "websocket", "Connection": "Upgrade", "Sec-WebSocket-Version": "13"}
        headers["Sec-WebSocket-Key"] = "A" * 22 + "=="
        lines = "".join(f"{key}: {value}\r\n" for key, value in headers.items())
        connection.sendall(f"GET /api/v1{path} HTTP/1.1\r\n{lines}\r\n".encode())
        assert connection.recv(4096).startswith(b"HTTP/1.1 101")
        return connection


@pytest.fixture
def root(host: StateHost) -> Holder:
    return Holder(host, {"Authorization": f"Bearer {TOKEN}"}, {})


def take_away(root: Holder, person: Holder, how: str) -> None:
    user = "/users/" + person.record["user"]
    root.do(
        *{
            "remove": ("DELETE", user),
            "disable": ("PATCH", user, {"is_disabled": True}),
            "lower": ("PATCH", user, {"role": "operator"}),
            "revoke": ("DELETE", "/tokens/" + person.record["id"]),
        }[how]
    )


def has_ended(connection: socket.socket) -> bool:
    with connection:
        try:
            return connection.recv(1) == b""
        except ConnectionResetError:
            return True


@pytest.mark.parametrize("how", ["remove", "disable", "lower", "revoke"])
def test_all_that_came_from_an_admin_ends_with_their_access(host, root, how):
    admin, other = root.person("admin"), root.person("user")
    child = admin.token(user=other.record["user"])
    theirs = [child, child.token(), child.browser(), child.browser().token()]
    theirs += [admin.browser(user=other.record["user"]), admin.browser().person("admin")]
    theirs += [admin.browser(user=other.record["user"]).browser().token()]
    own = [admin, admin.token(), admin.token().token(), admin.browser(), admin.browser().token()]
    link, proxy = admin.link(user=other.record["user"]), child.do("POST", "/proxy-tokens", {})
    sockets = [each.socket(path) for each in (*theirs, *own) for path in ("/stream", "/live")]
    with other.socket("/live") as untouched:
        take_away(root, admin, how)
        assert all([has_ended(each) for each in sockets])  # noqa: C419 - closes all
        untouched.sendall(b"\x89\x80\0\0\0\0")
        assert untouched.recv(2) == b"\x8a\x00"
    assert [each.counts for each in theirs] == [False] * len(theirs)
    roles = {each.ask("GET", "/session")[1].get("role") for each in own}
    assert roles == {"operator" if how == "lower" else None}
    assert root.ask("POST", "/session", {"code": link})[0] in (401, 429)
    assert proxy["id"] not in {each["id"] for each in root.do("GET", "/proxy-tokens")["items"]}
    assert other.counts


def test_a_disabled_users_own_tokens_come_back_with_them(root):
    person = root.person("user")
    child = person.token()
    take_away(root, person, "disable")
    root.do("PATCH", "/users/" + person.record["user"], {"is_disabled": False})
    assert child.counts


def test_nothing_lasts_longer_than_what_made_it(host, root):
    person = root.person("admin", valid_s=600)
    end_us = person.record["expires_at_us"]
    assert person.token(valid_s=None).record["expires_at_us"] == end_us
    assert person.person("user").record["expires_at_us"] == end_us
    assert person.token(valid_s=60).record["expires_at_us"] < end_us
    assert person.do("POST", "/session/links", {})["ends_at_us"] <= end_us
    assert person.browser().browser().record["ends_at_us"] <= end_us
    assert root.ask("POST", "/session", {"code": person.record["token"]})[1]["ends_at_us"] <= end_us
    proxy = person.do("POST", "/proxy-tokens", {})
    assert proxy["expires_at_us"] == end_us
    tokens, pair = host.parts.store.proxy_tokens, {"key": proxy["id"], "secret": proxy["secret"]}
    opens = [host.do(tokens.opens("main", **pair, now_us=at)) for at in (end_us - 1, end_us)]
    assert opens == [True, False]
    browser = root.browser()
    assert browser.person("admin").record["expires_at_us"] == browser.record["ends_at_us"]


def test_a_stream_ends_with_its_tokens_time(host, root, monkeypatch):
    stream = root.person("user", valid_s=DAY_S).socket("/stream")
    later_us = host.clock.wall_us() + 2 * DAY_S * 10**6
    monkeypatch.setattr(type(host.clock), "wall_us", lambda _: later_us)
    assert has_ended(stream)


def test_a_browser_that_may_only_look_leaves_its_users_tokens_alone(root):
    person = root.person("admin")
    wall = person.browser(role="viewer")
    assert wall.ask("DELETE", "/tokens/" + person.record["id"])[0] == 403
    assert wall.ask("POST", "/tokens", {})[0] == 403
    assert wall.browser().record["role"] == "viewer"


def test_wrong_sign_ins_are_noted_and_slowed_and_keep_nobody_out(tmp_path, host, monkeypatch):
    monkeypatch.setattr(pace, "SUM_S", 0.05)
    monkeypatch.setattr(pace, "FAILURES_PER_S", 1e-6)
    with StateHost(tmp_path) as fresh, closing(Client(url=fresh.url, token=TOKEN)) as client:
        nobody = Holder(fresh, {"Authorization": "Bearer wrong"}, {})
        assert not nobody.counts
        statuses = [nobody.ask("POST", "/session", {"code": "wrong"})[0] for _ in range(29)]
        assert statuses == [401] * 19 + [429] * 10
        assert nobody.ask("POST", "/session", {"code": TOKEN})[0] == 200
        for _ in range(600):
            events = client.request("GET", "/api/v1/events?text=failed")["items"]
            words = [each["text"].split()[4] for each in events]
            if sum(int(each) if each.isdigit() else 1 for each in words) == 30:
                break
            time.sleep(0.05)
        else:
            pytest.fail(str(events))
    assert {(each["actor"], each["outcome"]) for each in events} == {
        ("somebody (127.0.0.1)", "unauthenticated")
    }
    assert "wrong" not in str(events)


@pytest.mark.parametrize("is_chunked", [False, True])
def test_a_sign_in_has_a_small_body(host, is_chunked):
    with closing(http.client.HTTPConnection(host.url[7:], timeout=30)) as connection:
        body = b" " * 20_000 + b'{"code": "x"}'
        sent = iter([body]) if is_chunked else body
        connection.request("POST", "/api/v1/session", sent, {"Origin": host.url})
        assert connection.getresponse().status == 413
