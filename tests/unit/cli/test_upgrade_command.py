"""hostctl upgrade apply against a leader that is slow to hash the archive."""

import pytest

from hostd.cli.group import run_command_line
from hostd.cli.settings import Settings
from hostd.errors import TimeoutError


class SlowLeader:
    HASHING_S = 120

    def __init__(self):
        self.host = {
            "id": "one",
            "name": "one",
            "version": "1.0.0",
            "is_connected": True,
            "usage": 1,
        }

    def upload(self, path, pieces):
        plan = {"version": "2.0.0", "digest": "digest", "hosts": ["one"], "away": []}
        return plan | {"schema": 7, "new_schema": 7}

    def request(self, method, path, body=None, *, timeout):
        if path.endswith("/install"):
            if timeout < self.HASHING_S:
                raise TimeoutError("the leader did not answer")
            self.host["state"] = "installed"
        if path.endswith("/change"):
            self.host["version"] = body["version"]
        return self.host if path.endswith("/one") else {"items": [self.host]}


def test_an_upgrade_waits_for_a_leader_with_a_busy_disk(monkeypatch):
    leader = SlowLeader()
    monkeypatch.setattr(Settings, "client", lambda _: leader)

    assert run_command_line(["upgrade", "apply"]) == 0
    assert leader.host["version"] == "2.0.0"


@pytest.mark.parametrize(
    ("planned", "rises"),
    [
        ({"schema": 7, "new_schema": 8}, True),
        ({"schema": 7, "new_schema": 7}, False),
    ],
)
@pytest.mark.parametrize("verb", ["plan", "apply"])
def test_the_admin_is_told_when_the_schema_will_rise(monkeypatch, capsys, verb, planned, rises):
    leader = SlowLeader()
    plan = leader.upload("", ()) | planned
    leader.upload = lambda *_: plan
    monkeypatch.setattr(Settings, "client", lambda _: leader)

    assert run_command_line(["upgrade", verb]) == 0
    assert ("copy of the state" in "".join(capsys.readouterr())) == rises
