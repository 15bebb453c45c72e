"""A user's shell with the tools, and with the links of `federation slurm-commands` first on its PATH."""

import os
import shutil
import subprocess
from pathlib import Path

from spillway_e2e.harness import Client, HarnessError

PROGRAMS = Path(__file__).parent / "programs"
TIMEOUT_SECONDS = 600


class Workstation:
    def __init__(self, client: Client, directory: Path, job_uid: int) -> None:
        self.client = client
        self.directory = directory
        # The jobs have another Unix user, and write to folders that the tools create.
        directory.chmod(0o755)
        subprocess.run(["setfacl", "-m", f"u:{job_uid}:rwX,d:u:{job_uid}:rwX", directory], check=True)
        for program in PROGRAMS.iterdir():
            shutil.copy(program, directory)
        client.run("slurm-commands", str(directory / "bin"))
        self.environment = {
            "HOME": str(directory),
            "PATH": f"{directory}/bin:{os.environ['SLURM_TOOLS']}/bin:{os.environ['PATH']}",
            "SPILLWAY_CONFIG": client.client_environment()["SPILLWAY_CONFIG"],
        }

    def start(self, line: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            ["sh", "-c", f"exec {line}"],
            cwd=self.directory,
            env=self.environment,
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )

    def run(self, line: str, exit_code: int = 0) -> str:
        """Returns stdout, or stderr for a command that is expected to fail."""
        process = self.start(line)
        try:
            out, err = process.communicate(timeout=TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            out, err = process.communicate()
        if process.returncode != exit_code:
            raise HarnessError(f"{line}: exit {process.returncode}\n{out}{err}{self.logs()}")
        return err if exit_code else out

    def logs(self) -> str:
        files = [path for path in self.directory.rglob("*") if path.suffix in {".out", ".err", ".log"}]
        return "".join(f"== {path}\n{path.read_text()[-2000:]}" for path in files)

    def wait_for_states(self, *expected: str) -> None:
        """Waits until the jobs that were submitted from the directory have these states."""
        self.client.wait_until(f"the jobs are {expected}", lambda: self.states() == list(expected))

    def states(self) -> list[str]:
        rows = [line.split("|") for line in self.run("sacct -XnP --array -S now-1day -o State,WorkDir").splitlines()]
        return [state for state, workdir in rows if Path(workdir).is_relative_to(self.directory)]
