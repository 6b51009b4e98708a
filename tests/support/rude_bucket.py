"""An S3 service in memory that counts its requests, and that refuses, breaks off or falls silent.

with RudeBucket.beside(lab) as bucket:    # After the lab has made its network.
    bucket.give_to(lab.hosts)             # It counts from their next start.
    with bucket.being("silent"):
        ...
"""

import contextlib
import ctypes
import os
import random
import re
import socket
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit

ADDRESS = "s3://lab/hostd"
KEYS = {
    "AWS_ACCESS_KEY_ID": "lab",
    "AWS_SECRET_ACCESS_KEY": "lab",
    "AWS_EC2_METADATA_DISABLED": "true",
}
FAULTS = ("refusing", "cutting", "silent")
CLONE_NEWNET = 0x4000_0000


class RudeBucket(ThreadingHTTPServer):
    request_queue_size = 512
    daemon_threads = False

    def __init__(self, address="127.0.0.1"):
        super().__init__((address, 0), _Request)
        self.url = f"http://{address}:{self.server_address[1]}"
        self.objects = {}
        self.parts = {}
        self.requests = []
        """The verb and the key of each."""
        self.faults = Counter()
        self._fault = None
        self._connections = set()
        self._thread = threading.Thread(target=self.serve_forever, args=(0.05,))

    @classmethod
    def beside(cls, lab):
        """Listen on the switch of a test lab. A socket stays in the namespace of its making."""

        def listen():
            with open(lab.outside[1].removeprefix("--net=")) as namespace:
                assert ctypes.CDLL(None).setns(namespace.fileno(), CLONE_NEWNET) == 0
            return cls(lab.address(254))

        with ThreadPoolExecutor(1) as thread:
            return thread.submit(listen).result()

    def give_to(self, hosts, *, owns=True):
        for host in hosts:
            host.settings["peer.bucket"] = ADDRESS
            host.settings["peer.bucket_endpoint"] = self.url
            host.settings["peer.bucket_owns" if owns else "peer.bucket_counts"] = "true"
            host.prefix = [*host.prefix, "env", *(f"{key}={value}" for key, value in KEYS.items())]

    @contextlib.contextmanager
    def being(self, fault, *, share=1.0, times=float("inf")):
        """Treat a share of the requests in one of the ways of ``FAULTS``, at most so many times."""
        assert fault in FAULTS, fault
        over = threading.Event()
        self._fault = fault, share, self.faults[fault] + times, over
        try:
            yield
        finally:
            self._fault = None
            over.set()

    def next_fault(self):
        if (current := self._fault) is None:
            return None
        fault, share, most, over = current
        if random.random() >= share or self.faults[fault] >= most:
            return None
        self.faults[fault] += 1
        if fault == "silent":
            over.wait()
        return fault

    def server_bind(self):
        """Bind without the look-up of a name that the base class makes."""
        self.socket.bind(self.server_address)
        self.server_address = self.socket.getsockname()

    def process_request(self, request, client_address):
        self._connections.add(request)
        super().process_request(request, client_address)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self._thread.join()
        for each in self._connections:
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
        self.server_close()


class _Request(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        with contextlib.suppress(ConnectionError):
            super().handle()

    def answer(self):
        url = urlsplit(self.path)
        key = unquote(url.path).removeprefix("/lab/")
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        length = int(self.headers.get("Content-Length", 0))
        content = self.rfile.read(length)
        verb = "LIST" if "list-type" in query else self.command
        self.server.requests.append((verb, key))
        fault = self.server.next_fault()
        if fault == "silent" or len(content) < length:
            self.close_connection = True
            return
        if fault == "refusing":
            status, body = _error(503, "ServiceUnavailable")
        elif verb == "LIST":
            status, body = 200, self._list(query["prefix"])
        elif verb in ("GET", "HEAD"):
            status, body = self._read(key)
        else:
            status, body = self._write(key, query.get("uploadId"), query.get("partNumber"), content)
        self.send_response_only(status)
        self.send_header("Content-Length", len(body))
        self.send_header("ETag", '"0"')
        self.send_header("Last-Modified", self.date_time_string())
        self.end_headers()
        self.close_connection = fault == "cutting"
        if verb != "HEAD":
            self.wfile.write(body[: len(body) // 2] if fault == "cutting" else body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = answer

    def _list(self, prefix):
        rows = set()
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        for key, content in self.server.objects.copy().items():
            if not key.startswith(prefix):
                continue
            name, slash, _ = key.removeprefix(prefix).partition("/")
            if slash:
                rows.add(f"<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>")
            else:
                facts = f"<Size>{len(content)}</Size><LastModified>{now}</LastModified>"
                rows.add(f"<Contents><Key>{key}</Key>{facts}</Contents>")
        return f"<ListBucketResult>{''.join(sorted(rows))}</ListBucketResult>".encode()

    def _read(self, key):
        if (content := self.server.objects.get(key)) is None:
            return _error(404, "NoSuchKey")
        if "Range" not in self.headers:
            return 200, content
        first, last = re.fullmatch(r"bytes=(\d+)-(\d*)", self.headers["Range"]).groups()
        part = content[int(first) : int(last) + 1 if last else None]
        return (206, part) if part else _error(416, "InvalidRange")

    def _write(self, key, upload, number, content):
        objects, parts = self.server.objects, self.server.parts
        if "x-amz-copy-source" in self.headers:
            return _error(501, "NotImplemented")
        if self.command == "DELETE":
            (parts if upload else objects).pop(upload or key, None)
            return 204, b""
        if self.command == "POST":
            if upload in parts:
                objects[key] = b"".join(data for _, data in sorted(parts.pop(upload).items()))
            return 200, f"<Result><UploadId>{os.urandom(8).hex()}</UploadId></Result>".encode()
        if upload:
            parts.setdefault(upload, {})[int(number)] = content
        else:
            objects[key] = content
        return 200, b""


def _error(status, code):
    return status, f"<Error><Code>{code}</Code></Error>".encode()
