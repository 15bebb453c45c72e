"""Installs packages below the target directory, and reuses them until their list changes."""

import fcntl
import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from spillway_e2e.harness import REPOSITORY

E2E = REPOSITORY / "federation/e2e"
CACHE = Path(os.environ.get("CARGO_TARGET_DIR") or REPOSITORY / "target").resolve() / "e2e"
CREATE_VENV = [sys.executable, "-m", "venv", "."]
PIP_INSTALL = ["bin/python", "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"]


def python_tools() -> Path:
    """A virtual environment with the linters, pytest and Playwright."""
    return install("tools", E2E / "requirements.txt", CREATE_VENV, [*PIP_INSTALL, "--requirement=requirements.txt"])


def python_client() -> Path:
    """A virtual environment with the package `spillway`."""
    source = REPOSITORY / "federation/python"
    return install("client", source / "pyproject.toml", CREATE_VENV, [*PIP_INSTALL, f"--editable={source}"])


def node_modules() -> Path:
    command = ["npm", "install", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"]
    return install("npm", E2E / "package.json", command) / "node_modules"


def install(name: str, manifest: Path, *commands: Sequence[str]) -> Path:
    """Runs the commands in a directory with a copy of the manifest, unless they have succeeded there before."""
    directory = CACHE / name
    stamp = directory / "installed"
    # A virtual environment works only at its own path and with its own interpreter.
    wanted = f"{directory}\n{sys.version}\n{manifest}\n{manifest.read_text()}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if stamp.exists() and stamp.read_text() == wanted:
            return directory
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()
        shutil.copy(manifest, directory)
        for command in commands:
            if subprocess.call(command, cwd=directory, stdout=sys.stderr) != 0:
                sys.exit(f"cannot install the packages of {manifest}")
        stamp.write_text(wanted)
    return directory


if __name__ == "__main__":
    print(python_tools())
