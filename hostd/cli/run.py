"""hostctl run: a local entrypoint here, or one function in a container, while their app runs."""

from __future__ import annotations

import json
import os
import re
import sys
from typing import TYPE_CHECKING, Any

import click

from hostd.cli.group import Command
from hostd.cli.loading import find, is_plain_script, is_web, load
from hostd.cli.progress import Progress, progress
from hostd.cli.settings import Settings, in_environment, is_terminal, modal_option
from hostd.cli.units import duration
from hostd.cli.user_code import UserCodeError, is_remote, text_of
from hostd.cli.work.spawned_calls import Call, calls_of, failure_of, wait_for_spawned
from hostd.errors import ConflictError, ConnectionError, Error, InvalidError
from hostd.sdk.context import is_modal
from hostd.shared.terminal_text import release_terminal

if TYPE_CHECKING:
    from hostd.cli.loading import Target
    from hostd.sdk.function import Function

SUMMARY_TIMEOUT_S = 2.0
SUMMARY_CALLS = 50
SERVE_POLL_S = 0.5
REMOTE_RAISED = 10


@click.command(cls=Command, context_settings={"allow_interspersed_args": False})
@click.option("-m", "--module", "as_module", is_flag=True, help="REF is a module: pkg.mod[::NAME].")
@click.option(
    "-d",
    "--detach",
    is_flag=True,
    help="Leave the work running in the background, and print its id.",
)
@click.option("--follow", is_flag=True, help="With --detach: stay and show its output as well.")
@click.option(
    "-n", "--name", "app_name", metavar="NAME", help="Use this name instead of the app's own."
)
@click.option(
    "-w",
    "--write-result",
    "result_path",
    type=click.Path(dir_okay=False, writable=True),
    help="Write the text or bytes that the function returns to this file.",
)
@modal_option
@in_environment
@click.argument("ref", metavar="FILE[::NAME]")
@click.argument("words", nargs=-1, type=click.UNPROCESSED, metavar="[ARGS]...")
@click.pass_obj
def command(
    settings: Settings,
    ref: str,
    words: tuple[str, ...],
    as_module: bool,
    detach: bool,
    follow: bool,
    app_name: str | None,
    result_path: str | None,
) -> None:
    """Run a function or entrypoint now and stream its output.

    The command waits for the calls that your program has spawned. With --detach, a function and
    such calls keep running after this command exits. Use hostctl attach ID to follow a call later.

    NAME is a local entrypoint, which runs here, or a function, which runs in a container and whose
    value is printed. Without NAME, it runs the only entrypoint, or the only function, or main.
    Everything after FILE is passed to your program, and hostctl run sweep.py --help lists its
    flags. At a terminal, breakpoint() in a function opens a debugger.

    With --modal, a script without functions runs as Python would run it.
    """
    if is_modal() and not as_module and is_plain_script(ref):
        release_terminal()
        _run_script(ref, words)
    module, name = load(ref, as_module=as_module)
    target = find(module, name)
    if words and words[0] in ("-h", "--help"):
        _print_usage(target)
        return
    from hostd.sdk.entrypoint import parse
    from hostd.sdk.function import Function

    if result_path is not None and not os.path.isdir(os.path.dirname(result_path) or "."):
        raise InvalidError(f"--write-result: the directory of {result_path} is not there")
    args, kwargs = parse(target, words)
    target = _with_class_parameters(target, kwargs)
    run_name = target.app.name or re.sub(r"[^A-Za-z0-9_.-]", "-", module.__name__)[:64].lstrip("-.")
    run_name = app_name or run_name or "app"
    if detach and isinstance(target, Function) and not follow and result_path is None:
        _detach(settings, target, run_name, args, kwargs)
        return
    result = _run(settings, target, run_name, args, kwargs, detach=detach, prints=not result_path)
    if result_path is not None:
        _write_result(result_path, result)


def _run_script(path: str, words: tuple[str, ...]) -> None:
    """Become ``python FILE``, in an interpreter that finds the name ``modal``."""
    from hostd.sdk.as_modal import install
    from hostd.sdk.platform.processes import replace_process

    install()
    replace_process(sys.executable, [path, *words])


def _with_class_parameters(target: Target, kwargs: dict[str, Any]) -> Target:
    """Of a method: that of an object with the parameters among the arguments, which lose them."""
    if not getattr(target, "method_name", None):
        return target
    from hostd.runner.user_annotations import signature_of
    from hostd.sdk.cls import Cls
    from hostd.sdk.entrypoint import class_parameters

    method: Any = target
    names = {each.name for each in class_parameters(method)} & kwargs.keys()
    own = signature_of(method.get_raw_f()).parameters
    values = {name: kwargs[name] if name in own else kwargs.pop(name) for name in names}
    return Cls(method.base.get_raw_f(), method.base)(**values).method(method.method_name)


def _write_result(path: str, result: object) -> None:
    if not isinstance(result, (str, bytes)):
        raise InvalidError(
            f"--write-result takes a str or bytes, the result is a {type(result).__name__}"
        )
    with open(path, "wb") as file:
        file.write(result.encode() if isinstance(result, str) else result)


