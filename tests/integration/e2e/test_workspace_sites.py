"""Who gets into the web site of a workspace, and what its tools see of a request."""

import shutil
from contextlib import ExitStack, closing, suppress
from types import SimpleNamespace

import pytest

import hostd
from hostd.errors import InvalidError, NotFoundError, PermissionDeniedError
from hostd.runtime.network.cookie_filter import _BEGINNING
from hostd.sdk.building import build_whole
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.unix_accounts import person
from tests.workspace_visitor import ECHO_TOOL, Visitor, opened_by_hostctl


@pytest.fixture(scope="module")
def lab():
    settings = {"api.listen": f"127.0.0.1:{free_port()}", "web.listen": f"127.0.0.1:{free_port()}"}
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, shared_data_dir() / "workspaces", ignore_errors=True)
        daemon = stack.enter_context(DaemonProcess(shared_data_dir(), **settings))
        image = build_whole(daemon.client(), hostd.Image.debian_slim(), verbose=False)
        lab = SimpleNamespace(host=daemon, image=image, stack=stack)
        lab.ada, lab.bob = member(lab, "ada"), member(lab, "bob")
        yield lab


def member(lab, name, **options):
    """Return a new user, whose workspace ``dev`` runs."""
    who = lab.stack.enter_context(person(lab.host, name))
    made = who.ask("POST", "/workspaces", {"name": "dev", "image_id": lab.image, **options})
    path = f"/api/v1/workspaces/{made['id']}/stop"
    lab.stack.callback(lab.host.client().request, "POST", path, timeout=280)
    sh(who, ECHO_TOOL)
    return who


def sh(who, line):
    container = who.ask("POST", "/workspaces/dev/start")["container_id"]
    done = who.run("exec", container, "--", "sh", "-ec", line)
    assert done.returncode == 0, done.stderr


def visitor(who):
    return Visitor(who.ask("POST", "/workspaces/dev/links", {})["url"])


def test_a_link_works_once_and_the_tool_never_sees_the_cookie(lab):
    ada = visitor(lab.ada)
    assert ada.ask("GET", "/code/x").status == 401
    assert ada.enter().start("code")["state"] == "ready"
    assert ada.ask("POST", "/api/v1/session", Hostd_Link=ada.link.fragment).status == 401
    assert ada.cookie.encode().startswith(_BEGINNING), "tunnels would not remove it"
    seen = ada.ask("GET", "/code/a%2Fb?c=d", Cookie=f"theme=dark; {ada.cookie}").json
    assert (seen["path"], seen["cookie"]) == ("/a%2Fb?c=d", "theme=dark")
    assert seen["host"] == ada.link.netloc
    assert "/lib/in_use.js" in ada.ask("GET", "/code/", Sec_Fetch_Dest="document").text


def test_a_pass_opens_nothing_but_its_own_workspace(lab):
    ada, bob = visitor(lab.ada).enter(), visitor(lab.bob).enter()
    assert ada.link.hostname != bob.link.hostname
    assert bob.ask("GET", "/api/v1/workspace").json["owner"] == "bob"
    adas = lab.ada.ask("GET", "/workspaces/dev")["id"]
    unused_link = f"__Host-hostd={visitor(lab.ada).link.fragment}"
    for cookie in (bob.cookie, f"{bob.cookie.rpartition('.')[0]}.{adas}", unused_link, "x=\xe9"):
        assert ada.ask("GET", "/api/v1/workspace", Cookie=cookie).status == 401
    api = Visitor(f"http://{lab.host.settings['api.listen']}")
    for cookie in (ada.cookie, ada.cookie.rpartition(".")[0]):
        assert api.ask("GET", "/api/v1/session", Cookie=cookie).status == 401
    assert ada.ask("GET", "/api/v1/secrets").status == 404
    with person(lab.host, "olga", "operator") as olga:
        for other in (lab.bob, olga):
            with pytest.raises(PermissionDeniedError, match="belongs to ada"):
                other.ask("POST", f"/workspaces/{adas}/links", {})
            with pytest.raises(PermissionDeniedError, match="belongs to ada"):
                other.client.websocket(f"/api/v1/workspaces/{adas}/browser")


