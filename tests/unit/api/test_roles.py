"""Who may do what: roles of users, tokens that end, and who is named in the events."""

from __future__ import annotations

import json
import re
import urllib.request
from collections.abc import Iterator
from contextlib import closing

import aiohttp
import pytest

from hostd.api.server import ROUTES
from hostd.errors import AlreadyExistsError, AuthError, PermissionDeniedError
from hostd.model import ROLES
from hostd.sdk.client import Client
from tests.state_host import TOKEN, StateHost


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StateHost]:
    with StateHost(tmp_path_factory.mktemp("h")) as running:
        yield running


@pytest.fixture(scope="module")
def root(host: StateHost) -> Iterator[Client]:
    client = Client(url=host.url, token=TOKEN)
    yield client
    client.close()


@pytest.fixture(scope="module")
def people(host: StateHost, root: Client) -> Iterator[dict[str, Client]]:
    """A client of a user of each role."""
    clients = {}
    for role in ROLES:
        root.request("POST", "/api/v1/users", {"name": f"the-{role}", "role": role})
        made = root.request("POST", "/api/v1/tokens", {"user": f"the-{role}"})
        clients[role] = Client(url=host.url, token=made["token"])
    yield clients
    for client in clients.values():
        client.close()


def test_every_route_refuses_the_roles_below_its_own(people: dict[str, Client]) -> None:
    """None of these requests reaches its handler."""
    tried = 0
    for route in ROUTES:
        if route.without_token or route.needs == "viewer":
            continue
        path = re.sub(r"\{[^}]*\}", "x", route.path)
        for role in ROLES[: ROLES.index(route.needs)]:
            with pytest.raises(PermissionDeniedError, match=f"needs the role {route.needs}"):
                people[role].request(route.method, path)
            tried += 1
    assert tried


def test_a_user_may_make_a_dict_and_a_viewer_may_find_it(people: dict[str, Client]) -> None:
    wanted = {"kind": "dict", "name": "shared"}
    made = people["user"].request("POST", "/api/v1/objects", {**wanted, "create": "new"})
    assert people["viewer"].request("POST", "/api/v1/objects", wanted)["id"] == made["id"]
    with pytest.raises(PermissionDeniedError):
        people["viewer"].request("POST", "/api/v1/objects", {**wanted, "create": "if_missing"})


def test_changes_are_noted_with_who_asked(people: dict[str, Client], root: Client) -> None:
    made = people["user"].request(
        "POST", "/api/v1/objects", {"kind": "queue", "name": "noted", "create": "new"}
    )
    people["user"].request("DELETE", f"/api/v1/objects/{made['id']}")
    newest = root.request("GET", "/api/v1/events?limit=1")["items"][0]
    assert (newest["actor"], newest["target"]) == ("the-user (token)", made["id"])


def test_a_new_role_counts_at_once_and_a_disabled_user_is_nobody(
    host: StateHost, root: Client
) -> None:
    root.request("POST", "/api/v1/users", {"name": "eve", "role": "viewer"})
    token = root.request("POST", "/api/v1/tokens", {"user": "eve"})["token"]
    eve = Client(url=host.url, token=token)
    assert eve.request("GET", "/api/v1/session")["role"] == "viewer"
    root.request("PATCH", "/api/v1/users/eve", {"role": "admin"})
    assert eve.request("GET", "/api/v1/session")["role"] == "admin"
    root.request("PATCH", "/api/v1/users/eve", {"is_disabled": True})
    with pytest.raises(AuthError):
        eve.request("GET", "/api/v1/session")
    eve.close()


