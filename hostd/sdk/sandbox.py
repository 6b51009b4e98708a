"""Sandbox: a container of one's own, for code that nobody has read yet.

It outlives the process that made it, until its command ends, its time is over or somebody
terminates it; any client may attach by id or name.
"""

from __future__ import annotations

import functools
import json
import sys
from typing import TYPE_CHECKING, Union
from urllib.parse import quote

from hostd.errors import (
    ConflictError,
    InvalidError,
    NotFoundError,
    SandboxTerminatedError,
    SandboxTimeoutError,
)
from hostd.sdk.arguments import checked_class, path_text, refusing
from hostd.sdk.asking import RELOAD_WAIT_S, ask_sandbox_steps, sandbox_steps
from hostd.sdk.attached import attached_fields, resolved
from hostd.sdk.building import build_whole_steps
from hostd.sdk.client import REQUEST_TIMEOUT_S, Client
from hostd.sdk.context import environment_of, is_modal
from hostd.sdk.dashboard import page_url
from hostd.sdk.image import Image
from hostd.sdk.image_entrypoint import command_in
from hostd.sdk.modal_names.timeouts import for_caller
from hostd.sdk.objects import Shareable
from hostd.sdk.options import (
    check_absolute,
    check_env,
    check_name,
    constraint_fields,
    flag,
    gpu_wishes,
    number,
    refuse_unsupported,
    resource_fields,
    shared_gpus,
    warn_of_clouds,
    whole_number,
)
from hostd.sdk.sandbox_creation import create_steps
from hostd.sdk.sandbox_files import SandboxFilesystem
from hostd.sdk.sandbox_network import (
    SandboxConnectCredentials,
    Tunnel,
    policy_fields,
    port_fields,
    tunnel_of,
)
from hostd.sdk.sandbox_process import (
    ContainerProcess,
    StreamReader,
    StreamType,
    StreamWriter,
    start_steps,
)
from hostd.sdk.sandbox_snapshot import SandboxSnapshot, path_of
from hostd.sdk.twin import (
    also_awaited,
    also_iterated,
    both,
    both_iterate,
    both_static,
    both_static_waiting,
    both_waiting,
)
from hostd.sdk.waiting import finish
from hostd.sdk.work_needs import WorkNeeds

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import PurePath
    from typing import IO, Any, List, Literal

    from hostd.sdk.app import App
    from hostd.sdk.options import Request
    from hostd.sdk.probes import Probe
    from hostd.sdk.sandbox_files import FileWatchEvent
    from hostd.sdk.waiting import Steps, Wait

BASE = "/api/v1/sandboxes"
WAIT_S = 50
START_TIMEOUT_S = 300.0
"""A large image that lies on another host takes a while."""
SNAPSHOT_TIMEOUT_S = 55
TTL_S, TTL_S_MAX = 30 * 86_400, 3_650 * 86_400
LIFE_S_MAX = 7 * 86_400
ARG_MAX_BYTES = 1 << 16
"""Modal's limit for a whole command. Libraries send longer commands as files."""
WORD_LENGTH_MAX = 131_071
"""Of an argument in Linux (MAX_ARG_STRLEN)."""


