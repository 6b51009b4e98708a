"""A plain Dask program, for the cluster of ``dask_cluster.sh``: workers read each other's data."""

import socket

from distributed import Client


def read(*parts: bytes) -> str:
    """What has arrived, and where."""
    return f"{socket.gethostname()} read {sum(map(len, parts)) // 2**20} MiB"


with Client() as client:
    workers = list(client.nthreads())
    made = [client.submit(bytes, 2**20, workers=[each], pure=False) for each in workers]
    answers = [client.submit(read, *made, workers=[each], pure=False) for each in workers]
    print(", ".join(sorted(client.gather(answers))))
