"""Checks what a suite needs, prepares its environment, and starts it."""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from spillway_e2e import tools
from spillway_e2e.harness import REPOSITORY
from spillway_e2e.needs import Variable, describe_unmet, record_skip
from spillway_e2e.suites import SUITES, Kind, Suite

USAGE = """\
usage: run BIN_DIR SUITE [TEST...]
       run BIN_DIR BENCHMARK [OPTION...]

BIN_DIR has `federation` and `gpu-agent`. TEST is a part of the name of a test, its class or its module.
federation/e2e/README.md describes the suites and the variables.
"""
PROGRAMS = ["federation", "gpu-agent"]
CLIENT = REPOSITORY / "federation/python"
# Other variables with this prefix could direct a test to the developer's own site.
KEPT_VARIABLES = {"SPILLWAY_DURATIONS", "SPILLWAY_ELECTION_TIMEOUT", "SPILLWAY_LOG", "SPILLWAY_SKIPS"}
# Paths that single tests of a suite need. Those tests may start a program in another directory.
OPTIONAL_VARIABLES = [Variable("RELEASED", "gpu-agent")]


def main(arguments: list[str]) -> int:
    if arguments in ([], ["-h"], ["--help"]):
        print_suites()
        return 0
    if len(arguments) < 2:
        refuse("expected BIN_DIR and SUITE; `run` without arguments lists the suites")
    directory, name, *rest = arguments
    if name not in SUITES:
        refuse(f"there is no suite {name!r}; choose from {', '.join(SUITES)}")
    suite = SUITES[name]
    programs = Path(directory).resolve()
    for program in PROGRAMS:
        if not shutil.which(programs / program):
            refuse(f"{programs} has no program `{program}`; build it with `cargo build`")
    if suite.has_tests and any(word.startswith("-") for word in rest):
        refuse(f"the suite {name} takes names of tests, and no options")
    if unmet := [describe_unmet(need) for need in suite.needs if not need.is_met()]:
        record_skip(name, f"needs {', '.join(unmet)}")
        return 0
    prepare_environment(suite, programs)
    command = prepare_command(name, programs, rest)
    # A process in the background ignores SIGINT, and the programs that the tests interrupt would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if suite.is_isolated:
        return run_isolated(command, programs)
    os.execvp(command[0], command)


def refuse(message: str) -> NoReturn:
    print(f"run: {message}", file=sys.stderr)
    sys.exit(2)


def print_suites() -> None:
    print(f"{USAGE}\n{'NAME':24}NEEDS")
    for name, suite in SUITES.items():
        print(f"{name:24}{', '.join(map(str, suite.needs)) or '-'}")


def prepend(variable: str, directory: Path) -> None:
    os.environ[variable] = f"{directory}:{os.environ[variable]}"


def prepare_environment(suite: Suite, programs: Path) -> None:
    for name in os.environ.keys() - KEPT_VARIABLES:
        if name.startswith("SPILLWAY_"):
            del os.environ[name]
    # With a directory in PATH that the user cannot search, a missing program exits with 126 instead of 127.
    os.environ["PATH"] = ":".join(path for path in os.get_exec_path() if os.access(path, os.X_OK))
    for need in [*suite.needs, *OPTIONAL_VARIABLES]:
        if isinstance(need, Variable) and os.environ.get(need.name):
            path = Path(os.environ[need.name]).resolve()
            os.environ[need.name] = str(path)
            if need.content.startswith("bin/"):
                prepend("PATH", path / "bin")
    prepend("PATH", programs)
    if suite.has_tests:
        os.environ.setdefault("SPILLWAY_ELECTION_TIMEOUT", "1s")


def prepare_command(name: str, programs: Path, arguments: list[str]) -> list[str]:
    """Installs the packages that the suite needs, and returns its command."""
    suite = SUITES[name]
    module = f"spillway_e2e.{suite.target}"
    options = ["-p", "spillway_e2e.durations", "-k", " or ".join(arguments)]
    match suite.kind:
        case Kind.UNITTEST:
            return ["python3", "-m", "spillway_e2e.unittest_main", name, *arguments]
        case Kind.BROWSER_TESTS:
            os.environ["NODE_MODULES"] = str(tools.node_modules())
            os.environ.setdefault("SCREENSHOTS", str(tools.CACHE / "screenshots"))
            return [f"{tools.python_tools()}/bin/pytest", str(Path(__file__).with_name(suite.target)), *options]
        case Kind.CLIENT_TESTS:
            return [str(CLIENT / suite.target), str(programs), *options]
        case Kind.SCRIPT:
            return ["python3", "-m", module, *arguments]
        case Kind.BROWSER_SCRIPT:
            return [f"{tools.python_tools()}/bin/python", "-m", module, *arguments]
        case Kind.CLIENT_SCRIPT:
            prepend("PYTHONPATH", CLIENT / "tests")
            return [f"{tools.python_client()}/bin/python", str(CLIENT / suite.target), *arguments]


def run_isolated(command: list[str], programs: Path) -> int:
    """Runs the command in new namespaces. `LAB` names a directory that is removed afterwards."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # The users of jobs have to reach the programs, and isolated jobs have a /tmp of their own.
    lab = Path(tempfile.mkdtemp(prefix="spillway-", dir="/var/tmp"))
    try:
        lab.chmod(0o755)
        for program in PROGRAMS:
            shutil.copy(programs / program, lab)
        prepend("PATH", lab)
        os.environ["LAB"] = str(lab)
        unshare = ["unshare", "--net", "--uts", "--pid", "--kill-child", "--mount-proc"]
        # The shell stays as the namespace's first process, and reaps orphans.
        return subprocess.call([*unshare, "bash", "-c", 'ip link set lo up && "$@"; exit', "-", *command])
    except KeyboardInterrupt:
        return 130
    finally:
        remove_pod_cgroups(lab)
        shutil.rmtree(lab, ignore_errors=True)


def remove_pod_cgroups(lab: Path) -> None:
    """The cgroups of Kubernetes' containers outlive the namespaces."""
    root = Path("/sys/fs/cgroup")
    for task in lab.glob("node*/state/io.containerd.runtime.v2.task/k8s.io/*"):
        for hierarchy in [root, *root.iterdir()]:
            with suppress(OSError):
                (hierarchy / "k8s.io" / task.name).rmdir()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
