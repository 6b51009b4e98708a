"""What Tab offers for arguments and options: files, and the names that the cluster knows.

Parameters with the same name mean the same in all commands, so one table serves them all. This
module is loaded only while a shell asks for completions.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

import click
from click.shell_completion import CompletionItem

from hostd.errors import Error

TIMEOUT_S = 2.0
"""Tab must not hang when the cluster is away."""
JOBS_MAX = 200
FILES = (
    "ref", "source", "local", "file", "bundle", "directory", "destination", "words", "--to",
    "--file", "--requirements", "--from-dotenv", "--key-file", "--token-file", "--passphrase-file",
    "--map", "--svg", "--write-result", "--python", "--host-dir",
)  # fmt: skip
OF_OPEN_JOBS = ("cancel", "hold", "release", "priority", "stop", "exec", "ssh", "forward")
"""Commands that can do nothing with a job that has ended."""

Names = Callable[[click.Context, str], Iterable[str]]


def _items(path: str) -> list[Any]:
    from hostd.sdk.client import Client

    items: list[Any] = []
    with suppress(Error):  # A message would land in the middle of the command line.
        items = Client.from_env().request("GET", path, timeout=TIMEOUT_S)["items"]
    return items


def _jobs(context: click.Context, begun: str) -> list[str]:
    """Return the names of jobs, and their ids where a name is ambiguous or an id is begun."""
    from hostd.sdk.submission.job_routes import list_path

    has_ended = context.command.name not in OF_OPEN_JOBS and context.info_name not in OF_OPEN_JOBS
    query = {"mine": int(not begun), "all": int(has_ended), "text": begun, "limit": JOBS_MAX}
    jobs = _items(list_path(query))
    namesakes = Counter(job["name"] for job in jobs if not job["ended_at_us"])
    ids = [job["id"] for job in jobs if begun or namesakes[job["name"]] > 1]
    return [*(job["name"] for job in jobs), *ids]


def _work(context: click.Context, begun: str) -> list[str]:
    """Return the names of work of all kinds, and ids where a name does not do or an id is begun."""
    from hostd.sdk.api import API, routes
    from hostd.sdk.client import Client

    has_ended = context.info_name not in OF_OPEN_JOBS
    request = routes.list_work(mine=not begun, all=has_ended, text=begun, limit=JOBS_MAX)
    try:
        page = API(Client.from_env(), TIMEOUT_S).call(request)
    except Error:
        return []
    # A call has the name of its function, which does not mean the call.
    names = {e["id"]: "" if e["kind"] == "call" else e["name"] for e in page["items"]}
    live = [each["id"] for each in page["items"] if not each["has_ended"]]
    namesakes = Counter(names[each] for each in live if _is_word(names[each]))
    return [*names.values(), *(names if begun else (e for e in live if namesakes[names[e]] != 1))]


def _objects(kind: str, context: click.Context, begun: str) -> list[str]:
    from hostd.sdk.context import environment_of

    environment = environment_of(context.params.get("environment"))
    return [
        each["name"] for each in _items(f"/api/v1/objects?kind={kind}&environment={environment}")
    ]


def _named(path: str, context: click.Context, begun: str) -> list[str]:
    return [each["name"] for each in _items(f"/api/v1/{path}")]


def _images(context: click.Context, begun: str) -> list[str]:
    images = _items("/api/v1/images")
    ids = [each["id"] for each in images if begun]
    return [*(name for each in images for name in each["names"]), *ids]


_workspaces, _hosts = partial(_named, "workspaces"), partial(_named, "hosts")
_apps = partial(_named, "apps")
BY_PARAMETER: dict[str, tuple[Names, ...]] = {
    **dict.fromkeys(("job", "jobs", "first", "second", "attach call"), (_jobs,)),
    **dict.fromkeys(("logs id", "explain id", "stop ids", "open ident"), (_work,)),
    **dict.fromkeys(("ssh name", "forward name", "exec id", "container"), (_work,)),
    **dict.fromkeys(("volume", "--volume"), (partial(_objects, "volume"),)),
    **dict.fromkeys(("image", "images", "--image", "shell place"), (_images,)),
    **dict.fromkeys(("host", "--host"), (_hosts,)),
    "app": (_apps,),
    "--secret": (partial(_objects, "secret"),),
    "--environment": (partial(_named, "environments"),),
}
"""By an option's flag or an argument's name, which may have its command before it."""
BY_GROUP: dict[str, Names] = {
    **{kind: partial(_objects, kind) for kind in ("volume", "secret", "dict", "queue")},
    "workspace": _workspaces,
}
"""What the arguments ``name`` and ``names`` mean in the commands of a group."""


def attach(context: click.Context) -> None:
    """Give the parameters of a context's command their completions."""
    from hostd.cli import ALIASES

    names = [ALIASES.get(each, each) for each in context.command_path.split()[1:]]
    for parameter in context.command.params:
        key = parameter.opts[-1] if isinstance(parameter, click.Argument) else _flag(parameter)
        sources = BY_PARAMETER.get(f"{names[-1]} {key}") or BY_PARAMETER.get(key, ())
        if key in ("name", "names") and names[0] in BY_GROUP and names[-1] != "create":
            sources = (BY_GROUP[names[0]],)
        if sources or key in FILES:
            complete = partial(_complete, sources, has_files=key in (*FILES, "--image", "place"))
            parameter.shell_complete = complete  # type: ignore[method-assign]


def _flag(option: click.Parameter) -> str:
    return next((each for each in option.opts if each.startswith("--")), "")


def _complete(
    sources: tuple[Names, ...], context: click.Context, begun: str, *, has_files: bool
) -> list[CompletionItem]:
    names = dict.fromkeys(name for source in sources for name in source(context, begun))
    # The shells' scripts read one candidate from each line, and do not quote it.
    fitting = [name for name in names if name.startswith(begun) and _is_word(name)]
    if not fitting and has_files:
        return [CompletionItem(begun, type="file")]
    return [CompletionItem(name) for name in fitting]


def _is_word(name: str) -> bool:
    return bool(name) and all(each.isalnum() or each in "_-.:/@" for each in name)
