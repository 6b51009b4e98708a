"""hostctl forward to servers that listen on a job's loopback."""

import socket
from contextlib import closing

import pytest

from hostd.cli.ports.port_forward import forwarded_port
from hostd.errors import ConflictError
from tests.cluster.lab import DEADLINE_S, wait_for
from tests.integration.e2e.test_job_routes_end_to_end import Jobs

SERVERS = """
import select, socket
names = {
    socket.create_server(("127.0.0.1", 7001)): b"four",
    socket.create_server(("::1", 7002), family=socket.AF_INET6): b"six",
    socket.create_server((socket.gethostname(), 7003)): b"address",
}
print("listening", flush=True)
while True:
    for listener in select.select(names, [], [])[0]:
        with listener.accept()[0] as connection:
            connection.sendall(names[listener])
"""


@pytest.fixture(scope="module")
def container(daemon):
    jobs = Jobs(daemon)
    job = jobs.submit("", name="servers", command=["python", "-c", SERVERS])
    wait_for("it listens", lambda: "listening" in daemon.hostctl("logs", job).stdout)
    yield jobs.get(f"/containers/{job}")["id"]
    jobs.post("/jobs/cancel", {"mine": True})
    jobs.ended(job)


@pytest.mark.parametrize(("port", "name"), [(7001, b"four"), (7002, b"six"), (7003, b"address")])
def test_it_reaches_both_loopbacks_and_the_address(daemon, container, port, name):
    with (
        forwarded_port(daemon.client(), container, port, 0) as forwarded,
        socket.create_connection(("127.0.0.1", forwarded.port), DEADLINE_S) as connection,
    ):
        assert connection.recv(100) == name
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", forwarded.port), DEADLINE_S)


def test_a_port_of_the_host_is_not_taken_for_the_containers(daemon, container):
    with closing(socket.create_server(("127.0.0.1", 0))) as of_host:
        path = f"/api/v1/containers/{container}/ports/{of_host.getsockname()[1]}"
        with pytest.raises(ConflictError, match="takes no connection"):
            daemon.client().websocket(path)


def test_an_unknown_name_is_said_with_a_hint(daemon):
    done = daemon.hostctl("forward", "nobody", "80")
    assert done.returncode != 0
    assert "has the name or id nobody\nhint: " in done.stderr
