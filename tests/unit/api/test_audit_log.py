"""The audit log says who did what to whom, can be searched, and shows others only names."""

from __future__ import annotations

import json
from urllib.parse import urlencode

import pytest

from hostd.control.access.event_texts import without_credentials
from hostd.errors import Error
from hostd.model import EventInfo
from hostd.peer.token import JoinToken
from hostd.store.access.policy import SetPolicy
from tests.joining_lab import joining_lab

pytestmark = pytest.mark.slow


@pytest.fixture
def lab(tmp_path_factory):
    with joining_lab(tmp_path_factory.mktemp("h")) as made:
        yield made


def member(lab, name, role="user"):
    wanted = {"people": [{"name": name, "role": role}]}
    code = lab.root("POST", "/invitations", wanted)["items"][0]["code"]
    return lab.ask("POST", "/invitations/accept", {"code": code}).body["token"]


def events(lab, token="", **search):
    path = f"/events?{urlencode(search)}"
    return (lab.ask("GET", path, token=token).body if token else lab.root("GET", path))["items"]


def texts(lab, token="", **search):
    return [each["text"] for each in events(lab, token, **search)]


def test_a_change_of_a_user_has_the_old_and_the_new_values(lab):
    boss = member(lab, "boss", "admin")
    people = [{"name": "ada"}, {"name": "bob", "role": "viewer"}]
    lab.ask("POST", "/invitations", {"people": people}, token=boss)
    lab.ask("PATCH", "/users/ada", {"role": "operator", "is_disabled": True}, token=boss)
    changed, invited = events(lab, about="ada")
    assert invited["text"] == "invited ada (new user), bob (new viewer)"
    assert changed["actor"] == "boss (token)"
    assert changed["text"] == (
        "changed user ada: role from user to operator, access from enabled to disabled"
    )
    role = {"field": "role", "old": "user", "new": "operator", "is_private": False}
    assert changed["changes"][0] == role


def test_a_search_finds_the_actor_the_subject_the_text_and_the_time(lab):
    boss = member(lab, "boss", "admin")
    lab.ask("POST", "/users", {"name": "ada"}, token=boss)
    lab.pass_days(2)
    between_us = lab.clock.wall_us()
    lab.root("POST", "/users", {"name": "adam"})
    first, second = "added user ada with the role user", "added user adam with the role user"
    assert texts(lab, by="boss", text="ADDED") == [first]
    assert texts(lab, by="bos") == []
    assert texts(lab, about="ada") == [first]
    assert texts(lab, about="ada", limit=1) == [first]
    assert texts(lab, text="user ada") == [second, first]
    assert texts(lab, text="%") == []
    assert texts(lab, since_us=between_us) == [second]
    assert texts(lab, until_us=between_us, text="added") == [first]
    assert lab.ask("GET", "/events?since_us=soon", token=boss).status == 422


def test_hostctl_searches(lab):
    lab.root("POST", "/users", {"name": "ada"})
    lab.root("POST", "/users", {"name": "bob"})
    found = lab.hostctl("events", "--about", "ada", "--by", "root", "--since", "1h").stdout
    assert ("added user ada" in found, "bob" in found) == (True, False)
    assert "added" not in lab.hostctl("events", "--until", "2020-01-31").stdout
    assert "which is no time" in lab.hostctl("events", "--since", "soon").stderr
    assert "is empty" in lab.hostctl("events", "--since=2020-01-31", "--until=2020-01-31").stderr


@pytest.mark.parametrize("way", ["token", "token of that token", "link", "browser of the token"])
def test_what_an_admin_does_as_somebody_else_names_both(lab, way):
    for name, role in (("boss", "admin"), ("ada", "user")):
        lab.root("POST", "/users", {"name": name, "role": role})
    boss = lab.root("POST", "/tokens", {"user": "boss"})["token"]
    token = lab.ask("POST", "/tokens", {"user": "ada"}, token=boss).body["token"]
    link = lab.ask("POST", "/session/links", {"user": "ada"}, token=boss).body["path"]
    if way == "token of that token":
        token = lab.ask("POST", "/tokens", {}, token=token).body["token"]
    credential = {"token": token}
    if way in ("link", "browser of the token"):
        code = link.partition("#")[2] if way == "link" else token
        credential = lab.ask("POST", "/session", {"code": code}).cookie
    lab.ask("POST", "/objects", {"kind": "dict", "name": "d", "create": "new"}, **credential)
    made = events(lab, about="boss")[0]
    assert (made["text"], made["user"], made["issuer"]) == ("opened dict d", "ada", "boss")
    linked, issued = texts(lab, by="boss", about="ada")
    assert linked == "made a link to sign in as ada with the role user"
    assert " for ada, which expires " in issued


