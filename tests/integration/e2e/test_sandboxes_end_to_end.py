"""Sandboxes through everything real: SDK, API, runc, the firewall."""

import asyncio
import contextlib
import os
import re
import shutil
import socket
import subprocess
import sys
import time
import urllib.request

import aiohttp
import pytest

import hostd
from hostd.api.auth.sessions import COOKIE, Sessions, Statement
from hostd.errors import (
    AlreadyExistsError,
    ConflictError,
    ContainerStartError,
    InvalidError,
    NotFoundError,
    SandboxTerminatedError,
    SandboxTimeoutError,
)

pytestmark = pytest.mark.main_path

DEADLINE_S = 60


@pytest.fixture(scope="module", params=["runc", "gvisor"])
def sandbox(daemon, request):
    """One that most tests share."""
    if request.param == "gvisor" and shutil.which("runsc") is None:
        pytest.skip("not here: gVisor is not installed")
    with hostd.Sandbox.create(
        app="lab",
        name="shared",
        tags={"for": "tests"},
        unencrypted_ports=[8000],
        timeout=600,
        isolation=request.param,
    ) as made:
        yield made


def test_a_command_is_the_sandbox_and_its_output_can_be_read_afterwards(daemon):
    done = hostd.Sandbox.create("sh", "-c", "echo out; echo err >&2; exit 3", env={"A": "1"})
    assert done.wait() == 3
    assert (done.poll(), done.returncode) == (3, 3)
    assert (done.stdout.read(), done.stderr.read()) == ("out\n", "err\n")
    with pytest.raises(ConflictError, match="its command ended"):
        done.exec("true")


@pytest.mark.parametrize(
    ("script", "timeout", "end", "returncode"),
    [
        ("exit 137", 600, "exited", 137),
        ("sleep 600", 1, "timed_out", 124),
        ("sleep 600", 600, "terminated", 137),
    ],
)
def test_the_end_of_a_sandbox_has_a_code(daemon, script, timeout, end, returncode):
    made = hostd.Sandbox.create("sh", "-c", script, timeout=timeout, isolation="runc")
    if end == "terminated":
        made.terminate()
    made.wait(raise_on_termination=False)
    info = daemon.client().request("GET", f"/api/v1/sandboxes/{made.object_id}")
    assert (info["end"], info["returncode"]) == (end, returncode)


def test_exec_has_separate_streams_and_an_input(sandbox):
    process = sandbox.exec(
        "sh", "-c", "read a; echo got $a $B; echo problem >&2; exit 4", env={"B": "b"}
    )
    assert process.poll() is None
    process.stdin.write("hello\n")
    process.stdin.write_eof()
    process.stdin.drain()
    assert process.wait() == 4
    assert (process.stdout.read(), process.stderr.read()) == ("got hello b\n", "problem\n")


def test_commands_are_listed_apart_from_the_other_events(daemon, sandbox):
    sandbox.exec("true").wait()
    assert "ran a command in sandbox" in daemon.hostctl("events", "--sandboxes").stdout
    assert "ran a command in sandbox" not in daemon.hostctl("events", "--no-sandboxes").stdout


def test_lines_arrive_while_the_command_runs(sandbox):
    process = sandbox.exec("sh", "-c", "echo one; read go; echo two", text=False)
    assert next(process.stdout) == b"one\n"
    process.stdin.write(b"go\n")
    process.stdin.drain()
    assert list(process.stdout) == [b"two\n"]


def test_signals_timeouts_and_programs_that_are_not_there(sandbox):
    assert sandbox.exec("sh", "-c", "kill -TERM $$").wait() == 128 + 15
    assert sandbox.exec("sleep", "600", timeout=0.2).wait() == -1
    with pytest.raises(ContainerStartError):
        sandbox.exec("no-such-program")
    with pytest.raises(ContainerStartError):
        hostd.Sandbox.create("no-such-program")
    with pytest.raises(InvalidError):
        sandbox.exec()


