"""With TLS, tokens pass no daemon: neither that of the engine's host, nor the one that was asked."""

import fcntl
import http.client
import json
import os
import signal
import ssl
import sys
import termios
import time
from contextlib import closing, contextmanager, suppress

import psutil
import pytest

from hostd.caches.service import MIRROR_PORT
from tests.cluster.lab import wait_for
from tests.support.token_lab import MODEL, ROUTE, carriers_of, question, token_lab, web_port

pytestmark = [pytest.mark.cluster, pytest.mark.root]

LIMIT_S = 120
ENDLESS = 10**6
CUT = (http.client.IncompleteRead, ConnectionError, ssl.SSLError)


@pytest.fixture(scope="module")
def lab():
    with token_lab(with_tls=True) as made:
        made.key = made.new_key()
        yield made


@pytest.fixture(params=["near", "far"])
def link(request, lab):
    port = web_port(getattr(lab, request.param))
    made = http.client.HTTPSConnection("127.0.0.1", port, timeout=LIMIT_S, context=lab.context)
    with closing(made):
        made.connect()
        made.auto_open = False
        made.is_far = request.param == "far"
        yield made


def ask(link, key, tokens, prompt="hi"):
    link.request("POST", ROUTE, question(tokens, prompt), {"Authorization": f"Bearer {key}"})
    response = link.getresponse()
    assert response.status == 200, response.read()
    return response


def next_token(response):
    """Return the time at which the engine has made it."""
    line = response.readline().strip() or response.readline()
    return float(json.loads(line.removeprefix(b"data:"))["choices"][0]["delta"]["content"])


@contextmanager
def daemons_stopped(lab):
    pids = [each.process.pid for each in (lab.near, lab.far)]
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def wait_until_carried(lab, link, response):
    """Return once tokens have arrived that were made while both daemons stood still."""

    def is_carried():
        begun_s = time.time()
        while next_token(response) < begun_s + 0.5:
            pass
        with daemons_stopped(lab):
            stopped_s = time.time()
            # Without a wait in the socket, whose timeout would spoil the response.
            waiting = bytes_waiting(link)
            time.sleep(0.5)
            if bytes_waiting(link) < waiting + 2_000:
                return False
            while next_token(response) < stopped_s + 0.7:
                pass
        return True

    wait_for("tokens that pass no daemon", is_carried, deadline_s=LIMIT_S)


def bytes_waiting(link):
    return int.from_bytes(fcntl.ioctl(link.sock, termios.FIONREAD, bytes(4)), sys.byteorder)


def has_ended(process):
    with suppress(psutil.NoSuchProcess):
        return process.status() == psutil.STATUS_ZOMBIE
    return True


def usage(lab):
    """Return the requests, input tokens and output tokens so far."""
    rows = lab.ada.run("usage", "--models", "--csv").stdout.splitlines()[1:]
    return [int(each) for each in rows[0].split(",")[2:]] if rows else [0, 0, 0]


def clients_left(lab):
    return lab.ada.run("model", "logs", MODEL).stdout.count("the client has left")


def test_streams_are_whole_and_counted_on_a_connection_that_is_kept(lab, link):
    requests, read, written = usage(lab)
    for tokens in (150, 9):
        events = ask(link, lab.key, tokens).read().split()[1::2]
        assert len(set(events)) == tokens + 1
        assert events == [*sorted(events[:-1]), b"[DONE]"]
    wait_for("the counts", lambda: usage(lab) == [requests + 2, read + 10, written + 159])


@pytest.mark.parametrize("end", ["client leaves", "key is revoked", "carrier dies"])
def test_a_stream_passes_no_daemon_and_its_end_reaches_both_sides(lab, link, end):
    key, left = lab.new_key(), clients_left(lab)
    with ask(link, key, ENDLESS) as response:
        wait_until_carried(lab, link, response)
        if end == "key is revoked":
            lab.ada.run("endpoint", "token", "revoke", key.partition(".")[0]).check_returncode()
        elif end == "carrier dies":
            carriers_of(lab.near)[0].kill()
        if end == "carrier dies" and link.is_far:
            assert b"event: error" in response.read()[-200:]
        elif end != "client leaves":
            with pytest.raises(CUT):
                response.read()
    link.close()
    wait_for("the engine's notice", lambda: clients_left(lab) == left + 1)


FROM_A_JOB = """
import os, sys, urllib.request
url, key = os.environ["HOSTD_MODELS_URL"] + "/chat/completions", "Bearer " + sys.argv[1]
for line in urllib.request.urlopen(urllib.request.Request(url, sys.argv[2].encode(), {"Authorization": key})):
    pass
"""


def test_the_carrier_also_writes_to_a_job_that_asks_a_model(lab):
    command = ("python", "-c", FROM_A_JOB, lab.key, question(ENDLESS))
    left = clients_left(lab)
    done = lab.ada.run("-q", "submit", "--no-files", "--cpu", 0.1, "--name", "ask", "--", *command)
    assert done.returncode == 0, done.stderr

    def ports():
        return [e.laddr.port for each in carriers_of(lab.near) for e in each.net_connections()]

    wait_for("the job's connection", lambda: MIRROR_PORT in ports())
    lab.ada.run("job", "cancel", "ask").check_returncode()
    wait_for("the engine's notice", lambda: clients_left(lab) == left + 1)


def test_an_engine_that_dies_in_a_carried_stream_is_an_error_event(lab, link):
    assert b"event: error" in ask(link, lab.key, 150, "die").read()[-200:]
    assert ask(link, lab.key, 3).read().endswith(b"[DONE]\n\n")


@pytest.mark.parametrize("link", ["far"], indirect=True)
def test_an_unframed_answer_that_is_lost_between_hosts_does_not_look_whole(lab, link):
    for tokens in (3, 100):
        text = ask(link, lab.key, tokens, "unframed").read()
        assert (text.count(b"data:"), text[-8:]) == (tokens + 1, b"[DONE]\n\n")
    with ask(link, lab.key, ENDLESS, "unframed") as response:
        wait_until_carried(lab, link, response)
        carriers_of(lab.near)[0].kill()
        assert b"event: error" in response.read()[-200:]


@pytest.mark.long
@pytest.mark.parametrize("link", ["far"], indirect=True)
@pytest.mark.parametrize("end", ["stop", "kill9"])
def test_a_carrier_and_its_streams_end_with_their_daemon(lab, link, end):
    left = clients_left(lab)
    with ask(link, lab.key, ENDLESS) as response:
        wait_until_carried(lab, link, response)
        (carrier,) = carriers_of(lab.far)
        try:
            getattr(lab.far, end)()
            with pytest.raises(CUT):
                response.read()
            wait_for("its end", lambda: has_ended(carrier))
            wait_for("the engine's notice", lambda: clients_left(lab) == left + 1)
        finally:
            lab.far.start()