@refusing("events", "logs", "processes", "set_outbound_policy", "status")
@checked_class
class Sandbox(Shareable):
    """A running container; ``Sandbox.create`` starts one."""

    def __init__(self, client: Client, record: Mapping[str, Any]) -> None:
        self._client = client
        self._path = f"{BASE}/{record['id']}"
        self._returncode: int | None = record["returncode"]
        self._probe: Probe | None = None
        self._main = ContainerProcess(client, f"{self._path}/processes/main")
        self._environment: str = record["environment"]
        self.object_id: str = record["id"]
        self.name: str | None = record["name"]
        self.filesystem = SandboxFilesystem(client, self._path)

    @both_static_waiting
    def create(  # noqa: PLR0913 - Modal's keywords
        *args: str,
        app: Union[App, str, None] = None,
        name: str | None = None,
        tags: Mapping[str, str] | None = None,
        image: Image | None = None,
        env: Mapping[str, str | None] | None = None,
        secrets: Sequence[object] = (),
        timeout: float | None = 300,
        idle_timeout: float | None = None,
        workdir: str | None = None,
        gpu: Union[str, Sequence[str], None] = None,
        gpu_memory: Union[int, str, None] = None,
        cloud: str | None = None,
        region: Union[str, Sequence[str], None] = None,
        hosts: Sequence[str] | None = None,
        cpu: Request = None,
        memory: Request = None,
        block_network: bool = False,
        cidr_allowlist: Sequence[str] | None = None,
        outbound_cidr_allowlist: Sequence[str] | None = None,
        outbound_domain_allowlist: Sequence[str] | None = None,
        inbound_cidr_allowlist: Sequence[str] | None = None,
        volumes: Mapping[Any, object] | None = None,
        pty: bool = False,
        encrypted_ports: Sequence[int] = (),
        h2_ports: Sequence[int] = (),
        unencrypted_ports: Sequence[int] = (),
        custom_domain: str | None = None,
        proxy: object = None,
        include_oidc_identity_token: bool = False,
        readiness_probe: Probe | None = None,
        isolation: Literal["auto", "runc", "gvisor"] = "auto",
        enable_memory_snapshot: bool = False,
        runtime: str | None = None,
        verbose: bool = False,
        environment_name: str | None = None,
        client: Client | None = None,
        _experimental_enable_snapshot: bool = False,
    ) -> Steps[Sandbox]:
        """Start a container with a command, or one that waits for ``exec`` until its time is over.

        Args:
            isolation: ``gvisor`` or ``runc``; ``auto`` takes a recent gVisor if the host has one.
            gpu: as for a function; it then runs without gVisor.
            hosts: it runs on one of these. A rented machine gets secrets only if it is named here.
            enable_memory_snapshot: allows ``snapshot_memory``.
            cidr_allowlist: it reaches these networks only, and no name server that is not in them.
            outbound_domain_allowlist: it resolves these names only, and reaches their addresses.
            inbound_cidr_allowlist: only clients in these networks may use its tunnels.

        Raises:
            InvalidError: a keyword is out of range or not supported.
            AlreadyExistsError: a running sandbox of the app has this name.
            ResourceExhaustedError: it has waited in the queue for an hour.
        """
        refuse_unsupported(
            "Sandbox.create",
            {"custom_domain": custom_domain, "runtime": runtime != "gvisor" and runtime},
        )
        warn_of_clouds("Sandbox.create", ["proxy"] if proxy else [])
        environment = _environment(app, environment_name)
        request: dict[str, object] = {
            "environment": environment,
            "args": _words(args),
            "tags": dict(tags or {}),
            "env": check_env("env", dict(env or {})),
            "timeout_s": _optional_s("timeout", timeout) or (LIFE_S_MAX if is_modal() else 300),
            "idle_timeout_s": _optional_s("idle_timeout", idle_timeout),
            "workdir": _workdir(workdir),
            "tty": flag("pty", pty),
            "block_network": flag("block_network", block_network),
            **port_fields(unencrypted_ports, encrypted_ports, h2_ports),
            "isolation": runtime or isolation,
            "gpu": shared_gpus(
                [] if gpu is None else gpu_wishes("Sandbox.create", gpu), gpu_memory
            ),
            "memory_snapshots": enable_memory_snapshot or _experimental_enable_snapshot,
            "identity_token": include_oidc_identity_token,
            **_limits(cpu, memory),
            **constraint_fields(hosts, None, None),
        }
        allowed = outbound_cidr_allowlist if cidr_allowlist is None else cidr_allowlist
        policy = policy_fields(allowed, outbound_domain_allowlist, inbound=inbound_cidr_allowlist)
        if block_network and policy:
            raise InvalidError(
                "Sandbox.create: with block_network=True an allow-list can allow nothing",
                hint="leave block_network out: an allow-list refuses all that it does not name",
            )
        request.update(policy)
        if cloud or region:
            from hostd.sdk.cloud_wishes import cloud_fields

            request.update(cloud_fields("Sandbox.create", cloud, region))
        if name is not None:
            request["name"] = check_name("sandbox name", name)
        if app is not None:
            request["app"] = _app_name(app)
        client = client or Client.shared()
        request.update(attached_fields("Sandbox.create", secrets, volumes or {}))
        request = resolved(request, client, environment)
        image = image or Image.debian_slim()
        work = WorkNeeds("sandbox", request)
        build = functools.partial(build_whole_steps, client, image, verbose=verbose, work=work)
        request["image_id"] = image_id = yield from sandbox_steps(client, build)
        request["args"] = command_in(client, image, image_id, _words(args))
        record = yield from create_steps(client, BASE, request, _running_app_id(app))
        for note in record.get("notes", ()):
            _tell_once(note)
        made = Sandbox(client, record)
        made._probe = readiness_probe
        return made

    @both_static
    def from_id(sandbox_id: str, client: Client | None = None) -> Sandbox:
        """A sandbox that somebody made, running or ended lately."""
        client = client or Client.shared()
        return Sandbox(client, _request(client, "GET", f"{BASE}/{quote(sandbox_id, safe='')}"))

    @both_static
    def from_name(
        app_name: str,
        name: str,
        *,
        environment_name: str | None = None,
        client: Client | None = None,
    ) -> Sandbox:
        """The running sandbox of this name."""
        query = f"app={quote(app_name)}&name={quote(name)}"
        query += f"&environment={environment_of(environment_name)}"
        found = _listed(client or Client.shared(), query)
        if not found:
            raise NotFoundError(f"no running sandbox of app {app_name} is named {name}")
        return found[0]

    @also_iterated
    @both_static
    def list(
        *,
        app_id: str | None = None,
        app: Union[App, str, None] = None,
        tags: Mapping[str, str] | None = None,
        client: Client | None = None,
    ) -> List[Sandbox]:
        """Running sandboxes, newest first: of an app, with all of these tags."""
        client, environment = client or Client.shared(), None
        if app_id is not None:
            found = client.request("GET", f"/api/v1/apps/{quote(app_id, safe='')}")
            app, environment = found["name"], found["environment"]
        words = [f"tag={quote(f'{key}={value}')}" for key, value in (tags or {}).items()]
        words.append(f"environment={_environment(app, environment)}")
        if app is not None:
            words.append(f"app={quote(_app_name(app))}")
        return _listed(client, "&".join(words))

    def _shared_thing(self) -> tuple[Client, str]:
        return self.client, self.object_id

    @property
    def client(self) -> Client:
        """Of the host that has it."""
        return self._client

    @both
    def hydrate(self) -> Sandbox:
        """The sandbox itself: the host was asked when this object was made."""
        return self

    @both
    def _get_task_id(self, /, *_: object, **__: object) -> str:
        """Return the id by which its logs are found. SWE-ReX calls this method of Modal's."""
        return self.object_id

    @both
    def get_dashboard_url(self) -> str:
        """Its page in the web UI."""
        return page_url(self._client, f"/sandboxes/{self.object_id}")

    # --- its own command ----------------------------------------------------------------------

    @property
    def stdout(self) -> StreamReader:
        """What its own command writes."""
        return self._main.stdout

    @property
    def stderr(self) -> StreamReader:
        """What its own command writes there."""
        return self._main.stderr

    @property
    def stdin(self) -> StreamWriter:
        """The input of its own command."""
        return self._main.stdin

    @property
    def returncode(self) -> int | None:
        """As ``poll``, ``wait`` or ``terminate`` found it; None: not known to have ended."""
        return self._returncode

    @both
    def poll(self) -> int | None:
        """Its command's return code, 124 after its time, 137 when terminated; None: it runs."""
        return finish(self._ask(0))

    @both_waiting
    def wait(self, raise_on_termination: bool = True) -> Steps[int]:
        """Wait until it has ended.

        Raises:
            SandboxTimeoutError: its time was over.
            SandboxTerminatedError: it was terminated.
        """
        while (yield from self._ask(WAIT_S)) is None:
            pass
        info = yield from ask_sandbox_steps(self._client, "GET", self._path)
        end = info["end"]
        if raise_on_termination and end != "exited":
            text = f"sandbox {self.object_id} has ended: {info['reason']}"
            kind = SandboxTimeoutError if end == "timed_out" else SandboxTerminatedError
            raise for_caller(kind(text, returncode=info["returncode"]))
        return int(info["returncode"])

    def _ask(self, wait_s: int) -> Steps[int | None]:
        if self._returncode is None:
            info = yield from ask_sandbox_steps(
                self._client, "GET", f"{self._path}?wait_s={wait_s}", follows=wait_s > 0
            )
            self._returncode = info["returncode"]
        return self._returncode

    @both_waiting
    def terminate(self, wait: bool = False) -> Steps[int | None]:
        """End it with everything that runs in it; with ``wait``, its return code.

        Either way it has ended, and its volumes are committed, when this returns.
        """
        info = yield from ask_sandbox_steps(self._client, "POST", f"{self._path}/terminate")
        self._returncode = info["returncode"]
        return self._returncode if wait else None

    @both_waiting
    def wait_until_ready(self, timeout: float = 300) -> Steps[None]:
        """Wait until the ``readiness_probe`` holds that ``create`` was given.

        Raises:
            TimeoutError: it did not in so many seconds.
            SandboxTerminatedError: the sandbox ended before.
        """
        if self._probe is None:
            raise InvalidError(
                f"sandbox {self.object_id} was made here without a readiness_probe",
                hint="Sandbox.create(…, readiness_probe=hostd.Probe.with_tcp(8000))",
            )
        yield from self._probe.wait_steps(self, timeout)

    @both_waiting
    def reload_volumes(self) -> Steps[None]:
        """Let it see what others committed to its volumes, as each new command does anyway.

        Raises:
            RuntimeError: a file that others have changed is open for writing there.
        """
        try:
            yield from ask_sandbox_steps(
                self._client,
                "POST",
                f"{self._path}/reload",
                timeout=RELOAD_WAIT_S + REQUEST_TIMEOUT_S,
            )
        except ConflictError as error:
            raise RuntimeError(str(error)) from None

    @also_awaited
    def detach(self) -> None:
        """Let go of it; it goes on, and ``from_id`` finds it again."""
        self._client.close()

    # --- more commands, files, addresses --------------------------------------------------------

    @both
    def exec(  # noqa: PLR0913 - Modal's keywords
        self,
        *args: str,
        stdout: StreamType = StreamType.PIPE,
        stderr: StreamType = StreamType.PIPE,
        timeout: float | None = None,
        workdir: str | None = None,
        env: Mapping[str, str | None] | None = None,
        secrets: Sequence[object] = (),
        text: bool = True,
        bufsize: int = -1,
        pty: bool = False,
    ) -> ContainerProcess:
        """Start a command in it; its output waits to be read.

        Raises:
            ContainerStartError: there is no such program.
            ConflictError: the sandbox has ended.
        """
        if not args:
            raise InvalidError("exec was given no command", hint='sandbox.exec("ls", "-l")')
        request = {
            "args": _words(args),
            # On Modal a timeout of 0 means that there is none.
            "timeout_s": _optional_s("timeout", (timeout or None) if is_modal() else timeout),
            "workdir": _workdir(workdir),
            "env": check_env("env", dict(env or {})),
            "tty": pty,
            "stdout": "devnull" if stdout == StreamType.DEVNULL else "pipe",
            "stderr": "devnull" if stderr == StreamType.DEVNULL else "pipe",
            **resolved(
                attached_fields("Sandbox.exec", secrets, {}), self._client, self._environment
            ),
        }
        try:
            info = finish(start_steps(self._client, f"{self._path}/processes", request))
        except ConflictError as error:
            if not is_modal() or _request(self._client, "GET", self._path)["returncode"] is None:
                raise
            from hostd.sdk.modal_names import modal_errors

            raise modal_errors.NotFoundError(error.text, hint=error.hint) from None
        path = f"{self._path}/processes/{info['id']}"
        by_line = bufsize == 1 or not is_modal()
        return ContainerProcess(
            self._client, path, text=text, stdout=stdout, stderr=stderr, by_line=by_line
        )

    @both_waiting
    def snapshot_filesystem(
        self, timeout: float = SNAPSHOT_TIMEOUT_S, *, ttl: float | None = None
    ) -> Steps[Image]:
        """An image of its files as they are now, without mounts. It stands still for that moment.

        The image stays until somebody deletes it, or for ``ttl`` seconds.
        """
        return self._snapshot(None, timeout, ttl)

    @both_waiting
    def snapshot_directory(
        self,
        path: Union[str, PurePath],
        *,
        timeout: float = SNAPSHOT_TIMEOUT_S,
        ttl: float | None = None,
    ) -> Steps[Image]:
        """The same of one directory, for ``mount_image``."""
        return self._snapshot(check_absolute("path", path), timeout, ttl)

    def _snapshot(self, path: str | None, timeout: float, ttl: float | None) -> Steps[Image]:
        request = {
            "path": path,
            "ttl_s": None if ttl is None else number("ttl", ttl, 0.1, TTL_S_MAX),
        }
        route = f"{self._path}/snapshot"
        reply = yield from ask_sandbox_steps(self._client, "POST", route, request, timeout=timeout)
        return Image.from_id(reply["image_id"])

    @both_waiting
    def snapshot_memory(self, *, ttl: float = TTL_S) -> Steps[SandboxSnapshot]:
        """Save its command, with all that this runs, and its files, for ``ttl`` seconds.

        It goes on, but its TCP connections are reset. What ``exec`` left running in the background
        is not saved. It must have been made with ``enable_memory_snapshot``.

        Raises:
            ConflictError: a command of ``exec`` runs, or a deleted file is open.
        """
        path = f"{self._path}/memory-snapshots"
        request = {"ttl_s": number("ttl", ttl, 0.1, TTL_S_MAX)}
        reply = yield from ask_sandbox_steps(
            self._client, "POST", path, request, timeout=START_TIMEOUT_S
        )
        return SandboxSnapshot(reply["id"], self._client)

    @both_static_waiting
    def from_snapshot(
        snapshot: SandboxSnapshot, client: Client | None = None, *, name: str | None = None
    ) -> Steps[Sandbox]:
        """A new sandbox whose programs go on where those of the snapshot were.

        Raises:
            NotFoundError: the snapshot has expired.
            ContainerStartError: no fitting host is there, or a file that it had open is gone.
        """
        client, path = client or Client.shared(), f"{path_of(snapshot.object_id)}/sandboxes"
        request = {"name": None if name is None else check_name("sandbox name", name)}
        return Sandbox(client, (yield from create_steps(client, path, request)))

    # Modal's names.
    _experimental_snapshot = snapshot_memory
    _experimental_from_snapshot = from_snapshot

    @both_waiting
    def mount_image(self, path: Union[str, PurePath], image: Image) -> Steps[None]:
        """Show an image's files in a directory; they can be changed there, the image stays."""
        request = {
            "path": check_absolute("path", path),
            "image_id": (yield from build_whole_steps(self._client, image, verbose=False)),
        }
        route = f"{self._path}/mounts"
        yield from ask_sandbox_steps(self._client, "PUT", route, request, timeout=START_TIMEOUT_S)

    @both
    def unmount_image(self, path: Union[str, PurePath]) -> None:
        """Undo ``mount_image``; what was written there is gone."""
        request = {"path": check_absolute("path", path), "image_id": None}
        route = f"{self._path}/mounts"
        finish(ask_sandbox_steps(self._client, "PUT", route, request, done_if=_is_not_found))

    @both
    def tunnels(self, timeout: float = 50) -> dict[int, Tunnel]:
        """Where its ports are reached from outside, by port; those that ``create`` was given."""
        record = _request(self._client, "GET", self._path, timeout=timeout)
        return {t["port"]: tunnel_of(t) for t in record["tunnels"]}

    @both
    def create_connect_token(
        self, user_metadata: Union[str, Mapping[str, Any], None] = None, port: int = 8080
    ) -> SandboxConnectCredentials:
        """An HTTPS address of its HTTP server at this port, and a token without which it refuses.

        The server gets ``user_metadata`` as the header X-Verified-User-Data, a dict as JSON.
        """
        if user_metadata is not None and not isinstance(user_metadata, str):
            try:
                user_metadata = json.dumps(dict(user_metadata))
            except (TypeError, ValueError) as error:
                raise InvalidError(f"user_metadata cannot be JSON: {error}") from None
        request = {
            "port": whole_number("port", port, 1, 65_535),
            "user_metadata": user_metadata or "",
        }
        reply = _request(self._client, "POST", f"{self._path}/tokens", request)
        tunnel = tunnel_of(reply["tunnel"])
        return SandboxConnectCredentials(tunnel.url, reply["token"], tunnel)

    @both
    def set_outbound_network_policy(
        self,
        *,
        outbound_cidr_allowlist: Sequence[str] | None = None,
        outbound_domain_allowlist: Sequence[str] | None = None,
    ) -> None:
        """Replace both lists, also for open connections; without any it reaches the internet."""
        policy = policy_fields(outbound_cidr_allowlist, outbound_domain_allowlist)
        _request(self._client, "PUT", f"{self._path}/network", policy)

    # Modal's earlier name, which Harbor uses.
    _experimental_set_outbound_network_policy = set_outbound_network_policy

    @both
    def network_denials(self) -> List[tuple[str, str]]:
        """What its allow-lists refused: ``domain``, ``outbound`` or ``inbound``, and which."""
        found = _request(self._client, "GET", f"{self._path}/denials")["items"]
        return [(each["kind"], each["target"]) for each in found]

    @both
    def set_tags(self, tags: Mapping[str, str]) -> None:
        """Replace its tags."""
        _request(self._client, "PUT", f"{self._path}/tags", {"tags": dict(tags)})

    @both
    def get_tags(self) -> dict[str, str]:
        """Its tags."""
        return dict(_request(self._client, "GET", self._path)["tags"])

    @both
    def open(self, path: str, mode: str = "r") -> IO[Any]:
        """Open one of its files, as ``open`` does."""
        from hostd.sdk.modal_names.modal_file import FileIO

        file = self.filesystem.open(path, mode)
        return FileIO(file) if is_modal() else file  # type: ignore[return-value]  # it passes all on

    @both
    def ls(self, path: str = "/") -> List[str]:
        """The names in a directory."""
        return [entry.name for entry in self.filesystem.list_files(path)]

    @both
    def mkdir(self, path: str, parents: bool = False) -> None:
        """Make a directory."""
        self.filesystem.make_directory(path, create_parents=parents)

    @both
    def rm(self, path: str, recursive: bool = False) -> None:
        """Remove a file or directory."""
        self.filesystem.remove(path, recursive=recursive)

    @both_iterate
    def watch(
        self, path: str, recursive: bool = False, timeout: float | None = None
    ) -> Iterator[Union[FileWatchEvent, Wait]]:
        """Changes below a directory, as they happen, until none came for ``timeout`` seconds."""
        return self.filesystem.watch.__wrapped__(path, recursive=recursive, timeout=timeout)

    def __enter__(self) -> Sandbox:
        return self

    def __exit__(self, *_: object) -> None:
        self.terminate()

    def __repr__(self) -> str:
        return f"<hostd.Sandbox {self.object_id}>"


