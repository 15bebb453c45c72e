"""An MPI program under srun forms one world, or fails with advice."""

import os
import re
from pathlib import Path

from spillway_e2e.slurm.cluster import User
from spillway_e2e.slurm.container_lab import StepTest, container_site

WORLD = "python -c \"from mpi4py import MPI; print('world of %d' % MPI.COMM_WORLD.allreduce(1))\""


class Mpi(StepTest):
    def check(self, environment: str, protocol: str) -> None:
        path = f"--env=PATH={Path(os.environ['TRAINERS'], environment, 'bin')}:{os.environ['PATH']}"
        launchers = ["srun", "srun --mpi=none", "srun --mpi=pmi2", "srun --mpi=pmix"]
        script = "".join(f"{launcher} {WORLD}; echo ==== $?\n" for launcher in launchers)
        script += f"srun sh -c '[ $SLURM_PROCID != 0 ] || mpirun -n 4 \"$@\"' - {WORLD}; echo ==== $?"
        self.use_engine()
        for user, served in [(self.user, f"srun --mpi={protocol}"), (User(container_site(), "ada"), "")]:
            self.user = user
            parts = re.findall(r"(.*?)==== (\d+)", self.output(script, path), re.DOTALL)
            for launcher, (output, code) in zip([*launchers, "mpirun"], parts, strict=True):
                with self.subTest(launcher, served=served):
                    works = launcher in {served, "mpirun"}
                    self.assertEqual(re.findall(r"world of (\d)", output), ["4"] * 4 if works else [], output)
                    self.assertEqual([code == "0", "`mpirun`" not in output], [works, works], output)

    def test_open_mpi_4(self) -> None:
        self.check("openmpi4", "pmix")

    def test_open_mpi_5(self) -> None:
        self.check(".", "pmix")

    def test_mpich(self) -> None:
        self.check("mpich", "pmi2")

    def test_gloo_needs_no_mpi(self) -> None:
        program = """import os, torch.distributed as d
d.init_process_group("gloo", rank=int(os.environ["SLURM_PROCID"]), world_size=4)
d.barrier()
print("joined")"""
        self.use_engine()
        for user in [self.user, User(container_site(), "ada")]:
            self.user = user
            output = self.output(f"srun --mpi=pmix {os.environ['TRAINERS']}/bin/python -c '{program}'")
            self.assertEqual(output.count("joined"), 4, output)
