"""hostctl host: who is in the cluster, who may join, who rests, who leaves."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Mapping
from urllib.parse import quote

import click

from hostd.cli.amounts import Duration
from hostd.cli.doctor import print_check
from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, Item, print_list, print_notes, print_record
from hostd.cli.settings import Settings, is_terminal
from hostd.cli.units import age, moment, plain, size
from hostd.errors import from_problem
from hostd.sdk.api import routes

COLUMNS: Columns = (
    ("HOST", lambda item: item["id"]),
    ("NAME", lambda item: item["name"]),
    ("ROLE", lambda item: item["role"]),
    ("VOTE", lambda item: "leader" if item["is_leader"] else item["vote"] or "-"),
    ("STATE", lambda item: _state(item)),
    ("ADDRESS", lambda item: item["address"] or "-"),
    (">AGE", lambda item: age(item["joined_at_us"])),
    ("ARCH", lambda item: _architecture(item)),
    ("GPUS", lambda item: _gpus(item) or "-"),
    ("DRIVER", lambda item: _of_gpus(item, "driver_version")),
    ("CUDA", lambda item: _of_gpus(item, "cuda_version")),
    ("LABELS", lambda item: _labels(item) or "-"),
)


def _state(host: Item) -> str:
    if conditions := host.get("conditions"):
        return f"{host['state']}, but {conditions[0]['text']}"
    if host["is_connected"]:
        return str(host["state"])
    return f"{host['state']}, {'of another release' if host.get('version') else 'unreachable'}"


def _architecture(host: Item) -> str:
    return str((host["usage"] or {}).get("architecture") or "-")


def _gpus(host: Item) -> str:
    counts = Counter(gpu["model"] for gpu in (host["usage"] or {}).get("gpus", ()))
    return ", ".join(f"{count} x {model}" for model, count in counts.items())


def _of_gpus(host: Item, key: str) -> str:
    values = (gpu.get(key) for gpu in (host["usage"] or {}).get("gpus", ()))
    return ", ".join(dict.fromkeys(filter(None, values))) or "-"


def _labels(host: Item) -> str:
    return ",".join(f"{key}={value}" for key, value in host["labels"].items())


def parse_labels(texts: tuple[str, ...]) -> dict[str, str]:
    """``KEY=VALUE`` sets, ``KEY-`` takes away."""
    labels = {}
    for text in texts:
        key, equals, value = text.partition("=")
        if not equals and not text.endswith("-"):
            raise click.UsageError(f"{text!r} is neither KEY=VALUE nor KEY-")
        labels[key if equals else text[:-1]] = value
    return labels


def _path(ref: str) -> str:
    return f"/api/v1/hosts/{quote(ref, safe='')}"


def _change(settings: Settings, ref: str, change: Mapping[str, object], word: str) -> None:
    record = settings.client().request("PATCH", _path(ref), change, timeout=settings.timeout_s)
    print_record(settings, record, [(word, f"{record['id']} {record['name']}")])
    print_notes(settings, record.get("notes", ()))


@click.group(cls=CommandGroup)
def command() -> None:
    """Look at the cluster's hosts; add, drain and remove them."""


@command.command("list")
@click.pass_obj
def list_hosts(settings: Settings) -> None:
    """List the hosts of the cluster."""
    print_list(settings, settings.request("GET", "/api/v1/hosts"), COLUMNS)


@command.command("show")
@click.argument("host")
@click.pass_obj
def show_host(settings: Settings, host: str) -> None:
    """Show a host."""
    record = settings.request("GET", _path(host))
    lines = [
        ("id", record["id"]),
        ("name", record["name"]),
        ("role", record["role"]),
        ("state", _state(record)),
        ("address", record["address"] or "-"),
        ("hostd", record["version"] or "-"),
        ("joined", moment(record["joined_at_us"])),
        ("architecture", _architecture(record)),
        ("gpus", _gpus(record) or "-"),
        ("driver", _of_gpus(record, "driver_version")),
        ("CUDA", _of_gpus(record, "cuda_version")),
        ("capability", _of_gpus(record, "compute_capability")),
        ("labels", _labels(record) or "-"),
    ]
    if record.get("users") is not None:
        lines.append(("users", ", ".join(record["users"]) or "all"))
    if record.get("why_unreachable"):
        lines.append(("unreachable", record["why_unreachable"]))
    if record.get("bucket_problem"):
        lines.append(
            ("bucket", f"cannot be read, so the lab sends all: {record['bucket_problem']}")
        )
    print_record(settings, record, lines)