@functools.lru_cache(maxsize=100)
def _tell_once(note: str) -> None:
    """Print a host's note, but not again for each of a program's many sandboxes."""
    print(f"hostd: {note}", file=sys.stderr)  # noqa: T201 - it is for the person


def _request(
    client: Client, method: str, path: str, body: object = None, timeout: float = REQUEST_TIMEOUT_S
) -> Any:
    """Return the answer to a request that may be repeated, also through a daemon's restart."""
    return finish(ask_sandbox_steps(client, method, path, body, timeout=timeout))


def _is_not_found(error: Exception) -> bool:
    return isinstance(error, NotFoundError)


def _listed(client: Client, query: str) -> List[Sandbox]:
    return [Sandbox(client, each) for each in _request(client, "GET", f"{BASE}?{query}")["items"]]


def _words(args: Sequence[object]) -> List[str]:
    """A command's words: texts, paths and numbers.

    Raises:
        InvalidError: one is something else, has a NUL or is too long for Linux.
    """
    words = []
    for word in args:
        text = path_text(word) if hasattr(word, "__fspath__") else word
        text = str(text) if isinstance(text, (int, float)) else text
        if not isinstance(text, str) or "\0" in text or len(text) > WORD_LENGTH_MAX:
            raise InvalidError(
                f"the command has {word!r:.80}, expected a text without NUL, at most"
                f" {WORD_LENGTH_MAX} characters long"
            )
        words.append(text)
    return words


