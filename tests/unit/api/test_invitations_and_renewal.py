"""An invitation works once, a token in use is renewed, and what will expire warns its owner."""

from __future__ import annotations

import datetime
from concurrent.futures import ThreadPoolExecutor

import pytest

from hostd.cli.access.user_invite import people_in
from hostd.control.access.expiry import certificate_notices, notify_of_expiries
from hostd.control.notify.notify_messages import message_of
from hostd.errors import Error, InvalidError
from hostd.peer.trust import make_ca, new_key, sign_server
from hostd.store.notifications import SetNotifyDefault
from tests.joining_lab import DAY_S, joining_lab

pytestmark = pytest.mark.slow


@pytest.fixture
def lab(tmp_path_factory):
    with joining_lab(tmp_path_factory.mktemp("h")) as made:
        yield made


def invite(lab, name, role=None):
    wanted = {"people": [{"name": name, "role": role}]}
    return lab.root("POST", "/invitations", wanted)["items"][0]["code"]


def accept(lab, code, **headers):
    return lab.ask("POST", "/invitations/accept", {"code": code}, **headers)


def joined(lab, name, role=None):
    return accept(lab, invite(lab, name, role)).body["token"]


def fixed_token(lab, name, role="user", days=90):
    """A token as releases 0.1.0 and 0.2.0 made them."""
    lab.root("POST", "/users", {"name": name, "role": role})
    return lab.root("POST", "/tokens", {"user": name, "valid_s": days * DAY_S})


def invited_by(lab, name, **credential):
    made = lab.ask("POST", "/invitations", {"people": [{"name": name}]}, **credential)
    return made.body["items"][0]["code"]


def warning_of(lab, token):
    return lab.ask("GET", "/session", token=token).headers.get("Hostd-Warning", "")


def test_an_invitation_gives_a_session_and_a_token_to_one_of_many_who_race_for_it(lab):
    code = invite(lab, "ada", "operator")
    assert lab.users()["ada"]["invited_until_us"] > 0
    assert not lab.counts(code)
    with ThreadPoolExecutor(6) as pool:
        won, *lost = sorted(pool.map(lambda _: accept(lab, code), range(6)), key=lambda e: e.status)
    assert [each.status for each in (won, *lost)] == [200, *[401] * 5]
    browser = lab.ask("GET", "/session", **won.cookie).body
    assert (browser["name"], browser["role"], browser["via"]) == ("ada", "operator", "browser")
    assert lab.counts(won.body["token"])
    assert (lab.users()["ada"]["invited_until_us"], lab.users()["ada"]["tokens"]) == (0, 1)


def test_a_used_invitation_stays_used_and_an_open_one_open_after_a_restart(lab):
    used, waiting = invite(lab, "ada"), invite(lab, "bob")
    assert accept(lab, used).status == 200
    lab.host.restart()
    lab.url = lab.host.url
    assert [accept(lab, each).status for each in (used, waiting)] == [401, 200]


@pytest.mark.parametrize(
    "spoil",
    [
        lambda lab: lab.pass_days(7.01),
        lambda lab: invite(lab, "ada"),
        lambda lab: lab.root("PATCH", "/users/ada", {"is_disabled": True}),
        lambda lab: [lab.root("DELETE", "/users/ada"), lab.root("POST", "/users", {"name": "ada"})],
    ],
    ids=["expired", "replaced", "disabled", "removed"],
)
def test_an_invitation_is_refused_when_it_is_no_longer_open(lab, spoil):
    code = invite(lab, "ada")
    spoil(lab)
    refusal = accept(lab, code)
    assert (refusal.status, "hostctl user invite" in refusal.body["hint"]) == (401, True)


def test_a_page_of_another_site_cannot_accept_an_invitation(lab):
    code = invite(lab, "ada")
    assert accept(lab, code, Origin="https://elsewhere.example").status == 403
    assert accept(lab, code).status == 200


@pytest.mark.parametrize(
    ("last", "said"),
    [
        ({"name": "new"}, "listed 2 times"),
        ({"name": "root"}, "only an admin"),
        ({"name": "ada", "role": "admin"}, "exists with the role user"),
    ],
)
def test_one_wrong_person_in_a_list_invites_nobody(lab, last, said):
    lab.root("POST", "/users", {"name": "ada"})
    with pytest.raises(Error, match=said):
        lab.root("POST", "/invitations", {"people": [{"name": "new"}, last]})
    assert list(lab.users()) == ["ada"]


