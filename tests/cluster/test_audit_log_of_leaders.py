"""The audit log can be searched as a whole after its leader is lost."""

import sqlite3
from contextlib import ExitStack, closing

import pytest

from hostd.control.hosts.audit_copies import PAGE_EVENTS
from hostd.errors import Error
from tests.cluster.lab import wait_for
from tests.cluster.test_cloud_credentials import ask, join
from tests.daemon_process import DaemonProcess, free_port

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]


def stored_events(host, text):
    with closing(sqlite3.connect(host.data_dir / "history.db")) as db:
        sql = "SELECT count(*) FROM events WHERE instr(CAST(record AS TEXT), ?)"
        return db.execute(sql, (text,)).fetchone()[0]


def test_the_next_leader_finds_old_events_and_keeps_them_private(tmp_path_factory):
    with ExitStack() as stack:
        hosts = []
        for _ in range(3):
            peer = f"127.0.0.1:{free_port()}"
            settings = {"peer.listen": peer, "peer.advertise": peer}
            hosts.append(
                stack.enter_context(DaemonProcess(tmp_path_factory.mktemp("h"), **settings))
            )
        leader, *others = hosts
        ask(leader, "PUT", "/cluster/settings/limits.job_days", {"value": "77"})
        with closing(leader.client()) as client:
            for _ in range(PAGE_EVENTS + 100):  # More than one request copies.
                with pytest.raises(Error):
                    client.request("DELETE", "/api/v1/users/nobody")
        for host in others:
            join(host, leader, "member")

        def voters():
            return [e["role"] for e in ask(leader, "GET", "/cluster/members")["items"]].count(
                "voter"
            )

        wait_for("three voters", lambda: voters() == 3)
        ask(leader, "POST", "/users", {"name": "ada"})
        wait_for("the copies", lambda: all(stored_events(each, "user ada") for each in others))
        leader.kill9()

        def search(query):
            return ask(others[0], "GET", f"/events?limit=10000&{query}")["items"]

        wait_for("the next leader", lambda: search("about=ada"))
        assert len(search("about=nobody")) == PAGE_EVENTS + 100
        (changed,) = search("by=root&text=from+30+to+77")
        assert changed["changes"][0]["is_private"]
        assert stored_events(others[0], '"text":"changed the setting limits.job_days: value"') == 1
