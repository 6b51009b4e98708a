"""Every public call with arguments that cannot be: a typed error at once, which names the value.

One table for the whole SDK. ``test_every_public_name_is_in_the_table`` fails for a new name without
rows.
"""

from __future__ import annotations

import inspect
import io
from collections.abc import Callable, Iterator
from functools import partial
from types import FunctionType
from typing import Any

import pytest

import hostd
from hostd import exception
from hostd.sdk import twin
from hostd.sdk.arguments import _test_of

nan, inf = float("nan"), float("inf")
BAD_NAMES = ["", "a/b", "..", ".hidden", "-flag", "a b", "nul\0", "ü", "x" * 65, "x" * 1_000_000]
BAD_OWNED_NAMES = [name.replace("/", "//") for name in BAD_NAMES]
BAD_IDS = ["", "a/b", "a b", "nul\0", "line\nbreak", "ü", "x" * 1_000_000, 7, None]
BAD_PATHS = ["", "nul\0", "x" * 5_000, 7, None]
BAD_NAMES_OF_OTHER_TYPES = [7, b"name", ["a"]]


def plain(value: int) -> int:
    return value


class Plain:
    size: int = hostd.parameter(default=1)

    @hostd.method()
    def run(self) -> None: ...


class Required:
    size: int = hostd.parameter()
    text: str = hostd.parameter(default="")

    @hostd.method()
    def run(self) -> None: ...


class Empty:
    pass


class Constructed:
    def __init__(self, size: int) -> None: ...

    @hostd.method()
    def run(self) -> None: ...


app = hostd.App("bad")
function = app.function()(plain)
model: Any = app.cls()(Plain)
required: Any = app.cls()(Required)
constructed: Any = app.cls()(Constructed)
both: Any = hostd.concurrent(max_inputs=2)

queue = hostd.Queue.from_id("qu-1")
volume = hostd.Volume.from_id("vo-1")
spawned: Any = hostd.FunctionCall.from_id("fc-1")

Call = Callable[[], Any]


def each(call: Callable[[Any], Any], values: list[Any]) -> list[Call]:
    return [lambda value=value: call(value) for value in values]


def keyword(decorator: Callable[..., Any], name: str, *values: Any) -> list[Call]:
    return [lambda value=value: decorator(**{name: value}) for value in values]


def keywords(decorator: Callable[..., Any]) -> list[Call]:
    """Those that functions, classes and their variants share."""
    numbers = [-1, nan, inf, "2", 1e12, [1]]
    return [
        *keyword(decorator, "cpu", *numbers, 0, (2, 1), (1, 2, 3), (1, nan), True),
        *keyword(decorator, "memory", *numbers, 0, 8, (256, 128), "1 GiB"),
        *keyword(decorator, "timeout", *numbers, 0, 86_401),
        *keyword(decorator, "scaledown_window", *numbers, 0, 1, 3_601),
        *keyword(decorator, "max_containers", *numbers, 0, 1.5, True),
        *keyword(decorator, "buffer_containers", *numbers, 1.5),
        *keyword(decorator, "retries", -1, 101, nan, "3", 1.5, True, object()),
        *keyword(decorator, "env", "A=1", ["A"], {"A": 1}, {"A-B": "1"}, {"": "1"}, {1: "1"},
                 {"A": "nul\0"}),
        *keyword(decorator, "secrets", "name", ["name"], [None], 7),
        *keyword(decorator, "volumes", "/data", {"/data": "name"}, {"data": object()}, {"/": 1}),
    ]  # fmt: skip


def definitions(decorator: Callable[..., Any]) -> list[Call]:
    return [
        *keywords(decorator),
        *keyword(decorator, "image", "python:3.12", object()),
        *keyword(decorator, "min_containers", -1, nan, 1.5, "1", 1e9),
        *keyword(decorator, "callback_url", "", "file:///etc/passwd", 7),
        *keyword(decorator, "startup_timeout", -1, 0, nan, "1"),
        *keyword(decorator, "hosts", "gpu1", [""], [7], ["nul\0"], ["x" * 1_000_000]),
        *keyword(decorator, "labels", "a=b", ["a"], {"a": 1}, {"": "b"}, {"a": "x" * 64}),
        *keyword(decorator, "ephemeral_disk", 0, -1, nan, "1G", 1 << 40),
        *keyword(decorator, "network_file_systems", "/data", {"/data": "name"}),
        *keyword(decorator, "block_network", "no", 1),
        *keyword(decorator, "single_use_containers", "no", 1),
        *keyword(decorator, "restrict_modal_access", "no"),
        lambda: decorator(min_containers=3, max_containers=2),
        lambda: decorator(plain),
        lambda: decorator("name"),
    ]