def test_a_list_of_people_may_come_from_a_spreadsheet():
    text = 'Name,Role\r\n"ada",Admin\r\n\r\nbob;\r\n# next year\r\ncy\tviewer # a guest\r\n'
    found = [(each["name"], each["role"]) for each in people_in(text, "f", "user")]
    assert found == [("ada", "admin"), ("bob", "user"), ("cy", "viewer")]
    for wrong in ("ada\nAda Lovelace", "ada\nBob", "ada\nbob user admin"):
        with pytest.raises(InvalidError, match="f, line 2: "):
            people_in(wrong, "f", None)


def test_a_laptop_in_use_stays_signed_in_and_an_unused_one_does_not(lab):
    used, unused = joined(lab, "ada"), joined(lab, "bob")
    for _ in range(10):
        lab.pass_days(80)
        assert (lab.counts(used), warning_of(lab, used)) == (True, "")
    assert not lab.counts(unused)


def test_many_requests_cost_one_renewal(lab):
    token, ends = joined(lab, "ada"), set()
    lab.pass_days(10)
    for _ in range(5):
        lab.pass_days(0.1)
        ends.add(lab.ask("GET", "/session", token=token).body["ends_at_us"])
    assert len(ends) == 1
    assert ends.pop() > lab.clock.wall_us() + 89 * DAY_S * 1e6


def test_revoking_a_renewed_token_ends_it_and_its_browser_at_once(lab):
    accepted = accept(lab, invite(lab, "ada"))
    lab.pass_days(3)
    assert lab.counts(token := accepted.body["token"])
    (listed,) = lab.root("GET", "/tokens")["items"]
    assert listed["is_renewed"]
    lab.root("DELETE", f"/tokens/{listed['id']}")
    assert (lab.counts(token), lab.ask("GET", "/session", **accepted.cookie).status) == (False, 401)


def take_away(lab, name, how):
    """End an admin's access, and return what the reply says about other people."""
    own = next(each for each in lab.root("GET", "/tokens")["items"] if each["user"] == name)
    request = {
        "remove": ("DELETE", f"/users/{name}"),
        "disable": ("PATCH", f"/users/{name}", {"is_disabled": True}),
        "lower": ("PATCH", f"/users/{name}", {"role": "user"}),
        "revoke": ("DELETE", f"/tokens/{own['id']}"),
    }[how]
    return "\n".join(lab.root(*request)["notes"])


@pytest.mark.parametrize("via", ["token", "browser"])
@pytest.mark.parametrize("how", ["remove", "disable", "lower", "revoke"])
def test_members_outlast_their_inviter_and_are_listed_for_review(lab, how, via):
    admin = joined(lab, "boss", "admin")
    session = lab.ask("POST", "/session", {"code": admin}).cookie
    credential = session if via == "browser" else {"token": admin}
    token = accept(lab, invited_by(lab, "ada", **credential)).body["token"]
    waiting = invited_by(lab, "bob", **credential)
    lab.root("POST", "/users", {"name": "ci"})
    issued = lab.ask("POST", "/tokens", {"user": "ci"}, **credential).body["token"]
    notes = take_away(lab, "boss", how)
    assert "review ada (user), who keeps the token tk-" in notes
    assert "the open invitations of bob have ended" in notes
    assert "the tokens that boss has made for ci have ended" in notes
    assert (accept(lab, waiting).status, lab.counts(issued)) == (401, False)
    states = {name: lab.users()[name]["state"] for name in ("ada", "bob", "ci")}
    assert states == {"ada": "active", "bob": "no token", "ci": "no token"}
    assert lab.users()["ada"]["invited_by"] == ["boss"]
    for _ in range(3):
        lab.pass_days(60)
        assert lab.counts(token)


def test_a_thief_cannot_hide_an_invitation_behind_a_user_whom_they_remove(lab):
    stolen, _ = joined(lab, "boss", "admin"), joined(lab, "ada")
    wanted = {"people": [{"name": "between", "role": "admin"}]}
    code = lab.ask("POST", "/invitations", wanted, token=stolen).body["items"][0]["code"]
    between = accept(lab, code).body["token"]
    accept(lab, invited_by(lab, "ada", token=between))
    lab.ask("DELETE", "/users/between", token=stolen)
    (kept,) = (each for each in lab.root("GET", "/tokens")["items"] if each["issuer"] == "between")
    notes = take_away(lab, "boss", "revoke")
    assert f"token {kept['id']} from an invitation by boss through between" in notes


