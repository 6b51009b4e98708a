"""A stand-in for the Hugging Face hub that answers as the real one does, and counts what it sends.

A small file is redirected within the hub and has Git's SHA-1 as its ETag. A large one is redirected
to a second server that wants no token, has a SHA-256, and is also offered by Xet, which is not served.
Like the real hub it is slow, limits each token's requests, and signs addresses that expire.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import http.server
import json
import math
import re
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from urllib.parse import parse_qs, quote, unquote, urlencode, urlsplit

LARGE_BYTES = 100_000
REQUESTS_IN_WINDOW, WINDOW_S = 100, 2
SIGNATURE_S = 30
_CACHED = re.compile(r"/api/resolve-cache/(?:models|datasets)/([^/]+/[^/]+)/(\w{40})/([^/]+)")
"""The hub redirects to this address for a small file."""


@dataclass
class Repository:
    """The commits of one model, oldest first."""

    commits: dict[str, Mapping[str, bytes]] = field(default_factory=dict)
    tokens: set[str] | None = None
    """Who may read it; None is everybody."""
    is_gated: bool = False
    """Everybody may see its listing."""

    def commit(self, files: Mapping[str, bytes]) -> str:
        name = hashlib.sha1(repr((len(self.commits), id(self))).encode()).hexdigest()
        self.commits[name] = dict(files)
        return name


@functools.lru_cache(64)  # The real hub hashes nothing when it is asked.
def etag_of(content: bytes) -> str:
    if len(content) >= LARGE_BYTES:
        return hashlib.sha256(content).hexdigest()
    return hashlib.sha1(b"blob %d\0" % len(content) + content).hexdigest()


def _entry(name: str, content: bytes) -> dict[str, object]:
    entry = {"type": "file", "path": name, "size": len(content), "oid": etag_of(content)[:40]}
    if len(content) >= LARGE_BYTES:
        entry["lfs"] = {"oid": etag_of(content), "size": len(content), "pointerSize": 130}
        entry["xetHash"] = etag_of(content)[::-1]
    return entry


def _bucket_of(path: str) -> str:
    return "resolvers" if "/resolve/" in path or _CACHED.match(path) else "api"


def rate_limit(remaining: int = 0, reset_s: int = 0, bucket: str = "resolvers") -> dict[str, str]:
    """Return the headers in which the hub states its limit. It sends no Retry-After."""
    return {
        "RateLimit": f'"{bucket}";r={max(remaining, 0)};t={reset_s}',
        "RateLimit-Policy": f'"fixed window";"{bucket}";q={REQUESTS_IN_WINDOW};w={WINDOW_S}',
    }


class ModelHub:
    """Serves while it is entered."""

    def __init__(
        self, address: str = "127.0.0.1", new_socket: Callable[[], socket.socket] = socket.socket
    ) -> None:
        self.repositories: dict[str, Repository] = {}
        self.renamed: dict[str, str] = {}
        self.sent_bytes = Counter[str]()
        """By ETag."""
        self.asked: list[tuple[str, str, str]] = []
        """The method, path and token of each request to the hub itself."""
        self.tokens_at_storage: list[str] = []
        self.uploads: list[bytes] = []
        self.faults: list[Callable[[bytes], bytes]] = []
        """Each one replaces what the next download of a large file sends; less breaks it off."""
        self.may_finish = threading.Event()
        """Downloads of large files stop in the middle until it is set."""
        self.may_finish.set()
        self.is_away = False
        self.may_answer = threading.Event()
        """While it is clear, the hub accepts connections and stays silent."""
        self.may_answer.set()
        self.latency_s, self.bytes_per_s = 0.02, 200e6
        self.refusals: list[tuple[str, int, dict[str, str]]] = []
        """Each has a pattern for "METHOD PATH", and answers the next such request."""
        self._requests = Counter[tuple[str, str, int]]()
        self._contents: dict[str, bytes] = {}
        self._servers = []
        for _ in range(2):
            server = http.server.ThreadingHTTPServer((address, 0), _Handler, False)
            server.socket.close()
            server.socket, server.hub = new_socket(), self
            server.socket.bind((address, 0))
            server.socket.listen(64)
            self._servers.append(server)
        self.url, self.storage_url = (
            f"http://{address}:{each.socket.getsockname()[1]}" for each in self._servers
        )

    def add(self, name: str, files: Mapping[str, bytes], **rights) -> str:
        """Make a repository, or a new commit of it; return the commit."""
        self._contents |= {etag_of(content): content for content in files.values()}
        return self.repositories.setdefault(name, Repository(**rights)).commit(files)

    def downloads_of(self, content: bytes) -> float:
        """How many times the bytes of a file have been sent."""
        return self.sent_bytes[etag_of(content)] / len(content)

    def count_request(self, token: str, path: str) -> int:
        """Return how many more requests of this kind the token may send in the present window."""
        key = token, _bucket_of(path), int(time.monotonic() // WINDOW_S)
        self._requests[key] += 1
        return REQUESTS_IN_WINDOW - self._requests[key]

    @contextlib.contextmanager
    def away(self) -> Iterator[None]:
        self.is_away = True
        try:
            yield
        finally:
            self.is_away = False

    def __enter__(self) -> ModelHub:
        self._threads = [
            threading.Thread(target=each.serve_forever, args=(0.05,)) for each in self._servers
        ]
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.may_answer.set()
        self.may_finish.set()
        for server, thread in zip(self._servers, self._threads, strict=True):
            server.shutdown()
            thread.join()
            server.server_close()


class _Handler(http.server.BaseHTTPRequestHandler):
    usual_headers: Mapping[str, str] = {}

    def _admit(self, path, token):
        """Wait as a distant server does. Returns False if the request is answered or dropped."""
        hub = self.server.hub
        time.sleep(hub.latency_s)
        if hub.is_away or not hub.may_answer.wait(120):
            return False
        for refusal in hub.refusals:
            if re.search(refusal[0], f"{self.command} {path}"):
                hub.refusals.remove(refusal)
                self._answer(*refusal[1:], {"error": "the hub's own words"})
                return False
        if path.startswith("/storage/"):
            status = 403 if int(path.split("/")[2]) < time.monotonic() else 0
        else:
            left = hub.count_request(token, path)
            reset_s = math.ceil(-time.monotonic() % WINDOW_S)
            self.usual_headers = rate_limit(left, reset_s, _bucket_of(path))
            status = 429 if left < 0 else 0
        if status:
            self._answer(status)
        return not status

    def log_message(self, *_):
        pass

    def _answer(self, status, headers=(), body=b"", length=None):
        body = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.send_response(status)
        for name, value in {
            "Content-Length": length or len(body),
            **self.usual_headers,
            **dict(headers),
        }.items():
            self.send_header(name, str(value))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def do_POST(self):
        hub = self.server.hub
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if not self._admit(self.path, self.headers.get("Authorization", "")):
            return
        hub.asked.append(("POST", self.path, self.headers.get("Authorization", "")))
        if self.path == "/api/repos/create":
            asked = json.loads(body)
            self._answer(200, body={"url": f"{hub.url}/{asked['organization']}/{asked['name']}"})
        elif found := re.fullmatch(r"/api/\w+/(.+)/paths-info/.+", self.path):
            files = list(hub.repositories[found[1]].commits.values())[-1]
            names = parse_qs(body.decode())["paths"]
            self._answer(200, body=[_entry(name, files[name]) for name in names if name in files])
        elif "/preupload/" in self.path:
            files = json.loads(body)["files"]
            modes = [e | {"uploadMode": "regular", "shouldIgnore": False} for e in files]
            self._answer(200, body={"files": modes})
        else:
            hub.uploads.append(body)
            url = (
                f"{hub.url}/{self.path.removeprefix('/api/models/').removesuffix('main')}{'c' * 40}"
            )
            self._answer(200, body={"commitUrl": url, "commitOid": "c" * 40})

    def do_GET(self):
        hub, path = self.server.hub, urlsplit(self.path).path
        token = self.headers.get("Authorization", "").removeprefix("Bearer ")
        if not self._admit(path, token):
            return None
        if path.startswith("/storage/"):
            hub.tokens_at_storage += [token] if token else []
            with contextlib.suppress(ConnectionError):
                self._content(hub._contents[path.rpartition("/")[2]], {})
            return None
        hub.asked.append((self.command, path, token))
        found = re.fullmatch(
            r"/(api/models/|api/datasets/|datasets/)?([^/]+/[^/]+)"
            r"(?:/refs|/(resolve|revision|tree)/([^/]+)/?(.*))?",
            _CACHED.sub(r"/\1/resolve/\2/\3", path),
        )
        if found is None:
            return self._answer(404)
        if found[2] in hub.renamed:
            return self._answer(
                307, {"Location": self.path.replace(found[2], hub.renamed[found[2]])}
            )
        repository = hub.repositories.get(found[2])
        may_read = repository is not None and token in (repository.tokens or {token})
        if not may_read and (repository is None or not repository.is_gated):
            stranger = 401, {"X-Error-Message": "Invalid username or password."}
            return self._answer(*((404, {"X-Error-Code": "RepoNotFound"}) if token else stranger))
        if not may_read and found[3] == "resolve":
            return self._answer(403 if token else 401, {"X-Error-Code": "GatedRepo"})
        commit = list(repository.commits)[-1] if found[4] in (None, "main") else found[4]
        if (files := repository.commits.get(commit)) is None:
            return self._answer(404, {"X-Error-Code": "RevisionNotFound"})
        if found[3] == "resolve":
            return self._file(found[2], commit, files, unquote(found[5]))
        if found[3] == "tree":
            return self._tree(path, files)
        if path.endswith("/refs"):
            main = {"name": "main", "ref": "refs/heads/main", "targetCommit": commit}
            return self._answer(200, body={"branches": [main], "converts": [], "tags": []})
        is_private = repository.tokens is not None and not repository.is_gated
        more = {"private": is_private, "gated": repository.is_gated and "manual"}
        more |= {"downloads": 0, "likes": 0, "tags": []}
        siblings = [{"rfilename": name} for name in files]
        return self._answer(200, body={"id": found[2], "sha": commit, "siblings": siblings} | more)

    do_HEAD = do_GET

    def _tree(self, path, files):
        """One entry is on each page."""
        at = int(dict(re.findall(r"(\w+)=(\w+)", self.path)).get("cursor", 0))
        entry = _entry(*list(files.items())[at])
        link = f'<{self.server.hub.url}{path}?cursor={at + 1}>; rel="next"'
        self._answer(200, {"Link": link} if at + 1 < len(files) else {}, [entry])

    def _file(self, repository, commit, files, name):
        path = urlsplit(self.path).path
        hub, headers = self.server.hub, {"X-Repo-Commit": commit}
        if (content := files.get(name)) is None:
            return self._answer(404, {**headers, "X-Error-Code": "EntryNotFound"})
        etag = etag_of(content)
        if _CACHED.match(path):
            return self._content(content, {**headers, "ETag": f'"{etag}"'})
        headers["X-Linked-ETag"] = f'"{etag}"'
        if len(content) < LARGE_BYTES:
            kind = "datasets" if path.startswith("/datasets/") else "models"
            target = f"/api/resolve-cache/{kind}/{repository}/{commit}/{quote(name, safe='')}?"
            target += urlencode({path: "", "etag": f'"{etag}"'})
            return self._answer(307, {**headers, "Location": target}, b"Temporary Redirect")
        ends_s = int(time.monotonic() + SIGNATURE_S)
        headers |= {
            "Location": f"{hub.storage_url}/storage/{ends_s}/{etag}?signature=a%2Fb",
            "X-Linked-Size": len(content),
            "X-Xet-Hash": etag[::-1],
            "Link": f'<{hub.url}/xet-read-token>; rel="xet-auth"',
        }
        return self._answer(302, headers, b"Found")

    def _content(self, content, headers):
        hub, status, whole = self.server.hub, 200, len(content)
        etag, is_large = etag_of(content), len(content) >= LARGE_BYTES
        if asked := re.fullmatch(r"bytes=(\d+)-(\d*)", self.headers.get("Range", "")):
            start, end = int(asked[1]), int(asked[2] or whole - 1)
            status, content = 206, content[start : end + 1]
            headers["Content-Range"] = f"bytes {start}-{end}/{whole}"
        self._answer(status, headers, length=len(content))
        if self.command == "HEAD":
            return
        if is_large and hub.faults:
            content = hub.faults.pop(0)(content)
        middle = len(content) // 2
        for part in (content[:middle], content[middle:]):
            time.sleep(len(part) / hub.bytes_per_s)
            hub.sent_bytes[etag] += len(part)
            self.wfile.write(part)
            assert not is_large or hub.may_finish.wait(120)
