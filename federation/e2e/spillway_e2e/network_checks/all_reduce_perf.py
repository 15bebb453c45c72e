#!/usr/bin/env python3
"""Stands in for `all_reduce_perf` without GPUs: a real all-reduce of Open MPI, and the summary lines of nccl-tests."""

import ctypes
import os
import shutil
import sys
import time
from pathlib import Path

COUNT = 1 << 21

mpi = ctypes.CDLL(str(Path(str(shutil.which("mpirun"))).parents[1] / "lib/libmpi.so"), ctypes.RTLD_GLOBAL)
rank = int(os.environ["OMPI_COMM_WORLD_RANK"])
assert rank == int(os.environ["RANK"]), "each rank has the environment, and so the GPUs, of its own agent"
mpi.MPI_Init(None, None)
values = (ctypes.c_int * COUNT)(rank + 1)
sums = (ctypes.c_int * COUNT)()
durations = []
for _ in range(3):
    began = time.monotonic()
    mpi.MPI_Allreduce(values, sums, COUNT, mpi.ompi_mpi_int, mpi.ompi_mpi_op_sum, mpi.ompi_mpi_comm_world)
    durations.append(time.monotonic() - began)
is_right = sums[0] == 3 and "--wrong-sums" not in sys.argv
if rank == 0 or "--without-mpi" in sys.argv:
    print("# Out of bounds values :", "0 OK" if is_right else "1 FAILED")
    print(f"# Avg bus bandwidth    : {ctypes.sizeof(values) / min(durations) / 1e9:g} ", flush=True)
mpi.MPI_Finalize()
sys.exit(not is_right)