@command.command("status")
@click.argument("host")
@click.pass_obj
def show_status(settings: Settings, host: str) -> None:
    """Show a host's own report of its state and of its content store."""
    record = settings.request("GET", _path(host) + "/status")
    store = settings.request("GET", _path(host) + "/cas")
    lines = [(name.replace("_", " "), record[name]) for name in ("host_id", "version", "listen")]
    lines += [
        ("up since", moment(record["started_at_us"])),
        ("images", f"{store['images']:,}, served by {record['fs_mode']}"),
        ("blobs", f"{store['blobs']:,}, {size(store['bytes'])}"),
        ("disk free", size(record["disk_free_bytes"])),
    ]
    print_record(settings, {"id": record["host_id"], **record, "cas": store}, lines)


@command.command("doctor")
@click.argument("host")
@click.pass_obj
def doctor(settings: Settings, host: str) -> int:
    """Check what a host supports, and suggest fixes. Exit status 1 when a check failed."""
    reply = settings.request("GET", _path(host) + "/doctor")
    if settings.output == "table":
        for check in reply["items"]:
            print_check(settings, check)
    else:
        print_list(settings, reply, ())
    return int(any(check["status"] == "fail" for check in reply["items"]))


@command.command("token")
@click.option(
    "--role",
    type=click.Choice(("member", "worker")),
    default="member",
    help="The role of the hosts that join with the token (default: member).",
)
@click.option(
    "--uses",
    type=click.IntRange(1, 1_000),
    default=1,
    help="How many hosts may join with the token.",
)
@click.option(
    "--valid", type=Duration(), default="1h", help="How long the token is valid (default: 1h)."
)
@click.option(
    "--label",
    "labels",
    multiple=True,
    metavar="KEY=VALUE",
    help="A label for the hosts that join with the token.",
)
@click.pass_obj
def token(settings: Settings, role: str, uses: int, valid: float, labels: tuple[str, ...]) -> None:
    """Make a join token, and print what to type on the new machine.

    A member may vote and lead. A worker does neither, but it has the lab's state and keys too.
    Add a machine that you do not trust that far with `host add --role guest`.
    """
    body = {"role": role, "uses": uses, "valid_s": valid, "labels": parse_labels(labels)}
    client = settings.client()
    record = client.request("POST", "/api/v1/host-tokens", body, timeout=settings.timeout_s)
    if settings.output != "table":
        print_record(settings, record, [])
        return
    if not settings.quiet:
        hosts = "one machine" if uses == 1 else f"up to {uses} machines"
        until = moment(record["expires_at_us"])
        print(f"For {hosts}, until {until}. With hostd installed there:", file=sys.stderr)
        address = record["command"].partition("--join ")[2].partition(" ")[0]
        print(f"  sudo hostd join {address} {record['token']}", file=sys.stderr)
        print("Without:", file=sys.stderr)
    print(record["command"])


@command.command("access")
@click.pass_obj
def access(settings: Settings) -> None:
    """Print the variables with which clients on other machines use this cluster, token included."""
    record = settings.request("POST", "/api/v1/access")
    if settings.output != "table":
        print_record(settings, {"id": record["token"], **record}, [])
        return
    print(f"export HOSTD_URL={','.join(record['urls'])}")
    if record["ca"]:
        print(f"export HOSTD_CA={record['ca']}")
    print(f"export HOSTD_TOKEN={record['token']}")


@command.command("key")
@click.pass_obj
def show_key(settings: Settings) -> None:
    """Print the lab's public SSH key, with which `host add` logs in.

    Give it to a provider before you rent a machine, or add it to a user's authorized_keys.
    """
    record = settings.api.call(routes.show_lab_key())
    if settings.output == "table":
        print(record["public_key"])
    else:
        print_record(settings, {"id": record["public_key"], **record}, [])


