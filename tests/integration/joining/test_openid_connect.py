"""Signing in at a real OpenID Connect provider: who gets in as whom, and what is refused."""

from __future__ import annotations

import json
import os
import re
import urllib.error
import urllib.request

import pytest

from hostd.errors import Error
from tests.joining_lab import DAY_S, joining_lab
from tests.oidc_provider import CLIENT_ID, SECRET, provider

pytestmark = pytest.mark.slow
CALLBACK = "http://127.0.0.1:7909/login/callback"
GROUPS = {"lab": "user", "cn=staff,dc=uni": "operator"}


@pytest.fixture(scope="module")
def running():
    with provider() as made:
        yield made


@pytest.fixture
def idp(running):
    running.control(fault=None, accounts={"ada": {"groups": ["lab", "choir"]}})
    return running


@pytest.fixture
def lab(tmp_path_factory, idp):
    with joining_lab(tmp_path_factory.mktemp("h")) as made:
        set_provider(made, idp)
        yield made


def set_provider(lab, idp, **changes):
    wanted = {"issuer": idp.issuer, "client_id": CLIENT_ID, "client_secret": SECRET}
    wanted |= {"scopes": ["groups"], "group_roles": GROUPS}
    return lab.root("PUT", "/sign-in/provider", wanted | changes)


def at_provider(lab, idp, account):
    """Return the body of the request that finishes a sign-in."""
    begun = lab.ask("POST", "/sign-in/start", {"redirect_uri": CALLBACK}).body
    return {"attempt": begun["attempt"], "wanted": "token", **idp.answer(begun["url"], account)}


def sign_in(lab, idp, account, **changes):
    return lab.ask("POST", "/sign-in/finish", at_provider(lab, idp, account) | changes)


def request_id_in(refusal):
    assert refusal.status == 403
    return re.search(r"rq-\w+", refusal.body["hint"])[0]


@pytest.mark.parametrize("client", [{}, {"client_id": "public", "client_secret": ""}])
def test_a_groups_member_gets_its_role_a_renewed_token_and_no_unix_account(lab, idp, client):
    set_provider(lab, idp, **client)
    signed_in = sign_in(lab, idp, "ada").body
    (user,) = lab.users().values()
    assert re.fullmatch(r"ada-[0-9a-f]{6}", user["name"])
    assert (signed_in["who"]["name"], user["role"], user["unix"]) == (user["name"], "user", "")
    for _ in range(3):
        lab.pass_days(80)
        assert lab.counts(signed_in["token"])


def test_a_browser_gets_a_session_and_no_token(lab, idp):
    answer = sign_in(lab, idp, "ada", wanted="session")
    assert (answer.body["token"], lab.root("GET", "/tokens")["items"]) == ("", [])
    assert lab.ask("GET", "/session", **answer.cookie).body["via"] == "browser"


def test_a_lab_can_make_people_sign_in_again(lab, idp):
    set_provider(lab, idp, sign_in_s=30 * DAY_S)
    token = sign_in(lab, idp, "ada").body["token"]
    lab.pass_days(29)
    assert "hostctl login" in lab.ask("GET", "/session", token=token).headers["Hostd-Warning"]
    lab.pass_days(1.01)
    assert not lab.counts(token)


def test_each_sign_in_applies_the_groups_and_leaving_them_ends_access(lab, idp):
    first = sign_in(lab, idp, "ada").body
    renamed = {"preferred_username": "lovelace", "groups": list(GROUPS)}
    idp.control(accounts={"ada": renamed})
    who = sign_in(lab, idp, "ada").body["who"]
    assert (who["name"], who["role"]) == (first["who"]["name"], "operator")
    idp.control(accounts={})
    request_id = request_id_in(sign_in(lab, idp, "ada"))
    assert not lab.counts(first["token"])
    wanted = {"name": who["name"], "is_existing": True}
    lab.root("POST", f"/access-requests/{request_id}/approve", wanted)
    assert sign_in(lab, idp, "ada").body["who"]["name"] == who["name"]


@pytest.mark.parametrize("name", ["root", "boss", "\x1b[2Jboss", "李"])
def test_a_chosen_name_selects_no_user_and_no_unix_account(lab, idp, name):
    lab.root("POST", "/users", {"name": "boss", "role": "admin"})
    chosen = {"preferred_username": name, "email": f"{name}@uni.example"}
    idp.control(accounts={"member": chosen | {"groups": "lab"}, "stranger": chosen})
    who = sign_in(lab, idp, "member").body["who"]
    assert (who["name"] in ("root", "boss"), who["role"]) == (False, "user")
    mounter = lab.host.do(lab.host.parts.store.mounter(who["name"]))
    assert (mounter.unix_name, mounter.is_root) == ("", False)
    request_id_in(sign_in(lab, idp, "stranger"))
    assert lab.root("GET", "/access-requests")["items"][0]["name"].isprintable()


