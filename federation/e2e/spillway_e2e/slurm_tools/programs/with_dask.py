"""Computes on two workers, lets one crash, and closes the cluster. The argument is the scheduler's address."""

import os
import sys

from dask_jobqueue import SLURMCluster
from distributed import Client

if __name__ == "__main__":
    cluster = SLURMCluster(
        cores=1,
        memory="1GB",
        log_directory="logs",
        scheduler_options={"host": sys.argv[1], "allowed_failures": 0},
        worker_extra_args=["--worker-port", "$MASTER_PORT:$((MASTER_PORT + 15))"],
    )
    with cluster, Client(cluster) as client:
        cluster.scale(jobs=2)
        client.wait_for_workers(2, timeout=240)
        first, second = client.nthreads()
        parts = [client.submit(abs, -1, workers=first), client.submit(abs, -2, workers=second)]
        print(client.submit(sum, parts).result(timeout=120))
        print(type(client.submit(os._exit, 3).exception()).__name__)
