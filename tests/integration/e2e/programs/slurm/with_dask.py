"""A user of dask-jobqueue: one worker fetches what the other has computed."""

import json
import os

from dask_jobqueue import SLURMCluster
from distributed import Client

if __name__ == "__main__":
    options = {"host": "127.0.0.1", "dashboard_address": None}
    size = {"cores": 1, "memory": "1GB", "walltime": "00:10:00", "log_directory": "logs"}
    with SLURMCluster(**size, scheduler_options=options) as cluster, Client(cluster) as client:
        cluster.scale(jobs=2)
        client.wait_for_workers(2, timeout=300)
        jobs = client.run(lambda: os.environ["SLURM_JOB_ID"])
        parts = [
            client.submit(lambda count: sum(range(count)), count, workers=[worker])
            for count, worker in zip((1_000, 2_000), jobs, strict=True)
        ]
        total = client.submit(sum, parts).result()
    print(json.dumps({"jobs": len(set(jobs.values())), "sum": total}))
