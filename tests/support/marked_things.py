"""One thing of every kind, with a marked value in each field, file and log, and who sees the marks.

A mark is a word such as ``zqjoblog``. The programs put theirs together while they run, so that a
mark in an answer says which part of a thing has been shown.
"""

from __future__ import annotations

import base64
import contextlib
import http.client
import io
import json
import re
from collections.abc import Iterator
from itertools import chain, product
from urllib.parse import quote, urlencode

import click
import pytest

import hostd
from hostd.api.route import V1
from hostd.api.server import ROUTES
from hostd.cli.group import hostctl, run_command_line
from hostd.errors import Error
from tests.cluster.lab import wait_for

APP = """
import os
import hostd

app = hostd.App("board", tags={"note": "zqapptag"})
Z = "zq"
if not hostd.is_local():
    print(Z + "applog")

@app.function(secrets=[hostd.Secret.from_name("key")])
def work(fails=False, text="zqappdefault"):
    print(Z + "calllog")
    with open(os.environ["HOSTD_OUTPUT"] + "/out", "w") as file:
        file.write(Z + "callfile")
    if fails:
        raise RuntimeError(Z + "callerror")
    return Z + "callresult"

@app.function(schedule=hostd.Cron("0 0 1 1 *"))
def yearly():
    raise RuntimeError(Z + "scheduleerror")
"""
JOB = """
Z=zq
echo "${Z}joblog"
echo "epoch 1 ${Z}jobmetric 0.5"
echo "epoch 2 ${Z}jobmetric 0.25"
echo "${Z}jobfile" > out
echo "RuntimeError: ${Z}joberror" >&2
exit 1
"""
MARKS = {
    "volume": {"volumepath", "volumefile"},
    "dict": {"dictkey", "dictvalue"},
    "queue": {"queueitem"},
    "secret": {"secretkey"},
    "image": {"imagepath", "imagefile", "imagevariable"},
    "snapshot": {"snapshotpath"},
    "sandbox": {"sandboxtag", "sandboxlog"},
    "app": {"apptag", "appversion", "applog", "appdefault", "scheduleerror"},
    "call": {"calllog", "callresult", "callerror", "callfile"},
    "job": {"jobcommand", "jobvariable", "jobvalue", "joblog", "jobmetric", "jobfile", "joberror"},
    "build": {"buildstep", "buildlog"},
}
"""The marks that the owner of each kind sees."""
HIDDEN_FROM_ALL = ("secretvalue", "jobsecret")
"""The values of a secret and of a job's ``--env``."""
MARK = re.compile(f"zq({'|'.join(chain(HIDDEN_FROM_ALL, *MARKS.values()))})")

READING_POSTS = ("/get", "/entries", "/items", "/files/batch", "/results")
ENDLESS = ("/stream", "/live", "/shell", "/exec", "/ssh", "/ports/{port}", "/watch", "/tunnels")
ENDLESS += ("/web-relay", "/link", "/browser", "{stream}")
COSTLY = ("/doctor", "/check", "/openapi.json", "/hostd.whl", "/cas", "/cluster/backup")
KINDS_OF_PATHS = {
    "volumes": ("volume",),
    "dicts": ("dict",),
    "queues": ("queue",),
    "secrets": ("secret",),
    "objects": ("volume", "dict", "queue", "secret"),
    "images": ("image", "snapshot"),
    "sandboxes": ("sandbox",),
    "apps": ("app",),
    "functions": ("function",),
    "schedules": ("schedule",),
    "calls": ("call", "job"),
    "jobs": ("job",),
    "builds": ("build",),
    "slurm": ("number",),
    "hosts": ("host",),
}
"""The kinds whose ids the routes below a path take. Any other route gets the ids of all work."""
WORK = ("job", "call", "app", "function", "container", "sandbox", "build")
READING_COMMANDS = re.compile(
    r"\b(list|show|history|builds|tree|reads|items|len|peek|ls|versions|du|deleted|conflicts"
    r"|artifacts|graph|inputs|processes|compare|logs|explain|ps|work|status|usage|events|top)$"
)
COMMANDS_OF_OTHERS = ("context", "cloud", "backup", "user provider", "host", "upgrade", "workspace")


