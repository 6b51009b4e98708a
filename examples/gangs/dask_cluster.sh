#!/bin/bash
#HOSTD --ends-with rank0
# A Dask cluster as a gang. It ends with the command that follows this script's name:
#
#     hostctl submit --wait --nodes 3 --pip distributed dask_cluster.sh python3 dask_client.py
#
# Without a command it stays until it is cancelled, for clients on your own machine:
#
#     hostctl submit --name dask --nodes 3 --pip distributed dask_cluster.sh
#     hostctl forward dask 8786
#     DASK_SCHEDULER_ADDRESS=127.0.0.1:8786 python3 dask_client.py
set -e
export DASK_SCHEDULER_ADDRESS=$MASTER_ADDR:8786
worker=(dask worker "$DASK_SCHEDULER_ADDRESS" --nthreads "${OMP_NUM_THREADS:-1}") # --cpu
if [ "$NODE_RANK" != 0 ]; then
    exec "${worker[@]}"
fi
dask scheduler --port 8786 &
"${worker[@]}" &
python3 -c "import distributed; distributed.Client(timeout=600).wait_for_workers($HOSTD_NODES)"
echo "the cluster is ready"
[ $# -gt 0 ] || set -- sleep infinity
exec "$@"
