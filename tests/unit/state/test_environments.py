"""Names of dicts, queues, secrets and volumes live in environments, as apps do."""

from __future__ import annotations

import pytest

import hostd
from hostd.cli.group import run_command_line
from hostd.errors import NotFoundError

pytestmark = pytest.mark.usefixtures("host")


def test_a_name_means_another_object_in_each_environment(monkeypatch, capsys):
    assert run_command_line(["environment", "create", "dev"]) == 0
    shared = hostd.Dict.from_name("words", create_if_missing=True)
    shared["a"] = "main"
    monkeypatch.setenv("HOSTD_ENVIRONMENT", "dev")
    shared["a"] = "dev"
    assert hostd.Dict.from_name("words", environment_name="main")["a"] == "main"
    assert hostd.Dict.from_name("words")["a"] == "dev"
    hostd.Secret.objects.create("key", {"A": "1"})
    hostd.Secret.from_name("key").update({"B": "1"})
    assert [each.name for each in hostd.Secret.objects.list()] == ["key"]
    monkeypatch.delenv("HOSTD_ENVIRONMENT")
    assert "key" not in [each.name for each in hostd.Secret.objects.list()]
    with pytest.raises(NotFoundError, match="secret key does not exist"):
        hostd.Secret.from_name("key").update({"B": "1"})
    capsys.readouterr()
    monkeypatch.setenv("HOSTD_ENVIRONMENT", "dev")
    assert run_command_line(["dict", "list", "-o", "jsonl"]) == 0
    assert '"environment": "dev"' in capsys.readouterr().out


def test_an_unknown_environment_is_told():
    with pytest.raises(NotFoundError, match="environment prod does not exist") as caught:
        hostd.Queue.from_name("q", environment_name="prod", create_if_missing=True).put(1)
    assert caught.value.hint == "hostctl environment create prod"
