"""Runs specs/examples/slurm with real frameworks, on an engine and on ordinary nodes."""

import os
import re
from pathlib import Path

from spillway_e2e.harness import REPOSITORY
from spillway_e2e.slurm.cluster import EngineTest, User, ordinary_site

EXAMPLES = REPOSITORY / "specs/examples/slurm"


class Frameworks(EngineTest):
    def check(self, example: str, environment: str = ".") -> None:
        site = self.found()
        self.add_engine(site)
        path = f"{Path(os.environ['TRAINERS'], environment, 'bin')}:{os.environ['PATH']}"
        for way, user in {"engine": User(site, "ada"), "ordinary nodes": User(ordinary_site(), "ada")}.items():
            with self.subTest(way):
                job = user.run("job", "run", "-o", "name", f"--env=PATH={path}", str(EXAMPLES / example)).strip()
                ended = user.wait(job)
                output = (user.home / f"slurm-{ended['slurm_job_id']}.out").read_text()
                self.assertEqual(ended["exit_code"], 0, output)
                self.assertEqual(sorted(re.findall(r"trained as rank (\d) of 4", output)), list("0123"), output)

    def test_torchrun(self) -> None:
        self.check("torchrun.sbatch")

    def test_lightning(self) -> None:
        self.check("lightning.sbatch")

    def test_open_mpi_5(self) -> None:
        self.check("mpirun.sbatch")

    def test_open_mpi_4(self) -> None:
        self.check("mpirun.sbatch", "openmpi4")

    def test_mpich(self) -> None:
        self.check("mpirun.sbatch", "mpich")
