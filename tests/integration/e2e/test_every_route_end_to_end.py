"""Every route, from the route table: with every role, and with bad requests.

The tests share one daemon and run in this order: the later ones wear its things out.
"""

import json
import os
import random
import sqlite3
import ssl
from contextlib import ExitStack, closing, suppress
from itertools import chain, islice, product
from typing import Literal, get_args, get_origin
from unittest import SkipTest

import msgspec
import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis.errors import Unsatisfiable

from hostd.api import openapi
from hostd.api.route import V1
from hostd.api.server import ROUTES
from hostd.model import ROLES, may
from tests.cluster.lab import wait_for
from tests.furnished import UPGRADE, WEB_PORT, Request, furnished

IS_FUZZING = os.environ.get("HOSTD_TEST_FUZZ") == "1"
FUZZED_EXAMPLES = int(os.environ.get("HOSTD_TEST_EXAMPLES", "50"))
MOVING = ("log", "meta", "traces", "images", "layers", "alerts", "uploads", "attempts", "hosts")
MOVING += ("usage", "usage_days", "usage_marks", "job_curves", "job_attempts", "job_tasks")
MOVING += ("job_epoch", "job_notices", "host_patience", "replies", "answers", "cluster")
MOVING += ("jobs", "calls", "call_inputs")
"""Tables that change, or may, while nobody asks for anything."""
COSTLY = ("doctor", "archive", "check", "openapi.json", "overlap", "/cas")
CONTENT_OF_JOBS = tuple(
    f"/jobs/{{id}}/{each}"
    for each in ("files/content", "files/batch", "provenance", "diff", "events")
)
HERS_WITHOUT_RULE = (
    *("POST /work/{id}/stop", "POST /containers/{id}/stop", "POST /sharing/{id}", "GET /logs/{id}"),
    *("GET /jobs/{id}/results", "GET /jobs/{id}/results.csv", "GET /calls/{id}/result"),
    *("GET /deployments/{environment}/{name}", "POST /call/{environment}/{app}/{function}"),
    "POST /endpoints/{label}/links",
)
"""The handlers of these routes refuse a colleague by themselves."""
ADMINS_OWN = ("/users", "/cluster/policy", "/cluster/settings")


def is_harmless(route) -> bool:
    """Whether it leaves this daemon in its cluster, dials nobody and names no file of the host."""
    path = route.path.removeprefix(V1)
    if route.needs == "admin" and route.method != "GET":
        return path.startswith(ADMINS_OWN)
    return not path.endswith(("/push", "/notifications/test", "/cas/verify", "/cas/gc"))


def ends_something(request: Request) -> bool:
    endings = ("/stop", "/cancel", "/terminate", "/rollback", "/deployments", "PUT /apps/{id}")
    endings += ("/requeue",)
    endings += ("/hold", "/rerun", "/snapshot", "/memory-snapshots", "PATCH /hosts/{id}")
    return request.route.method == "DELETE" or request.key.endswith(endings)


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with furnished(tmp_path_factory.mktemp("lab")) as made:
        yield made


def state_of(lab) -> dict:
    """The replicated tables, and what only the daemon's memory has."""
    with closing(sqlite3.connect(f"file:{lab.daemon.data_dir}/state.db?mode=ro", uri=True)) as db:
        names = [
            name for (name,) in db.execute("SELECT name FROM sqlite_master WHERE type='table'")
        ]
        state = {
            name: db.execute(f"SELECT * FROM {name}").fetchall()
            for name in names
            if name not in MOVING
        }
    for kind in ("apps", "sandboxes", "jobs"):
        state["/" + kind] = sorted(each["id"] for each in lab.root("GET", "/" + kind)["items"])
    host, ids = lab.root("GET", "/hosts")["items"][0], lab.ids
    state["host"] = host["state"], host["labels"]
    job, call = (lab.root("GET", f"/{kind}/{ids[kind]}") for kind in ("jobs", "calls"))
    state["work"] = job["state"], job["priority"], call["state"], call["container_id"]
    state["image"] = lab.root("GET", f"/images/{ids['images']}")["id"]
    state["function"] = lab.root("GET", f"/functions/{ids['functions']}")
    state["files"] = lab.root("GET", f"/sandboxes/{ids['sandboxes']}/directory?path=/tmp")
    return state


