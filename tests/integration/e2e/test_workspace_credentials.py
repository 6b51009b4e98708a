"""Nothing that was made with a workspace's token outlasts the workspace."""

import json
from contextlib import closing
from http.client import HTTPConnection

import pytest

import hostd
from hostd.ids import new_id
from hostd.sdk.building import build_whole
from tests.cluster.lab import wait_for
from tests.daemon_process import free_port
from tests.unix_accounts import person

SETTINGS = {f"{name}.listen": f"127.0.0.1:{free_port()}" for name in ("api", "web")}


@pytest.fixture
def ada(daemon):
    image = build_whole(daemon.client(), hostd.Image.debian_slim(), verbose=False)
    with person(daemon, new_id("ada")) as made:
        for name in ("dev", "other"):
            made.ask("POST", "/workspaces", {"name": name, "image_id": image})
        yield made
        for name in ("dev", "other"):
            made.ask("DELETE", f"/workspaces/{name}")


def send(headers, method, path, body=None, port="api.listen"):
    own_page = {"Origin": f"http://{SETTINGS[port]}", "Content-Type": "application/json"}
    with closing(HTTPConnection(SETTINGS[port], timeout=120)) as connection:
        text = None if body is None else json.dumps(body)
        connection.request(method, path, text, own_page | headers)
        answer = connection.getresponse()
        return answer, json.load(answer)


def post(headers, path, body=None):
    answer, record = send(headers, "POST", f"/api/v1{path}", body)
    assert answer.status < 300, record
    return record


def bearer(token):
    return {"Authorization": f"Bearer {token}"}


def cookie(code):
    answer, _ = send({}, "POST", "/api/v1/session", {"code": code})
    return {"Cookie": answer.headers["Set-Cookie"].partition(";")[0]}


def status(headers):
    if "wk-" in headers.get("Authorization", "")[:10]:
        return send(headers, "GET", "/v1/models", port="web.listen")[0].status
    return send(headers, "GET", "/api/v1/session")[0].status


def token_in(ada, workspace):
    return ada.run(
        "exec", workspace["container_id"], "--", "printenv", "HOSTD_TOKEN"
    ).stdout.strip()


def credentials_from(headers):
    key = post(headers, "/proxy-tokens", {"environments": ["main"]})
    return {
        "token": bearer(post(headers, "/tokens", {"valid_s": None})["token"]),
        "renewed token": bearer(post(headers, "/tokens", {"is_renewed": True})["token"]),
        "key": bearer(f"{key['id']}.{key['secret']}"),
        "session": cookie(post(headers, "/session/links", {})["path"].partition("#")[2]),
    }


def test_credentials_and_their_descendants_end_with_the_workspace(ada):
    outside = credentials_from(bearer(ada.env["HOSTD_TOKEN"]))
    token = token_in(ada, ada.ask("POST", "/workspaces/dev/start"))
    made = credentials_from(bearer(token)) | {"sign-in": cookie(token)}
    made["workspace"] = bearer(token_in(ada, post(made["token"], "/workspaces/other/start")))
    for maker in ("token", "session", "sign-in", "workspace"):
        made |= {f"{kind} by {maker}": e for kind, e in credentials_from(made[maker]).items()}
    assert {kind: status(each) for kind, each in made.items()} == dict.fromkeys(made, 200)
    assert "workspace-tokens" not in {each["id"] for each in ada.ask("GET", "/doctor")["items"]}

    ada.ask("POST", "/workspaces/dev/stop")
    ada.ask("POST", "/workspaces/dev/start")
    assert {kind: status(each) for kind, each in made.items()} == dict.fromkeys(made, 401)
    assert {status(each) for each in outside.values()} == {200}
    wait_for("the other's stop", lambda: ada.ask("GET", "/workspaces/other")["state"] == "stopped")
    assert "from which it was started" in ada.ask("GET", "/workspaces/other")["reason"]


def test_a_workspace_that_its_owner_has_joined_outlasts_the_one_that_started_it(ada):
    inside = bearer(token_in(ada, ada.ask("POST", "/workspaces/dev/start")))
    other = bearer(token_in(ada, post(inside, "/workspaces/other/start")))
    ada.ask("POST", "/workspaces/other/start")
    ada.ask("POST", "/workspaces/dev/stop")
    assert status(other) == 200


def test_a_token_from_a_workspace_does_not_grow_with_its_users_role(daemon, ada):
    inside = bearer(token_in(ada, ada.ask("POST", "/workspaces/dev/start")))
    made = post(inside, "/tokens", {})
    daemon.client().request("PATCH", f"/api/v1/users/{made['user']}", {"role": "admin"})
    wanted = {"people": [{"name": "friend"}]}
    assert send(bearer(made["token"]), "POST", "/api/v1/invitations", wanted)[0].status == 403