def test_root_is_nobody_on_the_host(sandbox):
    if sandbox.exec("sh", "-c", "dmesg | grep -q gVisor").wait() == 0:
        return  # A kernel of its own is more than that.
    ranges = [line.split() for line in sandbox.exec("cat", "/proc/self/uid_map").stdout]
    assert ranges[0][0] == "0"
    assert all(int(on_host) > 2**30 for _, on_host, _ in ranges), "ids that nobody has"
    script = "touch /srv/a && chown 7:7 /srv/a && stat -c %u:%g /srv /srv/a && ls /sys/class/net"
    made = sandbox.exec("sh", "-c", script)
    assert made.stdout.read().split() == ["0:0", "7:7", "eth0", "lo"]


def test_a_terminal_is_one(sandbox):
    # Its size may come a moment after its program has started.
    script = 'test -t 0 && test -t 1 && until [ "$(stty size)" = "24 80" ]; do :; done'
    assert sandbox.exec("sh", "-c", script, pty=True, timeout=DEADLINE_S).wait() == 0


def test_files_behave_as_pythons_own(sandbox, tmp_path):
    with sandbox.open("/tmp/a.txt", "w") as file:
        file.write("one\n")
    with sandbox.open("/tmp/a.txt", "a") as file:
        file.write("two\n")
    assert sandbox.exec("cat", "/tmp/a.txt").stdout.read() == "one\ntwo\n"
    sandbox.mkdir("/tmp/deep/er", parents=True)
    sandbox.filesystem.write_bytes(bytes(range(256)) * 5_000, "/tmp/deep/er/b")
    sandbox.filesystem.copy_to_local("/tmp/deep/er/b", tmp_path / "b")
    assert (tmp_path / "b").stat().st_size == 1_280_000
    assert sandbox.ls("/tmp/deep") == ["er"]
    assert sandbox.filesystem.stat("/tmp/deep/er/b").size_bytes == 1_280_000
    with pytest.raises(FileNotFoundError):
        sandbox.open("/tmp/none")
    with pytest.raises(IsADirectoryError):
        sandbox.open("/tmp")
    with pytest.raises(OSError, match="not empty"):
        sandbox.rm("/tmp/deep")
    sandbox.rm("/tmp/deep", recursive=True)
    assert "deep" not in sandbox.ls("/tmp")


def test_no_link_leads_out_of_the_sandbox(sandbox):
    assert sandbox.exec("ln", "-s", "/../../../../etc/hostname", "/tmp/out").wait() == 0
    inside = sandbox.exec("cat", "/etc/hostname").stdout.read()
    try:
        assert sandbox.open("/tmp/out").read() == inside
    except FileNotFoundError:
        assert inside == ""


def test_the_root_cannot_be_removed(sandbox, daemon):
    before = sandbox.ls("/")
    path = f"/api/v1/sandboxes/{sandbox.object_id}/files"
    for root in ("/", "/..", "/.", "/tmp/..", "/tmp/../.."):
        wanted = {"op": "remove", "path": root, "recursive": True}
        with pytest.raises(InvalidError):
            sandbox.rm(root, recursive=True)
        with pytest.raises(InvalidError):
            daemon.client().request("POST", path, wanted)
        with pytest.raises(InvalidError):
            daemon.client().request("POST", path, {**wanted, "op": "rename", "target": "/tmp/x"})
    for beside in ("..", "tmp", "/tmp\0/x"):
        with pytest.raises(InvalidError):
            sandbox.rm(beside, recursive=True)
    assert sandbox.ls("/") == before


def test_changes_are_told(sandbox):
    sandbox.mkdir("/srv/watched", parents=True)
    events = sandbox.watch("/srv/watched", recursive=True, timeout=DEADLINE_S)
    sandbox.exec("sh", "-c", "echo x > /srv/watched/new").wait()
    kinds = []
    while "modified" not in kinds:
        event = next(events)
        assert event.path == "/srv/watched/new"
        kinds.append(event.kind)
    assert kinds[0] == "created"
    events.close()


