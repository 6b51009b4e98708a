"""hostctl upgrade apply against a leader that is slow to hash the archive."""

from hostd.cli.group import run_command_line
from hostd.cli.settings import Settings
from hostd.errors import TimeoutError


class SlowLeader:
    HASHING_S = 120

    def __init__(self):
        self.host = {"id": "one", "version": "1.0.0", "is_leader": True, "usage": 1, "vote": 1}

    def upload(self, path, pieces):
        return {"version": "2.0.0", "digest": "digest", "hosts": ["one"], "away": []}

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