TABLE: dict[str, list[Call]] = {
    "App": [
        *each(hostd.App, [*BAD_NAMES, *BAD_NAMES_OF_OTHER_TYPES]),
        *keyword(hostd.App, "image", "python:3.12"),
        *keyword(hostd.App, "secrets", ["name"], "name"),
        *keyword(hostd.App, "volumes", {"data": object()}, "/data"),
        *keyword(hostd.App, "include_source", "no"),
        lambda: hostd.App("a").run(name="a/b"),
        lambda: hostd.App("a").include("b"),  # type: ignore[arg-type]  # on purpose
        *keyword(hostd.App, "tags", {"a b": "c"}, {"a": 1}, {"a": "x" * 257}),
        lambda: hostd.App("a").get_tags(),
        lambda: hostd.App().deploy(),
        lambda: hostd.App("a").deploy(strategy="blue-green"),  # type: ignore[arg-type]  # on purpose
        lambda: hostd.App("a").local_entrypoint(plain),
        lambda: hostd.App("a").local_entrypoint()(7),  # type: ignore[arg-type]  # on purpose
    ],
    "Job": [
        hostd.Job.submit,
        lambda: hostd.Job.submit("nul\0", no_files=True),
        *each(hostd.Job.from_id, BAD_IDS),
        *keyword(partial(hostd.Job.submit, "true"), "time", 0, "soon"),
        *keyword(partial(hostd.Job.submit, "true"), "priority", 10**9),
        *keyword(partial(hostd.Job.submit, "true"), "work_class", "first"),
        *keyword(partial(hostd.Job.submit, "true"), "secrets", ["name"]),
    ],
    "HostPath": each(hostd.HostPath, ["relative", 7]),
    "Function": [
        *definitions(app.function),
        *keyword(lambda name: app.function(name=name)(plain), "name", *BAD_NAMES, 7),
        *keyword(app.function, "schedule", "0 9 * * *", 5),
        *keyword(app.function, "serialized", "yes"),
        *keyword(app.function, "is_generator", "yes"),
        *keyword(app.function, "nonpreemptible", "yes"),
        lambda: app.function()(7),  # type: ignore[arg-type]  # on purpose
        lambda: app.function()(Plain),
        lambda: app.function()(function),
        lambda: app.function()(lambda: 1),
        lambda: app.function()(Plain().run),
        lambda: function(1),
        lambda: function.remote(1),
        lambda: function.map(),
        lambda: function.map([1], order_outputs="no"),  # type: ignore[call-overload]  # on purpose
        lambda: function.map([1], return_exceptions="no"),  # type: ignore[call-overload]  # on purpose
        lambda: function.remote_gen(1),  # type: ignore[misc]  # on purpose
        *keywords(function.with_options),
        *keyword(
            lambda max_inputs: function.with_concurrency(max_inputs=max_inputs),
            "max_inputs",
            0,
            1_001,
            nan,
            "2",
            None,
        ),
        lambda: function.with_batching(max_batch_size=0, wait_ms=1),
        *keyword(function.update_autoscaler, "min_containers", -1, nan, "1"),
        lambda: function.update_autoscaler(min_containers=3, max_containers=2),
        *each(lambda name: hostd.Function.from_name(name, "f"), [*BAD_OWNED_NAMES, 7]),
        *each(lambda name: hostd.Function.from_name("a", name), ["a/b", "..", "nul\0", 7]),
    ],
    "Cls": [
        *definitions(app.cls),
        lambda: app.cls()(plain),
        lambda: app.cls()(Empty),
        lambda: app.cls()(model),
        lambda: app.cls(min_containers=1)(Required),
        lambda: model(1),
        lambda: model(colour="red"),
        lambda: model(size="1"),
        lambda: model(size=True),
        lambda: model(size=object()),
        lambda: required(),
        lambda: required(size=1, text=nan),
        lambda: constructed(),
        lambda: constructed(object()),
        lambda: model.run,
        lambda: model().run(),
        lambda: model.update_autoscaler(min_containers=1),
        lambda: model().run.update_autoscaler(min_containers=1),
        *keywords(model.with_options),
    ],
    "method": [
        lambda: hostd.method(plain),
        lambda: hostd.method()(Plain),
        lambda: hostd.method()(7),
        lambda: hostd.method()(function),
        lambda: hostd.method()(hostd.method()(plain)),
    ],
    "enter": [
        lambda: hostd.enter(plain),
        lambda: hostd.enter()(Plain),
        lambda: hostd.enter(snap=3),
    ],  # type: ignore[arg-type]  # on purpose
    "exit": [lambda: hostd.exit(plain), lambda: hostd.exit()(hostd.enter()(lambda self: 1))],
    "parameter": [lambda: model(missing=1)],
    "clustered": keyword(hostd.clustered, "size", 0, 251, "2", 1.5, True),
    "Cluster": [hostd.Cluster.from_context, hostd.Cluster.from_id("cu-1").container_ips],
    "concurrent": [
        lambda: hostd.concurrent(plain),
        lambda: hostd.concurrent(),
        *keyword(hostd.concurrent, "max_inputs", 0, -1, 1_001, nan, "2", 1.5, True),
        lambda: hostd.concurrent(max_inputs=2, target_inputs=3),
        lambda: both(function),
        lambda: both(hostd.method()(plain)),
        lambda: app.function(single_use_containers=True)(hostd.concurrent(max_inputs=2)(lambda: 1)),
    ],
    "batched": [
        lambda: hostd.batched(plain),
        lambda: hostd.batched(max_batch_size=8),
        *keyword(lambda n: hostd.batched(max_batch_size=n, wait_ms=1), "n", 0, 1_001, nan, "2"),
        *keyword(lambda n: hostd.batched(max_batch_size=2, wait_ms=n), "n", -1, 600_001, nan, "2"),
        lambda: hostd.batched(max_batch_size=2, wait_ms=1)(function),
    ],
    "Executor": keyword(hostd.Executor, "max_workers", 0, -1, nan, "2"),
    "Retries": [
        *keyword(hostd.Retries, "max_retries", -1, 101, nan, "3", None, 1.5, True),
        lambda: hostd.Retries(max_retries=1, backoff_coefficient=0.5),
        lambda: hostd.Retries(max_retries=1, backoff_coefficient=nan),
        lambda: hostd.Retries(max_retries=1, initial_delay=61),
        lambda: hostd.Retries(max_retries=1, max_delay="1"),  # type: ignore[arg-type]  # on purpose
    ],
    "Cron": [
        *each(hostd.Cron, ["", "* * *", 5, None]),
        lambda: hostd.Cron("0 9 * * *", timezone="Mars/Base"),
    ],
    "Period": [
        lambda: hostd.Period(),
        *keyword(hostd.Period, "seconds", -1, 0, nan, inf, "5"),
        *keyword(hostd.Period, "hours", -1, nan, 1e12, True),
    ],
    "Image": [
        *keyword(hostd.Image.debian_slim, "force_build", "no"),
        *keyword(
            lambda **given: hostd.Image.debian_slim().run_commands("ls", **given),
            "force_build",
            "no",
        ),
        *each(hostd.Image.from_registry, ["", 7, "nul\0"]),
        *each(hostd.Image.debian_slim().pip_install, [7, [["nested", 7]]]),
        *each(hostd.Image.debian_slim().env, ["A=1", {"A": 1}, {"A-B": "x"}]),
    ],
    "Dict": [
        *each(hostd.Dict.from_name, [*BAD_OWNED_NAMES, 7]),
        *each(hostd.Dict.from_id, BAD_IDS),
        *each(lambda name: hostd.Dict.from_name("a", environment_name=name), BAD_NAMES[1:]),
        *each(hostd.Dict.from_id("di-1").update, [7, "ab", [1]]),
        *keyword(lambda **given: hostd.Dict.from_name("a", **given), "create_if_missing", "no"),
    ],
    "Queue": [
        *each(hostd.Queue.from_name, [*BAD_OWNED_NAMES, 7]),
        *each(hostd.Queue.from_id, BAD_IDS),
        *keyword(queue.get, "timeout", -1, nan, "1"),
        *keyword(queue.get, "partition", "", "x" * 65, 7),
        *each(queue.get_many, [0, -1, 1.5, "1"]),
        *keyword(partial(queue.put, 1), "timeout", -1, nan, "1"),
        *keyword(partial(queue.put, 1), "partition_ttl", 0, -1, nan, inf, "1"),
        *each(queue.put_many, [7, "ab"]),
        *keyword(lambda **given: list(queue.iterate(**given)), "item_poll_timeout", -1, nan, "1"),
    ],
    "Volume": [
        *each(hostd.Volume.from_name, [*BAD_OWNED_NAMES, 7]),
        *each(hostd.Volume.from_id, BAD_IDS),
        *each(volume.listdir, BAD_PATHS),
        *each(volume.remove_file, BAD_PATHS),
        *each(lambda path: list(volume.read_file(path)), BAD_PATHS),
        *each(lambda path: volume.copy_files([path], "a"), BAD_PATHS),
        *each(lambda path: volume.batch_upload().put_file(io.BytesIO(), path), [*BAD_PATHS, ".."]),
        *each(volume.restore, [0, -1, 1.5, "1", 1 << 70]),
        *each(volume.rename, [*BAD_NAMES, 7]),
        *keyword(volume.with_mount_options, "sub_path", "..", "a/../b", "nul\0", 7),
        lambda: volume.read_range("a", -1, 1),
        lambda: volume.read_range("a", 0, -1),
    ],
    "FunctionCall": [
        *each(hostd.FunctionCall.from_id, BAD_IDS),
        *each(spawned.get, [-1, nan, "1"]),
        *keyword(spawned.get, "index", -1, 1.5, "1", 1 << 40),
        *each(lambda start: next(spawned.iter(start)), [-1, 1.5, "1"]),
        *each(hostd.FunctionCall.gather, [None, "fc-1", [spawned]]),
    ],
    "Probe": [
        *each(hostd.Probe.with_tcp, [0, 65_536, "80", nan]),
        *each(hostd.Probe.with_exec, [None, 7]),
        lambda: hostd.Probe.with_exec(),
        lambda: hostd.Probe.with_tcp(80, interval_ms=0),
    ],
    "HostDirectory": each(hostd.HostDirectory, ["", "data", "/nul\0", 7]),
    "Sandbox": [
        *each(hostd.Sandbox.from_id, BAD_IDS),
        *each(hostd.Sandbox.create, ["nul\0", "x" * 200_000, None, b"ls"]),
        *keyword(hostd.Sandbox.create, "timeout", -1, 0, nan, inf, "1"),
        *keyword(hostd.Sandbox.create, "idle_timeout", -1, 0, nan, "1"),
        *keyword(hostd.Sandbox.create, "workdir", "tmp", "", "/nul\0", 7),
        *keyword(hostd.Sandbox.create, "unencrypted_ports", [0], [65_536], ["80"], 80),
        *keyword(hostd.Sandbox.create, "cidr_allowlist", ["10.0.0.0/33"], ["a.b"], [7], 7),
        *keyword(hostd.Sandbox.create, "inbound_cidr_allowlist", ["a.b"], 7),
        *keyword(hostd.Sandbox.create, "outbound_domain_allowlist", ["http://a.b"], ["*a.b"], "a"),
        partial(hostd.Sandbox.create, encrypted_ports=[80], unencrypted_ports=[80]),
        partial(hostd.Sandbox.create, block_network=True, outbound_domain_allowlist=["a.b"]),
        *keyword(hostd.Sandbox.create, "enable_memory_snapshot", "yes"),
        *keyword(hostd.Sandbox.create, "gpu", "H100:0", 7),
        *each(hostd.Sandbox.from_snapshot, ["sn-1", None]),
        *keyword(hostd.Sandbox.create, "isolation", "docker", 7),
        *keyword(hostd.Sandbox.create, "tags", "a=b", {"a": 1}),
        *keyword(hostd.Sandbox.create, "name", *BAD_NAMES),
        *keyword(hostd.Sandbox.create, "app", *BAD_NAMES, 7),
        *keyword(hostd.Sandbox.create, "cpu", 0, -1, nan, "2"),
        *keyword(hostd.Sandbox.create, "memory", 0, -1, nan, "1 GiB"),
    ],
    "SandboxSnapshot": [*each(hostd.SandboxSnapshot.from_id, BAD_IDS)],
    "Proxy": [*each(hostd.Proxy.from_name, [*BAD_NAMES, 7])],
    "Secret": [
        *each(hostd.Secret.from_name, [*BAD_OWNED_NAMES, 7]),
        *each(hostd.Secret.from_dict, ["A=1", {"A": 1}, {"A-B": "x"}]),
    ],
    "CloudBucketMount": [
        *each(hostd.CloudBucketMount, ["", "a/b", 7]),
        *keyword(partial(hostd.CloudBucketMount, "a"), "oidc_auth_role_arn", "lab", 7),
        lambda: hostd.CloudBucketMount("a", read_only="no"),  # type: ignore[arg-type]  # on purpose
    ],
    "fastapi_endpoint": [
        lambda: hostd.fastapi_endpoint(plain),
        lambda: hostd.fastapi_endpoint(method="FETCH"),
        lambda: hostd.fastapi_endpoint(label="a/b"),
        *keyword(hostd.fastapi_endpoint, "requires_proxy_auth", "no"),
    ],
    "asgi_app": [lambda: hostd.asgi_app(plain), lambda: hostd.asgi_app()(plain)],
    "wsgi_app": [lambda: hostd.wsgi_app(plain), lambda: hostd.wsgi_app()(plain)],
    "Server": [
        lambda: app.server(Empty),
        *each(app.server(), [plain, Plain, Constructed]),
        *keyword(app.server, "port", 0, "80"),
        *keyword(app.server, "name", *BAD_NAMES),
        *keyword(app.server, "startup_timeout", 0, nan, None),
        *keyword(app.server, "target_concurrency", -1, nan, "8"),
        *keyword(app.server, "unauthenticated", "no"),
        *keyword(app.server, "exit_grace_period", -1),
        *keyword(app.server, "h2_enabled", True),
        *keyword(app.server, "retries", 3),
        *keyword(app.server, "cpu", -1),
        *each(partial(hostd.Server.from_name, "app"), BAD_NAMES),
    ],
    "web_server": [
        *each(hostd.web_server, [plain, 0, 65_536, "80", nan]),
        *keyword(partial(hostd.web_server, 80), "startup_timeout", 0, -1, nan, "5"),
        *keyword(partial(hostd.web_server, 80), "label", "a/b", 7),
        *keyword(partial(hostd.web_server, 80), "custom_domains", "a.b", ["a"], ["a.b:1"], [7], 7),
    ],
}
WITHOUT_ARGUMENTS = {
    "current_function_call_id", "current_input_id", "stop_fetching_inputs", "enable_output", "exception", "is_local",
}  # fmt: skip
ELSEWHERE = {
    "FilePatternMatcher", "LocalEntrypoint", "Tunnel", "forward", "load_ipython_extension",
    "register_joblib", "StreamType",
}  # fmt: skip
"""They are made by other calls, or need a host to say no: their own tests have such cases."""
ROWS = [
    (f"{name}-{place}", call) for name, calls in TABLE.items() for place, call in enumerate(calls)
]


