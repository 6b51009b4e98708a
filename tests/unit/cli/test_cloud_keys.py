"""Where hostctl cloud add finds credentials, and how it reads its options."""

import json
import os

import pytest

from hostd.cli.cloud import cloud_keys
from hostd.cli.group import run_command_line
from hostd.errors import InvalidError


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith(("AWS_", "GOOGLE_", "HOSTD_URL"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("HOSTD_SOCKET", str(tmp_path / "no-daemon"))
    (tmp_path / ".aws").mkdir()
    return tmp_path


def aws(profile=None):
    return cloud_keys.find("aws", profile=profile, key_file=None)


def test_a_named_profile_comes_before_variables_and_they_before_the_default(home, monkeypatch):
    lines = "[{}]\r\naws_access_key_id = {}\r\naws_secret_access_key = 5%/+s\r\n"
    text = lines.format("default", "FIRST") + lines.format("lab", "LAB")
    (home / ".aws/credentials").write_text(text, encoding="utf-8-sig")
    (home / ".aws/config").write_text("[profile lab]\nregion = eu-west-1\ns3 =\n  x = 1\n")
    assert aws().credentials == {"kind": "access_key", "id": "FIRST", "secret": "5%/+s"}
    monkeypatch.setenv("AWS_PROFILE", "lab")
    assert (aws().credentials["id"], aws().region) == ("LAB", "eu-west-1")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "VARIABLE")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "s")
    assert (aws().credentials["id"], aws("default").credentials["id"]) == ("VARIABLE", "FIRST")


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("", "has no access key"),
        ("[default]\naws_access_key_id = A\n", "has no access key"),
        ("[default]\nrole_arn = arn:aws:iam::1:role/x\n", "expire"),
        (
            "[default]\naws_access_key_id=A\naws_secret_access_key=hush\naws_session_token=t",
            "expire",
        ),
        ("aws_secret_access_key = hush\n", "no file of sections"),
    ],
)
def test_keys_that_are_missing_or_would_expire_are_refused_unquoted(home, text, words):
    (home / ".aws/credentials").write_text(text)
    with pytest.raises(InvalidError, match=words) as raised:
        aws()
    assert "hush" not in f"{raised.value} {raised.value.hint}"


def test_a_service_account_is_read_from_its_file_and_nothing_else_is_taken_for_one(home):
    path = home / "key.json"
    key = {"client_email": "a@b", "private_key": "k", "token_uri": "https://t", "project_id": "p"}
    path.write_text(json.dumps(key))
    found = cloud_keys.find("gcp", profile=None, key_file="~/key.json")
    assert (found.credentials["email"], found.project) == ("a@b", "p")
    for content in (b'{"type": "authorized_user"}', b"[]", b"\x30\x82\xff"):
        path.write_bytes(content)
        with pytest.raises(InvalidError, match="not the JSON key of a service account"):
            cloud_keys.find("gcp", profile=None, key_file=str(path))
    for name, words in ((None, "--key-file"), (str(home), "cannot be read")):
        with pytest.raises(InvalidError, match=words):
            cloud_keys.find("gcp", profile=None, key_file=name)


def test_user_without_a_key_hears_that_organisations_forbid_keys(monkeypatch):
    monkeypatch.delenv("GOOGLE_APPLICATION_CREDENTIALS", raising=False)
    with pytest.raises(InvalidError) as refused:
        cloud_keys.find("gcp", profile=None, key_file=None)
    assert "iam.disableServiceAccountKeyCreation" in refused.value.hint


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("--type m5.large", "needs --max and --budget-day or --budget-month"),
        ("--type m5.large --max 1 --user-budget-day 5", "needs --budget-day or --budget-month"),
        ("--type m5.large --max 1 --budget-day none", "needs --budget-day or --budget-month"),
        *(
            (f"--type m5.large={price}", "no amount of dollars")
            for price in ("0", "-1", "0,80", "")
        ),
        *((f"--budget-day {amount}", "no amount of dollars") for amount in ("nan", "inf", "1,000")),
        ("--idle soon", "no time"),
    ],
)
def test_add_refuses_a_pool_without_limits_before_it_asks_anybody(capsys, words, said):
    assert run_command_line(["cloud", "add", "p", "--provider", "aws", *words.split()]) == 2
    assert said in capsys.readouterr().err
