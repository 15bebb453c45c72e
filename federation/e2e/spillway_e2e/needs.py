"""What a suite needs from the machine, and the record of a skip."""

import importlib.util
import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Program:
    name: str

    def __str__(self) -> str:
        return self.name

    def is_met(self) -> bool:
        return shutil.which(self.name) is not None


@dataclass(frozen=True)
class Variable:
    """A variable with the path of a directory that has the file `content`. Without `content`, that of a file."""

    name: str
    content: str = ""

    def __str__(self) -> str:
        return f"{self.name}={'DIR' if self.content else 'FILE'}"

    def is_met(self) -> bool:
        path = os.environ.get(self.name, "")
        return path != "" and os.path.isfile(Path(path, self.content))


class Root:
    """Root in a container may lack the right to create namespaces."""

    def __str__(self) -> str:
        return "root"

    def is_met(self) -> bool:
        return os.geteuid() == 0 and subprocess.getstatusoutput("unshare --net --mount true")[0] == 0


class Venv:
    def __str__(self) -> str:
        return "python3-venv"

    def is_met(self) -> bool:
        return importlib.util.find_spec("ensurepip") is not None


Need = Program | Variable | Root | Venv


def describe_unmet(need: Need) -> str:
    if isinstance(need, Variable) and os.environ.get(need.name):
        return f"{need} (there is no file {Path(os.environ[need.name], need.content)})"
    return str(need)


def record_skip(name: str, reason: str) -> None:
    print(f"skipped e2e/{name}: {reason}", flush=True)
    with open(os.environ.get("SPILLWAY_SKIPS") or os.devnull, "a") as skips:
        skips.write(f"e2e/{name}\t{reason}\n")