def test_what_is_private_is_read_and_found_only_by_the_actor_and_by_operators(lab):
    tokens = {name: member(lab, name, name) for name in ("viewer", "user", "operator")}
    tokens["ada"] = member(lab, "ada")
    wanted = {"targets": ["https://marked.example/hook"]}
    assert lab.ask("PUT", "/notifications", wanted, token=tokens["ada"]).status == 200
    expected = {"viewer": False, "user": False, "operator": True, "ada": True}
    assert {k: "marked" in json.dumps(events(lab, t)) for k, t in tokens.items()} == expected
    assert {k: bool(events(lab, t, text="marked")) for k, t in tokens.items()} == expected
    assert texts(lab, tokens["viewer"], text="notified") == ["set where to be notified: targets"]
    copy = lab.ask("GET", "/events?after=0", token=tokens["user"], **{"Hostd-Here": "1"})
    assert "marked" not in json.dumps(copy.body)


@pytest.mark.parametrize("kind", ["volume", "secret", "dict", "queue"])
def test_the_events_of_an_object_follow_its_sharing(lab, kind):
    lab.host.do(lab.host.parts.store.propose(SetPolicy(at_us=1, ownership=True, preemption=True)))
    tokens = {name: member(lab, name) for name in ("ada", "bob", "eve")}
    tokens["olga"] = member(lab, "olga", "operator")

    def ask(who, method, path, body=None):
        answer = lab.ask(method, path, body, token=tokens[who])
        assert answer.status < 300, answer.body
        return answer.body

    def counts():
        return {who: len(events(lab, token, text="marked")) for who, token in tokens.items()}

    if kind == "secret":
        made = ask("ada", "PUT", "/secrets", {"name": "marked", "env": {"KEY": "1"}})
    else:
        made = ask("ada", "POST", "/objects", {"kind": kind, "name": "marked", "create": "new"})
    assert counts() == {"ada": 1, "bob": 0, "eve": 0, "olga": 1}
    ask("ada", "POST", f"/sharing/{made['id']}", {"grantees": ["bob"], "access": "read"})
    assert counts() == {"ada": 2, "bob": 2, "eve": 0, "olga": 2}
    ask("olga", "DELETE", f"/objects/{made['id']}")
    assert counts() == {"ada": 3, "bob": 0, "eve": 0, "olga": 3}
    assert "marked" not in json.dumps(events(lab, tokens["eve"]))


def test_a_new_user_of_the_same_name_does_not_read_what_is_private(lab):
    wanted = {"targets": ["https://marked.example/hook"]}
    lab.ask("PUT", "/notifications", wanted, token=member(lab, "ada"))
    lab.ask("PUT", "/notifications", {"targets": []}, token=member(lab, "ada"))
    lab.root("DELETE", "/users/ada")
    successor = member(lab, "ada")
    assert "marked" in json.dumps(events(lab))
    assert "marked" not in json.dumps(events(lab, successor))
    assert events(lab, successor, text="marked") == []


def test_no_credential_enters_an_event(lab):
    code = lab.root("POST", "/invitations", {"people": [{"name": "ada"}]})["items"][0]["code"]
    token = lab.ask("POST", "/invitations/accept", {"code": code}).body["token"]
    key = lab.ask("POST", "/proxy-tokens", {}, token=token).body
    made = lab.root("POST", "/tokens", {"user": "ada"})["token"]
    link = lab.root("POST", "/session/links", {})["path"].partition("#")[2]
    lab.ask("POST", "/session", {"code": link})
    for mistaken in (f"/tokens/{token}", f"/proxy-tokens/{key['id']}.{key['secret']}"):
        with pytest.raises(Error):
            lab.root("DELETE", mistaken)
    stored: list[EventInfo] = lab.host.do(lab.host.parts.history.events(limit=100))
    assert len(stored) == 8
    assert [each for each in (code, token, key["secret"], made, link) if each in str(stored)] == []


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        (f"join {JoinToken.new(bytes(32))}", "join ***"),
        (f"hd_{'0' * 40}", "***"),
        ("git+https://ada:se@same@example.org/a@b", "git+https://***@example.org/a@b"),
        ("hostd_tools", "hostd_tools"),
    ],
)
def test_credentials_are_masked_by_their_form(text, shown):
    assert without_credentials(text) == shown
