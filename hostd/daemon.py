"""The program ``hostd``: its command line. Nothing imports this module.

Each command imports what it needs itself, because importing the whole daemon takes seconds.
"""

# ruff: noqa: PLC0415

from __future__ import annotations

import argparse
import gc
import http.client
import json
import os
import socket
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

# This file keeps to the syntax of Python 3.9, on which a client runs, so that this can be said.
if sys.version_info < (3, 15):
    sys.exit(
        f"error: this is Python {sys.version.split()[0]}, a host needs 3.15 or newer\n"
        "hint: install hostd from a bundle, which has its own Python"
    )

from hostd import __version__
from hostd.config import Config, known_keys, load
from hostd.errors import (
    ConflictError,
    ConnectionError,
    Error,
    StorageFullError,
    from_problem,
    is_disk_full,
)
from hostd.log import configure
from hostd.shared.units import DURATION_EXAMPLES, parse_duration

RECONNECT_S = 60.0
STATUS_TIMEOUT_S = 30.0
"""For the running daemon's answer; joining asks another host meanwhile."""
HAND_OVER_TIMEOUT_S = 600.0
"""The daemon sends heartbeats while it hands its content over, so this limits only its silence."""
RESTART_S = 60.0
LOOK_EVERY_S = 0.5


def show_doctor(config: Config, *, as_json: bool) -> int:
    """Print every check; the exit status is 1 when one failed."""
    from hostd.control.hosts.doctor import all_checks
    from hostd.model import DoctorCheck

    configure("debug" if config.log_level == "debug" else "error")  # Findings say the rest.
    checks = all_checks(config)
    with suppress(Error, OSError):  # Only a daemon that runs knows what the other hosts have.
        if config.socket.exists():
            found = ask_daemon(config, "GET", "/api/v1/clocks")["items"]
            checks += [DoctorCheck(**each) for each in found]
            found = ask_daemon(config, "GET", "/api/v1/cluster/check?fresh=1")["items"]
            of_the_lab = ("content", "keys", "settings")
            checks += [DoctorCheck(**each) for each in found if each["id"] in of_the_lab]
    if as_json:
        rows = [{name: getattr(c, name) for name in c.__struct_fields__} for c in checks]
        print(json.dumps({"items": rows, "next_cursor": None}))
    else:
        for check in checks:
            print(f"{check.status:5} {check.id:16} {check.found}")
            if check.status in ("fail", "warn"):
                print(f"      why: {check.why}\n      fix: {check.fix}")
    return 1 if any(check.status == "fail" for check in checks) else 0


def ask_daemon(
    config: Config,
    method: str,
    path: str,
    body: object = None,
    *,
    timeout_s: float = STATUS_TIMEOUT_S,
) -> Any:
    """Ask the running daemon of this configuration.

    Raises:
        ConnectionError: there is none.
        Error: what it answered.
    """
    connection = http.client.HTTPConnection("localhost", timeout=timeout_s)
    connection.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    connection.sock.settimeout(timeout_s)
    try:
        connection.sock.connect(str(config.socket))
        connection.request(method, path, None if body is None else json.dumps(body))
        response = connection.getresponse()
        content = json.loads(response.read())
    except (OSError, http.client.HTTPException) as error:
        raise ConnectionError(
            f"no hostd answers at {config.socket}: {error}",
            hint="systemctl start hostd; of a host that is gone others let go: hostctl host remove",
            socket=str(config.socket),
        ) from error
    finally:
        connection.close()
    if response.status >= http.client.BAD_REQUEST:
        raise from_problem(content)
    return content


def show_status(config: Config) -> int:
    """Print what the daemon of this configuration says of itself."""
    print(json.dumps(ask_daemon(config, "GET", "/api/v1/status")))
    return 0


