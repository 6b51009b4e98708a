"""hostctl call: a deployed function, with JSON."""

from __future__ import annotations

import json
import sys
from collections import deque
from collections.abc import Iterator
from io import BufferedReader
from typing import Any
from urllib.parse import quote

import click

from hostd.cli.group import Command
from hostd.cli.settings import Settings, in_environment
from hostd.cli.user_code import UserCodeError
from hostd.errors import InvalidError, RemoteError, from_problem
from hostd.runner.text_decoding import decode, encoding_of
from hostd.sdk.text_files import read_stdin, with_lf

WAIT_S = 50
"""Of one request; the host allows 55."""
AHEAD_MAX = 1_000
"""Calls of ``--map`` whose results are not printed yet."""


@click.command(cls=Command)
@click.argument("function", metavar="APP.FUNCTION")
@click.argument("arguments", metavar="[JSON]", required=False)
@click.option("--spawn", is_flag=True, help="Print the id of the call and do not wait.")
@click.option(
    "--map",
    "lines",
    type=click.File("rb"),
    help="Make one call for each line of JSON in this file.",
)
@click.option(
    "--parameters",
    metavar="JSON",
    default="{}",
    help="The parameters of the class, when you call a method.",
)
@click.option(
    "--callback-url",
    metavar="URL",
    help="Send a signed POST to this address when the call has ended.",
)
@in_environment
@click.pass_obj
def command(
    settings: Settings,
    function: str,
    arguments: str | None,
    *,
    spawn: bool,
    lines: BufferedReader | None,
    parameters: str,
    callback_url: str | None,
) -> None:
    """Call a deployed function with JSON arguments.

    A JSON object gives keyword arguments, and an array gives positional ones. Any other value is
    the only argument. Give - to read the JSON from standard input. A method is APP.CLASS.METHOD.
    Ctrl-C leaves the call running.
    """
    from hostd.ids import new_id
    from hostd.sdk.asking import ask

    if lines is not None and arguments is not None:
        raise click.UsageError("arguments come from JSON or from --map, not from both")
    given = read_stdin() if arguments == "-" else arguments or "{}"
    # A call with any wait gets the error of a failed start, and a spawned one waits through it.
    wait_s = 0 if spawn else 0.001
    common = {"parameters": _parsed(parameters), "wait_s": wait_s, "callback_url": callback_url}
    path = _path(settings, function)
    waiting: deque[str] = deque()
    for value in [_parsed(given)] if lines is None else _values(lines):
        # The key makes a request that is repeated the same call.
        body = {**common, **_arguments(value), "key": new_id("rq")}
        record = ask(settings.client(), "POST", path, body)
        if spawn:
            print(json.dumps(record) if "json" in settings.output else record["id"])
        else:
            waiting.append(record["id"])
        if len(waiting) >= AHEAD_MAX:
            _print_result(settings, waiting.popleft())
    for call_id in waiting:
        _print_result(settings, call_id)


def _path(settings: Settings, ref: str) -> str:
    from hostd.sdk.context import environment_of

    owner, slash, bare = ref.rpartition("/")
    app, _, name = bare.partition(".")
    if not app or not name:
        raise click.UsageError(f"{ref!r} is not APP.FUNCTION; hostctl calls looks at calls")
    if "." in name:  # Names of apps may have dots, too.
        names = [each["name"] for each in settings.request("GET", "/api/v1/apps")["items"]]
        app = max((each for each in names if bare.startswith(f"{each}.")), key=len, default=app)
    parts = (environment_of(None), owner + slash + app, bare[len(app) + 1 :])
    return "/api/v1/call/" + "/".join(quote(part, safe="") for part in parts)


def _values(file: BufferedReader) -> Iterator[Any]:
    """The JSON lines of ``--map``: those of a file once all are good, of a pipe as they come."""
    name = str(file.name)
    is_whole = file.seekable() or encoding_of(file.peek(4)) != "utf-8"
    if is_whole:
        texts = iter(with_lf(decode(file.read(), name)).split("\n"))
    else:
        texts = (decode(line, name, first_line=number) for number, line in enumerate(file, 1))

    def parsed(number: int, text: str) -> Any:
        try:
            return _parsed(text)
        except InvalidError as error:
            raise InvalidError(f"{name}, line {number}: {error.text}") from None

    values = (parsed(number, text) for number, text in enumerate(texts, 1) if text.strip())
    return iter(list(values)) if is_whole else values


def _parsed(text: str) -> Any:
    try:
        return json.loads(text)
    except (ValueError, RecursionError) as error:
        raise InvalidError(
            f"{text.strip()[:80]!r} is not JSON: {error}",
            hint="""quote it for the shell: '{"name": "text"}'""",
        ) from None


def _arguments(value: object) -> dict[str, object]:
    if isinstance(value, dict):
        return {"kwargs": value}
    return {"args": value if isinstance(value, list) else [value]}


def _print_result(settings: Settings, call_id: str) -> None:
    from hostd.sdk.asking import ask

    path = f"/api/v1/calls/{call_id}/result?wait_s={WAIT_S}"
    while (record := ask(settings.client(), "GET", path, wait_s=WAIT_S))["state"] == "open":
        pass
    if error := record["error"]:
        if error["code"] == RemoteError.code:
            raise UserCodeError(error["traceback"], RemoteError.exit_status)
        raise from_problem(error)
    if record.get("mismatch"):
        print(f"warning: against its type hint, {record['mismatch']}", file=sys.stderr)
    print(json.dumps(record["result"]), flush=True)
