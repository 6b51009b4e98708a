"""A private git repository behind a real sshd, and behind an HTTPS server that wants a token."""

import base64
import contextlib
import os
import ssl
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from tests.cloud_world.instance import sshd_packages
from tests.cluster.lab import wait_for
from tests.daemon_process import free_port
from tests.support.projects import write_files

_START_SSHD = """mount -t tmpfs -o mode=755 none /run; mkdir /run/sshd
mount --bind "$0/passwd" /etc/passwd; exec "$@"
"""


def add_repository(path, files):
    write_files(path, files)
    commit = "git init -q && git add . && git -c user.name=a -c user.email=a@b commit -qm a"
    subprocess.run(commit, shell=True, cwd=path, check=True, timeout=60)


class _GitHandler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        login = base64.b64decode(self.headers.get("Authorization", "").removeprefix("Basic "))
        if login.decode().partition(":")[2] != self.server.token:
            self.wfile.write(b'HTTP/1.0 401 No\r\nWWW-Authenticate: Basic realm="git"\r\n')
            self.wfile.write(b"Content-Length: 0\r\n\r\n")
            return
        path, _, query = self.path.partition("?")
        env = {
            "PATH": os.environ["PATH"],
            "GIT_PROJECT_ROOT": str(self.server.root),
            "GIT_HTTP_EXPORT_ALL": "1",
            "REQUEST_METHOD": self.command,
            "PATH_INFO": path,
            "QUERY_STRING": query,
            "CONTENT_TYPE": self.headers.get("Content-Type", ""),
        }
        answer = subprocess.check_output(["git", "http-backend"], input=body, env=env, timeout=60)
        length = len(answer.partition(b"\r\n\r\n")[2])
        status = b"404 Not Found" if b"Status: 404" in answer[:200] else b"200 OK"
        self.wfile.write(b"HTTP/1.0 %b\r\nContent-Length: %d\r\n%b" % (status, length, answer))

    def do_POST(self):
        self.do_GET()


@contextlib.contextmanager
def https_server(root, address, token):
    """Serve the repositories in ``root``, which also has the certificate. Yield HOST:PORT."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(root / "server.pem", root / "server.key")
    with ThreadingHTTPServer((address, 0), _GitHandler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        server.root = root
        server.token = token
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield f"{address}:{server.server_port}"
        finally:
            server.shutdown()


@contextlib.contextmanager
def _running(words, sign, **more):
    with subprocess.Popen(words, stdin=subprocess.DEVNULL, **more) as process:
        try:
            wait_for(str(sign), lambda: sign.exists() or process.poll() is not None)
            assert process.poll() is None
            yield
        finally:
            process.terminate()


@contextlib.contextmanager
def ssh_server(home, address):
    """Run an sshd and an agent with the key ``home/user``. Yield HOST:PORT and a client's variables."""
    port = free_port()
    for name in ("host", "user"):
        keygen = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", home / name]
        subprocess.run(keygen, check=True, timeout=60)
    packages = sshd_packages()
    for package in packages:
        subprocess.run(["tar", "-xf", package, "-C", home], check=True, timeout=60)
    files = {
        "passwd": f"git:*:0:0::{home}:/usr/bin/git-shell\nsshd:*:65534:65534::/:/bin/false\n",
        "sshd_config": f"ListenAddress {address}:{port}\nHostKey {home}/host\nPidFile {home}/pid\n"
        f"AuthorizedKeysFile {home}/user.pub\nStrictModes no\nAuthenticationMethods publickey\n",
        ".ssh/known_hosts": f"[{address}]:{port} {(home / 'host.pub').read_text()}",
    }
    write_files(home, files)
    sshd = [f"{home if packages else ''}/usr/sbin/sshd", "-De", "-f", home / "sshd_config"]
    libraries = ":".join(map(str, home.glob("**/lib/*-linux-gnu")))
    client = {"HOME": str(home), "SSH_AUTH_SOCK": str(home / "agent")}
    with (
        _running(
            ["unshare", "--mount", "sh", "-ec", _START_SSHD, home, *sshd],
            home / "pid",
            env={**os.environ, "LD_LIBRARY_PATH": libraries},
        ),
        _running(["ssh-agent", "-D", "-a", home / "agent"], home / "agent"),
    ):
        subprocess.run(["ssh-add", "-q", home / "user"], env=os.environ | client, check=True)
        yield f"{address}:{port}", client