def join(config: Config, address: str, token: str, *, discard_state: bool) -> int:
    """Make this machine a host of a cluster: at once when its daemon runs, else when it starts."""
    order = {"address": address, "token": token, "discard_state": discard_state}
    try:
        outcome = ask_daemon(config, "POST", "/api/v1/join", order)
    except ConnectionError as error:
        if "socket" not in error.fields:  # The daemon runs, and cannot reach the other host.
            raise
        from hostd.peer import JoinToken, request_join, save_pending
        from hostd.peer.directories import lock_directory
        from hostd.store.location import state_path

        os.close(lock_directory(config.data_dir))
        if state_path(config.data_dir).exists() and not discard_state:
            raise ConflictError(
                f"{config.data_dir} has the state of a cluster of one, which would be put aside",
                hint="start hostd and join then, or add --discard-state",
            ) from None
        peer = config.peer
        pending = request_join(
            address,
            JoinToken.parse(token),
            listen=peer.listen,
            advertise=peer.advertise,
            engine=config.store.engine,
        )
        save_pending(config.data_dir, pending)
        print(f"admitted as host {pending.reply.host_id}; it joins when hostd starts")
        name = pending.reply.name
    else:
        print(f"joined cluster {outcome['cluster_id']} as host {outcome['id']}")
        name = outcome.get("name", "")
    if name not in ("", socket.gethostname()):
        print(
            f"another host is named {socket.gethostname()}, so this one is {name};"
            " hostnamectl set-hostname NAME gives it a name of its own"
        )
    return 0


def reconnect(config: Config, addresses: Sequence[str]) -> int:
    """Let the daemon look for the other hosts at their new addresses."""
    failure: Error | None = None
    for address in addresses:
        try:
            found = ask_daemon(
                config, "POST", "/api/v1/reconnect", {"address": address}, timeout_s=RECONNECT_S
            )
        except ConnectionError as error:
            if failure is not None:
                print(f"error: {failure}", file=sys.stderr)
            failure = error
        else:
            print(f"{address} is host {found['name']} ({found['id']})", flush=True)
    if failure is not None:
        raise failure
    return 0


def leave(config: Config, *, deadline_s: float) -> int:
    """Hand work, vote and content to the other hosts; then this one is a cluster of its own."""
    own = ask_daemon(config, "GET", "/api/v1/status")["host_id"]
    try:
        if len(ask_daemon(config, "GET", "/api/v1/hosts")["items"]) == 1:
            print("this host is a cluster of its own already: there is nothing to leave")
            return 0
        change = {
            "state": "leaving",
            "drain_deadline_s": deadline_s,
            "reason": "leaves the cluster",
        }
        ask_daemon(config, "PATCH", f"/api/v1/hosts/{own}", change)
        print(
            f"host {own} leaves; until then hostctl host uncordon {own} takes it back", flush=True
        )
    except ConflictError as error:
        if not error.fields.get("is_removed"):
            raise
        print(f"{error}: it has nothing to hand over", flush=True)
    told, heard_s = "", time.monotonic()
    while True:
        try:
            ask_daemon(config, "POST", "/api/v1/leave", timeout_s=HAND_OVER_TIMEOUT_S)
        except ConflictError as error:
            if not error.fields.get("waits"):
                raise
            if str(error) != told:
                print(f"waiting: {error}", flush=True)
            told, heard_s = str(error), time.monotonic()
        except ConnectionError:
            # Nobody leads for a moment when this host hands over the lead.
            if time.monotonic() - heard_s > RESTART_S:
                raise
        else:
            print("this host has left and is a cluster of its own")
            return 0
        time.sleep(LOOK_EVERY_S)