def test_a_sandbox_is_waited_for_until_it_is_ready(daemon):
    command = ("python3", "-m", "http.server", "8000")
    probe = hostd.Probe.with_tcp(8000)
    with hostd.Sandbox.create(*command, readiness_probe=probe) as server:
        server.wait_until_ready(timeout=DEADLINE_S)
        page = "import urllib.request as u; u.urlopen('http://127.0.0.1:8000')"
        assert server.exec("python3", "-c", page).wait() == 0
    with pytest.raises(SandboxTerminatedError, match="before it was ready"):
        probe = hostd.Probe.with_exec("test", "-e", "/nowhere")
        hostd.Sandbox.create("sleep", "0.5", readiness_probe=probe).wait_until_ready()


def test_snapshot_becomes_an_image(sandbox):
    sandbox.exec("sh", "-c", "echo kept > /srv/kept").wait()
    image = sandbox.snapshot_filesystem()
    again = hostd.Sandbox.create("cat", "/srv/kept", image=image)
    assert (again.wait(), again.stdout.read()) == (0, "kept\n")
    assert sandbox.poll() is None


def shell(sandbox, script):
    return sandbox.exec("sh", "-c", f"exec 2>&1; {script}").stdout.read().strip()


@pytest.mark.parametrize("place", ["/mnt/work", "/tmp/work"])
def test_a_directory_becomes_an_image_that_is_mounted_while_it_runs(sandbox, place):
    shell(sandbox, f"mkdir -p /srv/work {place}; echo 1 > /srv/work/a; echo 0 > {place}/a")
    first = sandbox.snapshot_directory("/srv/work")
    sandbox.mount_image(place, first)
    assert shell(sandbox, f"echo 2 >> {place}/a; cat {place}/a") == "1\n2"
    second = sandbox.snapshot_directory(place, ttl=None)
    sandbox.mount_image(place, first)
    assert shell(sandbox, f"cat {place}/a") == "1"
    sandbox.mount_image(place, hostd.Image.from_id(second.object_id))
    assert sandbox.filesystem.read_text(f"{place}/a") == "1\n2\n"
    sandbox.unmount_image(place)
    assert shell(sandbox, f"cat {place}/a") == "0"


def test_mounts_and_snapshots_refuse_what_is_no_plain_directory(servers):
    shell(servers, "ln -s /proc /srv/link")
    for path in ("/", "/srv/../proc/x", "/srv/link", "/srv/link/x", "/etc/passwd"):
        with pytest.raises(InvalidError):
            servers.mount_image(path, hostd.Image.from_scratch())
    with pytest.raises(NotFoundError):
        servers.snapshot_directory("/etc/passwd")
    with pytest.raises(NotFoundError):
        servers.unmount_image("/srv")
    servers.mount_image("/srv/moved/sys", hostd.Image.from_scratch())
    assert shell(servers, "mv /srv/moved /srv/away && ln -s /proc /srv/moved") == ""
    with pytest.raises(InvalidError, match="file system of the kernel"):
        servers.unmount_image("/srv/moved/sys")


def test_a_snapshot_is_deleted_after_its_longest_ttl(servers, daemon):
    def images():
        return {each["id"] for each in daemon.client().request("GET", "/api/v1/images")["items"]}

    servers.snapshot_directory("/etc/apt", ttl=None)
    kept = images()
    servers.snapshot_directory("/etc/apt", ttl=0.1)
    servers.snapshot_directory("/etc/skel", ttl=0.1)
    deadline = time.monotonic() + DEADLINE_S
    while images() != kept:
        assert time.monotonic() < deadline
        time.sleep(0.05)


@pytest.mark.parametrize("isolation", ["runc", "gvisor"])
def test_volumes_are_reloaded_while_a_file_is_open(daemon, isolation):
    if isolation == "gvisor" and shutil.which("runsc") is None:
        pytest.skip("not here: gVisor is not installed")
    with hostd.Volume.ephemeral() as volume, hostd.Volume.ephemeral() as other:
        volumes = {"/data": volume, "/other": other.with_mount_options(read_only=True)}
        with hostd.Sandbox.create(volumes=volumes, workdir="/data/in", isolation=isolation) as box:
            assert "Read-only" in shell(box, "echo > /other/a")
            writer = box.exec("sh", "-c", "exec 3> own; cd /; echo open; read a; echo $a >&3")
            assert next(writer.stdout) == "open\n"
            with volume.batch_upload() as batch:
                batch.put_file(__file__, "in/new")
            box.reload_volumes()
            writer.stdin.write("late\n")
            writer.stdin.drain()
            assert (list(writer.stdout), writer.wait()) == ([], 0)
            box.reload_volumes()
            box.filesystem.write_text("text", "/data/in/sent")
            assert shell(box, "echo *; cat own") == "new own sent\nlate"
        assert b"".join(volume.read_file("in/sent")) == b"text"


