"""The table of options against Slurm's manual pages, and directives against real `sbatch`."""

import gzip
import re
import subprocess
import unittest
from pathlib import Path

from spillway_e2e.harness import REPOSITORY
from spillway_e2e.slurm.cluster import EngineTest, User, as_user, ordinary_site

REFERENCE = REPOSITORY / "specs/manual/reference/slurm-options.md"
PROGRAMS = ["sbatch", "srun"]
SCRIPT = """#!/bin/bash
#SBATCH --job 'a b' --array=3, -On2 # a comment
#SBATCH --gres=gpu:1 --hint=nomultithread -m cyclic
#SBATCH --input=in-%2a.txt --out=%x-%a.log --open-mode=a
#SBATCH --export=ALL,MODE=fast --time=9 --mail-type=NONE --dependency=
cat
echo $MODE $SLURM_JOB_NAME $SLURM_NTASKS $SLURM_DISTRIBUTION $SLURM_EXPORT_ENV $SLURM_GPUS_ON_NODE
"""


def manual_entries(program: str, section: str) -> list[str]:
    """The first line of each entry in a section of the installed page."""
    text = gzip.decompress(Path(f"/usr/share/man/man1/{program}.1.gz").read_bytes()).decode()
    text = re.sub(r"\\f[BIPR]", "", text).replace("\\-", "-")
    return re.findall(r"^\.TP.*\n(.*)", text.split(f'.SH "{section}"')[1].split("\n.SH")[0], re.MULTILINE)


def reference_rows(heading: str) -> list[list[str]]:
    section = REFERENCE.read_text().split(f"## {heading}\n")[1].split("\n## ")[0]
    rows = [line.replace("`", "").split("|")[1:-1] for line in section.splitlines() if line.startswith("| `")]
    return [[cell.strip() for cell in row] for row in rows]


class ManualPages(unittest.TestCase):
    def test_each_option_has_one_row_with_its_letter(self) -> None:
        for column, program in enumerate(PROGRAMS, 1):
            rows = [set(row[0].split(", ")) for row in reference_rows("Options") if row[column]]
            options = re.findall(r"^(?:-\w, )?--[\w-]+", "\n".join(manual_entries(program, "OPTIONS")), re.MULTILINE)
            self.assertGreater(len(options), 90)
            missing = [it for it in options if sum(set(it.split(", ")) <= row for row in rows) != 1]
            self.assertEqual(missing, [], program)

    def test_each_variable_has_a_row(self) -> None:
        for program in PROGRAMS:
            for kind, heading in [("INPUT", f"Input variables of `{program}`"), ("OUTPUT", "Output variables")]:
                entries = manual_entries(program, f"{kind} ENVIRONMENT VARIABLES")
                names = set(re.findall(r"[A-Z]+_[\w*#]+", " ".join(entries)))
                self.assertGreater(len(names), 40)
                self.assertEqual(names - {row[0] for row in reference_rows(heading)}, set(), heading)


class Directives(EngineTest):
    def test_a_script_has_the_same_input_output_and_variables(self) -> None:
        user = User(ordinary_site(), "ada")
        (user.home / "job.sbatch").write_text(SCRIPT)
        (user.home / "in-03.txt").write_text("input\n")
        log = user.home / "a b-3.log"
        subprocess.run([*as_user("ada"), "sbatch", "--quiet", "--wait", "job.sbatch"], cwd=user.home, check=True)
        expected = log.read_text()
        self.assertIn("input\nfast a b 2", expected)
        log.unlink()
        user.wait(user.run("job", "run", "-o", "name", "job.sbatch").strip())
        self.assertEqual(log.read_text(), expected)

    def test_an_engine_requests_other_resources_together_with_the_gpus(self) -> None:
        site = self.found()
        self.add_engine(site)
        user = User(site, "ada")
        (user.home / "job.sbatch").write_text("#!/bin/sh\n#SBATCH --gres=gpu:2,nvme:5\nsleep 300\n")
        job = user.run("job", "run", "-o", "name", "job.sbatch").strip()
        site.wait_until("the job runs", lambda: user.job(job)["state"] == "running")
        shown = " ".join(self.cluster.run("scontrol", "show", "job", *self.cluster.jobs()))
        self.assertRegex(shown, "TresPerNode=gres.gpu:2,gres.nvme:5")

    def test_a_cluster_without_shifter_ends_the_job_with_its_reason(self) -> None:
        site = self.found()
        self.add_engine(site)
        user = User(site, "ada")
        (user.home / "job.sbatch").write_text("#!/bin/sh\n#SBATCH --image=pytorch\nsrun shifter true\n")
        submitted = user.call("job", "run", "-o", "name", "job.sbatch")
        self.assertIn("job.sbatch:2: --image: this image runs only on a Slurm engine", submitted.stderr)
        self.assertIn("unrecognized option '--image=pytorch'", user.wait(submitted.stdout.strip())["reason"])
