"""The lists that the program ``modal`` prints with ``--json``: an array, with Modal's keys.

Each item keeps hostd's keys and gets those of Modal's client whose values hostd knows.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime

from hostd.cli.output import Item

_FILE_TYPES = {"directory": "dir", "symlink": "link"}


def _moment(at_us: int) -> str | None:
    if not at_us:
        return None
    return datetime.fromtimestamp(at_us / 1e6).astimezone().isoformat(sep=" ", timespec="seconds")


def _named(item: Item) -> Item:
    return {"created_at": _moment(item["created_at_us"]), "created_by": item.get("owner", "")}


def _app(item: Item) -> Item:
    kind = "ephemeral (detached)" if item["kind"] == "detached" else item["kind"]
    return {
        "app_id": item["id"],
        "description": item["name"],
        "state": kind if item["state"] == "running" else "stopped",
        "tasks": str(sum(each["containers"] for each in item["functions"])),
        "created_at": _moment(item["created_at_us"]),
    }


def _version(item: Item) -> Item:
    return {
        "version": f"v{item['version']}",
        "time_deployed": _moment(item["at_us"]),
        "commit": item["commit_info"] or None,
    }


def _container(item: Item) -> Item:
    started = _moment(item["started_at_us"])
    return {"container_id": item["id"], "app_name": item["app"], "start_time": started}


def _file(item: Item) -> Item:
    return {
        "filename": item["path"],
        "type": _FILE_TYPES.get(item["type"], "file"),
        "created_modified": _moment(item["mtime_ns"] // 1000),
        "size": item["size_bytes"],
    }


KEYS: dict[tuple[str, ...], Callable[[Item], Item]] = {
    ("app", "list"): _app,
    ("app", "history"): _version,
    ("container", "list"): _container,
    ("environment", "list"): lambda item: {"name": item["id"]},
    ("volume", "ls"): _file,
    **{(kind, "list"): _named for kind in ("dict", "queue", "secret", "volume")},
}
"""By command: what Modal's client says of an item."""
