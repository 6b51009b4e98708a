"""The program ``modal``: Modal's command lines, said again in the words of ``hostctl``."""

from __future__ import annotations

import contextlib
import io
import json
import os
import re
import sys

import click

from hostd.cli.group import run_command_line
from hostd.cli.modal.modal_lists import KEYS
from hostd.sdk.as_modal import VARIABLE, VERSION

SAME = (
    *("run", "serve", "deploy", "shell"),
    *("app", "container", "dict", "environment", "queue", "secret", "volume"),
)
"""Commands that hostctl has under the same name."""
OTHER = {
    ("app", "dashboard"): ["open"],
    ("app", "info"): ["app", "show"],
    ("app", "logs"): ["logs"],
    ("container", "exec"): ["exec"],
    ("container", "logs"): ["logs"],
    ("container", "stop"): ["stop"],
    ("dashboard",): ["open"],
}
OPTIONS = {
    "logs": {"-n": "--tail", "--search": "--grep"},
    "queue": {"-a": "--all", "-t": "--total"},
    "shell": {"--cmd": "--command"},
}
"""By hostctl's command: Modal's spellings, and its own."""
IGNORED = {
    "run": ("--timestamps",),
    "serve": ("--timestamps",),
    "deploy": ("--timestamps", "--stream-logs"),
    "exec": ("--pty", "--no-pty"),
    "shell": ("--pty", "--no-pty"),
}
_WITH_VALUE = ("-n", "--name", "-w", "--write-result")
"""Options of ``run`` whose value is the next word; the first other word is its file."""


def main() -> int:
    """Entry point of ``modal``."""
    words = sys.argv[1:]
    if words[:1] == ["--version"]:
        print(f"modal client version: {VERSION} (hostd)")
        return 0
    if not words or words[0] in ("-h", "--help"):
        print(f"Usage: modal {'|'.join(SAME)} ...\n\nRuns hostctl; see docs/reference/modal.md.")
        return 0
    os.environ[VARIABLE] = "1"
    try:
        words = _into_sandbox(translated(words))
    except click.UsageError as error:
        print(f"error: {error.message}", file=sys.stderr)
        return 2
    if environment := os.environ.get("MODAL_ENVIRONMENT"):
        os.environ["HOSTD_ENVIRONMENT"] = environment
    if words[0] == "serve" and (limit := os.environ.get("MODAL_SERVE_TIMEOUT")):
        from hostd.sdk.platform.processes import set_alarm

        set_alarm(float(limit), _end)
    if "--json" in words and not {"-h", "--help"} & {*words} and tuple(words[:2]) in KEYS:
        return _print_array(words)
    return run_command_line(words)


def _print_array(words: list[str]) -> int:
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        status = run_command_line(words)
    if status == 0:
        items, more = json.loads(printed.getvalue())["items"], KEYS[tuple(words[:2])]
        print(json.dumps([{**item, **more(item)} for item in items], indent=2))
    return status


def translated(words: list[str]) -> list[str]:
    """The arguments for hostctl; ``--env`` and the time limit of ``serve`` become variables.

    Raises:
        UsageError: hostctl has nothing like it.
    """
    found, rest = _command(words)
    command = found[0]
    variables = {"-e": "MODAL_ENVIRONMENT", "--env": "MODAL_ENVIRONMENT"}
    variables |= {"--timeout": "MODAL_SERVE_TIMEOUT"} if command == "serve" else {}
    while rest:
        word = rest.pop(0)
        option, equals, value = word.partition("=")
        if word == "--" or (command in ("run", "exec") and not word.startswith("-")):
            return [*found, word, *rest]  # What follows is the user's.
        if option in variables and (equals or rest):
            os.environ[variables[option]] = value if equals else rest.pop(0)
        elif option in IGNORED.get(command, ()):
            print(f"warning: {option} is ignored", file=sys.stderr)
        elif command == "run" and word in ("-i", "--interactive"):
            raise click.UsageError("functions have no terminal; modal shell FILE::NAME opens one")
        elif command == "run" and word in ("-d", "--detach"):
            found += ["--detach", "--follow"]
        elif command == "run" and word in _WITH_VALUE and rest:
            found += [word, rest.pop(0)]
        elif command == "shell" and option == "--image":
            found += [value] if equals else []  # hostctl takes it as the argument.
        else:
            found.append(OPTIONS.get(command, {}).get(option, option) + equals + value)
    return found


def _into_sandbox(words: list[str]) -> list[str]:
    """Turn ``shell SANDBOX_ID`` into ``exec``. Harbor and Inspect attach to sandboxes that way."""
    boxes = [word for word in words[1:] if re.fullmatch(r"sb-[0-9a-z]{26}", word)]
    if words[0] != "shell" or not boxes:
        return words
    from hostd.cli.shell import SHELL

    rest = [word for word in words[1:] if word != boxes[0]]
    rest = rest[0].split("=", 1) if len(rest) == 1 else rest
    if rest and (len(rest) != 2 or rest[0] not in ("-c", "--command")):
        raise click.UsageError("modal shell takes no option but --cmd with a running sandbox")
    return ["exec", boxes[0], "--", "/bin/sh", "-c", rest[1] if rest else SHELL]


def _command(words: list[str]) -> tuple[list[str], list[str]]:
    """The command of hostctl that the first words mean, and the other words."""
    for length in (2, 1):
        if (other := OTHER.get(tuple(words[:length]))) is not None:
            return list(other), words[length:]
    if words[0] not in SAME:
        is_access = words[0] in ("setup", "token", "profile", "config")
        advice = "hostctl login chooses the cluster" if is_access else "see hostctl --help"
        raise click.UsageError(f"modal {words[0]} is not supported by hostd; {advice}")
    return words[:1], words[1:]


def _end(*_: object) -> None:
    raise click.exceptions.Exit(0)
