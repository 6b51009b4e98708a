"""hostctl serve: run the apps of a file, and its newest version within a second of saving it.

A process of its own loads the file, because a module cannot be imported anew in place. It builds,
uploads what changed, and puts it into the running app. This process keeps the stream that owns the
apps, and watches.

Files are looked at ten times a second: their time, size and inode, and the times of their
directories, which tell of new files. That works on every system and on network drives.
"""

from __future__ import annotations

import os
import sys
import time
import traceback
from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Optional

import click

from hostd.cli.endpoint import addresses
from hostd.cli.group import Command
from hostd.cli.progress import Progress, progress
from hostd.cli.settings import Settings, in_environment, modal_option
from hostd.cli.user_code import UserCodeError
from hostd.errors import Error
from hostd.sdk.waiting import finish

if TYPE_CHECKING:
    from hostd.sdk.client import Client
    from hostd.sdk.platform.fresh_calls import Call
    from hostd.sdk.stream import Stream

LOOK_EVERY_S = 0.1
RACES_MAX = 5
"""A file that changes during more loads in a row is written by the program itself."""
SETTLED_S = 0.05
"""Without a change for so long, whoever writes has finished: editors write several files."""
Stamps = dict[str, Optional[tuple[int, int, int]]]


@click.command(cls=Command)
@click.option("-m", "--module", "as_module", is_flag=True, help="REF is a module: pkg.mod.")
@click.option("--no-reload", is_flag=True, help="Do not reload the apps when a file changes.")
@modal_option
@in_environment
@click.argument("ref", metavar="FILE[::APP]")
@click.pass_obj
def command(settings: Settings, ref: str, as_module: bool, no_reload: bool) -> None:
    """Run the apps of a file, and reload them when it changes.

    If a new version cannot be loaded or built, the error is reported and the previous version keeps
    running.
    """
    import hostd.sdk.session  # noqa: F401 - what each load would have to import
    from hostd.sdk.platform.fresh_calls import fresh_calls

    unconnected = replace(settings, _client=None)  # Each process opens connections of its own.
    with fresh_calls(partial(_answer, unconnected, ref, as_module)) as load:
        shown = progress(settings)
        with shown.shown():
            _serve(settings, shown, load, reloads=not no_reload)


def _serve(settings: Settings, shown: Progress, load: Call, *, reloads: bool) -> None:
    from hostd.sdk.steady import SteadyStream

    stream = SteadyStream(settings.client(), on_logs=shown.logs, on_container=shown.container)
    running: dict[str, dict[str, Any]] = {}
    races: Counter[str] = Counter()
    stream.revive = partial(_revive, settings.client(), running)
    try:
        while True:
            begun, begun_ns = time.monotonic(), time.time_ns()
            loaded = load({name: app["id"] for name, app in running.items()})
            for name in loaded["apps"].keys() - running.keys():
                stream.attach(loaded["apps"][name]["id"])
            running.update(loaded["apps"])
            if loaded["ok"]:
                names = ", ".join(loaded["apps"])
                shown.say(f"{names} is live after {time.monotonic() - begun:.2f} s · Ctrl-C ends")
                for line in addresses(settings, [app["id"] for app in running.values()]):
                    shown.say(line)
            elif not running:
                raise click.exceptions.Exit(1)
            _wait(loaded["files"] if reloads else [], stream, loaded_ns=begun_ns, races=races)
    finally:
        stream.close()


def _revive(client: Client, running: dict[str, dict[str, Any]], stream: Stream) -> dict[str, str]:
    """Tell a new leader, or a restarted daemon, of the last versions that could be loaded."""
    from hostd.sdk.session import create_again

    for app in tuple(running.values()):
        app.update(create_again(client, app))
        stream.attach(app["id"])
    return {}


def _wait(files: Iterable[str], stream: Any, *, loaded_ns: int, races: Counter[str]) -> None:
    """Return when one of the files has changed; raises when the host has gone.

    Args:
        races: for each path, during how many loads in a row it has changed.
    """
    watched = sorted({*files, *map(os.path.dirname, files)})
    before = _stamps(watched)
    for path, stamp in before.items():
        # Saved while the version was loaded or its image was built: that may not have seen it.
        if stamp is not None and loaded_ns <= stamp[0] <= time.time_ns():
            races[path] += 1
            if path.endswith(".py") or races[path] <= RACES_MAX:
                before[path] = None
        else:
            del races[path]
    while True:
        time.sleep(LOOK_EVERY_S)
        if stream.error is not None:
            raise stream.error
        now = _stamps(watched)
        if now != before:
            break
    while True:
        time.sleep(SETTLED_S)
        before, now = now, _stamps(watched)
        if now == before:
            return


def _stamps(paths: Iterable[str]) -> Stamps:
    found: Stamps = {}
    for path in paths:
        try:
            status = os.stat(path)
        except OSError:
            found[path] = None
        else:
            found[path] = (status.st_mtime_ns, status.st_size, status.st_ino)
    return found


def _answer(settings: Settings, ref: str, as_module: bool, apps: dict[str, str]) -> dict[str, Any]:
    """Load the file and bring it to the host: what runs, and which files it was made of."""
    sys.dont_write_bytecode = True  # Its time stamps have seconds: too coarse for quick changes.
    answer: dict[str, Any] = {"ok": False, "apps": {}, "files": []}
    try:
        _load(settings, ref, as_module, apps, answer)
        answer["ok"] = True
    except Error as error:
        print(f"error: {error}", file=sys.stderr)
        if error.hint:
            print(f"hint: {error.hint}", file=sys.stderr)
    except UserCodeError as error:
        print(str(error).rstrip(), file=sys.stderr)
    except BaseException:  # noqa: BLE001 - the root of this process; the user's code may raise anything
        traceback.print_exc()
    answer["files"] = sorted(
        {*answer["files"], *_own_modules(), os.path.abspath(ref.partition("::")[0])}
    )
    sys.stderr.flush()
    return answer


def _load(
    settings: Settings, ref: str, as_module: bool, apps: dict[str, str], answer: dict[str, Any]
) -> None:
    from hostd.cli.loading import chosen_apps, load
    from hostd.sdk.context import environment_of
    from hostd.sdk.session import Session, ids_of

    client, shown = settings.client(), progress(settings)
    for app in chosen_apps(*load(ref, as_module=as_module)):
        name = app.description
        session = Session(app, name, client, shown)
        specs = finish(session.prepare())
        answer["files"] += session.files
        known = apps.get(name)
        path = "/api/v1/apps" if known is None else f"/api/v1/apps/{known}"
        method = "POST" if known is None else "PUT"
        wanted = {
            "name": name,
            "environment": environment_of(None),
            "functions": specs,
            "tags": app.tags,
        }
        info = client.request(method, path, wanted)
        answer["apps"][name] = {**wanted, **ids_of(info)}


def _own_modules() -> list[str]:
    """Files of the modules that belong to the user, not to Python or to installed packages."""
    from hostd.sdk.source import is_installed

    files = (getattr(module, "__file__", None) for module in list(sys.modules.values()))
    sdk = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
    return [file for file in files if file and not file.startswith(sdk) and not is_installed(file)]
