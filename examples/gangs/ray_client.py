"""A plain Ray program, for the cluster of ``ray_cluster.sh``: each node reads the others' data."""

import socket

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy


@ray.remote
def make() -> bytes:
    """A megabyte in the object store of its node."""
    return bytes(2**20)


@ray.remote
def read(*parts: bytes) -> str:
    """What has arrived, and where."""
    return f"{socket.gethostname()} read {sum(map(len, parts)) // 2**20} MiB"


ray.init()
places = [NodeAffinitySchedulingStrategy(node["NodeID"], soft=False) for node in ray.nodes()]
made = [make.options(scheduling_strategy=each).remote() for each in places]
answers = ray.get([read.options(scheduling_strategy=each).remote(*made) for each in places])
print(", ".join(sorted(answers)))
