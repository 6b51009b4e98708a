"""No line of a container shows a secret or a password, however its bytes arrive."""

import base64
import json
import shlex
import subprocess
from urllib.parse import quote, quote_plus

import pytest

from hostd.runtime.logs.lines import LINE_BYTES_MAX, LineSplitter
from hostd.runtime.logs.mask import Mask
from hostd.shared.addresses import hide_passwords

KEY = "tk-3f9a61c07be24d58a1c6"
ODD = "p@ss w/ö\"rd's\\$7+"
PEM_LINES = [base64.b64encode(bytes(range(n, n + 48))).decode() for n in range(0, 200, 8)]
PEM = "\n".join(["-----BEGIN PRIVATE KEY-----", *PEM_LINES, "-----END PRIVATE KEY-----"])


def logged(variables, *writes):
    splitter = LineSplitter(Mask(variables))
    lines = [line for each in writes for line in splitter.feed(each.encode())]
    return b"\n".join([*lines, *splitter.flush(is_last=True)]).decode()


@pytest.mark.parametrize(
    "spelled",
    [
        ODD,
        quote(ODD),
        quote(ODD, ""),
        quote_plus(ODD),
        json.dumps(ODD)[1:-1],
        json.dumps(ODD, ensure_ascii=False)[1:-1],
        repr(ODD)[1:-1],
        repr(ODD.encode())[2:-1],
        shlex.quote(ODD)[1:-1],
    ],
)
def test_a_value_is_hidden_in_each_spelling(spelled):
    assert logged({"PASSWORD": ODD}, f"got {spelled} back\n") == "got (hidden) back"


@pytest.mark.parametrize("shell", ["bash", "sh"])
@pytest.mark.parametrize("value", [KEY, ODD, PEM])
def test_the_trace_of_a_real_shell_is_masked(shell, value):
    env = {"KEY": value, "PATH": "/usr/bin:/bin", "LC_ALL": "C.UTF-8"}
    done = subprocess.run([shell, "-xc", ': "$KEY"'], env=env, capture_output=True, check=True)
    shown = logged({"KEY": value}, done.stderr.decode())
    assert [each for each in (KEY, "p@ss", *PEM_LINES) if each in shown] == []


@pytest.mark.parametrize("user", ["a", "ab", "abc"])
def test_a_key_is_hidden_in_a_header_of_basic_authentication(user):
    header = base64.b64encode(f"{user}:{KEY}".encode()).decode()
    assert header[12:-8] not in logged({"KEY": KEY}, f"Authorization: Basic {header}")


@pytest.mark.parametrize(
    "value",
    [
        "https://ada:confidential@index.example",
        "https://index.example/simple?page=1&access_token=confidential",
        r'{"uri": "https://index.example", "private_key": "-----BEGIN\nconfidential\n-----END"}',
        "machine index.example\npassword confidential\n",
    ],
)
def test_a_token_is_hidden_inside_a_larger_value(value):
    shown = logged({"A": value}, "https://index.example confidential")
    assert shown == "https://index.example (hidden)"


def test_the_address_of_a_webhook_is_its_key():
    path = "/services/T01/B02/Zq8xK2mP4vN7rT1wY5bC9dF3"
    shown = logged({"HOOK": f"https://chat.example{path}"}, f"Max retries with url: {path}")
    assert shown == "Max retries with url: /services/T01/B02/(hidden)"


@pytest.mark.parametrize(
    "variables",
    [
        {"DEBUG": "1", "USE_AUTH": "true", "API_KEY": "0", "TOKEN": "None", "EMPTY_KEY": ""},
        {"LR": "0.000100", "DECAY": "1e-4", "MAX_TOKENS": "100000", "SEED": "123456"},
        {"WANDB_PROJECT": "llama-3-8b", "INDEX_USERNAME": "__token__", "STAGE": "train"},
        {"PASSWORD": "123456", "OTHER_PASSWORD": "rain"},
    ],
)
def test_settings_and_chance_do_not_garble_a_log(variables):
    line = "train llama-3-8b __token__ step 1/100000 loss 0.1234567 lr 0.000100 1e-4 true None"
    assert logged(variables, line) == line


def test_an_error_of_postgresql_shows_its_server_and_user():
    variables = {"PGHOST": "10.1.2.3", "PGUSER": "etl_reader", "PGPASSWORD": "k3f9x2"}
    shown = logged(variables, "etl_reader cannot sign in at 10.1.2.3 with k3f9x2")
    assert shown == "etl_reader cannot sign in at 10.1.2.3 with (hidden)"


