"""hostctl gpu."""

from __future__ import annotations

import time
from urllib.parse import quote

import click

from hostd.cli.group import CommandGroup
from hostd.cli.output import Columns, Item, print_list
from hostd.cli.settings import Settings
from hostd.cli.units import duration
from hostd.cli.workspaces import gpu_run
from hostd.errors import InvalidError, NotFoundError


def _memory(item: Item) -> str:
    use = item["use"]
    used, total = use["memory_used_bytes"], use["memory_bytes"]
    if item.get("asked_mib"):
        used, total = item["memory_used_bytes"] or 0, item["asked_mib"] * 2**20
        return f"{used / 2**30:.1f} of {total / 2**30:.3g} GiB, shared"
    whose = " of the host" if item.get("is_unified") else ""
    return f"{used / 2**30:.1f} of {total / 2**30:.0f} GiB{whose}"


def _holder(item: Item) -> str:
    if "program" in item:
        return f"by hand: {item['program']}"
    if not (item["container_id"] or item["function"]):
        return f"- (host is {item['closed']})" if item.get("closed") else "-"
    kind = item.get("kind")
    name = item["function"] if kind in ("function", None) else item["name"]
    return f"{kind or ''} {name}".strip()


def _note(item: Item) -> str:
    is_out = item.get("outage") and not item["outage"].get("is_by_hand")
    notes = [f"out of use: {item['outage']['reason']}"] if is_out else []
    notes += [item["outage"]["fix"]] if notes and item["outage"].get("fix") else []
    notes += [f"unused for {duration(item['idle_s'] * 1e6)}"] if item.get("idle_s") else []
    notes += ["kept for the next run"] if item.get("is_paused") else []
    notes += ["crowds the work that has this GPU"] if item.get("is_crowding") else []
    return "; ".join(notes)


def _rows(gpu: Item) -> list[Item]:
    """One for each holder."""
    by_hand = [
        {**each, "container_id": "", "job_id": f"pid {each['pid']}", "until_us": None}
        for each in gpu.get("by_hand", ())
    ]
    holders = [*(gpu.get("holders") or ()), *by_hand] or [{"memory_mib": 0}]
    return [{**gpu, **each, "asked_mib": each["memory_mib"]} for each in holders]


def _when(at_us: int | None) -> str:
    return time.strftime("%b %d %H:%M", time.localtime(at_us / 1e6)) if at_us else "-"


COLUMNS: Columns = (
    ("HOST", lambda item: item["host"]),
    ("MODEL", lambda item: item["model"]),
    ("BUSY", lambda item: f"{item['use']['busy_pct']:.0f} %" if item.get("use") else "-"),
    ("MEMORY", lambda item: _memory(item) if item.get("use") else "-"),
    ("OWNER", lambda item: item.get("owner") or "-"),
    ("USED BY", _holder),
    ("SINCE", lambda item: _when(item.get("since_us"))),
    ("UNTIL", lambda item: _when(item.get("until_us"))),
    ("JOB OR CONTAINER", lambda item: item.get("job_id") or item["container_id"] or "-"),
    ("GPU", lambda item: item["id"]),
    ("DRIVER", lambda item: item.get("driver_version") or "-"),
    ("CUDA", lambda item: item.get("cuda_version") or "-"),
    ("CAPABILITY", lambda item: item.get("compute_capability") or "-"),
)


NAME_COLUMNS: Columns = (
    ("NAME", lambda item: item["id"]),
    ("MEANS", lambda item: " or ".join(item["means"]) or "itself"),
    ("MODELS", lambda item: ", ".join(item["models"]) or "none here"),
)
NAMES = "/api/v1/gpu-names"
MEMORY_GB = {
    "T4": 16,
    "L4": 24,
    "A10": 24,
    "A10G": 24,
    "L40S": 48,
    "RTX-PRO-6000": 96,
    "A100": 40,
    "A100-40GB": 40,
    "A100-80GB": 80,
    "H100": 80,
    "H200": 141,
    "B200": 180,
    "B300": 288,
}
"""Of the GPUs that programs written for Modal name."""


@click.group(cls=CommandGroup, invoke_without_command=True)
@click.pass_context
def command(context: click.Context) -> None:
    """Show GPUs and who uses them."""
    if context.invoked_subcommand is None:
        context.invoke(list_gpus)


@command.command("list")
@click.pass_obj
def list_gpus(settings: Settings) -> None:
    """List all GPUs with their holders, as hostctl gpu does."""
    found, columns = settings.request("GET", "/api/v1/gpus"), COLUMNS
    if settings.output == "table":
        found["items"] = [row for each in found["items"] for row in _rows(each)]
        if any(map(_note, found["items"])):
            columns = (*COLUMNS, ("NOTE", _note))
    print_list(settings, found, columns)


@command.command("resume")
@click.argument("gpu")
@click.option(
    "--host",
    metavar="HOST",
    help="The GPU's host. With it, you can give GPU as its number on that host.",
)
@click.pass_obj
def resume(settings: Settings, gpu: str, host: str | None) -> None:
    """Return a failed GPU to service. GPU is its id, or a prefix of the id."""
    found = [
        each
        for each in settings.request("GET", "/api/v1/gpus")["items"]
        if host in (None, each["host"], each["host_id"])
        and (str(each["minor"]) == gpu if host and gpu.isdecimal() else each["id"].startswith(gpu))
    ]
    if not found:
        raise NotFoundError(f"there is no GPU {gpu!r:.80}", hint="hostctl gpu lists them")
    if len(found) > 1:
        raise InvalidError(f"{gpu!r} fits {len(found)} GPUs", hint="give its whole id, and --host")
    path = f"/api/v1/hosts/{found[0]['host_id']}/gpus/{quote(found[0]['id'], safe='')}/resume"
    settings.request("POST", path)


@command.command("names")
@click.pass_obj
def list_names(settings: Settings) -> None:
    """List the GPU names that are mapped to other GPUs."""
    print_list(settings, settings.request("GET", NAMES), NAME_COLUMNS)


@command.command("map")
@click.argument("names", metavar="NAME[,NAME]...")
@click.argument("means", nargs=-1, required=True, metavar="MEANING...")
@click.pass_obj
def map_names(settings: Settings, names: str, means: tuple[str, ...]) -> None:
    """Map a GPU name to other GPUs. Work that requests NAME gets the first free MEANING.

    A MEANING is a type such as RTX-4090, or the word any. A size such as 24GB means any GPU with at
    least that much memory, and same-memory means any GPU with as much memory as NAME.
    """
    wanted = {
        name: [_meaning(name, each.upper()) for each in means] for name in names.upper().split(",")
    }
    items = [
        settings.request("PUT", f"{NAMES}/{quote(name, safe='')}", {"means": kinds})
        for name, kinds in wanted.items()
    ]
    print_list(settings, {"items": items}, NAME_COLUMNS)


@command.command("unmap")
@click.argument("names", metavar="NAME[,NAME]...")
@click.pass_obj
def unmap_names(settings: Settings, names: str) -> None:
    """Remove the mappings of GPU names."""
    for name in names.upper().split(","):
        settings.request("DELETE", f"{NAMES}/{quote(name, safe='')}")


def _meaning(name: str, word: str) -> str:
    if word != "SAME-MEMORY":
        return "-".join(word.split())
    if name not in MEMORY_GB:
        raise InvalidError(f"the memory of {name:.80} is not known", hint="name it, such as 24GB")
    return f"{MEMORY_GB[name]}GB"


command.add_command(gpu_run.command)