def test_ports_are_reached_from_outside(sandbox):
    sandbox.exec("python3", "-m", "http.server", "8000", "--directory", "/etc")
    tunnel = sandbox.tunnels()[8000]
    deadline = time.monotonic() + DEADLINE_S
    while True:
        try:
            with urllib.request.urlopen(f"{tunnel.url}/passwd", timeout=10) as answer:
                assert b"root" in answer.read()
            return
        except OSError:
            assert time.monotonic() < deadline
            time.sleep(0.05)


def test_names_tags_and_ids_find_it(sandbox):
    assert hostd.Sandbox.from_name("lab", "shared").object_id == sandbox.object_id
    assert hostd.Sandbox.from_id(sandbox.object_id).poll() is None
    assert [s.object_id for s in hostd.Sandbox.list(tags={"for": "tests"})] == [sandbox.object_id]
    assert hostd.Sandbox.list(tags={"for": "nobody"}) == []
    with pytest.raises(AlreadyExistsError):
        hostd.Sandbox.create(app="lab", name="shared")
    with pytest.raises(NotFoundError):
        hostd.Sandbox.from_name("lab", "other")


def test_ends_have_their_codes(daemon):
    short = hostd.Sandbox.create(timeout=0.5)
    with pytest.raises(SandboxTimeoutError):
        short.wait()
    assert short.returncode == 124
    idle = hostd.Sandbox.create(idle_timeout=0.3)
    assert idle.wait(raise_on_termination=False) == 124
    ended = hostd.Sandbox.create("sleep", "600")
    ended.terminate()
    assert ended.returncode == 137
    with pytest.raises(SandboxTerminatedError, match="terminated by request"):
        ended.wait()


def test_every_blocking_method_has_its_twin(sandbox):
    async def converse():
        process = await sandbox.exec.aio("printf", "a\\nb\\n")
        return [line async for line in process.stdout], await process.wait.aio()

    assert asyncio.run(converse()) == (["a\n", "b\n"], 0)


CONNECT = """
import socket, sys
try:
    socket.create_connection((sys.argv[1], int(sys.argv[2])), timeout=5).close()
except OSError as error:
    print(type(error).__name__, error)
else:
    print("connected")
"""


def reach(sandbox, address, port):
    return sandbox.exec("python3", "-c", CONNECT, address, str(port)).stdout.read().strip()


@pytest.fixture
def internet():
    """An address outside the closed ranges, on an interface of its own, with a server."""
    name, address = f"hn{os.getpid()}", "198.19.77.1"
    subprocess.run(["ip", "netns", "add", name], check=True)
    try:
        for words in (
            f"link add {name} type veth peer name eth0 netns {name}",
            f"addr add {address}/24 dev {name}",
            f"link set {name} up",
            f"-n {name} addr add 198.19.77.2/24 dev eth0",
            f"-n {name} link set eth0 up",
        ):
            subprocess.run(["ip", *words.split()], check=True)
        code = "import socket; s = socket.create_server(('', 80)); print('ready', flush=True)\nwhile True: s.accept()[0].close()"
        command = ["ip", "netns", "exec", name, "python3", "-c", code]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as server:
            server.stdout.readline()
            yield "198.19.77.2"
            server.kill()
    finally:
        subprocess.run(["ip", "link", "del", name], check=False, capture_output=True)
        subprocess.run(["ip", "netns", "del", name], check=True)