def roles_in_turn(lab):
    for role, who in product(ROLES, ("ada", "bob")):
        lab.root("PATCH", f"/users/{who}", {"role": role})
        yield role, who
        lab.root("PATCH", f"/users/{who}", {"role": "user"})


def is_forbidden(request: Request, role: str, who: str) -> bool:
    if request.route.without_token:
        return False
    if not may(role, request.route.needs):
        return True
    if request.key in ("POST /tokens", "DELETE /tokens/{id}"):  # Of a third user.
        return role != "admin"
    if role == "viewer" and request.key.startswith(("POST /objects", "GET /deployments/")):
        return True  # They would make a dict, and run an earlier version.
    if role == "viewer" and request.key.endswith(CONTENT_OF_JOBS):
        return True  # The job is not shared with them by name.
    if request.key == "DELETE /proxy-tokens/{id}":
        return who == "bob" and role != "admin"
    if request.key == "GET /memory-snapshots/{snapshot}":  # This lab has none, so it is not found.
        return False
    if request.key == "POST /slurm/jobs":  # A token is no Unix user.
        return True
    is_of_job = request.key.startswith(("POST /jobs/", "POST /slurm/jobs/", "PUT /tensorboard"))
    is_new = request.key.endswith(("POST /apps", "POST /builds", "POST /deployments", "/sandboxes"))
    is_hers = is_of_job or request.key in HERS_WITHOUT_RULE
    is_hers |= request.route.rule is not None and not is_new
    return is_hers and who == "bob" and not may(role, "operator")


def only_reads(request: Request) -> bool:
    makes = ("POST /objects", "POST /tokens", "DELETE /tokens/{id}", "GET /deployments/")
    return request.route.needs == "viewer" and not request.key.startswith(makes)


@pytest.mark.parametrize("is_costly", [False, pytest.param(True, marks=pytest.mark.long)])
def test_what_is_forbidden_or_only_reads_changes_nothing_for_any_role_and_user(lab, is_costly):
    """A viewer's requests are all of one kind or the other."""
    requests = [lab.request(route) for route in ROUTES if not route.without_token]
    requests = [each for each in requests if each.key.endswith(COSTLY) == is_costly]
    for role, who in roles_in_turn(lab):
        before, wrong = state_of(lab), []
        for request in requests:
            if is_forbidden(request, role, who):
                if (answer := lab.send(who, request))[0] != 403:
                    wrong.append((request.key, *answer))
            elif not only_reads(request):
                assert role != "viewer", request.key
            elif not is_costly or role == "viewer":
                status, problem = lab.send(who, request)
                wrong += [(request.key, problem)] if status in (401, 403, 500) else []
        assert wrong == [], (role, who)
        assert state_of(lab) == before, (role, who)


def with_each_choice(good: Request):
    """Yield the request with each subset of its fields, and each value of a field with choices."""
    options = []
    for each in msgspec.structs.fields(good.route.request):
        values = [good.body[each.name]] if each.name in good.body else []
        if get_origin(each.type) is Literal or each.type is bool:
            values = list(get_args(each.type) or (True, False))
        options.append([{}, *({each.name: value} for value in values)])
    for parts in product(*options):
        yield good._replace(body={name: value for part in parts for name, value in part.items()})


def test_no_form_of_a_request_that_viewers_may_send_changes_anything(lab):
    """One sample for each route is not enough where the handler decides by the body's fields."""
    routes = [e for e in ROUTES if e.needs == "viewer" and e.request and not e.without_token]
    requests = [lab.request(each) for each in routes if "/tokens" not in each.path]
    forms = [form for request in requests for form in with_each_choice(request)]
    assert {"kind": "volume"} in [form.body for form in forms]
    lab.root("PATCH", "/users/bob", {"role": "viewer"})
    try:
        before = state_of(lab)
        assert 500 not in {lab.send("bob", form)[0] for form in forms}
        assert state_of(lab) == before
    finally:
        lab.root("PATCH", "/users/bob", {"role": "user"})


