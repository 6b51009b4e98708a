"""A sign-in link works once, and what a browser has made ends when it signs out."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.joining_lab import joining_lab
from tests.state_host import Alone

pytestmark = pytest.mark.slow


@pytest.fixture
def lab(tmp_path_factory):
    with joining_lab(tmp_path_factory.mktemp("h")) as made:
        yield made


def new_link(lab, **wanted):
    return lab.root("POST", "/session/links", wanted)["path"].partition("#")[2]


def sign_in(lab, code):
    return lab.ask("POST", "/session", {"code": code})


def restart(lab):
    lab.host.restart()
    lab.url = lab.host.url


def opens_models(lab, key):
    tokens, now_us = lab.host.parts.store.proxy_tokens, lab.clock.wall_us()
    return lab.host.do(tokens.opens("main", key=key["id"], secret=key["secret"], now_us=now_us))


def test_a_used_link_stays_used_and_an_unused_one_works_after_a_restart(lab):
    used, unused = new_link(lab), new_link(lab)
    assert sign_in(lab, used).status == 200
    restart(lab)
    assert [sign_in(lab, each).status for each in (used, unused)] == [401, 200]


def test_one_of_many_who_race_for_a_link_gets_in(lab):
    link = new_link(lab)
    with ThreadPoolExecutor(6) as pool:
        statuses = sorted(pool.map(lambda _: sign_in(lab, link).status, range(6)))
    assert statuses == [200, *[401] * 5]


def test_a_link_that_is_made_without_a_leader_works_once_and_only_at_its_daemon(lab, monkeypatch):
    monkeypatch.setattr(Alone, "has_leader", lambda _: False)
    used, elsewhere = new_link(lab), new_link(lab)
    assert [sign_in(lab, used).status for _ in range(2)] == [200, 401]
    with monkeypatch.context() as patch:
        patch.setattr(Alone, "host_id", "ho-other")
        assert sign_in(lab, elsewhere).status == 401
    restart(lab)
    assert sign_in(lab, used).status == 401


@pytest.mark.parametrize("user", ["", "ada"])
def test_signing_out_ends_the_cookie_and_all_that_it_has_made(lab, user):
    lab.root("POST", "/users", {"name": "ada"})
    cookie, other = (sign_in(lab, new_link(lab, user=user)).cookie for _ in range(2))
    key, others_key = (lab.ask("POST", "/proxy-tokens", {}, **e).body for e in (cookie, other))
    token = lab.ask("POST", "/tokens", {"user": "ada"}, **cookie).body["token"]
    link = lab.ask("POST", "/session/links", {}, **cookie).body["path"].partition("#")[2]
    assert [opens_models(lab, key), lab.counts(token)] == [True, True]
    assert lab.ask("DELETE", "/session", **cookie).status == 204
    restart(lab)
    assert [opens_models(lab, key), lab.counts(token)] == [False, False]
    assert [lab.ask("GET", "/session", **cookie).status, sign_in(lab, link).status] == [401, 401]
    assert opens_models(lab, others_key)


def test_a_key_ends_when_its_session_expires(lab):
    key = lab.ask("POST", "/proxy-tokens", {}, **sign_in(lab, new_link(lab)).cookie).body
    lab.pass_days(7.01)
    assert not opens_models(lab, key)


def test_signing_out_leaves_invitations_and_the_token_that_has_signed_in(lab):
    lab.root("POST", "/users", {"name": "boss", "role": "admin"})
    token = lab.root("POST", "/tokens", {"user": "boss"})["token"]
    cookie = sign_in(lab, token).cookie
    made = lab.ask("POST", "/invitations", {"people": [{"name": "ada"}]}, **cookie).body
    lab.ask("DELETE", "/session", **cookie)
    assert lab.counts(token)
    assert lab.ask("POST", "/invitations/accept", {"code": made["items"][0]["code"]}).status == 200