@pytest.mark.parametrize(
    "headers",
    [
        {"Origin": "http://other.localhost"},
        {"Origin": "null"},
        {"Sec_Fetch_Site": "same-site", "Sec_Fetch_Dest": "document"},
        {"Sec_Fetch_Site": "cross-site"},
    ],
)
def test_another_page_cannot_use_the_browsers_cookie(lab, headers):
    ada = visitor(lab.ada).enter()
    assert ada.ask("GET", "/code/x", **headers).status == 403
    assert ada.ask("POST", "/api/v1/in-use", Origin=f"http://{ada.link.netloc}").status == 204


def test_hostctl_carries_only_the_browser_that_has_its_link(lab):
    environ = lab.host.environ | lab.ada.env
    with opened_by_hostctl(environ, "dev") as (link, _):
        first = Visitor(link)
        assert first.ask("GET", "/code/x").status == 401
        pid = first.enter().start("code") and first.ask("GET", "/code/x").json["pid"]
        assert first.ask("GET", "/code/x", Host=f"dev.localhost:{first.link.port}").status == 421
    with opened_by_hostctl(environ, "dev") as (link, _):
        second = Visitor(link)
        assert second.ask("GET", "/code/x", Cookie=first.cookie).status == 401
        assert (
            second.ask("GET", "/code/x", Cookie=first.cookie, Host=first.link.netloc).status == 421
        )
        assert second.enter().ask("GET", "/code/x").json["pid"] == pid


def test_wrong_requests_for_a_link_are_refused(lab):
    with pytest.raises(NotFoundError, match="ada has no workspace other"):
        lab.ada.ask("POST", "/workspaces/other/links", {})
    for wrong in (
        {"tool": "emacs"},
        {"local_name": "example.org"},
        {"local_name": "dev.localhost"},
    ):
        with pytest.raises(InvalidError):
            lab.ada.ask("POST", "/workspaces/dev/links", wrong)
    with pytest.raises(InvalidError):
        lab.ada.client.websocket("/api/v1/workspaces/dev/browser?local_name=example.org")


def test_a_tool_that_fails_says_why_and_is_tried_again(lab):
    bob = visitor(lab.bob).enter()
    sh(lab.bob, r"printf '#!/bin/sh\necho no room; exit 3' > /usr/local/bin/code-server")
    status = bob.start("code")
    assert status["state"] == "failed"
    assert "no room" in status["log"]
    assert "exit status 3" in status["log"]
    assert "workspace.js" in bob.ask("GET", "/code/", Sec_Fetch_Dest="document").text
    sh(lab.bob, ECHO_TOOL)
    assert bob.start("code")["state"] == "ready"

    # The daemon follows no link that the workspace has laid.
    sh(lab.bob, "cd /dev/shm/.hostd-tools; ln -s code.sock jupyter.sock; mv /usr/bin/python3 /")
    assert bob.ask("GET", "/jupyter/x").status == 503
    assert "cannot run python3" in bob.start("jupyter")["detail"]


@pytest.mark.long
def test_revoked_access_ends_open_requests_and_hostctl(lab):
    cleo = member(lab, "cleo")
    direct = visitor(cleo).enter()
    direct.start("code")
    with (
        opened_by_hostctl(lab.host.environ | cleo.env, "dev") as (link, process),
        closing(direct.send("GET", "/code/endless")) as first,
        closing(Visitor(link).enter().send("GET", "/code/endless")) as second,
    ):
        for each in (first, second):
            assert b"200 OK" in each.sock.recv(4_096)
        [token] = cleo.ask("GET", "/tokens")["items"]
        lab.host.client().request("DELETE", f"/api/v1/tokens/{token['id']}")
        for each in (first, second):
            with suppress(ConnectionResetError):
                while each.sock.recv(4_096):
                    pass
        assert direct.ask("GET", "/code/x").status == 401
        assert process.wait(120) != 0


@pytest.mark.long
def test_a_tab_that_only_polls_lets_the_workspace_stop_and_can_start_it_again(lab):
    dora = member(lab, "dora", idle_s=5)
    tab = visitor(dora).enter()
    tab.start("code")

    def has_stopped():
        tab.ask("GET", "/code/x")
        return dora.ask("GET", "/workspaces/dev")["state"] == "stopped"

    wait_for("it stops", has_stopped, deadline_s=180)
    assert "does not run" in tab.ask("GET", "/code/x").json["detail"]
    assert tab.ask("POST", "/api/v1/start").json["state"] == "running"
    assert tab.start("code")["state"] == "ready"