def test_what_is_not_forbidden_is_allowed(lab):
    """So the requests of the test above were such as would have changed something."""
    before, done = state_of(lab), set()
    for role, who in roles_in_turn(lab):
        for request in map(lab.request, filter(is_harmless, ROUTES)):
            is_left_out = (
                only_reads(request) or ends_something(request) or request.route.without_token
            )
            if is_left_out or is_forbidden(request, role, who) or request.key == "POST /artifacts":
                continue
            if request.key in done and request.key.endswith(("/sandboxes", "/run", "{function}")):
                continue  # Each starts a container.
            status, problem = lab.send(who, request)
            is_of_code = request.key.endswith(("/commit", "/reload", "/volume-sync", "/web-relay"))
            assert status not in ((401, 500) if is_of_code else (401, 403, 500)), problem
            done |= {request.key} if status < 400 else set()
    assert len(done) > 30
    assert state_of(lab) != before


def ended(connection) -> bool:
    with suppress(ConnectionResetError):
        while connection.recv(65_536):
            pass
    return True


def text_frame(record: dict) -> bytes:
    data = json.dumps(record).encode()
    return b"\x81\xfe" + len(data).to_bytes(2, "big") + bytes(4) + data


def test_shells_tunnels_and_links_end_with_the_token_and_are_in_the_events(lab):
    lab.add_user("olga", "operator")
    ids, sleep = lab.ids, {"args": ["sleep", "3600"]}
    container = ids["containers"]
    gate = lab.ask("olga", "POST", f"/sandboxes/{ids['sandboxes']}/tokens", {})
    wanted = {"name": "writes", "image_id": ids["images"], "cpu": 0.1}
    job = lab.root("POST", "/jobs", wanted | {"command": ["sh", "-c", "echo 1 > $HOSTD_OUTPUT/f"]})
    wait_for("its file", lambda: lab.root("GET", f"/calls/{job['id']}/artifacts")["items"])
    link = lab.ask("olga", "POST", f"/calls/{job['id']}/artifacts/links", {"path": "f"})["path"]
    proxy = lab.ask("olga", "POST", "/proxy-tokens", {})
    with ExitStack() as stack:

        def opened(target, who="olga", first=None, **options):
            answer, connection = stack.enter_context(lab.open(who, "GET", target, **options))
            assert answer.status in (101, 200), (target, answer.read())
            if first is not None:
                connection.sendall(text_frame(first))
            return connection

        opened(link, "")
        pair = {"Modal-Key": proxy["id"], "Modal-Secret": proxy["secret"]}
        connections = [
            opened(f"{V1}/containers/{container[:-2]}/exec", first=sleep, headers=UPGRADE),
            opened(f"{V1}/shell", first={"image_id": ids["images"], **sleep}, headers=UPGRADE),
            opened(f"{V1}/tunnels?container={container}&port=80"),
            opened(f"{V1}/containers/{container}/ports/80"),
            opened(f"{V1}/containers/{container}/ssh", headers=UPGRADE),
            opened(f"{V1}/logs/{ids['jobs']}?follow=1"),
            opened("/web/hers/", "", headers=pair, port=WEB_PORT),
        ]
        lab.root("DELETE", "/tokens/" + lab.tokens["olga"]["id"])
        assert all(map(ended, connections))
    with lab.open("", "GET", link) as (answer, _):
        assert answer.status == 403
    assert gate_status(lab, gate) == 401
    assert gate_status(lab, lab.root("POST", f"/sandboxes/{ids['sandboxes']}/tokens", {})) == 502

    inside = f"/containers/{container}/processes"
    wait_for("the command ends", lambda: "sleep" not in str(lab.root("GET", inside)))
    with lab.open("bob", "GET", f"{V1}/containers/{container}/exec", headers=UPGRADE) as (
        answer,
        _,
    ):
        assert answer.status == 403
    events = lab.root("GET", "/events?limit=10000")["items"]
    assert {
        f"ran a command in container {container}",
        "opened a shell",
        f"opened a tunnel to container {container}",
        f"connected to a port of container {container}",
        f"connected by SSH to container {container}",
    } <= {each["text"] for each in events if each["actor"] == "olga (token)"}
    replaced = [each for each in events if each["text"] == "deployed app hers, replacing version 1"]
    assert [each["target"] for each in replaced] == [f"hers {ids['apps']}"]
    refused = {each["request"] for each in events if each["outcome"] == "permission_denied"}
    assert f"GET {V1}/containers/{container}/exec" in refused


