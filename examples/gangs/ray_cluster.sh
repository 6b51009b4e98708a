#!/bin/bash
#HOSTD --ends-with rank0 --env RAY_AUTH_TOKEN
# A Ray cluster as a gang. It ends with the command that follows this script's name:
#
#     export RAY_AUTH_TOKEN=$(openssl rand -hex 32)    # Ray's own password
#     hostctl submit --wait --nodes 3 --pip ray ray_cluster.sh python3 ray_client.py
#
# Without a command it stays until it is cancelled, for clients on your own machine:
#
#     hostctl submit --name ray --nodes 3 --pip 'ray[client]' ray_cluster.sh
#     hostctl forward ray 10001
#     RAY_ADDRESS=ray://127.0.0.1:10001 python3 ray_client.py
set -e
cores=${OMP_NUM_THREADS:-1} # --cpu
if [ "$NODE_RANK" != 0 ]; then
    until (: >"/dev/tcp/$MASTER_ADDR/$MASTER_PORT") 2>/dev/null; do sleep 0.5; done
    exec ray start --address "$MASTER_ADDR:6379" --num-cpus "$cores" --block
fi
# The server of ray:// forks for each client, which gRPC's own handling of forks does not survive.
GRPC_ENABLE_FORK_SUPPORT=0 ray start --head --port 6379 --num-cpus "$cores" --disable-usage-stats
python3 - <<'WAIT'
import os, socket, time, ray
is_up = socket.create_server(("", int(os.environ["MASTER_PORT"])), backlog=256)  # For the others.
ray.init("auto")
while len(ray.nodes()) < int(os.environ["HOSTD_NODES"]):
    time.sleep(0.2)
WAIT
echo "the cluster is ready"
[ $# -gt 0 ] || set -- sleep infinity
RAY_ADDRESS=auto exec "$@"