def _optional_s(name: str, value: float | None) -> float | None:
    return None if value is None else number(name, value, 0.1, LIFE_S_MAX)


def _workdir(path: str | None) -> str | None:
    return None if path is None else check_absolute("workdir", path)


def _environment(app: Union[App, str, None], name: str | None) -> str:
    """The one that is named, else that of an app that was looked up, else this program's."""
    deployment = getattr(app, "deployment", None) or {}
    return environment_of(name or deployment.get("app", {}).get("environment"))


def _running_app_id(app: Union[App, str, None]) -> str | None:
    """The id of an app that this program runs. Unlike a deployed app's, its name is not unique."""
    return None if isinstance(app, str) or app is None or app.session is None else app.app_id


def _app_name(app: Union[App, str]) -> str:
    return check_name("app name", app if isinstance(app, str) else app.description)


def _limits(cpu: Request, memory: Request) -> dict[str, object]:
    """What a sandbox asks for is its limit too, unless a pair gives both."""
    fields = resource_fields(cpu, memory)
    limits = {
        "cpu": fields["cpu"] if "cpu_limit" in fields else None,
        "cpu_limit": fields.get("cpu_limit", fields.get("cpu")),
        "memory_mib": fields["memory_mib"] if "memory_limit_mib" in fields else None,
        "memory_limit_mib": fields.get("memory_limit_mib", fields.get("memory_mib")),
    }
    return {name: value for name, value in limits.items() if value is not None}
