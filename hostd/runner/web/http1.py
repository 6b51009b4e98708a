"""The part of HTTP/1.1 that a server needs behind the daemon's proxy.

The proxy has parsed and checked the request; what arrives here is well-formed, one request per
connection. h11 would slow every request down (docs/internals/adr/0006-libraries.md).
"""

from urllib.parse import unquote_to_bytes

HEAD_BYTES_MAX = 256 * 1024
CHUNK_BYTES = 64 * 1024
PREFIX = b"x-forwarded-prefix"


class Request:
    """The head of a request."""

    __slots__ = ("headers", "method", "path", "prefix", "query", "raw_path", "target")

    def __init__(self, head):
        lines = head.split(b"\r\n")
        method, target, _ = lines[0].split(b" ", 2)
        self.method = method.decode("ascii")
        self.target = target
        self.headers = []
        self.prefix = ""
        for line in lines[1:]:
            if line:
                name, _, value = line.partition(b":")
                name, value = name.strip().lower(), value.strip()
                if name == PREFIX:
                    self.prefix = value.decode("latin-1")
                self.headers.append((name, value))
        self.raw_path, _, self.query = target.partition(b"?")
        self.path = unquote_to_bytes(self.raw_path).decode("utf-8", "replace")

    def header(self, name):
        """The value of a header, or b""."""
        for key, value in self.headers:
            if key == name:
                return value
        return b""

    @property
    def is_chunked(self):
        """Whether the body comes in chunks of its own framing."""
        return self.header(b"transfer-encoding").lower() == b"chunked"

    @property
    def length(self):
        """How many bytes of body follow, when it is not chunked."""
        return int(self.header(b"content-length") or 0)


class ResponseHead:
    """Builds the head of a response, and knows how its body is framed."""

    def __init__(self, status, reason, headers, has_body):
        lines = ["HTTP/1.1 %d %s\r\n" % (status, reason)]
        names = set()
        parts = []
        for name, value in headers:
            lowered = name.lower()
            if lowered in (b"connection", b"transfer-encoding"):
                continue
            if b"\r" in name + value or b"\n" in name + value:
                raise ValueError("header %r has a line break" % name)
            names.add(lowered)
            parts.append(name + b": " + value + b"\r\n")
        bodyless = status < 200 or status in (204, 304) or not has_body
        self.is_chunked = not bodyless and b"content-length" not in names
        if self.is_chunked:
            parts.append(b"transfer-encoding: chunked\r\n")
        self.has_body = not bodyless
        parts.append(b"connection: close\r\n\r\n")
        self.data = "".join(lines).encode("latin-1") + b"".join(parts)

    def piece(self, data):
        """Bytes of the body as they go out."""
        if not self.has_body or not data:
            return b""
        if self.is_chunked:
            return b"%x\r\n%b\r\n" % (len(data), data)
        return data

    @property
    def end(self):
        """What follows the last piece."""
        return b"0\r\n\r\n" if self.is_chunked else b""