def test_nobody_is_approved_under_the_name_of_a_leaver_with_a_private_volume(lab, idp):
    lab.root("POST", "/users", {"name": "leaver"})
    volume = lab.root("POST", "/objects", {"kind": "volume", "name": "scans", "create": "new"})
    lab.root("POST", f"/sharing/{volume['id']}", {"access": "none", "owner": "leaver"})
    lab.root("DELETE", "/users/leaver")
    request_id = request_id_in(sign_in(lab, idp, "eve"))
    assert "volume: 1" in lab.hostctl("user", "approve", request_id, "leaver").stderr
    assert "leaver" not in lab.users()
    lab.root("DELETE", f"/access-requests/{request_id}")


def test_a_deleted_member_of_a_group_waits_for_an_admin(lab, idp):
    lab.root("DELETE", f"/users/{sign_in(lab, idp, 'ada').body['who']['name']}")
    lab.root("DELETE", f"/access-requests/{request_id_in(sign_in(lab, idp, 'ada'))}")
    request_id = request_id_in(sign_in(lab, idp, "ada"))
    assert lab.users() == {}
    lab.root("POST", f"/access-requests/{request_id}/approve", {"name": "ada"})
    assert sign_in(lab, idp, "ada").body["who"]["name"] == "ada"


def test_a_stranger_waits_until_an_admin_approves(lab, idp):
    lab.root("POST", "/users", {"name": "taken"})
    request_id = request_id_in(sign_in(lab, idp, "eve"))
    assert request_id_in(sign_in(lab, idp, "eve")) == request_id
    assert list(lab.users()) == ["taken"]
    assert [each["id"] for each in lab.root("GET", "/session/notices")["items"]] == ["waiting"]
    assert re.search(f"{request_id} +eve +eve@uni.example", lab.hostctl("user", "waiting").stdout)
    assert "--existing" in lab.hostctl("user", "approve", request_id, "taken").stderr
    assert lab.hostctl("user", "approve", request_id, "eve", "--role", "viewer").returncode == 0
    assert lab.root("GET", "/access-requests")["items"] == []
    who = sign_in(lab, idp, "eve").body["who"]
    assert (who["name"], who["role"], lab.users()["eve"]["unix"]) == ("eve", "viewer", "")
    lab.root("PATCH", "/users/eve", {"is_disabled": True})
    assert "is disabled" in sign_in(lab, idp, "eve").body["detail"]
    lab.root("DELETE", "/users/eve")
    assert lab.hostctl("user", "reject", request_id_in(sign_in(lab, idp, "eve"))).returncode == 0
    assert lab.root("GET", "/access-requests")["items"] == []


@pytest.mark.parametrize(
    ("fault", "said"),
    [
        ({"claims": {"iss": "https://elsewhere.example"}}, "'iss'"),
        ({"claims": {"aud": "another-client"}}, "'aud'"),
        ({"claims": {"aud": [CLIENT_ID, "other"], "azp": "other"}}, "'azp'"),
        ({"claims": {"nonce": "of-another-sign-in"}}, "'nonce'"),
        ({"claims": {"nonce": None}}, "'nonce'"),
        ({"claims": {"exp": 1_000_000}}, "expired"),
        ({"claims": {"sub": "somebody-else"}}, "about somebody else"),
        ({"is_other_key": True}, "bad_signature"),
        ({"header": {"kid": "unknown"}}, "key"),
        ({"header": {"alg": "none"}}, "ID token is refused"),
        ({"header": {"alg": "HS256"}}, "ID token is refused"),
    ],
)
def test_a_wrong_id_token_is_refused(lab, idp, fault, said):
    idp.control(fault=fault)
    refusal = sign_in(lab, idp, "ada")
    assert (refusal.status, said in refusal.body["detail"]) == (401, True), refusal.body
    assert (lab.users(), lab.root("GET", "/access-requests")["items"]) == ({}, [])


def test_an_id_token_that_is_signed_anew_with_a_header_of_the_providers_own_is_taken(lab, idp):
    idp.control(fault={"header": {"own": "field"}})
    assert sign_in(lab, idp, "ada").status == 200


def test_an_answer_counts_only_for_its_own_attempt_and_only_once(lab, idp):
    def refusal(body):
        answer = lab.ask("POST", "/sign-in/finish", body)
        assert answer.status == 401
        return answer.body["detail"]

    mine, other = at_provider(lab, idp, "ada"), at_provider(lab, idp, "ada")
    assert "state of another sign-in" in refusal(mine | {"state": other["state"]})
    assert "another issuer" in refusal(mine | {"iss": "https://elsewhere.example"})
    assert "did not begin at this lab" in refusal(mine | {"attempt": "X" + mine["attempt"][1:]})
    assert "status 400" in refusal(mine | {"code": other["code"]})  # PKCE
    assert lab.ask("POST", "/sign-in/finish", mine, Origin="https://else.example").status == 403
    assert lab.ask("POST", "/sign-in/finish", mine).status == 200
    assert "status 400" in refusal(mine)
    late = at_provider(lab, idp, "ada")
    lab.clock.ahead_s += 15 * 60
    assert "over 15 minutes" in refusal(late)