def furnish(ada) -> dict[str, list[str]]:
    """Make Ada's things, and return their ids by kind."""

    def ask(method, path, body=None):
        return ada.client.request(method, V1 + path, body)

    ada.run("secret", "create", "key", "zqsecretkey=zqsecretvalue")
    ada.run("volume", "create", "data")
    ada.put("data", zqvolumepath="zqvolumefile")
    table = hostd.Dict.from_name("table", create_if_missing=True, client=ada.client)
    table["zqdictkey"] = "zqdictvalue"
    line = hostd.Queue.from_name("line", create_if_missing=True, client=ada.client)
    line.put("zqqueueitem")
    ids = {"dict": [table.object_id], "queue": [line.object_id]}
    for kind, name in (("secret", "key"), ("volume", "data")):
        ids[kind] = [ask("POST", "/objects", {"kind": kind, "name": name})["id"]]

    (ada.directory / "app.py").write_text(APP)
    app = ada.json("deploy", "app.py", "--tag", "zqappversion")["app"]
    functions = {each["name"]: each for each in app["functions"]}
    base = functions["work"]["image_id"]
    ids |= {"app": [app["id"]], "function": [functions["work"]["id"]]}
    ids["schedule"] = [functions["yearly"]["id"]]
    ids["call"] = [
        ask("POST", "/call/main/board/work", {"args": [fails], "wait_s": 55})["id"]
        for fails in (False, True)
    ]
    ask("POST", f"/schedules/{ids['schedule'][0]}/run")
    wait_for("the schedule fails", lambda: ask("GET", "/problems")["items"])

    (ada.directory / "job.sh").write_text(JOB)
    options = ("--env", "zqjobvariable=zqjobsecret", "--each", "rate=zqjobvalue", "--name", "train")
    job = ada.finish(*options, "sh", "job.sh", "zqjobcommand", "{rate}", state="failed").object_id
    ids["job"] = [job, f"{job}_0"]
    ids["number"] = [str(ask("GET", "/slurm/jobs?since=1&name=train")["items"][-1]["id"])]

    context = ada.directory / "context"
    context.mkdir()
    (context / "zqimagepath").write_text("zqimagefile")
    (context / "Dockerfile").write_text("FROM scratch\nCOPY zqimagepath /\nENV A=zqimagevariable\n")
    ada.run("build", "context", "--name", "tools")
    ids["image"] = [ask("GET", "/images/tools")["id"]]
    failing = "Z=zq; echo ${Z}buildlog; false zqbuildstep"
    (context / "Dockerfile").write_text(f"FROM {base}\nRUN {failing}\n")
    ada.daemon.hostctl("build", "context", env=ada.env, cwd=ada.directory)
    ids["build"] = [ask("GET", "/builds")["items"][0]["id"]]

    script = "Z=zq; echo ${Z}sandboxlog; mkdir /opt/s; touch /opt/s/${Z}snapshotpath; sleep 3600"
    wanted = {"image_id": base, "args": ["sh", "-c", script], "tags": {"note": "zqsandboxtag"}}
    sandbox = ask("POST", "/sandboxes", wanted | {"timeout_s": 3600})["id"]
    wait_for(
        "its file",
        lambda: "zq" in str(_quietly(ask, f"/sandboxes/{sandbox}/directory?path=/opt/s")),
    )
    snapshot = ask("POST", f"/sandboxes/{sandbox}/snapshot", {"path": "/opt/s"})["image_id"]
    ids |= {"sandbox": [sandbox], "snapshot": [snapshot]}
    containers = ask("GET", "/containers?all=1")["items"]
    ids["container"] = [each["id"] for each in containers if each["owner"] == "ada"]
    ids["host"] = [ask("GET", "/hosts")["items"][0]["id"]]
    return ids


def _quietly(ask, path):
    with contextlib.suppress(Error):
        return ask("GET", path)
    return None


def marks_in(text: str) -> set[str]:
    """Return the marks in a text, and in what it holds as base64."""
    found = set(MARK.findall(text))
    for word in re.findall(r'"([A-Za-z0-9+/]{12,}={0,2})"', text):
        with contextlib.suppress(ValueError):
            found |= set(MARK.findall(base64.b64decode(word).decode("latin-1")))
    return found