@pytest.mark.parametrize("call", [call for _, call in ROWS], ids=[name for name, _ in ROWS])
def test_bad_arguments_are_refused_at_once(call: Call) -> None:
    with pytest.raises(exception.InvalidError) as caught:
        call()
    text = str(caught.value)
    assert 10 < len(text) < 1_000, text[:1_000]
    assert not text.endswith(".")


OF_FUNCTIONS = {
    "App", "Cls", "Executor", "Function", "LocalEntrypoint", "Tunnel", "enable_output",
    "web_server", "StreamType",
}  # fmt: skip
"""Their keywords have rows above."""
TWINS = (twin.both, twin.both_iterate, twin.both_of_class, twin.both_static)


class Strange:
    """What no call takes."""


def typed_parameters() -> Iterator[tuple[str, Callable[..., Any], str]]:
    """Every parameter of every public call that does not take just anything."""
    for name in sorted(set(hostd._HOMES) - OF_FUNCTIONS):  # type: ignore[attr-defined]  # see dir()
        owner = getattr(hostd, name)
        calls = {name: owner}
        if inspect.isclass(owner):
            made = object.__new__(owner)
            members = {each for kind in owner.__mro__[:-1] for each in vars(kind) if each[0] != "_"}
            known = {each: inspect.getattr_static(owner, each) for each in members}
            calls |= {
                f"{name}.{each}": getattr(made, each)
                for each, member in known.items()
                if isinstance(member, (staticmethod, classmethod, FunctionType, *TWINS))
            }
        for where, call in calls.items():
            for each in inspect.signature(call).parameters.values():
                is_keyword = each.kind in (each.KEYWORD_ONLY, each.POSITIONAL_OR_KEYWORD)
                if is_keyword and not _test_of(each.annotation)(Strange()):
                    yield where, call, each.name


def test_every_call_refuses_what_it_does_not_take() -> None:
    found = list(typed_parameters())
    assert len(found) > 200
    for where, call, name in found:
        with pytest.raises(exception.InvalidError, match=rf"{where.split('.')[-1]}|{name}"):
            call(**{name: Strange()})


def test_every_public_name_is_in_the_table() -> None:
    names = set(hostd._HOMES)  # type: ignore[attr-defined]  # the list behind dir()
    assert names - WITHOUT_ARGUMENTS - ELSEWHERE == set(TABLE)