@command.command("add")
@click.argument("machine", metavar="USER@MACHINE")
@click.option(
    "--role",
    type=click.Choice(("member", "worker", "guest")),
    default="member",
    help="The role of the new host (default: member).",
)
@click.option(
    "--user",
    "users",
    multiple=True,
    metavar="NAME",
    help="A user or @GROUP whose work may run on a guest (default: all users).",
)
@click.option(
    "--label", "labels", multiple=True, metavar="KEY=VALUE", help="A label for the new host."
)
@click.option(
    "--host-key",
    metavar="SHA256:…",
    help="The fingerprint of the machine's SSH key, if it is not in known_hosts.",
)
@click.option("--password", is_flag=True, help="Ask for the user's password, for SSH and sudo.")
@click.pass_obj
def add(
    settings: Settings,
    machine: str,
    role: str,
    users: tuple[str, ...],
    labels: tuple[str, ...],
    host_key: str | None,
    password: bool,
) -> None:
    """Install hostd on a machine over SSH and let it join.

    The leader logs in with the lab's key, which `host key` prints, or with the SSH keys of its
    root. A user other than root needs sudo on the machine.

    A rented or borrowed machine outside the lab is added with --role guest. It needs nothing but
    its SSH port, and gets neither the state nor the keys of the lab. Add it again to change its
    users; --user '' stands for all.
    """
    body: dict[str, object] = {"target": machine, "role": role, "labels": parse_labels(labels)}
    if users:
        body["users"] = " ".join(users).replace(",", " ").split()
    if host_key is not None:
        body["host_key"] = host_key
    if password:
        body["password"] = click.prompt(f"Password of {machine}", hide_input=True, err=True)
    for event in settings.client().lines("POST", "/api/v1/host-additions", body):
        if event["type"] == "line":
            if not settings.quiet:
                print(plain(event["text"]), file=sys.stderr)
        elif event["type"] == "failed":
            raise from_problem(event["problem"])
        else:
            print_record(settings, {"id": event["host_id"]}, [("added", event["host_id"])])


@command.command("cordon")
@click.argument("host")
@click.option("--reason", default="", help="A reason that other users will see.")
@click.pass_obj
def cordon(settings: Settings, host: str, reason: str) -> None:
    """Start no new work on a host. Running work continues."""
    _change(settings, host, {"state": "cordoned", "reason": reason}, "cordoned")


@command.command("uncordon")
@click.argument("host")
@click.pass_obj
def uncordon(settings: Settings, host: str) -> None:
    """Use a cordoned or drained host again."""
    _change(settings, host, {"state": "active"}, "active")


@command.command("drain")
@click.argument("host")
@click.option(
    "--deadline",
    type=Duration(),
    default="1h",
    help="Stop work that is still running after this long (default: 1h).",
)
@click.option("--reason", default="", help="A reason that other users will see.")
@click.pass_obj
def drain(settings: Settings, host: str, deadline: float, reason: str) -> None:
    """Empty a host. No new work starts, and containers stop after their current inputs."""
    change = {"state": "draining", "drain_deadline_s": deadline, "reason": reason}
    _change(settings, host, change, "draining")


@command.command("label")
@click.argument("host")
@click.argument("labels", nargs=-1, required=True, metavar="KEY=VALUE...")
@click.pass_obj
def label(settings: Settings, host: str, labels: tuple[str, ...]) -> None:
    """Set labels of a host; KEY- takes one away."""
    _change(settings, host, {"labels": parse_labels(labels)}, "labelled")


@command.command("lost")
@click.argument("host")
@click.option(
    "--reason", default="", help="A reason, shown with the attempts that this command ends."
)
@click.pass_obj
def lost(settings: Settings, host: str, reason: str) -> None:
    """Stop waiting for a host that does not answer: its work starts again elsewhere.

    Be sure that the machine is off. If it is not, its work runs twice until it is back.
    """
    if is_terminal(sys.stdin) and not settings.yes:
        click.confirm(f"Start the work of host {host} again elsewhere?", abort=True, err=True)
    record = settings.request("POST", f"{_path(host)}/lost", {"reason": reason})
    print_record(settings, record, [("lost", f"{record['id']} {record['name']}")])


@command.command("remove")
@click.argument("host")
@click.option(
    "--force", is_flag=True, help="Also if it has unsaved files, or the last copy of some content."
)
@click.pass_obj
def remove(settings: Settings, host: str, force: bool) -> None:
    """Remove a host for good; it needs a new token to come back."""
    if is_terminal(sys.stdin) and not settings.yes:
        click.confirm(f"Remove host {host} from the cluster?", abort=True, err=True)
    record = settings.change("DELETE", _path(host) + ("?force=1" if force else ""))
    print_record(settings, record, [("removed", f"{record['id']} {record['name']}")])
    print_notes(settings, record.get("notes", ()))
