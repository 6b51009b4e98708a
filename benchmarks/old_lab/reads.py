"""Lists every route, command and page that reads, with the things of a lab filled in."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from playwright.sync_api import expect

from benchmarks.old_lab.make import JOBS_A_DAY, WRITTEN_FILE, Person
from hostd.api.route import V1
from hostd.api.server import ROUTES
from tests.browser import Tab
from tests.cluster.lab import wait_for
from tests.daemon_process import ROOT

Read = Callable[[], int]
"""Reads once, and returns the size of the answer, or raises ``RefusedError``."""

NOT_TIMED = re.compile(
    r"/(tunnels|web-relay|link|live|stream|shell|exec|ssh|watch|archive|backup|browser|sign-in)$"
    r"|/ports/|/cloud/policy/|/(client|hostd\.whl)"
)
"""These routes are open connections, downloads of whole files, or ask other services."""
SEARCHES = (
    "/jobs?all=1",
    "/jobs?all=1&mine=1",
    "/jobs?all=1&owner=bob",
    "/jobs?all=1&name=train-3",
    "/jobs?all=1&text=train-19",
    "/jobs?all=1&text=nowhere",
    "/jobs?all=1&text=tr",
    "/jobs?all=1&text=zq",
    "/jobs?all=1&text=bob",
    "/jobs?all=1&text=a",
    "/jobs?state=failed",
    "/jobs?state=failed&mine=1&text=train",
    "/calls?state=failed",
    "/calls?function=nowhere",
    "/calls?app={app}",
    "/containers?all=1&every_kind=1",
    "/sandboxes?all=1",
    "/work?all=1",
    "/work?all=1&mine=1",
    "/work?all=1&text=nowhere",
    "/events?text=nowhere",
    "/objects?kind=volume",
    "/objects?kind=volume&limit=2",
    "/images?limit=2",
    "/cluster/check?fresh=1",
)
COMMANDS = (
    *("status", "work", "work --all", "ps", "ps --all", "events", "usage", "whoami"),
    *("job list", "job list --all", "job list --all --mine", "job list --state failed"),
    *("job show {job}", "job show train-3", "job show nowhere", "job compare {job} {other_job}"),
    *(
        "job diff {job} {other_job}",
        "job purge --user ada --older-than 3d --dry-run",
        "origin {file}",
    ),
    *("logs {job}", "logs nowhere", "explain {job}", "explain nowhere", "gpu list", "gpu names"),
    *("workspace list", "sandbox list", "sandbox list --all", "sandbox show {sandbox}"),
    *(
        "image list",
        "image builds",
        "image show {image}",
        "image tree {image}",
        "image overlap {image} {image}",
    ),
    *("volume list", "volume deleted", "volume show ada/data", "volume ls ada/data"),
    *("volume du ada/data", "volume versions ada/data", "volume conflicts ada/data"),
    *("secret list", "dict list", "queue list", "model list", "environment list"),
    *("app list", "app show {app}", "app history {app}", "function show {function}"),
    *("schedule list", "calls list", "calls show {call}", "calls graph {call}"),
    *("calls inputs {call}", "calls artifacts {call}", "endpoint list", "endpoint token list"),
    *("container list", "container show {container}", "host list", "host show {host}"),
    *("host status {host}", "cloud list", "cloud costs", "cluster members", "cluster leader"),
    *("cluster check", "cluster settings", "cluster policy", "upgrade status", "backup list"),
    *("disk", "cas stats", "user list", "user waiting", "share list", "token list", "notify show"),
)
SLURM_COMMANDS = (
    *("squeue", "sinfo", "sshare", "sacct -u ada", "sacct -a -S {day} -E {next_day}"),
    *("sacct -u bob -S {day} -E {next_day}", "sacct -a --name train-3 -S 2000-01-01"),
    *("sacct -j 5", "scontrol show job 5", "seff 5"),
)
_THING_OF = {
    "apps": "app",
    "calls": "call",
    "containers": "container",
    "functions": "function",
    "hosts": "host",
    "images": "image",
    "objects": "volume",
    "volumes": "volume",
    **dict.fromkeys(("jobs", "logs", "explain", "work", "sharing"), "job"),
    "sandboxes": "sandbox",
    "slurm": "number",
}


class RefusedError(Exception):
    """The lab has answered with an error, as it does for a kind of thing that it lacks."""


def things_of(ada: Person, samples: dict[str, Any], jobs: int) -> dict[str, str]:
    """Return one thing of each kind. A sandbox is started, since some routes look into one."""
    wanted = {"image_id": samples["image"], "timeout_s": 3_600}
    sandbox = json.loads(ada.post("/sandboxes", wanted))["id"]

    def first(path: str) -> Any:
        return json.loads(ada.ask("GET", path)[1])["items"][:1]

    wait_for("the sandbox runs", partial(first, "/containers?every_kind=1"))
    third_day_s = time.time() - (jobs // JOBS_A_DAY - 2) * 86_400
    days = [time.strftime("%FT%T", time.localtime(third_day_s + s)) for s in (0, 86_400)]
    return {
        **{kind: samples[kind] for kind in ("app", "call", "function", "image", "volume")},
        "job": samples["jobs"]["trained"],
        "other_job": samples["jobs"]["plain"],
        "sandbox": sandbox,
        "container": sandbox,
        "host": first("/hosts")[0]["id"],
        "number": "5",
        "day": days[0],
        "next_day": days[1],
        "file": str(ada.host.data_dir / WRITTEN_FILE),
    }


def _filled(path: str, things: dict[str, str]) -> str:
    thing = things.get(_THING_OF.get(path.split("/")[1], ""), "none")
    path = re.sub(r"\{(id|ref)[^}]*\}|:id", thing, path)
    return re.sub(r"\{[^}]*\}|:\w+", "none", path)


def routes(person: Person, things: dict[str, str]) -> Iterator[tuple[str, Read]]:
    """Yield every route of the method GET, and the usual searches."""

    def read(path: str) -> int:
        status, content = person.ask("GET", path)
        if status >= 400:
            raise RefusedError(content.decode()[:200])
        return len(content)

    for route in ROUTES:
        path = route.path.removeprefix(V1)
        if route.method == "GET" and path != route.path and not NOT_TIMED.search(path):
            yield f"GET {path}", partial(read, _filled(path, things))
    for search in SEARCHES:
        yield f"GET {search}", partial(read, search.format(**things))


def commands(person: Person, things: dict[str, str], slurm: Path) -> Iterator[tuple[str, Read]]:
    """Yield the commands of hostctl, and those of Slurm from the directory that has them."""

    def read(program: list[str], line: str, environ: dict[str, str]) -> int:
        words = [*program, *line.format(**things).split()]
        done = subprocess.run(words, env=environ, capture_output=True, timeout=900, check=False)
        if done.returncode and "nowhere" not in line:
            raise RefusedError(done.stderr.decode()[:200])
        return len(done.stdout)

    hostctl, as_root = [sys.executable, "-m", "hostd.cli"], person.host.environ
    for line in COMMANDS:
        yield f"hostctl {line}", partial(read, hostctl, line, as_root | person.environ)
    for line in SLURM_COMMANDS:
        yield line, partial(read, [], line, as_root | {"PATH": f"{slurm}:{as_root['PATH']}"})


def pages(tab: Tab, things: dict[str, str]) -> Iterator[tuple[str, Read]]:
    """Yield every page of the web UI. A page has been read when none of its parts waits."""

    def read(path: str) -> int:
        page = tab.open(path)
        expect(page.locator(".waiting")).to_have_count(0)
        size = len(page.locator("main").inner_text())
        page.goto("about:blank")  # An open page would go on asking.
        return size

    tab.page.goto("about:blank")
    for path in re.findall(r'\["(/[^"]*)", \(\) => import', (ROOT / "ui/app.js").read_text()):
        if not path.startswith(("/login", "/join")):
            yield f"page {path}", partial(read, _filled(path, things))
