"""A function whose every call runs in three containers, which reach each other.

hostctl run examples/gangs/clustered.py
"""

import socket
import time

import hostd

app = hostd.App("clustered")
PORT = 5000


@app.function()
@hostd.clustered(size=3)
def sum_of_squares(below: int) -> int:
    """Each rank takes every third number, and rank 0 adds up what the others send it."""
    cluster = hostd.Cluster.from_context()
    rank, addresses = cluster.container_rank(), cluster.container_ips("ipv4")
    own = sum(number**2 for number in range(rank, below, len(addresses)))
    if rank == 0:
        with socket.create_server(("", PORT)) as server:
            return own + sum(int(server.accept()[0].recv(100)) for _ in addresses[1:])
    while True:
        try:
            with socket.create_connection((addresses[0], PORT)) as link:
                link.sendall(str(own).encode())
                return own
        except ConnectionRefusedError:
            time.sleep(0.05)


@app.local_entrypoint()
def main() -> None:
    """The second call finds the three containers warm."""
    print(sum_of_squares.remote(10), sum_of_squares.remote(1_000))
