"""HTTP servers in the namespaces of ``tests/firewall_site.py``."""

import contextlib
import http.server
import threading

from tests.firewall_site import socket_in


class Echo(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"{self.server.server_address[1]} got {self.path}".encode())

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def serving(namespace, address, handler=Echo):
    with http.server.HTTPServer(address, handler, bind_and_activate=False) as server:
        server.socket.close()
        server.socket = socket_in(namespace)
        server.socket.bind(address)
        server.server_activate()
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        yield
        server.shutdown()
        thread.join()