def recover(config: Config, *, is_sure: bool) -> int:
    """Go on without the other voters; first say what that means."""
    from hostd.peer.directories import lock_directory
    from hostd.peer.fence import HINT, read_fence
    from hostd.store import recovery
    from hostd.store.location import state_path

    os.close(lock_directory(config.data_dir))
    state = state_path(config.data_dir)
    found = recovery.survey(state)
    if (fence := read_fence(config.data_dir)) and fence.reason and fence.member == found.member:
        raise ConflictError(fence.reason, hint=HINT)
    others = [voter for voter in found.membership.voters if voter != found.member]
    print(
        f"member {found.member}: log ends at entry {found.log_last} of term {found.last_term},"
        f" {found.applied} applied; other voters: {', '.join(others) or 'none'}"
    )
    if found.etcd_log:
        print(
            f"its log is {found.etcd_log} in etcd. While etcd has it, any one voter goes on by"
            " itself.\nRecovering begins a new log, and leaves that one in etcd."
        )
    elif not others and found.member in found.membership.voters:
        print("this host decides alone already: there is nothing to recover")
        return 0
    elif len(others) == 1 and found.member not in found.membership.voters:
        print(
            f"warning: the only vote is with member {others[0]}. A host gives its vote away when it"
            " is stopped or drained,\nand lacks every change that the other host makes while it is"
            " off. Start that host if you can;\nrecover here only if its disk is lost."
        )
    if not is_sure:
        print(
            "Take the surviving host whose log has the highest term, then the last entry.\n"
            "What only the others had is lost, even if it was acknowledged. The others are"
            " fenced when they\nreach this host, and have to join again.\n"
            "hint: hostd recover --i-lost-the-others makes this host a cluster of its own"
        )
        return 1
    found = recovery.recover(state)
    print(
        f"this host is a cluster of its own, epoch {found.epoch}\n"
        "hint: start hostd, then let go of the lost hosts: hostctl host remove"
    )
    return 0


def unfence(config: Config) -> int:
    """Let a fenced host lead and vote again."""
    from hostd.peer.fence import lift_fence

    if not (reason := lift_fence(config.data_dir)):
        print(f"the host in {config.data_dir} is not fenced: there is nothing to undo")
        return 0
    print(
        f"lifted: {reason}\n"
        "warning: this host goes on with its own state. While the other lab runs too, both run the"
        " queued jobs,\nand neither gets the other's changes"
    )
    return 0


def _seconds(text: str) -> float:
    if (seconds := parse_duration(text)) is None:
        raise argparse.ArgumentTypeError(f"{text!r} is no time such as {DURATION_EXAMPLES}")
    return seconds


def _parser(chosen: str) -> argparse.ArgumentParser:
    """Return the parser. It lists all commands, and has the options of the chosen one."""
    parser = argparse.ArgumentParser(prog="hostd", description="The hostd daemon of one host.")
    parser.add_argument("--version", action="version", version=f"hostd {__version__}")
    commands = parser.add_subparsers(dest="command", required=True)
    helps = {
        "agent": "Run the daemon (systemd does this).",
        "doctor": "Check kernel, cgroups, FUSE, overlay, runc, network and disk; say how to fix.",
        "status": "Show this daemon's health without the network.",
        "recover": "Go on alone when most voters or etcd's data are gone; says first what is lost.",
        "unfence": "Let this host lead again, although its lab has gone on without it.",
        "restore": "Bring a lab back from its backups, onto this machine.",
        "join": "Make this machine a host of a cluster (hostctl host token shows how).",
        "reconnect": "Find the other hosts of this cluster at their new addresses.",
        "leave": "Hand work, vote and content to the other hosts, and be a cluster of its own.",
    }
    for name, text in helps.items():
        command = commands.add_parser(name, help=text, description=text)
        if name != chosen:
            continue
        command.add_argument("--config", type=Path, help="configuration file (TOML)")
        for key in known_keys():
            if key != "build.env":
                flag = "--" + key.replace(".", "-").replace("_", "-")
                command.add_argument(flag, dest=key, metavar="VALUE", help=argparse.SUPPRESS)
        if name == "doctor":
            command.add_argument("--json", action="store_true", help="print JSON")
        if name == "recover":
            command.add_argument(
                "--i-lost-the-others",
                action="store_true",
                help="do it: the other voters will never come back with their data",
            )
        if name == "restore":
            from hostd.backup import restore_command

            restore_command.add_options(command)
        if name == "leave":
            command.add_argument(
                "--deadline-s",
                type=_seconds,
                default=3600,
                metavar="TIME",
                help="stop what still runs here then (1h)",
            )
        if name == "reconnect":
            command.add_argument(
                "addresses", nargs="+", metavar="ADDRESS", help="of a host; port 7901 by default"
            )
        if name == "join":
            command.add_argument("address", help="any host of the cluster; port 7901 by default")
            command.add_argument("token", help="from hostctl host token")
            command.add_argument(
                "--discard-state",
                action="store_true",
                help="although this host has images or apps of its own; they are put aside",
            )
    text = "Write volumes, workspaces and jobs as plain files, from a backup or a stopped host."
    command = commands.add_parser("export", help=text, description=text)
    if chosen == "export":
        from hostd.export import command as export

        export.add_options(command)
    return parser