def test_somebody_whose_token_has_expired_is_not_listed_as_active(lab):
    joined(lab, "ada")
    lab.pass_days(91)
    assert "no token" in lab.hostctl("user", "list").stdout


@pytest.mark.parametrize("via", ["token", "browser"])
def test_renewal_never_outlasts_the_access_that_made_the_token(lab, via):
    admin = fixed_token(lab, "boss", "admin", days=7 if via == "token" else 90)
    session = lab.ask("POST", "/session", {"code": admin["token"]}).cookie
    credential = session if via == "browser" else {"token": admin["token"]}
    tokens = [accept(lab, invited_by(lab, "boss", **credential)).body["token"]]
    tokens += [lab.ask("POST", "/tokens", {"is_renewed": True}, **credential).body["token"]]
    assert lab.ask("POST", f"/tokens/{admin['id']}/renew", {}, **credential).status == 403
    lab.pass_days(6)
    assert all("hostctl token renew" in warning_of(lab, each) for each in tokens)
    lab.pass_days(1.01)
    assert [lab.counts(each) for each in tokens] == [False, False]


def test_an_earlier_token_warns_before_it_expires_and_an_admin_can_renew_it(lab):
    kept, left = fixed_token(lab, "ada"), fixed_token(lab, "bob")
    lab.pass_days(75)
    assert warning_of(lab, kept["token"]) == ""
    lab.pass_days(2)
    assert f"hostctl token renew {kept['id']}" in warning_of(lab, kept["token"])
    notices = lab.ask("GET", "/session/notices", token=kept["token"]).body["items"]
    assert [each["id"] for each in notices] == [kept["id"]]
    assert "by use" in lab.hostctl("token", "renew", "--user", "ada").stdout
    for _ in range(2):
        assert warning_of(lab, kept["token"]) == ""
        lab.pass_days(80)
    assert [lab.counts(kept["token"]), lab.counts(left["token"])] == [True, False]
    assert "has expired" in lab.hostctl("token", "renew", left["id"]).stderr


def test_hostctl_logs_in_with_a_link_and_prints_the_warning_once(lab, tmp_path):
    laptop, link = tmp_path / "config.toml", f"{lab.url}/join#{invite(lab, 'ada')}"
    assert "logged in as ada" in lab.hostctl("login", lab.url, laptop=laptop, stdin=link).stderr
    token = fixed_token(lab, "bob")["token"]
    lab.hostctl("login", lab.url, laptop=laptop, stdin=token)
    lab.pass_days(80)
    done = lab.hostctl("token", "create", laptop=laptop)
    assert done.stderr.count("warning: your token tk-") == 1


def test_a_browser_is_warned_on_the_last_day_of_its_session(lab):
    cookie = accept(lab, invite(lab, "ada")).cookie
    assert lab.ask("GET", "/session/notices", **cookie).body["items"] == []
    lab.pass_days(6.5)
    (notice,) = lab.ask("GET", "/session/notices", **cookie).body["items"]
    assert "this browser is signed out on" in notice["text"]


def test_the_owner_of_unused_credentials_is_notified_once(lab):
    token, store = joined(lab, "ada"), lab.host.parts.store
    lab.ask("POST", "/proxy-tokens", {}, token=token)
    lab.host.do(store.propose(SetNotifyDefault(at_us=1, owner="ada", targets=("a@lab.example",))))

    def messages_after(days):
        lab.pass_days(days)
        now_us = lab.clock.wall_us()
        lab.host.do(notify_of_expiries(store, now_us))
        due = lab.host.do(store.notifications.due("ada", "a@lab.example", now_us, limit=9))
        return [message_of(event) for _, event in due]

    assert messages_after(70) == []
    laptop, proxy = messages_after(7)
    assert laptop.subject == "Token laptop expires soon"
    assert ("uses it renews it" in laptop.text, "proxy auth token" in proxy.text) == (True, True)
    assert len(messages_after(1)) == 2


def test_a_sites_certificate_is_announced_in_its_last_two_weeks(tmp_path):
    from cryptography import x509

    now = datetime.datetime.now(datetime.UTC)
    text = sign_server(*make_ca("site", now), new_key().public_key(), ["lab.example"], now)
    (path := tmp_path / "site.pem").write_text(text)
    ends_at_s = x509.load_pem_x509_certificate(text.encode()).not_valid_after_utc.timestamp()
    found = [certificate_notices(str(path), int(ends_at_s - d * DAY_S) * 10**6) for d in (15, 5)]
    assert [len(each) for each in found] == [0, 1]
