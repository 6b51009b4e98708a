"""The piped line and the installer follow redirects, but never from HTTPS to HTTP."""

import http.server
import os
import ssl
import subprocess
import threading
from contextlib import contextmanager

import pytest

from hostd.peer import installer
from tests.daemon_process import ROOT


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(302 if self.server.moved_to else 200)
        self.send_header("Location", self.server.moved_to + self.path)
        body = b"" if self.server.moved_to else b"echo ran"
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture(scope="module")
def certificate(tmp_path_factory):
    directory = tmp_path_factory.mktemp("tls")
    options = "-x509 -newkey rsa:2048 -nodes -subj /CN=lab -addext subjectAltName=IP:127.0.0.1"
    script = f"openssl req {options} -keyout key -out cert && cat key cert >both"
    subprocess.run(script, shell=True, cwd=directory, check=True)
    return directory / "both"


@contextmanager
def serving(scheme, certificate, moved_to=""):
    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.moved_to = moved_to
        if scheme == "https":
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"{scheme}://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


@pytest.mark.parametrize("first", ["http", "https"])
@pytest.mark.parametrize("second", ["http", "https"])
def test_redirect_is_followed_unless_it_leaves_https(certificate, tmp_path, first, second):
    def run(script, *words):
        environ = {**os.environ, "CURL_CA_BUNDLE": str(certificate)}
        command = ["sh", "-s", "--", *words]
        return subprocess.run(
            command, input=script, env=environ, capture_output=True, text=True, timeout=120
        )

    with serving(second, certificate) as target, serving(first, certificate, target) as url:
        piped = run(f"{installer.curl_for(f'{url}/install.sh')} | sh")
        script = installer.script_with(url=url, archives={installer.archive_name(): "0"})
        fetched = run(script, "--beside", "--prefix", tmp_path / "opt")
    is_refused = (first, second) == ("https", "http")
    assert piped.stdout == ("" if is_refused else "ran\n")
    assert ("could not be fetched" if is_refused else "this script expects") in fetched.stderr


@pytest.mark.parametrize("page", ["install", "tutorial"])
def test_the_manual_shows_that_line(page):
    line = installer.curl_for("https://files.lab.example/hostd/install.sh")
    assert f"{line} | sudo sh" in (ROOT / f"docs/admin/{page}.md").read_text()
