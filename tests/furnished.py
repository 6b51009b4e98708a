"""A daemon in a network namespace without an uplink, on which ada owns one thing of each kind,
and for each route a well-formed request about her things."""

from __future__ import annotations

import http.client
import json
import os
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from hostd.api.route import V1, Route
from hostd.runtime import syscalls
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, shared_data_dir

PORT, WEB_PORT, CLONE_NEWNET = 7900, 7902, 0x4000_0000
UPGRADE = {"Upgrade": "websocket", "Connection": "Upgrade", "Sec-WebSocket-Version": "13"}
UPGRADE["Sec-WebSocket-Key"] = "A" * 22 + "=="
SOCKETS = ("/stream", "/live", "/shell", "/exec", "/ssh", "/ports/{port}")
PROGRAM = """
import time
import hostd
app = hostd.App("hers")

@app.function(timeout=7200)
def work(seconds={seconds}):
    time.sleep(seconds)

@app.function(schedule=hostd.Cron("0 0 1 1 *"))
def yearly(): ...

@app.function()
@hostd.wsgi_app(label="hers", requires_proxy_auth=True)
def site():
    def answer(environ, start):
        start("200 OK", [])
        while True:
            yield b"."
            time.sleep(0.1)
    return answer
"""


class Request(NamedTuple):
    route: Route
    parameters: dict[str, str]
    query: dict[str, str]
    body: Any

    @property
    def key(self) -> str:
        return f"{self.route.method} {self.route.path.removeprefix(V1)}"

    @property
    def target(self) -> str:
        def filled(found: re.Match[str]) -> str:
            return quote(self.parameters[found[1]], safe="", errors="surrogatepass")

        query = urlencode(self.query, errors="surrogatepass")
        return re.sub(r"\{(\w+)[^}]*\}", filled, self.route.path) + (query and f"?{query}")


