"""Runs `job check` on a folder of #SBATCH scripts. Prints how many use only what Spillway supports, and ranks the
causes for the others. Needs no site, and executes no script.

A script is supported if it gets no error, and no warning about a directive, an `srun` option, a `SLURM_*` variable or
a Slurm command. `job check` does not see calls in other files, in here-documents or behind a wrapper function.

The collections of specs/benchmarks.md have the first five distinct scripts of each repository, in the order of the
SHA-256 of their paths. Each mentions gpu, cuda, nccl, nvidia or torchrun, and has no placeholder in a directive.
"""

import argparse
import os
import re
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

# An error, or a warning with a line. Warnings without a line are about launchers, and apply under Slurm too.
PROBLEM = re.compile(r"^(?:(?:error\[\S+\]:| ) script(?::\d+)?|warning: script:\d+): ([^;\n]*)", re.MULTILINE)
# This warning reports the name of an output file. The script runs.
RENAMED_OUTPUT = "so the file is"
NEEDS_PLUGIN = "only on a Slurm engine with"


@dataclass(frozen=True)
class Result:
    # The first component is the script's source.
    path: Path
    is_refused: bool
    causes: frozenset[str]


def is_batch_script(path: Path) -> bool:
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return file.read(2) == b"#!" and b"\n#SBATCH" in file.read()


def check(folder: Path, path: Path) -> Result:
    """The result depends on neither the user's variables nor the user's site."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "script").write_bytes(path.read_bytes())
        environment = {"PATH": os.environ["PATH"], "SPILLWAY_CONFIG": f"{directory}/absent.toml"}
        command = ["federation", "job", "check", "script"]
        done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)
    causes = {cause for cause in PROBLEM.findall(done.stderr) if RENAMED_OUTPUT not in cause}
    if done.returncode != 0 and not causes:
        causes = {done.stderr.partition("\n")[0] or f"exit code {done.returncode}"}
    return Result(path.relative_to(folder), done.returncode != 0, frozenset(causes))


def count_sources(results: list[Result]) -> int:
    return len({result.path.parts[0] for result in results})


def print_shares(results: list[Result]) -> None:
    counts = {
        "supported at any site": sum(not it.causes for it in results),
        "supported on a Slurm engine with the script's container plug-in": sum(
            not it.is_refused and all(NEEDS_PLUGIN in cause for cause in it.causes) for it in results
        ),
        "accepted with a warning": sum(bool(it.causes) and not it.is_refused for it in results),
        "refused": sum(it.is_refused for it in results),
    }
    print(f"{len(results)} scripts from {count_sources(results)} sources")
    for title, count in counts.items():
        print(f"{count:7}  {100 * count / len(results):5.1f} %  {title}")


def print_causes(results: list[Result], lists_scripts: bool) -> None:
    by_cause: dict[str, list[Result]] = {}
    for result in results:
        for cause in result.causes:
            by_cause.setdefault(cause, []).append(result)
    print("\nscripts  sole cause  sources  cause")
    for cause, affected in sorted(by_cause.items(), key=lambda item: (-len(item[1]), item[0])):
        sole = sum(len(result.causes) == 1 for result in affected)
        print(f"{len(affected):7}  {sole:10}  {count_sources(affected):7}  {cause}")
        if lists_scripts:
            print("\n".join(f"{'':32}{result.path}" for result in affected))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="has a folder of scripts for each source")
    parser.add_argument("--list", action="store_true", help="name the scripts of each cause")
    options = parser.parse_args()
    scripts = sorted(filter(is_batch_script, options.folder.rglob("*")))
    if not scripts:
        parser.error(f"no file below {options.folder} begins with `#!` and has an #SBATCH line")
    results = [check(options.folder, script) for script in scripts]
    print_shares(results)
    print_causes(results, options.list)


if __name__ == "__main__":
    main()
