"""A colleague reads in the audit log who has run which name, and not the command."""

import json
from contextlib import closing

import pytest

from hostd.ids import new_id
from hostd.sdk.client import Client
from tests.daemon_process import free_port

pytestmark = pytest.mark.root
SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}"}


def test_only_the_owner_and_operators_read_and_find_a_jobs_command(daemon, tmp_path):
    url, tokens, names = f"http://{SETTINGS['api.listen']}", {}, {}
    with closing(daemon.client()) as root:
        for who, role in (("owner", "user"), ("colleague", "user"), ("operator", "operator")):
            names[who] = new_id(who)
            root.request("POST", "/api/v1/users", {"name": names[who], "role": role})
            tokens[who] = root.request("POST", "/api/v1/tokens", {"user": names[who]})["token"]

    def hostctl(who, *words):
        env = {"HOSTD_SOCKET": "", "HOSTD_URL": url, "HOSTD_TOKEN": tokens[who]}
        return daemon.hostctl(*words, env=env, cwd=tmp_path, check=True).stdout

    def events(who, query):
        with closing(Client(url=url, token=tokens[who])) as client:
            return client.request("GET", f"/api/v1/events?{query}")["items"]

    mark = new_id("mark")
    options = "--name", "shown", "--begin", "now+1d", "--time", "1h"
    job = hostctl("owner", "-o", "id", "submit", *options, "--", "echo", mark).strip()
    hostctl("operator", "job", "update", job, "--time", "2h")
    hostctl("operator", "job", "cancel", job)

    expected = {"owner": True, "colleague": False, "operator": True}
    assert {who: mark in json.dumps(events(who, "limit=1000")) for who in tokens} == expected
    assert {who: bool(events(who, f"text={mark}")) for who in tokens} == expected
    assert [(e["user"], e["owner"], e["text"]) for e in events("colleague", f"about={job}")] == [
        (names["operator"], names["owner"], "cancelled job shown"),
        (names["operator"], names["owner"], "changed job shown: time_s from 3600 to 7200"),
        (names["owner"], names["owner"], "submitted shown"),
    ]
