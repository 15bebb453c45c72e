"""Computes on two workers, lets one crash, and closes the cluster. The argument is this machine's address."""

import os
import sys

from dask_jobqueue import SLURMCluster
from distributed import Client

if __name__ == "__main__":
    scheduler = {"host": sys.argv[1], "allowed_failures": 0}
    cluster = SLURMCluster(cores=1, memory="1GB", nanny=False, log_directory="logs", scheduler_options=scheduler)
    with cluster, Client(cluster) as client:
        cluster.scale(jobs=2)
        client.wait_for_workers(2, timeout=240)
        print(sum(client.gather(client.map(abs, range(-10, 0)))))
        print(type(client.submit(os._exit, 3).exception()).__name__)
