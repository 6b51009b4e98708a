"""hostctl login keeps a context, which hostctl and the SDK find in the documented order."""

import io
import os
from contextlib import closing

import pytest

from hostd.cli.group import run_command_line
from hostd.errors import AuthError, ConfigError
from hostd.sdk import contexts
from hostd.sdk.client import Client
from hostd.sdk.context import environment_of
from tests.state_host import TOKEN


@pytest.fixture
def hostctl(host, tmp_path, monkeypatch, capsys):
    """On a machine that knows of no host."""
    monkeypatch.setattr(os, "environ", {"XDG_CONFIG_HOME": str(tmp_path)})
    monkeypatch.chdir(tmp_path)

    def run(*words, typed=""):
        monkeypatch.setattr("sys.stdin", io.StringIO(typed))
        return run_command_line(words), capsys.readouterr().out

    assert run("login", host.url, "--name", "lab", "-e", "dev", typed=TOKEN)[0] == 0
    return run


def who():
    with closing(Client.from_env()) as client:
        return client.request("GET", "/api/v1/session")["name"]


def test_login_is_kept_in_private_until_logout(hostctl, tmp_path):
    path = tmp_path / "hostd/config.toml"
    assert (who(), environment_of(None), path.stat().st_mode & 0o777) == ("api-token", "dev", 0o600)
    assert TOKEN not in hostctl("context", "show", "--json")[1]
    hostctl("logout")
    assert TOKEN not in path.read_text()
    assert hostctl("whoami")[0] == AuthError.exit_status
    hostctl("context", "remove", "lab")
    assert hostctl("context", "list", "-o", "id") == (0, "")


def test_wrong_token_is_not_kept(hostctl, host):
    assert hostctl("login", host.url, typed="wrong")[0] == AuthError.exit_status
    assert hostctl("context", "list", "-o", "id") == (0, "lab\n")


def test_token_of_a_context_goes_to_no_other_address(hostctl, host):
    os.environ["HOSTD_URL"] = host.url
    with pytest.raises(AuthError):
        who()
    assert hostctl("whoami", "--context", "lab")[0] == 0


def test_flag_comes_before_variable_project_and_default(hostctl, host, tmp_path):
    (tmp_path / "token").write_text(TOKEN)
    for name in ("flag", "variable", "project"):
        hostctl("login", host.url, "--name", name, "--token-file", "token")
    hostctl("context", "use", "lab")
    show = ("context", "show", "-o", "id")
    assert hostctl(*show)[1] == "lab\n"
    (tmp_path / "pyproject.toml").write_text('[tool.hostd]\ncontext="project"\nenvironment="p"')
    assert (hostctl(*show)[1], environment_of(None)) == ("project\n", "p")
    os.environ.update(HOSTD_CONTEXT="variable", HOSTD_ENVIRONMENT="v")
    assert (hostctl(*show)[1], environment_of(None)) == ("variable\n", "v")
    assert (hostctl(*show, "--context", "flag")[1], environment_of("a")) == ("flag\n", "a")


def test_named_objects_are_made_in_the_environment_of_the_context(hostctl):
    hostctl("environment", "create", "of-context")
    hostctl("context", "use", "lab", "-e", "of-context")
    hostctl("dict", "create", "here")
    assert hostctl("dict", "delete", "here", "-y", "-e", "of-context")[0] == 0
    assert hostctl("environment", "delete", "of-context", "-y")[0] == 0


@pytest.mark.parametrize(
    "text", ["[", "context='gone'", "[contexts]\na=1", "[contexts.a]\nurl=''", "context=[]"]
)
def test_wrong_file_is_named(hostctl, tmp_path, text):
    (tmp_path / "hostd/config.toml").write_text(text)
    with pytest.raises(ConfigError, match=r"config\.toml"):
        contexts.current()