def test_networks_are_as_allowed(sandbox, internet):
    assert reach(sandbox, internet, 80) == "connected"
    with hostd.Sandbox.create(cidr_allowlist=["198.19.77.0/30", "203.0.113.0/24"]) as allowed:
        assert reach(allowed, internet, 80) == "connected"
    with hostd.Sandbox.create(cidr_allowlist=["203.0.113.0/24"]) as other:
        assert "connected" not in reach(other, internet, 80)
    with hostd.Sandbox.create(cidr_allowlist=[]) as nothing:
        assert "connected" not in reach(nothing, internet, 80)
    with hostd.Sandbox.create(block_network=True) as closed:
        assert re.search("unreachable|No route", reach(closed, internet, 80))
    assert socket.inet_aton(internet)


SERVERS = """
import base64, hashlib, http.server, socket, threading
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/away":
            return self.wfile.write(b"HTTP/1.0 302 Found\\r\\nLocation: /\\r\\n\\r\\n")
        text = f"{self.headers.get_all('X-Verified-User-Data')} {self.headers['Cookie']}".encode()
        head = b"HTTP/1.0 200 OK\\r\\n\\r\\n"
        if key := self.headers["Sec-WebSocket-Key"]:
            proof = hashlib.sha1(key.encode() + b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11").digest()
            head = b"HTTP/1.1 101 OK\\r\\nUpgrade: websocket\\r\\nConnection: upgrade\\r\\n"
            head += b"Sec-WebSocket-Accept: %s\\r\\n\\r\\n\\x81%c" % (base64.b64encode(proof), len(text))
        self.wfile.write(head + text)
threading.Thread(target=http.server.socketserver.TCPServer(("", 8080), Handler).serve_forever).start()
echo = socket.create_server(("", 7))
print("ready", flush=True)
while True:
    with echo.accept()[0] as client, client.makefile("rb") as file:
        client.sendall(file.read())
"""


@pytest.fixture(scope="module")
def servers(daemon):
    """HTTP on port 8080; port 7 sends back what it got, after the end of that."""
    with hostd.Sandbox.create(
        *("python3", "-c", SERVERS),
        encrypted_ports=[8080],
        h2_ports=[7],
        inbound_cidr_allowlist=["127.0.0.1/32"],
        isolation="runc",
        timeout=600,
    ) as made:
        assert next(made.stdout) == "ready\n"
        yield made
    assert list(made.stdout) == []  # Read to its end, its connection is closed.


def dial(tunnel, source="127.0.0.1"):
    context = tunnel.ssl_context()
    context.set_alpn_protocols(["h2"])
    return context.wrap_socket(socket.create_connection(tunnel.tls_socket, DEADLINE_S, (source, 0)))


def test_tls_ends_at_the_host_for_clients_that_are_allowed(servers):
    tls, h2 = servers.tunnels()[8080], servers.tunnels()[7]
    with urllib.request.urlopen(tls.url, timeout=DEADLINE_S, context=tls.ssl_context()) as answer:
        assert answer.read() == b"None None"
    with dial(tls) as one, dial(h2) as two:
        assert (one.selected_alpn_protocol(), two.selected_alpn_protocol()) == (None, "h2")
    with dial(tls, "127.0.0.2") as stranger:
        assert stranger.recv(1) == b""
    assert servers.network_denials() == [("inbound", "127.0.0.2")]
    with pytest.raises(InvalidError, match="is encrypted"):
        socket.create_connection(tls.tcp_socket)


def test_a_tunnels_server_does_not_get_the_uis_cookie(servers):
    tunnel = servers.tunnels()[8080]
    session = Sessions("").sign(Statement("session", "admin", 2**31, "", "ada"))
    request = urllib.request.Request(tunnel.url, headers={"Cookie": f"{COOKIE}={session}; a=b"})
    context = tunnel.ssl_context()
    with urllib.request.urlopen(request, timeout=DEADLINE_S, context=context) as answer:
        assert answer.read() == b"None a=b"


