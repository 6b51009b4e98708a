"""hostd.Secret against the real API and store; containers with secrets are in tests/integration."""

from __future__ import annotations

import pickle

import pytest

import hostd
from hostd.cli.group import run_command_line
from hostd.errors import AlreadyExistsError, InvalidError, NotFoundError
from hostd.runtime.attachments import Attachments
from hostd.sdk.client import Client

pytestmark = pytest.mark.usefixtures("host")


@pytest.fixture
def variables(host):
    """What containers with these secrets get."""
    parts = host.parts
    attachments = Attachments(store=parts.store, sealer=parts.sealer)

    def of(*secrets: hostd.Secret) -> dict[str, str]:
        references = [secret.reference(Client.shared()) for secret in secrets]
        return dict(host.do(attachments.attach("ct-1", subject="", secrets=references)).env)

    return of


def test_containers_get_what_nobody_can_read(host, variables, capsys):
    hostd.Secret.objects.create("db", {"PASSWORD": "hunter-2", "USER": "me"})
    secret = hostd.Secret.from_name("db", required_keys=["PASSWORD"])
    own = hostd.Secret.from_dict({"USER": "other", "UNSET": None})
    assert variables(secret, own) == {"PASSWORD": "hunter-2", "USER": "other"}
    secret.update({"PASSWORD": "hunter-3"})
    assert variables(secret) == {"PASSWORD": "hunter-3", "USER": "me"}
    assert run_command_line(["secret", "list"]) == 0
    shown = capsys.readouterr().out
    assert "PASSWORD, USER" in shown
    files = b"".join(path.read_bytes() for path in host.data_dir.glob("state.db*"))
    assert b"hunter" not in files + shown.encode() + pickle.dumps(own)


def test_what_is_absent_or_there_already_is_said():
    hostd.Secret.objects.create("one", {"A": "1"})
    with pytest.raises(AlreadyExistsError):
        hostd.Secret.objects.create("one", {"A": "2"})
    with pytest.raises(NotFoundError, match=r"has no B, C; it has A"):
        hostd.Secret.from_name("one", required_keys=["C", "A", "B"]).reference(Client.shared())
    with pytest.raises(NotFoundError, match="secret two does not exist") as caught:
        hostd.Secret.from_name("two").update({"A": "1"})
    assert "hostctl secret create" in str(caught.value.hint)
    with pytest.raises(InvalidError, match="expected hostd.Secret objects"):
        hostd.App("a", secrets=["one"]).function()


def test_command_changes_some_variables_or_all(variables, capsys):
    for arguments in (["A=1", "B=2"], ["--update", "B=3"]):
        assert run_command_line(["secret", "create", "cmd", *arguments]) == 0
    assert variables(hostd.Secret.from_name("cmd")) == {"A": "1", "B": "3"}
    assert run_command_line(["secret", "create", "cmd", "C=4"]) == 5
    assert run_command_line(["secret", "create", "cmd", "C=4", "--force"]) == 0
    assert variables(hostd.Secret.from_name("cmd")) == {"C": "4"}


def test_dotenv_files_are_found_above_and_read(tmp_path, monkeypatch, variables):
    (tmp_path / ".env").write_text(
        "# comment\nexport A=one two # more\nB='x # $y'\n\nC=\"a\\nb\nc\"\nD=\nE = e=f\n"
    )
    below = tmp_path / "a" / "b"
    below.mkdir(parents=True)
    found = variables(hostd.Secret.from_dotenv(below))
    assert found == {"A": "one two", "B": "x # $y", "C": "a\nb\nc", "D": "", "E": "e=f"}
    monkeypatch.setenv("LOCAL", "here")
    assert variables(hostd.Secret.from_local_environ(["LOCAL"])) == {"LOCAL": "here"}
    with pytest.raises(InvalidError, match="NOT_SET is not set"):
        hostd.Secret.from_local_environ(["NOT_SET"])
    (tmp_path / ".env").write_text("A=1\nwhat is this\n")
    with pytest.raises(InvalidError, match=r"\.env, line 2"):
        hostd.Secret.from_dotenv(below)