class Furnished:
    def __init__(self, daemon: DaemonProcess, inside: ThreadPoolExecutor) -> None:
        self.daemon, self._inside = daemon, inside
        self.tokens: dict[str, dict[str, str]] = {}
        self.ids: dict[str, str] = {}

    def root(self, method: str, path: str, body: Any = None) -> Any:
        return self.daemon.client().request(method, V1 + path, body)

    def add_user(self, name: str, role: str = "user") -> None:
        self.root("POST", "/users", {"name": name, "role": role})
        self.tokens[name] = self.root("POST", "/tokens", {"user": name})

    def dial(self, port: int = PORT, timeout_s: float = 120) -> socket.socket:
        place = ("127.0.0.1", port)
        return self._inside.submit(socket.create_connection, place, timeout_s).result()

    @contextmanager
    def open(
        self, who: str, method: str, target: str, body: Any = None, **options: Any
    ) -> Iterator[tuple[http.client.HTTPResponse, socket.socket]]:
        """The answer as far as its head; ``options``: headers, port, timeout_s."""
        headers = {"Origin": "http://h", **options.pop("headers", {})}
        if who:
            headers["Authorization"] = "Bearer " + self.tokens[who]["token"]
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        with closing(http.client.HTTPConnection("h")) as connection, self.dial(**options) as own:
            connection.sock = own.dup()
            connection.request(method, target, data, headers)
            with closing(connection.getresponse()) as answer:
                yield answer, own

    def ask(self, who: str, method: str, path: str, body: Any = None) -> Any:
        with self.open(who, method, V1 + path, body) as (answer, _):
            content = answer.read()
        assert answer.status < 300, (path, content)
        return json.loads(content)

    def send(self, who: str, request: Request, **options: Any) -> tuple[int, bytes]:
        """The status, and the body of a refusal."""
        if request.route.path.endswith(SOCKETS):
            options.setdefault("headers", UPGRADE)
        parts = (who, request.route.method, request.target, request.body)
        with self.open(*parts, **options) as (answer, _):
            return answer.status, answer.read() if answer.status >= 400 else b""

    def hostctl(self, who: str, *words: str) -> str:
        assert self.daemon.process is not None
        environ = self.daemon.environ | {"HOSTD_URL": f"http://127.0.0.1:{PORT}"}
        command = ["nsenter", "-t", str(self.daemon.process.pid), "-n", sys.executable]
        done = subprocess.run(
            [*command, "-m", "hostd.cli", *words],
            env=environ | {"HOSTD_TOKEN": self.tokens[who]["token"]},
            capture_output=True, text=True, timeout=300,
        )  # fmt: skip
        assert done.returncode == 0, done.stderr
        return done.stdout

    def furnish(self, folder: Path) -> None:
        def ask(method: str, path: str, body: Any = None) -> Any:
            return self.ask("ada", method, path, body)

        ids = self.ids
        self.add_user("ada")
        self.add_user("bob")
        self.add_user("spare")
        for seconds in (1, 0):
            (folder / "hers.py").write_text(PROGRAM.format(seconds=seconds))
            app = json.loads(self.hostctl("ada", "deploy", str(folder / "hers.py"), "--json"))[
                "app"
            ]
        functions = {each["name"]: each["id"] for each in app["functions"]}
        ids |= {"apps": app["id"], "functions": functions["work"], "schedules": functions["yearly"]}
        ids["secrets"] = ask("PUT", "/secrets", {"name": "hers", "env": {"KEY": "1"}})["id"]
        for kind in ("volume", "dict", "queue"):
            wanted = {"kind": kind, "name": "hers", "create": "new"}
            ids[kind + "s"] = ask("POST", "/objects", wanted)["id"]
        ask("POST", f"/volumes/{ids['volumes']}/upload", {"files": [DIRECTORY]})
        gone = ask("POST", "/objects", {"kind": "volume", "name": "gone", "create": "new"})["id"]
        ids["deleted-volumes"] = ask("DELETE", f"/objects/{gone}")["id"]
        call = ask("POST", "/call/main/hers/work", {"args": [3600], "wait_s": 0})["id"]
        wait_for("the call runs", lambda: ask("GET", f"/calls/{call}")["state"] == "running")
        container = wait_for("its container", lambda: ask("GET", "/containers")["items"])[0]
        ids |= {"calls": call, "containers": container["id"], "images": container["image_id"]}
        ids["sandboxes"] = ask(
            "POST", "/sandboxes", {"image_id": ids["images"], "timeout_s": 7200}
        )["id"]
        process = ask("POST", f"/sandboxes/{ids['sandboxes']}/processes", {"args": ["cat"]})
        wanted = {"name": "hers", "image_id": ids["images"], "cpu": 0.1}
        job = ask("POST", "/jobs", wanted | {"command": ["sleep", "3600"]})["id"]
        wait_for("the job runs", lambda: ask("GET", f"/jobs/{job}")["state"] == "running")
        ids |= {"jobs": job, "process": process["id"], "objects": ids["volumes"], "users": "spare"}
        ids |= {"logs": job, "explain": job, "hosts": self.root("GET", "/hosts")["items"][0]["id"]}
        ids["work"], ids["sharing"] = job, ids["dicts"]
        ids["cluster"] = "limits.job_days"
        ids["slurm"] = str(ask("GET", "/slurm/jobs?name=hers")["items"][0]["id"])
        ids["proxy-tokens"] = ask("POST", "/proxy-tokens", {})["id"]
        ids["workspaces"] = ask("POST", "/workspaces", {"name": "hers", "image_id": ids["images"]})[
            "name"
        ]
        ids["tokens"] = self.tokens["spare"]["id"]

    def request(self, route: Route) -> Request:
        """A request that the route takes from whoever may make it, if ``bodies`` knows one."""
        ids, path = self.ids, route.path.removeprefix(V1)
        known = {"id": ids.get(path.split("/")[1], "none"), "ref": ids["images"], "kind": "users"}
        known |= {"environment": "main", "app": "ada/hers", "name": "hers", "label": "hers"}
        known |= {"name": "ada/hers"} if path.startswith("/deployments/") else {}
        known |= {"function": "work", "process": ids["process"], "stream": "stdout"}
        known |= {"port": "80", "number": "18"}
        asked = {"path": "/", "container": ids["containers"], "port": "80", "version": "1"}
        asked |= {"kind": "volume"} if path == "/objects" else {}
        asked |= {"path": "/tmp/f"} if route.method == "PUT" else {}
        return Request(
            route,
            {name: known.get(name, "none") for name in re.findall(r"\{(\w+)", path)},
            {name: asked[name] for name, _ in route.query if name in asked},
            self.bodies().get(f"{route.method} {path}", {} if route.request else None),
        )

    def bodies(self) -> dict[str, Any]:
        image, once = {"image_id": self.ids["images"]}, {"request_id": os.urandom(8).hex()}
        app = {
            "name": "hers",
            "functions": [{"name": "f", "module": "m", "qualname": "f", **image}],
        }
        return {
            "PATCH /hosts/{id}": {"labels": {"a": "b"}},
            "PATCH /cluster/policy": {"preemption": False},
            "PUT /cluster/settings/{id}": {"value": "40"},
            "POST /blobs/missing": {"digests": []},
            "POST /volumes/{id}/files/batch": {"paths": []},
            "POST /builds": {"recipe": {"steps": [{"op": "from", "image": self.ids["images"]}]}},
            "POST /apps": app,
            "PUT /apps/{id}": app,
            "POST /deployments": app,
            "PUT /apps/{id}/tags": {"tags": {"a": "b"}},
            "POST /workspaces": {"name": "new", **image},
            "POST /workspaces/{id}/move": {"host": self.ids["hosts"]},
            "POST /containers/{id}/signal": {"signal": "SIGUSR1"},
            "POST /workspaces/{id}/files/batch": {"paths": []},
            "POST /workspaces/{id}/image": {"name": "hers"},
            "POST /models/chat": {"model": "none", "prompt": "hello"},
            "POST /parse/command": {"text": "true"},
            "POST /parse/variables": {"text": "A=1"},
            "POST /environments": {"name": "other"},
            "PATCH /functions/{id}/autoscaler": {"max_containers": 7},
            "POST /jobs": {"name": "new", "command": ["true"], "is_held": True, **image},
            "POST /jobs/cancel": {"owner": "ada"},
            "POST /jobs/{id}/update": {"more_time_s": 60},
            "PUT /tensorboard": {"jobs": [self.ids["jobs"]]},
            "POST /jobs/{id}/priority": {"priority": 1},
            "POST /slurm/jobs/{id}/priority": {"priority": 1},
            "POST /slurm/jobs/{id}/signal": {"signal": 10},
            "POST /slurm/jobs/{id}/update": {"more_time_s": 60},
            "POST /slurm/jobs/{id}/image": {"name": "none"},
            "POST /jobs/{id}/files/batch": {"paths": []},
            "POST /calls/{id}/artifacts/links": {"path": "f"},
            "POST /call/{environment}/{app}/{function}": {"wait_s": 0},
            "POST /objects": {"kind": "dict", "name": "new", "create": "if_missing"},
            "POST /objects/heartbeat": {"ids": [self.ids["dicts"]]},
            "POST /objects/{id}/rename": {"name": "renamed"},
            "POST /sharing/{id}": {"access": "none"},
            "POST /dicts/{id}/get": {"key": "aw=="},
            "POST /dicts/{id}/pop": {"key": "aw==", **once},
            "POST /dicts/{id}/put": {"entries": [], **once},
            "POST /queues/{id}/take": once,
            "POST /queues/{id}/return": once,
            "PUT /secrets": {"name": "ada/hers", "env": {"KEY": "2"}, "mode": "replace"},
            "POST /secrets/seal": {"env": {"KEY": "2"}},
            "POST /sandboxes": {"args": ["true"], **image},
            "PUT /sandboxes/{id}/tags": {"tags": {"a": "b"}},
            "PUT /sandboxes/{id}/mounts": {"path": "/mnt", **image},
            "POST /sandboxes/{id}/processes": {"args": ["true"]},
            "POST /sandboxes/{id}/files": {"op": "mkdir", "path": "/tmp/d", "recursive": True},
            "POST /volumes/{id}/upload": {"files": [DIRECTORY | {"path": "/e"}]},
            "POST /volumes/{id}/remove": {"path": "/d", "recursive": True},
            "POST /volumes/{id}/copy": {"sources": ["/d"], "target": "/c", "recursive": True},
            "POST /volumes/{id}/restore": {"version": 1},
            "PUT /bucket/collection": {"is_on": False},
            "PUT /users/{id}/storage-quota": {"size_bytes": None},
            "POST /volumes/{id}/fits": {"size_bytes": 1, "paths": ["/d"]},
            "PUT /volumes/{id}/quota": {"size_bytes": 10**9},
            "PUT /users/{id}/quota": {"size_bytes": 10**9},
            "POST /session": {"code": self.tokens["bob"]["token"]},
            "POST /users": {"name": "new"},
            "POST /invitations": {"people": [{"name": "invited"}]},
            "PATCH /users/{id}": {"role": "viewer"},
            "POST /tokens": {"user": "spare"},
            "PATCH /shares/{kind}/{name}": {"weight": 2},
            "PUT /gpu-names/{name}": {"means": ["any"]},
        }


DIRECTORY = {"path": "/d", "kind": "dir", "mode": 0o755}


@contextmanager
def furnished(folder: Path) -> Iterator[Furnished]:
    settings = {"api.listen": f"127.0.0.1:{PORT}", "web.listen": f"127.0.0.1:{WEB_PORT}"}
    daemon = DaemonProcess(shared_data_dir(), **settings)
    daemon.prefix = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "-"]
    with daemon, ThreadPoolExecutor(1) as inside:
        assert daemon.process is not None
        with open(f"/proc/{daemon.process.pid}/ns/net") as namespace:
            inside.submit(syscalls.setns, namespace.fileno(), CLONE_NEWNET).result()
        lab = Furnished(daemon, inside)
        lab.furnish(folder)
        yield lab