def test_a_connect_token_opens_one_port_and_its_metadata_cannot_be_forged(servers):
    url, token, tunnel = servers.create_connect_token({"id": 1})
    of_other_port = servers.create_connect_token({"id": 1}, port=9).token
    headers = {"X-Verified-User-Data": "forged", "Cookie": f"{COOKIE}=secret; a=b"}
    bearer, seen = {"Authorization": f"Bearer {token}"}, """['{"id": 1}'] a=b"""

    async def converse():
        connector = aiohttp.TCPConnector(ssl=tunnel.ssl_context())
        async with aiohttp.ClientSession(url, connector=connector, headers=headers) as session:
            assert await (await session.get("/", headers=bearer)).text() == seen
            for wrong in ("", "é", token + "20", of_other_port):
                async with session.get(f"/?_modal_connect_token={wrong}") as answer:
                    assert answer.status == 401
            async with session.ws_connect(f"/?_modal_connect_token={token}") as connection:
                assert await connection.receive_str() == seen
            with pytest.raises(aiohttp.WSServerHandshakeError, match="502"):
                await session.ws_connect("/away", headers=bearer)

    asyncio.run(converse())
    with pytest.raises(InvalidError):
        servers.create_connect_token("line\n")


def test_hostctl_forward_carries_tcp_through_the_api(servers, daemon):
    words = ["-m", "hostd.cli", "forward", servers.object_id, "7", "--local-port", "0"]
    data = bytes(range(256)) * 10_000
    with subprocess.Popen(
        [sys.executable, *words], env=daemon.environ, stdout=subprocess.PIPE, text=True
    ) as run:
        try:
            host, _, port = run.stdout.readline().partition(":")
            with (
                socket.create_connection((host, int(port)), DEADLINE_S) as connection,
                connection.makefile("rb") as file,
            ):
                connection.sendall(data)
                connection.shutdown(socket.SHUT_WR)
                assert file.read() == data
        finally:
            run.kill()


def test_the_network_policy_changes_while_it_runs_and_denials_are_logged(sandbox, internet, daemon):
    sandbox.set_outbound_network_policy(outbound_domain_allowlist=["allowed.test"])
    with pytest.raises(InvalidError):
        path = f"/api/v1/sandboxes/{sandbox.object_id}/network"
        daemon.client().request("PUT", path, {"cidr_allowlist": ["999.0.0.0/8"]})
    assert "refused" in reach(sandbox, internet, 80)
    assert ("outbound", f"{internet}:80") in sandbox.network_denials()
    assert "network access denied" in daemon.log()
    sandbox.set_outbound_network_policy()
    assert reach(sandbox, internet, 80) == "connected"


def test_a_command_gets_secrets_and_its_output_is_printed_or_dropped(servers, capsys):
    process = servers.exec(
        *("sh", "-c", "echo dropped; echo $A $B >&2"),
        secrets=[hostd.Secret.from_dict({"A": "secret", "B": "secret"})],
        env={"B": "env"},
        stdout=hostd.StreamType.DEVNULL,
        stderr=hostd.StreamType.STDOUT,
    )
    assert (process.wait(), capsys.readouterr().out) == (0, "secret env\n")
    with pytest.raises(InvalidError, match="DEVNULL"):
        process.stdout.read()


def test_a_function_has_sandboxes_within_its_border(servers, daemon):
    import boxing

    with pytest.warns(UserWarning, match="no cloud pool for cloud=aws, region=eu"):
        far = hostd.Sandbox.create(
            environment_name="far", cloud="aws", region="eu", isolation="runc"
        )
    own = f"sandboxes/{servers.object_id}"
    image = daemon.client().request("GET", f"/api/v1/{own}")["image_id"]
    directory = {"kind": "host", "path": "/x", "host_path": "/srv"}
    with far, boxing.app.run():
        assert boxing.run_in_sandbox.remote() == "built\nsealed\n"
        for path in (f"sandboxes/{far.object_id}/stat", "sandboxes?environment=far"):
            assert "this code runs in main" in boxing.refusal.remote("GET", path)
        for text, path, body in (
            ("runs in main", "sandboxes", {"image_id": image, "environment": "far"}),
            ("secret st-1", "sandboxes", {"image_id": image, "secrets": ["st-1"]}),
            ("mounted at /x", "sandboxes", {"image_id": image, "mounts": [directory]}),
            ("whole id", "sandboxes", {"image_id": image[:-1]}),
            ("secret st-1", f"{own}/processes", {"args": ["env"], "secrets": ["st-1"]}),
            (
                "whole id",
                "builds",
                {"recipe": {"steps": [{"op": "from", "image": "127.0.0.1:1/a"}]}},
            ),
            ("Dockerfiles", "builds", {"recipe": {"steps": [{"op": "dockerfile", "text": ""}]}}),
        ):
            assert text in boxing.refusal.remote("POST", path, body)
        assert far.terminate(wait=True) == 137