def _print_usage(target: Target) -> None:
    from hostd.sdk.entrypoint import usage

    print(usage(target))
    if target.__doc__:
        print(f"\n{target.__doc__.strip()}")


def _detach(
    settings: Settings,
    target: Function[Any, Any, Any],
    name: str,
    args: list[Any],
    kwargs: dict[str, Any],
) -> None:
    """Spawn the function in an app that ends when the call is done."""
    shown = progress(settings)
    client = settings.client()
    with shown.shown(), target.app.run(name=name, client=client, observer=shown, detach=True):
        call = target.spawn(*args, **kwargs)
    shown.say(f"it goes on without you · hostctl attach {call.object_id}")
    print(call.object_id)


def _run(
    settings: Settings,
    target: Target,
    name: str,
    args: list[Any],
    kwargs: dict[str, Any],
    *,
    detach: bool,
    prints: bool,
) -> object:
    shown = progress(settings)
    client = settings.client()
    if not detach and is_terminal(sys.stdin):
        _offer_debugger(settings, target, shown)
    try:
        with shown.shown(), target.app.run(name=name, client=client, observer=shown, detach=detach):
            calls = None
            try:
                result = _call(settings, target, args, kwargs, detach=detach, prints=prints)
                if not detach and shown.app_id is not None:
                    calls = calls_of(client, shown.app_id, settings.timeout_s, SUMMARY_CALLS)
                    if failed := wait_for_spawned(client, calls, shown.say, settings.timeout_s):
                        raise failure_of(failed, REMOTE_RAISED)
                return result
            except KeyboardInterrupt:
                shown.say("cancelling; Ctrl-C again leaves at once")
                raise
            finally:
                _say_last_call(settings, shown, calls)
    except (Error, UserCodeError):
        raise
    except Exception as error:
        status = REMOTE_RAISED if is_remote(error) else 1
        raise UserCodeError(text_of(error), status) from error


def _offer_debugger(settings: Settings, target: Target, shown: Progress) -> None:
    """Let ``breakpoint()`` in the app's functions use this terminal."""
    from hostd.cli.debugger import Debugger, has_terminal
    from hostd.runner.debugging import VARIABLE

    if has_terminal():
        shown.debugger = Debugger(settings)
        for function in target.app.registered_functions.values():
            own: Any = function.fields.get("env") or {}
            function.fields["env"] = {**own, VARIABLE: "1"}


def _call(
    settings: Settings,
    target: Target,
    args: list[Any],
    kwargs: dict[str, Any],
    *,
    detach: bool,
    prints: bool,
) -> object:
    """Call the entrypoint here, or the function in a container; what it returns."""
    from hostd.sdk.function import Function

    result = None
    if not isinstance(target, Function):
        result = target(*args, **kwargs)
        if hasattr(result, "__await__"):
            import asyncio

            result = asyncio.run(result)
    elif is_web(target):
        _serve(settings, target)
    elif target.is_generator:
        for value in target.remote_gen(*args, **kwargs):
            _print_value(settings, value)
    else:
        result = target.spawn(*args, **kwargs).get() if detach else target.remote(*args, **kwargs)
        if prints:
            _print_value(settings, result)
    return result


def _serve(settings: Settings, target: Function[Any, Any, Any]) -> None:
    """Print where the app's web functions are, this one first; they answer until Ctrl-C."""
    import time

    from hostd.cli.endpoint import links

    found = settings.request("GET", "/api/v1/endpoints")["items"]
    for endpoint in sorted(found, key=lambda each: each["function"] != target.name):
        if endpoint["app_id"] == target.app.app_id:
            if not endpoint["url"]:
                raise ConflictError("the host serves no web endpoints: web.listen is empty")
            print(links(settings, endpoint)[0], flush=True)
    service = target.base or target
    while service.target is not None and service.target.stream.error is None:
        time.sleep(SERVE_POLL_S)
    raise ConnectionError("hostd stopped, and with it the web endpoints")


def _print_value(settings: Settings, value: object) -> None:
    if settings.output in ("json", "jsonl"):
        print(json.dumps(value, default=repr), flush=True)
    elif value is not None:
        print(value, flush=True)


def _say_last_call(settings: Settings, shown: Progress, calls: list[Call] | None) -> None:
    """One line about the app's last call, and how to learn more."""
    if settings.quiet or shown.app_id is None:
        return
    if calls is None:
        timeout_s = min(SUMMARY_TIMEOUT_S, settings.timeout_s)
        try:
            path = f"/api/v1/calls?app={shown.app_id}&limit={SUMMARY_CALLS}"
            calls = settings.client().request("GET", path, timeout=timeout_s)["items"]
        except Error:
            return  # What ended the run says more.
    for call in calls or ():
        if call.get("finished_at_us"):
            took = duration(call["finished_at_us"] - call["created_at_us"])
            start = f" · {call['start']} start" if call.get("start") else ""
            shown.say(f"call {call['id']} · {took}{start} · hostctl explain {call['id']}")
            return
