"""moto's S3 on the loopback."""

from contextlib import closing, contextmanager
from http.client import HTTPConnection

from moto.server import ThreadedMotoServer


@contextmanager
def empty_s3():
    """Its address. All of moto's servers in a process share their buckets, so it is reset first."""
    server = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
    server.start()
    try:
        host, port = server.get_host_and_port()
        with closing(HTTPConnection(host, port, timeout=60)) as connection:
            connection.request("POST", "/moto-api/reset")
            with connection.getresponse() as answer:
                assert answer.status == 200
        yield f"http://{host}:{port}"
    finally:
        server.stop()