def test_hostctl_works_with_sandboxes(daemon, tmp_path):
    made = daemon.hostctl("sandbox", "create", "--tag", "a=b", "-o", "id")
    assert made.returncode == 0, made.stderr
    name = made.stdout.strip()
    (tmp_path / "here").write_text("from here\n")
    assert (
        daemon.hostctl("sandbox", "cp", str(tmp_path / "here"), f"{name}:/tmp/there").returncode
        == 0
    )
    shown = daemon.hostctl("sandbox", "exec", name[:20], "--", "sh", "-c", "cat /tmp/there; exit 7")
    assert (shown.returncode, shown.stdout) == (7, "from here\n")
    assert name in daemon.hostctl("sandbox", "list", "-o", "id").stdout.split()
    image = daemon.hostctl("sandbox", "snapshot", name, "--name", "kept", "-o", "id").stdout.strip()
    assert image.startswith("im-")
    request = {"args": ["python3", "-m", "http.server", "9000"]}
    daemon.client().request("POST", f"/api/v1/sandboxes/{name}/processes", request)
    command = [sys.executable, "-m", "hostd.cli", "forward", name, "9000"]
    with subprocess.Popen(command, env=daemon.environ, stdout=subprocess.PIPE, text=True) as run:
        host, _, port = run.stdout.readline().strip().partition(":")
        deadline = time.monotonic() + DEADLINE_S
        answer = b""
        while not answer:  # The server may need a moment.
            assert time.monotonic() < deadline
            with (
                contextlib.suppress(ConnectionError),
                socket.create_connection((host, int(port)), DEADLINE_S) as connection,
            ):
                connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
                answer = connection.recv(8)
        assert answer == b"HTTP/1.0"
        assert daemon.hostctl("sandbox", "stop", name).returncode == 0
        assert run.wait(DEADLINE_S) == 0
    assert "return code  137" in daemon.hostctl("sandbox", "show", name).stdout


def test_hostctl_finds_a_sandbox_by_its_name(daemon, tmp_path):
    box = daemon.hostctl("sandbox", "create", "--name", "by-name", "-o", "id").stdout.strip()
    (tmp_path / "sent").write_text("content")
    for words in (
        ("cp", str(tmp_path / "sent"), "by-name:/tmp/file"),
        ("cp", "by-name:/tmp/file", str(tmp_path / "got")),
        ("snapshot", "by-name"),
    ):
        done = daemon.hostctl("sandbox", *words)
        assert done.returncode == 0, done.stderr
    assert (tmp_path / "got").read_text() == "content"
    assert box in daemon.hostctl("sandbox", "show", "by-name").stdout
    assert box in daemon.hostctl("sandbox", "stop", "by-name").stdout
    daemon.hostctl("submit", "--no-files", "--wait", "--name", "no-box", "--", "true")
    assert "no-box is not a sandbox" in daemon.hostctl("sandbox", "stop", "no-box").stderr


def test_a_file_for_a_volume_at_tmp_is_refused_and_not_lost(daemon):
    with (
        hostd.Volume.ephemeral() as unseen,
        hostd.Volume.ephemeral() as seen,
        hostd.Sandbox.create(volumes={"/tmp": unseen, "/data": seen}) as sandbox,
    ):
        with pytest.raises(InvalidError, match="is in the mount /tmp"):
            sandbox.filesystem.write_text("lost", "/tmp/a")
        sandbox.filesystem.write_text("kept", "/data/a")
        assert sandbox.exec("cat", "/data/a").stdout.read() == "kept"