def import_daemon() -> None:
    """Import all that ``hostd agent`` runs."""
    from hostd.idle.imports import without_annotations

    with without_annotations():
        import_module("hostd.running")


def main(argv: Sequence[str] | None = None) -> int:
    """Entry point of ``hostd``."""
    words = sys.argv[1:] if argv is None else argv
    if "--version" in words:
        # The installer of every release asks this to find out whether a new version can start.
        import_daemon()
    chosen = next((word for word in words if not word.startswith("-")), "")
    arguments: dict[str, Any] = vars(_parser(chosen).parse_args(words))
    if chosen == "agent":
        import_daemon()
    keys = known_keys()
    flags = {key: value for key, value in arguments.items() if key in keys}
    if chosen in ("agent", "doctor", "restore", "export"):
        from hostd.peer.upgrade import use_bundled_programs

        use_bundled_programs()
    try:
        if arguments["command"] == "export":  # It needs no configuration of a host.
            from hostd.export import command as export

            return export.export(argparse.Namespace(**arguments))
        return _run(load(flags=flags, environ=os.environ, path=arguments["config"]), arguments)
    except Error as raised:
        error = raised
    except ExceptionGroup as group:
        ours, others = group.split(Error)
        if ours is None or others is not None:
            raise
        error = _first(ours)
    print(f"error: {error}", file=sys.stderr)
    if error.hint:
        print(f"hint: {error.hint}", file=sys.stderr)
    return error.exit_status


def _run_agent(config: Config) -> int:
    from hostd.idle.heap import use_one_arena
    from hostd.running import agent
    from hostd.store.sqlite_version import require_sqlite

    require_sqlite()
    use_one_arena()
    # Full collections would walk through all modules again and again during a large upload.
    gc.freeze()
    gc.set_threshold(10_000)
    try:
        return agent(config)
    except (OSError, ExceptionGroup) as error:
        if ExceptionGroup("", [error]).split(is_disk_full)[1] is not None:
            raise
        raise StorageFullError(
            f"the disk of {config.data_dir} or of {config.run_dir} is full",
            hint="stop the program that fills it, free 2 MiB there, and start hostd again",
        ) from error


def _run(config: Config, arguments: dict[str, Any]) -> int:
    command = arguments["command"]
    if command == "agent":
        return _run_agent(config)
    if command == "doctor":
        return show_doctor(config, as_json=arguments["json"])
    if command == "recover":
        return recover(config, is_sure=arguments["i_lost_the_others"])
    if command == "unfence":
        return unfence(config)
    if command == "restore":
        from hostd.backup import restore_command

        configure("debug" if config.log_level == "debug" else "error")
        return restore_command.restore(
            config, argparse.Namespace(**arguments), partial(ask_daemon, config)
        )
    if command == "leave":
        return leave(config, deadline_s=arguments["deadline_s"])
    if command == "reconnect":
        return reconnect(config, arguments["addresses"])
    if command == "join":
        address, token = arguments["address"], arguments["token"]
        return join(config, address, token, discard_state=arguments["discard_state"])
    return show_status(config)


def _first(group: BaseExceptionGroup[Error]) -> Error:
    """One of the errors of a group, however deep."""
    inner = group.exceptions[0]
    return _first(inner) if isinstance(inner, BaseExceptionGroup) else inner


if __name__ == "__main__":
    sys.exit(main())