def gate_status(lab, gate: dict) -> int:
    context = ssl.create_default_context(cadata=gate["tunnel"]["ca"])
    context.check_hostname = False
    with context.wrap_socket(lab.dial(gate["tunnel"]["host_port"])) as connection:
        asked = f"GET / HTTP/1.1\r\nHost: h\r\nAuthorization: Bearer {gate['token']}\r\n\r\n"
        connection.sendall(asked.encode())
        return int(connection.recv(4096).split()[1])


# --- bad requests ---------------------------------------------------------------------------------

TEXTS = (
    "",
    "0",
    "-1",
    "²",
    "1e999",
    "nan",
    str(2**63),
    str(2**63 - 1),
    "9" * 5_000,
    "\0",
    "\ud800",
)
TEXTS += ("..", "/../..", "%", "*", "é" * 300, "a\nb", "fu-a+!", "sb-", "blake3:0")
NUMBERS = (0, -1, 2**31, 2**63 - 1, 2**63, -(2**63) - 1, 10**400, 1e308, 1e-320)
VALUES = (*NUMBERS, "", "\0", "/\0", "/", "..", "é" * 300, "/" + "a" * 300, "a\nb", None, [], {})
VALUES += ([""], ["\0"], {"": ""}, {"A": "\0"}, {"a=b": "c"})
BODIES = (b"", b"[", b"null", b'{"\xff": 1}', b'{"name": "\xff"}', b'{"args":' + b"[" * 9_000)
HEADERS = ({"Content-Encoding": "gzip"}, {"Idempotency-Key": "\xff"}, {"Hostd-Here": "1"})
HEADERS += ({"Upgrade": "websocket"}, {"Range": "bytes=9-1"}, {"Content-Type": "application/cbor"})
HEADERS += ({"Cookie": "__Host-hostd=\xff.\xff"}, {"Host": "[:"}, {"Hostd-Identity": "{"})
ADDRESSES = ("callback_url", "notify", "targets", "mounts", "recipe")
"""Fields in which a generated value could name another machine."""
PARTS = 8
"""The spoiled requests are sent in so many tests, so that a run can stop between them."""


def spoiled(good: Request):
    """The request with one part replaced, in each way; with the headers to send."""
    for name, text in product(good.parameters, TEXTS):
        yield good._replace(parameters=good.parameters | {name: text}), {}
    for (name, _), text in product(good.route.query, TEXTS):
        yield good._replace(query=good.query | {name: text}), {}
    for name, value in product(getattr(good.route.request, "__struct_fields__", ()), VALUES):
        if name not in ADDRESSES:
            yield good._replace(body=good.body | {name: value}), {}
    for body in BODIES if good.route.method != "GET" else ():
        yield good._replace(body=body), {}
    for headers in () if good.key.endswith(COSTLY) else HEADERS:
        yield good, {"headers": headers}