@pytest.mark.parametrize("value", ["k3f9x2", "hunter", "123456"])
def test_a_short_credential_is_hidden(value):
    assert logged({"TRACKER_KEY": value}, f"key={value}&x") == "key=(hidden)&x"


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        ("git+https://ada:s3cret@git.example/a@v1", "git+https://ada:(hidden)@git.example/a@v1"),
        ("redis://:p@ss@cache:6379", "redis://:(hidden)@cache:6379"),
        ("https://ada@lab.example:pw@git.example", "https://ada@lab.example:(hidden)@git.example"),
        ("https://ghp_abcDEF123456@git.example", "https://(hidden)@git.example"),
        ("https://abcDEF123456:x-oauth-basic@git", "https://(hidden):x-oauth-basic@git"),
        ("postgres://lab:1234@[::1]/db", "postgres://lab:(hidden)@[::1]/db"),
    ],
)
def test_a_password_in_an_address_is_hidden_without_any_secret(line, shown):
    assert logged({}, line) == shown


@pytest.mark.parametrize(
    "line",
    [
        "ssh://git@git.example/a https://ada@git.example/a https://git.example/a@main",
        '{"url":"http://host:80","mail":"ada@lab.example"} http://host:80?to=ada@lab.example',
        "docker://ubuntu:24.04@sha256:0123 https://ada:${TOKEN}@git.example",
    ],
)
def test_an_address_without_a_password_stays(line):
    assert logged({}, line) == line


@pytest.mark.parametrize("line", [f"key {KEY} end", "at https://ada:3f9a61c07be24d58@host end"])
def test_it_does_not_matter_where_two_writes_meet(line):
    for at in range(len(line)):
        assert logged({"KEY": KEY}, line[:at], line[at:]) == logged({"KEY": KEY}, line)


@pytest.mark.parametrize("early", [LineSplitter.flush, LineSplitter.take_redraw])
@pytest.mark.parametrize("line", [f"\r50% {KEY} end", "\r50% https://ada:tk-3f9a61c0@host end"])
def test_a_line_that_is_handed_on_before_its_end_shows_no_part(early, line):
    for at in range(len(line)):
        splitter = LineSplitter(Mask({"KEY": KEY}))
        lines = splitter.feed(line[:at].encode()) + early(splitter)
        shown = b"".join(lines + splitter.feed(f"{line[at:]}\n".encode()))
        assert (b"3f" not in shown, b"c0" not in shown, shown.endswith(b"end")) == (True,) * 3


def test_the_cut_of_a_long_line_shows_no_part():
    for before in range(LINE_BYTES_MAX - len(KEY) - 1, LINE_BYTES_MAX + 1):
        line = "." * before + KEY + "..."
        shown = logged({"KEY": KEY}, line[:LINE_BYTES_MAX], line[LINE_BYTES_MAX:])
        assert shown.replace("\n", "").strip(".") in {f"{KEY[:n]}(hidden)" for n in range(4)}


def test_a_very_long_value_is_hidden_whole():
    value = "".join(PEM_LINES) * 3
    assert logged({"KEY": value}, f"a {value} b") == "a (hidden) b"


@pytest.mark.parametrize("shift", range(8))
def test_a_line_of_a_long_key_is_found_at_any_offset(shift):
    assert logged({"KEY": PEM}, "." * shift + PEM_LINES[7]) == "." * shift + "(hidden)"


@pytest.mark.parametrize("shell", ["bash", "sh"])
@pytest.mark.parametrize("value", ["Yk9$mQ!2vLp7w", "Yk9$mQ'2vLp7w", 'Yk9`m,Q" \\vLp7w'])
@pytest.mark.parametrize("script", ["export -p", "set", 'bash -c \'printf "%q\\n" "$KEY"\''])
def test_the_variables_that_a_real_shell_lists_are_masked(shell, value, script):
    env = {"KEY": value, "PATH": "/usr/bin:/bin"}
    done = subprocess.run([shell, "-c", script], env=env, capture_output=True, check=True)
    assert "Lp7w" in done.stdout.decode()
    assert "Lp7w" not in logged({"KEY": value}, done.stdout.decode())


@pytest.mark.parametrize(
    ("address", "is_hidden"),
    [
        ("https://files.example/a-1-py3-none-any.whl?sv=2&sig={}&sp=r", True),
        ("https://files.example/a-1.2.tar.gz?X-Amz-Signature={}#egg=a", True),
        ("https://git.example/api/v4/files/list.txt/raw?ref=main&private_token={}", True),
        ("http://127.0.0.1:8888/lab?token={}", False),
        ("https://bucket.example/results.zip?X-Amz-Signature={}", False),
    ],
)
def test_a_token_in_a_query_is_hidden_if_it_opens_a_package(address, is_hidden):
    shown = "(hidden)" if is_hidden else "s3cr3t-t0ken"
    assert (
        hide_passwords(f"get {address.format('s3cr3t-t0ken')} now")
        == f"get {address.format(shown)} now"
    )
