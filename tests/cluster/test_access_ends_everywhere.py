"""Access that one host takes away ends on the others."""

import http.client
import json
import ssl
from contextlib import ExitStack, closing, suppress

import pytest

from hostd.errors import AuthError, Error
from hostd.sdk.client import Client
from tests.cluster.lab import wait_for
from tests.cluster.test_cloud_credentials import ask, join
from tests.daemon_process import DaemonProcess, free_port
from tests.integration.e2e.test_ownership_end_to_end import send

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]


@pytest.fixture(scope="module")
def hosts(tmp_path_factory):
    with ExitStack() as stack:
        made = []
        for _ in range(2):
            peer, api = (f"127.0.0.1:{free_port()}" for _ in range(2))
            settings = {"peer.listen": peer, "peer.advertise": peer, "api.listen": api}
            made.append(
                stack.enter_context(DaemonProcess(tmp_path_factory.mktemp("h"), **settings))
            )
        join(made[1], made[0], "worker")
        yield made


def test_streams_through_any_host_and_join_tokens_end_with_the_token(hosts):
    leader, follower = hosts
    ask(leader, "POST", "/users", {"name": "ada", "role": "admin"})
    token = ask(leader, "POST", "/tokens", {"user": "ada", "valid_s": 900})
    with ExitStack() as stack:
        streams = []
        for host in hosts:
            client = Client(url=f"http://{host.settings['api.listen']}", token=token["token"])
            stack.enter_context(closing(client))
            wait_for("the token is known", lambda c=client: c.request("GET", "/api/v1/session"))
            streams.append(stack.enter_context(closing(client.websocket("/api/v1/stream"))))
            send(streams[-1], t="ping", value=1)
            streams[-1].receive()
        joining = client.request("POST", "/api/v1/host-tokens", {"valid_s": 3_600})
        assert joining["expires_at_us"] == token["expires_at_us"]
        child = client.request("POST", "/api/v1/tokens", {})
        assert child["expires_at_us"] == token["expires_at_us"]
        ask(follower, "DELETE", f"/tokens/{token['id']}")
        for stream in streams:
            with suppress(Error, OSError, EOFError):
                while stream.receive()[0] != 8:
                    pass
        with pytest.raises(AuthError):
            client.request("GET", "/api/v1/users")
    assert (
        ask(leader, "GET", "/host-tokens")["items"] == ask(leader, "GET", "/tokens")["items"] == []
    )


def test_an_invitation_is_accepted_at_any_host_once_and_its_token_ends_everywhere(hosts):
    leader, follower = hosts
    urls = [f"http://{host.settings['api.listen']}" for host in (follower, leader)]
    (made,) = ask(leader, "POST", "/invitations", {"people": [{"name": "bob"}]})["items"]
    accepting = ("POST", "/api/v1/invitations/accept", {"code": made["code"]})
    with closing(Client(url=urls[0])) as first, closing(Client(url=urls[1])) as second:
        token = first.request(*accepting)["token"]
        with pytest.raises(AuthError, match="used already"):
            second.request(*accepting)
    with closing(Client(url=urls[0], token=token)) as client:
        (listed,) = client.request("GET", "/api/v1/tokens")["items"]
        renewed = ask(follower, "POST", f"/tokens/{listed['id']}/renew", {"valid_s": 10**8})
        assert renewed["expires_at_us"] > listed["expires_at_us"]
        with closing(client.websocket("/api/v1/stream")) as stream:
            ask(leader, "DELETE", "/users/bob")
            with suppress(Error, OSError, EOFError):
                while stream.receive()[0] != 8:
                    pass
        with pytest.raises(AuthError):
            client.request("GET", "/api/v1/users")


def test_a_wrong_join_token_at_a_follower_is_an_event(hosts):
    leader, follower = hosts
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    wish = dict.fromkeys(("token_id", "secret", "signing_request", "name", "address"), "x")
    statuses = []
    for body in (json.dumps(wish), b'{"name": "\xff"}', iter([b" " * 70_000])):
        there = http.client.HTTPSConnection(follower.settings["peer.listen"], context=context)
        with closing(there):
            there.request("POST", "/join", body)
            statuses.append(there.getresponse().status)
    assert statuses == [401, 422, 422]
    wait_for("the event", lambda: "with a join token" in str(ask(leader, "GET", "/events")))


def sign_in_at(host, code):
    address = host.settings["api.listen"]
    with closing(http.client.HTTPConnection(address, timeout=60)) as connection:
        headers = {"Origin": f"http://{address}"}
        connection.request("POST", "/api/v1/session", json.dumps({"code": code}), headers)
        return connection.getresponse().status


@pytest.mark.parametrize("order", [1, -1])
def test_a_sign_in_link_works_at_one_host_only(hosts, order):
    code = ask(hosts[0], "POST", "/session/links", {})["path"].partition("#")[2]
    assert [sign_in_at(host, code) for host in hosts[::order]] == [200, 401]