def test_a_redirect_elsewhere_is_refused(lab, idp):
    set_provider(lab, idp, web_urls=["https://lab.example:7900/"])

    def status(uri):
        return lab.ask("POST", "/sign-in/start", {"redirect_uri": uri}).status

    assert status("https://lab.example:7900/login/callback") == 200
    elsewhere = [
        "https://elsewhere.example/login/callback",
        "https://lab.example:7902/login/callback",
        "https://lab.example:7900/other",
        "http://127.0.0.1.elsewhere.example/login/callback",
        "http://127.0.0.1:1@elsewhere.example/login/callback",
        f"{CALLBACK}?next=https://elsewhere.example",
        f"{CALLBACK}\n",
    ]
    assert {status(each) for each in elsewhere} == {422}


def test_wrong_settings_are_refused_and_the_secret_is_never_shown(lab, idp):
    for change, said in [
        ({"issuer": idp.issuer + "/"}, "calls itself"),
        ({"issuer": idp.issuer + "/realm"}, "no discovery document"),
        ({"issuer": "http://login.example"}, "expected an https:// URL"),
        ({"issuer": "http://127.0.0.1:1"}, "cannot be reached"),
        ({"web_urls": ["https://lab.example/ui"]}, "has a path"),
        ({"ca_certificates": "none"}, "no certificates"),
    ]:
        with pytest.raises(Error, match=said):
            set_provider(lab, idp, **change)
    assert SECRET not in json.dumps(lab.root("GET", "/sign-in/provider"))
    assert not any(SECRET.encode() in e.read_bytes() for e in lab.host.data_dir.glob("state.db*"))
    set_provider(lab, idp, client_secret="wrong")
    assert "client authentication failed" in sign_in(lab, idp, "ada").body["detail"]
    assert lab.hostctl("user", "provider", "remove").returncode == 0
    assert lab.ask("POST", "/sign-in/start", {"redirect_uri": CALLBACK}).status == 404


def visit(url):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(url, timeout=60) as page:
            return page.read().decode()
    except urllib.error.HTTPError as refusal:
        with refusal:
            return refusal.read().decode()


@pytest.mark.parametrize(
    ("account", "status", "said"),
    [("ada", 0, "logged in as ada-"), ("eve", 4, "must now approve you"), ("", 4, "has declined")],
)
def test_hostctl_login_in_a_terminal_uses_the_browser(lab, idp, tmp_path, account, status, said):
    laptop, words = tmp_path / "config.toml", ("login", lab.url, "--local-port", "0")
    keyboard, terminal = os.openpty()
    with (
        open(keyboard),
        open(terminal),
        lab.start_hostctl(*words, laptop=laptop, stdin=terminal) as login,
    ):
        try:
            back = idp.way_back(next(e for e in login.stderr if e.startswith("http")), account)
            assert "not the answer" in visit(back.replace("state=", "state=x"))
            assert ("is signed in" in visit(back)) == (status == 0)
            assert (login.wait(60), said in login.stderr.read()) == (status, True)
        finally:
            login.kill()
    if status == 0:
        assert "ada-" in lab.hostctl("whoami", laptop=laptop).stdout


def test_a_scope_that_the_provider_does_not_list_gets_a_warning(lab, idp):
    lab.root("POST", "/users", {"name": "boss", "role": "admin"})
    token = lab.root("POST", "/tokens", {"user": "boss"})["token"]
    wanted = {"issuer": idp.issuer, "client_id": CLIENT_ID, "scopes": ["groups", "teams"]}
    answer = lab.ask("PUT", "/sign-in/provider", wanted, token)
    assert "does not list the scope teams, and" in answer.headers["Hostd-Warning"]


def test_the_domain_of_a_google_account_can_stand_for_a_group(lab, idp):
    set_provider(lab, idp, scopes=[], groups_claim="hd", group_roles={"uni.example": "user"})
    assert sign_in(lab, idp, "private").status == 403
    idp.control(fault={"claims": {"hd": "uni.example"}})
    assert sign_in(lab, idp, "ada").body["who"]["role"] == "user"


def test_groups_that_entra_leaves_out_do_not_disable_a_member(lab, idp):
    token = sign_in(lab, idp, "ada").body["token"]
    idp.control(accounts={}, fault={"claims": {"_claim_names": {"groups": "src1"}}})
    assert "assigned to this application" in sign_in(lab, idp, "ada").body["hint"]
    assert lab.counts(token)