def requests_about(ids: dict[str, list[str]]) -> Iterator[tuple[str, str, object]]:
    """Yield a request of each route that reads, for each of the things that it can be about."""
    job = ids["job"][0]
    values = {"environment": ["main"], "name": ["ada/board"], "process": ["main"]}
    values |= {"conflict": ["1"]}
    asked = {"all": ["1"], "since": ["1"], "every_kind": ["1"], "to": [job], "jobs": [job]}
    asked |= {"path": ["/", "out", "/zqvolumepath"], "curves": ["5"], "limit": ["1000"]}
    for route in ROUTES:
        path = route.path.removeprefix(V1)
        reads = route.method == "GET" or (route.method == "POST" and path.endswith(READING_POSTS))
        if not reads or path.endswith((*ENDLESS, *COSTLY)) or path == route.path:
            continue
        kinds = KINDS_OF_PATHS.get(path.split("/")[1], WORK)
        kinds = ids if path.startswith("/sharing") else kinds
        own = [each for kind in kinds for each in ids[kind]]
        names = re.findall(r"\{(\w+)", path)
        query = {name: asked[name] for name, _ in route.query if name in asked}
        if path == "/objects":
            query = {"kind": ["volume", "dict", "queue", "secret"]}
        if path in ("/usage", "/usage.csv"):
            query = {}
        body = {} if route.method == "POST" else None
        if path.endswith("/batch"):
            body = {"paths": ["out", "/zqvolumepath"]}
        if path == "/results":
            body = {"wanted": [{"call": each} for each in ids["call"]]}
        for chosen in product(
            *(own if e in ("id", "ref") else values.get(e, ["x"]) for e in names)
        ):
            filled = path
            for each in chosen:
                filled = re.sub(r"\{[^}]*\}", quote(each, safe=""), filled, count=1)
            for parameters in product(*query.values()):
                yield (
                    route.method,
                    f"{V1}{filled}?{urlencode([*zip(query, parameters, strict=True)])}",
                    body,
                )


def seen_through_routes(user, ids) -> dict[str, set[str]]:
    """Return each mark that a person gets from any route, with the requests that have shown it."""
    found: dict[str, set[str]] = {}
    address = user.env["HOSTD_URL"].removeprefix("http://")
    for method, target, body in requests_about(ids):
        text = _answer(address, user.env["HOSTD_TOKEN"], method, target, body)
        # A refusal may repeat what was asked for.
        for mark in marks_in(text) - marks_in(f"{target} {body}"):
            found.setdefault(mark, set()).add(f"{method} {target}")
    return found


def _answer(address: str, token: str, method: str, target: str, body: object) -> str:

    with contextlib.closing(http.client.HTTPConnection(address, timeout=60)) as connection:
        data = None if body is None else json.dumps(body)
        connection.request(method, target, data, {"Authorization": f"Bearer {token}"})
        answer = connection.getresponse()
        content = answer.read().decode("latin-1")
    assert answer.status != 500, (target, content)
    return f"{answer.headers}\n{content}"


def _commands(
    group: click.Group, path: tuple[str, ...] = ()
) -> Iterator[tuple[str, click.Command]]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from _commands(command, (*path, name))
        else:
            yield " ".join((*path, name)), command


def command_lines_about(ids: dict[str, list[str]]) -> Iterator[list[str]]:
    """Yield a line of each command that reads, for each of the things that it can be about."""
    refs = {"volume": ["ada/data"], "dict": ["ada/table"], "queue": ["ada/line"]}
    refs |= {"image": ["ada/tools", *ids["snapshot"]], "app": ["ada/board"], "job": ["ada/train"]}
    refs |= {"calls": ids["call"], "function": ids["function"], "schedule": ids["schedule"]}
    refs |= {"container": ids["container"], "sandbox": ids["sandbox"]}
    work = [each for kind in WORK for each in ids[kind]]
    for name, command in _commands(hostctl()):
        if not READING_COMMANDS.search(name) or name.startswith(COMMANDS_OF_OTHERS):
            continue
        words = name.split() + [e for each in command.params for e in each.opts if e == "--all"]
        if any(isinstance(each, click.Argument) and each.required for each in command.params):
            yield from ([*words, ref] for ref in refs.get(words[0], work))
        else:
            yield words
    yield ["volume", "get", "ada/data", "zqvolumepath", "-"]
    yield ["job", "diff", "ada/train", "ada/train"]


def seen_through_commands(user, ids) -> dict[str, set[str]]:
    """Return each mark that a person gets from any command, with the lines that have shown it."""
    found: dict[str, set[str]] = {}
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("HOSTD_SOCKET", raising=False)
        for name, value in user.env.items():
            patch.setenv(name, value)
        for words in command_lines_about(ids):
            output = io.TextIOWrapper(io.BytesIO(), write_through=True)
            with contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
                run_command_line(words)
            text = output.buffer.getvalue().decode()
            for mark in marks_in(text) - marks_in(" ".join(words)):
                found.setdefault(mark, set()).add(" ".join(["hostctl", *words]))
    return found
