"""A server of git repositories, their LFS files and wheels, whose content a test changes."""

import contextlib
import hashlib
import io
import json
import os
import subprocess
import tarfile
import threading
import zipfile
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.support.projects import pyproject, write_files

FIXED_TIME = 1_700_000_000
"""Every archive has this time, as reproducible builds give it, so only its content tells."""
GIT_ENV = {"GIT_CONFIG_GLOBAL": os.devnull, "GIT_CONFIG_NOSYSTEM": "1"}
_BUILD_SYSTEM = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
_BACKEND = """
import pathlib, tomllib, zipfile

def build_wheel(directory, config_settings=None, metadata_directory=None):
    project = tomllib.loads(pathlib.Path("pyproject.toml").read_text())["project"]
    name = project["name"]
    info, file = f"{name}-1.0.dist-info", f"{name}-1.0-py3-none-any.whl"
    needs = "".join(f"Requires-Dist: {each}\\n" for each in project["dependencies"])
    with zipfile.ZipFile(f"{directory}/{file}", "w") as wheel:
        for path in pathlib.Path(name).glob("*.*"):
            wheel.writestr(str(path), path.read_bytes())
        wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\\nName: {name}\\nVersion: 1.0\\n{needs}")
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any")
        wheel.writestr(f"{info}/RECORD", "".join(f"{each},,\\n" for each in wheel.namelist()))
    return file
"""


def library(name, edition, *dependencies):
    """Return the files of a source package that needs no tools for its build."""
    return {
        "pyproject.toml": pyproject(name, *dependencies, backend=_BUILD_SYSTEM),
        "backend.py": _BACKEND,
        f"{name}/__init__.py": f"EDITION = {edition!r}\n",
    }


def write_wheel(folder, name, edition, version="1.0"):
    info = f"{name}-{version}.dist-info"
    files = {
        f"{name}/__init__.py": f"EDITION = {edition!r}\n",
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    files[f"{info}/RECORD"] = "".join(f"{each},,\n" for each in (*files, f"{info}/RECORD"))
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"{name}-{version}-py3-none-any.whl"
    with zipfile.ZipFile(path, "w") as wheel:
        for member, text in files.items():
            wheel.writestr(zipfile.ZipInfo(member), text)
    os.utime(path, (FIXED_TIME, FIXED_TIME))


def write_sdist(folder, name, edition):
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"{name}-1.0.tar.gz"
    with tarfile.open(path, "w:gz") as archive:
        for member, text in library(name, edition).items():
            entry = tarfile.TarInfo(f"{name}-1.0/{member}")
            entry.size, entry.mtime = len(text), FIXED_TIME
            archive.addfile(entry, io.BytesIO(text.encode()))
    os.utime(path, (FIXED_TIME, FIXED_TIME))


class _Handler(SimpleHTTPRequestHandler):
    def do_GET(self):
        self.server.asked.append(self.path)
        self.server.on_request.pop(self.path, lambda: None)()
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.path.endswith("/info/lfs/objects/batch"):
            self._list_objects(json.loads(body)["objects"])
        elif ".git/" in self.path:
            self._ask_git(body)
        else:
            super().do_GET()

    def do_POST(self):
        self.do_GET()

    def end_headers(self):
        self.send_header("Cache-Control", "max-age=3600")
        super().end_headers()

    def log_message(self, *_):
        pass

    def _answer(self, headers, body):
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n" % len(body))
        self.wfile.write(headers + b"\r\n\r\n" + body)

    def _list_objects(self, objects):
        for each in objects:
            address = f"http://{self.headers['Host']}/lfs/{each['oid']}"
            each["actions"] = {"download": {"href": address}}
        kind = b"Content-Type: application/vnd.git-lfs+json"
        self._answer(kind, json.dumps({"objects": objects}).encode())

    def _ask_git(self, body):
        path, _, query = self.path.partition("?")
        if not Path(self.directory, path.split("/")[1]).exists():
            self.send_error(404)
            return
        env = {
            **GIT_ENV,
            "PATH": os.environ["PATH"],
            "GIT_PROJECT_ROOT": self.directory,
            "GIT_HTTP_EXPORT_ALL": "1",
            "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
            "REQUEST_METHOD": self.command,
            "PATH_INFO": path,
            "QUERY_STRING": query,
            "CONTENT_TYPE": self.headers.get("Content-Type", ""),
            "HTTP_CONTENT_ENCODING": self.headers.get("Content-Encoding", ""),
        }
        done = subprocess.run(
            ["git", "http-backend"], input=body, env=env, capture_output=True, timeout=60
        )
        headers, _, content = done.stdout.partition(b"\r\n\r\n")
        self._answer(headers, content)


class PackageServer:
    """Serves ``root`` at ``url``."""

    def __init__(self, root, url):
        self.root, self.url = root, url
        self.asked = []
        """The paths of all requests."""
        self.on_request = {}
        """What is done at the first request for a path."""

    def git(self, name, *words):
        login = ("-c", "user.name=Ada", "-c", "user.email=ada@example.org")
        command = ["git", "-C", self.root / f"{name}.git", *login, *words]
        env = {**os.environ, **GIT_ENV}
        return subprocess.check_output(command, env=env, text=True, timeout=60).strip()

    def push(self, name, files):
        """Commit files to the branch main, move the tag ``stable`` there, and return the commit."""
        write_files(self.root / f"{name}.git", files)
        self.git(name, "-c", "init.defaultBranch=main", "init", "-q")
        self.git(name, "add", "-A")
        self.git(name, "commit", "-qm", "a change")
        self.git(name, "tag", "-fam", "a release", "stable")
        return self.git(name, "rev-parse", "HEAD")

    def lfs_files(self, path, text):
        """Store an LFS object, and return the files that stand for it in a repository."""
        oid = hashlib.sha256(text.encode()).hexdigest()
        write_files(self.root, {f"lfs/{oid}": text})
        pointer = (
            f"version https://git-lfs.github.com/spec/v1\noid sha256:{oid}\nsize {len(text)}\n"
        )
        return {path: pointer, ".gitattributes": f"{path} filter=lfs diff=lfs merge=lfs -text\n"}


@contextlib.contextmanager
def package_server(root, address):
    with ThreadingHTTPServer((address, 0), partial(_Handler, directory=str(root))) as server:
        served = PackageServer(root, f"http://{address}:{server.server_port}")
        server.asked, server.on_request = served.asked, served.on_request
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield served
        finally:
            server.shutdown()
