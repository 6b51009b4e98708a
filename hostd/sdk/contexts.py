"""Contexts: named clusters in the user's ``config.toml``, and which of them is meant.

``HOSTD_URL`` and ``HOSTD_SOCKET`` come first, and then nothing of a context counts: its token must
not go to another address. Else ``HOSTD_CONTEXT`` names one, else ``[tool.hostd]`` of the project,
else the file itself. A project can only name a context, for the same reason.

A process reads the files once: ``hostctl context use`` does not move a program that runs.
"""

from __future__ import annotations

import os
import sys
from functools import lru_cache
from typing import Any, NamedTuple

from hostd.errors import ConfigError, InvalidError
from hostd.sdk.text_files import read_text

VARIABLES = ("HOSTD_URL", "HOSTD_SOCKET", "HOSTD_CONTEXT", "HOSTD_CONFIG", "XDG_CONFIG_HOME")
"""What the choice depends on."""


class Context(NamedTuple):
    """A table ``[contexts.NAME]``; without ``urls`` it means the host of this machine."""

    urls: tuple[str, ...] = ()
    ca: str = ""
    token: str = ""
    token_file: str = ""
    environment: str = ""

    def secret(self) -> str:
        """Its token, wherever that is kept; ConfigError."""
        if self.token or not self.token_file:
            return self.token
        if not (token := _text(os.path.expanduser(self.token_file)).strip()):
            raise ConfigError(
                f"token_file {self.token_file} is absent or empty", hint="hostctl login URL"
            )
        return token


def config_path() -> str:
    """Where the user's contexts are."""
    home = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    return os.environ.get("HOSTD_CONFIG") or os.path.join(home, "hostd", "config.toml")


def read_config() -> tuple[str, dict[str, Context]]:
    """The name of the default context, and all contexts.

    Raises:
        ConfigError: the file cannot be read, or has an unknown key or a wrong type.
    """
    path = config_path()
    document = _table(path, _parsed(path, _text(path)), {"context": str, "contexts": dict})
    kinds = {**dict.fromkeys(Context._fields, str), "urls": list}
    contexts = {}
    for name, given in document.get("contexts", {}).items():
        table = _table(f"{path}: contexts.{name}", given, kinds)
        contexts[name] = Context(**{**table, "urls": tuple(map(str, table.get("urls", ())))})
    return document.get("context", ""), contexts


def chosen_name() -> str:
    """The name of the context that is meant; empty: none."""
    if os.environ.get("HOSTD_URL") or os.environ.get("HOSTD_SOCKET"):
        return ""
    return os.environ.get("HOSTD_CONTEXT") or _project().get("context") or read_config()[0]


def named(name: str) -> Context:
    """The context of this name; ConfigError."""
    contexts = read_config()[1]
    if name not in contexts:
        raise ConfigError(
            f"context {name[:80]} is not in {config_path()}",
            hint=f"it has {', '.join(contexts) or 'none'}; hostctl login URL --name NAME adds one",
        )
    return contexts[name]


def current() -> Context:
    """The context that is meant, or an empty one; with the project's environment, if it has one."""
    return _current(*map(os.environ.get, VARIABLES))


@lru_cache(maxsize=16)
def _current(*_variables: str | None) -> Context:
    context = named(name) if (name := chosen_name()) else Context()
    return context._replace(environment=_project().get("environment") or context.environment)


def forget() -> None:
    """The file was changed by this process."""
    _current.cache_clear()


def _project() -> dict[str, str]:
    """``[tool.hostd]`` of the nearest ``pyproject.toml``, from the working directory up."""
    try:
        directory = os.getcwd()
    except OSError:
        return {}
    while not os.access(path := os.path.join(directory, "pyproject.toml"), os.R_OK):
        if directory == (directory := os.path.dirname(directory)):
            return {}
    if "tool.hostd" not in (text := _text(path)):
        return {}  # Most projects: the parser's import would be most of the cost.
    table = _parsed(path, text).get("tool", {}).get("hostd", {})
    return _table(f"{path}: tool.hostd", table, {"context": str, "environment": str})


def _text(path: str) -> str:
    if not os.path.exists(path):
        return ""
    try:
        return read_text(path)
    except InvalidError as error:
        raise ConfigError(error.text, hint=error.hint) from None


def _parsed(path: str, text: str) -> dict[str, Any]:
    if not text:
        return {}
    if sys.version_info >= (3, 11):
        import tomllib
    else:
        import tomli as tomllib
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f"{path} is not TOML: {error}", hint="correct or remove it") from None


def _table(where: str, table: object, kinds: dict[str, Any]) -> dict[str, Any]:
    hint = f"it may have {', '.join(kinds)}: see docs/reference/client.md"
    if not isinstance(table, dict):
        raise ConfigError(f"{where} is not a table", hint=hint)
    for key, value in table.items():
        if key not in kinds:
            raise ConfigError(f"{where}: {key} is not a setting", hint=hint)
        if not isinstance(value, kinds[key]):
            raise ConfigError(f"{where}: {key} is not a {kinds[key].__name__}", hint=hint)
    return table