class Faults:
    """Sends requests as an admin, and keeps those that the daemon took for its own fault."""

    def __init__(self, lab) -> None:
        self.lab, self.found, self.sent = lab, {}, 0
        self.logged = lab.daemon.log_path.stat().st_size
        self.who = f"admin-{self.logged}-{os.urandom(3).hex()}"
        lab.add_user(self.who, "admin")

    def send(self, request: Request, **options) -> None:
        self.sent += 1
        with suppress(TimeoutError, ConnectionError):  # It waits, as it was asked to.
            status, problem = self.lab.send(self.who, request, timeout_s=2, **options)
            if status == 500:
                asked = f"{request.target[:200]} {ascii(request.body)[:300]} {options}"
                self.found.setdefault((request.key, problem[:300]), asked)

    def check(self) -> None:
        self.lab.ask(self.who, "GET", "/session")
        log = self.lab.daemon.log_path.read_bytes()[self.logged :].decode(errors="replace")
        assert not self.found, "\n".join(f"{k} {v}" for k, v in self.found.items()) + log[-9_000:]
        assert not IS_FUZZING or "request failed" not in log  # Also after an answer has begun.


def lasting(lab, share: int) -> list[Request]:
    """Those that end nothing; for a sample also none that starts a container or takes seconds."""
    slow = ("/sandboxes", *COSTLY, "/run", "{function}") if share > 1 else ()
    requests = map(lab.request, filter(is_harmless, ROUTES))
    return [each for each in requests if not ends_something(each) and not each.key.endswith(slow)]


def test_no_spoiled_request_of_a_sample_is_an_error_of_the_server(lab):
    faults, chance, share = Faults(lab), random.Random(None if IS_FUZZING else 18), 40
    for good in lasting(lab, share):
        for request, options in spoiled(good):
            if not chance.randrange(share):
                faults.send(request, **options)
    assert faults.sent > 4_000 / share
    faults.check()


@pytest.mark.long
@pytest.mark.parametrize("part", range(PARTS))
def test_no_spoiled_request_is_an_error_of_the_server(lab, part):
    faults = Faults(lab)
    requests = chain.from_iterable(map(spoiled, lasting(lab, 1)))
    for request, options in islice(requests, part, None, PARTS):
        faults.send(request, **options)
    assert faults.sent > 4_000 / PARTS
    faults.check()


def without_addresses(value):
    if isinstance(value, dict):
        return {k: without_addresses(v) for k, v in value.items() if k not in ADDRESSES}
    return [without_addresses(each) for each in value] if isinstance(value, list) else value


@pytest.mark.parametrize(
    ("share", "examples"),
    [(16, 3), pytest.param(1, FUZZED_EXAMPLES if IS_FUZZING else 4, marks=pytest.mark.long)],
)
@pytest.mark.timeout(3_600)
def test_schemathesis_finds_no_error_of_the_server(lab, share, examples):
    import schemathesis  # The collection of other tests need not wait for it.

    of_all_routes = msgspec.to_builtins(openapi.document(ROUTES))
    schema, faults = schemathesis.openapi.from_dict(of_all_routes), Faults(lab)
    chosen = [each for each in lasting(lab, share) if each.route.request or each.route.query]
    # A recipe names registries; the others take seconds to generate.
    left_out = ("/builds", *(("/apps", "POST /jobs") if share > 1 else ()))
    chosen = [each for each in chosen if not each.key.endswith(left_out)]
    for good, mode in product(chosen[::share], schemathesis.GenerationMode):
        path = openapi._PARAMETER.sub(r"{\1}", good.route.path)
        cases = schema[path][good.route.method].as_strategy(generation_mode=mode)
        send_cases(faults, good, cases, examples)
    assert faults.sent >= 80 / share
    faults.check()


def send_cases(faults: Faults, good: Request, cases, examples: int) -> None:
    @settings(
        max_examples=examples, phases=[Phase.generate], suppress_health_check=list(HealthCheck)
    )
    @given(cases)
    def send(case):
        body = without_addresses(case.body) if good.route.request else None
        query = {str(name): str(value) for name, value in (case.query or {}).items()}
        faults.send(good._replace(query=query, body=body))

    with suppress(Unsatisfiable, SkipTest):  # Any text fits: no request breaks the schema.
        send()


@pytest.mark.long
def test_no_spoiled_request_that_ends_something_is_an_error_of_the_server(lab):
    faults = Faults(lab)
    for good in filter(ends_something, map(lab.request, filter(is_harmless, ROUTES))):
        for request, options in spoiled(good):
            faults.send(request, **options)
    assert faults.sent > 500
    faults.check()