def test_a_revoked_token_ends_the_browser_session_it_began(host: StateHost, root: Client) -> None:
    root.request("POST", "/api/v1/users", {"name": "bob"})
    made = root.request("POST", "/api/v1/tokens", {"user": "bob", "name": "laptop"})

    def ask(method: str, cookie: str = "", body: object = None) -> tuple[dict[str, str], str]:
        asked = urllib.request.Request(
            host.url + "/api/v1/session",
            method=method,
            data=None if body is None else json.dumps(body).encode(),
            headers={"Origin": host.url, "Cookie": cookie},
        )
        with urllib.request.urlopen(asked, timeout=10) as reply:
            return json.loads(reply.read()), reply.headers.get("Set-Cookie", "")

    _, cookie = ask("POST", body={"code": made["token"]})
    cookie = cookie.partition(";")[0]
    assert ask("GET", cookie)[0]["name"] == "bob"
    root.request("DELETE", f"/api/v1/tokens/{made['id']}")
    with pytest.raises(urllib.error.HTTPError, match="401") as refused:
        ask("GET", cookie)
    refused.value.close()


def test_nobody_makes_more_of_themselves(people: dict[str, Client]) -> None:
    with pytest.raises(PermissionDeniedError):
        people["viewer"].request("POST", "/api/v1/session/links", {"role": "user"})
    with pytest.raises(PermissionDeniedError):
        people["operator"].request("POST", "/api/v1/tokens", {"user": "the-admin"})
    own = people["viewer"].request("POST", "/api/v1/tokens", {"name": "mine"})
    assert own["user"] == "the-viewer"
    seen = people["viewer"].request("GET", "/api/v1/tokens")["items"]
    assert {each["user"] for each in seen} == {"the-viewer"}
    assert all(not each["token"] for each in seen)


def test_names_are_given_once_and_a_deleted_users_tokens_are_gone(
    host: StateHost, root: Client
) -> None:
    root.request("POST", "/api/v1/users", {"name": "carol"})
    with pytest.raises(AlreadyExistsError):
        root.request("POST", "/api/v1/users", {"name": "carol"})
    token = root.request("POST", "/api/v1/tokens", {"user": "carol"})["token"]
    root.request("DELETE", "/api/v1/users/carol")
    with pytest.raises(AuthError):
        Client(url=host.url, token=token).request("GET", "/api/v1/status")


def test_a_proxy_token_is_its_makers_and_useless_for_the_api(
    host: StateHost, root: Client, people: dict[str, Client]
) -> None:
    made = people["user"].request("POST", "/api/v1/proxy-tokens", {})
    key, secret = made["id"], made["secret"]
    for token in (secret, f"{key}.{secret}"):
        with closing(Client(url=host.url, token=token)) as client, pytest.raises(AuthError):
            client.request("GET", "/api/v1/proxy-tokens")
    assert root.request("GET", "/api/v1/proxy-tokens")["items"] == [{**made, "secret": ""}]
    for is_disabled in (True, False):
        root.request("PATCH", "/api/v1/users/the-user", {"is_disabled": is_disabled})
        opens = host.do(host.parts.store.proxy_tokens.opens("main", key=key, secret=secret))
        assert opens is not is_disabled
    with pytest.raises(PermissionDeniedError):
        people["operator"].request("DELETE", f"/api/v1/proxy-tokens/{key}")
    people["user"].request("DELETE", f"/api/v1/proxy-tokens/{key}")


@pytest.mark.parametrize(
    "foreign",
    [{}, {"Origin": "null"}, {"Origin": "http://evil.test"}, {"Origin": "http://127.0.0.1:1"}],
)
async def test_pages_of_other_origins_cannot_use_the_session(
    host: StateHost, foreign: dict[str, str]
) -> None:
    own = {"Origin": host.url}
    jar = aiohttp.CookieJar(unsafe=True, treat_as_secure_origin=host.url)  # as browsers do
    async with aiohttp.ClientSession(host.url, cookie_jar=jar) as browser:
        for path, body in ("/api/v1/session", {"code": TOKEN}), ("/api/v1/session/links", {}):
            async with browser.post(path, json=body, headers=foreign) as reply:
                assert reply.status == 403
            async with browser.post(path, json=body, headers=own) as reply:
                assert reply.ok
        with pytest.raises(aiohttp.WSServerHandshakeError) as refusal:
            await browser.ws_connect("/api/v1/session", headers=foreign)
        assert refusal.value.status == 403
