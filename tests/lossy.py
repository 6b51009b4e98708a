"""A proxy in front of a host's unix socket that loses answers after the host has given them."""

from __future__ import annotations

import select
import socket
import socketserver
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path


class LossyProxy(socketserver.ThreadingUnixStreamServer):
    """Passes bytes on. ``lose`` makes it hang up in place of one answer."""

    daemon_threads = True

    def __init__(self, path: Path, target: Path) -> None:
        super().__init__(str(path), _Connection)
        self.path = path
        self.target = target
        self.wanted: tuple[bytes, Callable[[], object]] | None = None
        self.lost: list[bytes] = []
        """The first line of each answer that was lost."""
        self.passed_bytes = 0
        self.cuts: list[int] = []
        """The proxy hangs up once at each of these values of ``passed_bytes``, which ascend."""

    @contextmanager
    def lose(self, request: str, then: Callable[[], object] = bool) -> Iterator[None]:
        """Lose the answer to the next request whose first line has this text.

        ``then`` runs before the client notices. The block must make such a request, with success.
        """
        self.wanted, self.lost = (request.encode(), then), []
        yield
        assert [line[:10] for line in self.lost] == [b"HTTP/1.1 2"], (request, self.lost)


class _Connection(socketserver.BaseRequestHandler):
    server: LossyProxy

    def handle(self) -> None:
        proxy, client, then = self.server, self.request, None
        with socket.socket(socket.AF_UNIX) as host:
            host.connect(str(proxy.target))
            while ready := select.select([client, host], [], [], 120)[0]:
                if not (data := ready[0].recv(1 << 20)):
                    return
                proxy.passed_bytes += len(data)
                if proxy.cuts and proxy.passed_bytes >= proxy.cuts[0]:
                    del proxy.cuts[0]
                    return
                line = data.partition(b"\r\n")[0]
                if ready[0] is client:
                    if proxy.wanted is not None and proxy.wanted[0] in line:
                        then, proxy.wanted = proxy.wanted[1], None
                    host.sendall(data)
                elif then is None:
                    client.sendall(data)
                else:
                    proxy.lost.append(line)
                    then()
                    return


@contextmanager
def lossy_proxy(target: Path) -> Iterator[LossyProxy]:
    """A running proxy; clients connect to its ``path``."""
    with tempfile.TemporaryDirectory() as folder, LossyProxy(Path(folder, "s"), target) as proxy:
        thread = threading.Thread(target=proxy.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
            thread.join()
