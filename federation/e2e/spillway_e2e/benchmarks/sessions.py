"""Measures sessions in jobs at a peer, over a link with 50 ms round trip and 500 Mbit/s.

Only the home can dial. The row `servers` needs `jupyter` and `tensorboard` in PATH.

Usage, as root, with rustc, nft and curl:
run BIN_DIR bench-sessions [--gib N] [--rows commands,clients,echo,forward,servers]
"""

import argparse
import filecmp
import os
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

from spillway_e2e.benchmarks.file_transfer import MIB, CheckpointMove, submit
from spillway_e2e.benchmarks.linked_sites import LinkedSites
from spillway_e2e.harness import built_programs
from spillway_e2e.sessions.lab import Terminal, command_line, count_processes

COMMANDS = 200
CLIENTS = 50
RESET_CONNECTIONS = """
import socket, struct
for port in [8888, 6006] * 50:
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        connection.sendall(b"GET / HTTP/1.1")
"""


def await_running(sites: LinkedSites, job: str) -> str:
    sites.home.wait_until(f"{job} runs", lambda: sites.home.job(job)["state"] == "running")
    return job


def start_guest(sites: LinkedSites) -> str:
    return await_running(sites, submit(sites, "sleep 10000", "--site=giga"))


def open_terminal(sites: LinkedSites, *arguments: str) -> Terminal:
    return Terminal(command_line(sites.home, "job", *arguments))


def await_page(sites: LinkedSites, url: str) -> None:
    command = sites.home.inside("curl", "--noproxy", "*", "-sf", "-m", "10", "-o", os.devnull, url)
    sites.home.wait_until(url, lambda: subprocess.call(command) == 0, seconds=180, pause=1)


def measure_commands(sites: LinkedSites) -> None:
    job = start_guest(sites)
    command = command_line(sites.home, "job", "exec", job, "--", "head", "-c", "5M", "/dev/zero")

    def is_complete(_: int) -> bool:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, check=False)
        return done.returncode == 0 and done.stdout == bytes(5 * MIB)

    with ThreadPoolExecutor(8) as pool:
        complete = sum(pool.map(is_complete, range(COMMANDS)))
    began = time.monotonic()
    sites.home.run("job", "exec", job, "--", "true")
    print(f"commands={COMMANDS} complete={complete} empty_command_s={time.monotonic() - began:.2f}", flush=True)
    sites.home.run("job", "cancel", job)


def measure_clients(sites: LinkedSites) -> None:
    job = start_guest(sites)
    mark = f"shell-{os.getpid()}"
    shells = [open_terminal(sites, "exec", job, "--", "bash", "-s", mark) for _ in range(CLIENTS)]
    for shell in shells:
        shell.await_shell()
    for shell in shells:
        shell.kill()
    began = time.monotonic()
    sites.home.wait_until("no shell is left", lambda: count_processes(mark) == 0)
    print(f"killed_clients={CLIENTS} no_shell_left_s={time.monotonic() - began:.1f}")
    shell = open_terminal(sites, "exec", job)
    shell.await_shell()
    began = time.monotonic()
    sites.home.run("job", "cancel", job)
    shell.expect("cancelled")
    print(f"exit_code={shell.exit_code()} after_cancel_s={time.monotonic() - began:.1f}", flush=True)


def echo_millis(shell: Terminal) -> float:
    time.sleep(0.1)
    began = time.monotonic()
    shell.type("%")
    shell.expect("%")
    return 1000 * (time.monotonic() - began)


def measure_echo(sites: LinkedSites, size: int) -> None:
    job = start_guest(sites)
    shell = open_terminal(sites, "exec", job, "--", "sh")
    shell.await_shell()
    idle = statistics.median(echo_millis(shell) for _ in range(20))
    move = CheckpointMove(sites, size)
    busy = []
    while move.received() < size:
        busy.append(echo_millis(shell))
    seconds = move.seconds_until_placed()
    move.finish()
    print(f"echo_idle_ms={idle:.0f} echo_busy_ms={statistics.median(busy):.0f} echo_max_ms={max(busy):.0f}")
    print(f"keys={len(busy)} checkpoint_s={seconds:.1f}", flush=True)
    sites.home.run("job", "cancel", job)
    sites.home.run("node", "drain", "--undo", "n1")


def measure_forward(sites: LinkedSites) -> None:
    """`job cp` reads the file from the running job, so both copies cross the link."""
    home = sites.home
    command = "head -c 256M /dev/urandom >data; python3 -m http.server --bind 127.0.0.1 $MASTER_PORT"
    job = submit(sites, command, "--site=giga", outputs=["data"])
    forwarder = open_terminal(sites, "port-forward", job, "8000:MASTER_PORT")
    await_page(sites, "http://127.0.0.1:8000")
    copied = sites.directory / "copied"
    began = time.monotonic()
    home.run("job", "cp", f"{job}:data", str(copied))
    copy_seconds = time.monotonic() - began

    leaders = [home.leader(), sites.host.leader()]
    forwarded = sites.directory / "forwarded"
    began = time.monotonic()
    with subprocess.Popen(home.inside("curl", "--noproxy", "*", "-sf", "-o", str(forwarded), "127.0.0.1:8000/data")):
        time.sleep(1)
        for leader in leaders:
            leader.stop()
    seconds = time.monotonic() - began
    intact = filecmp.cmp(copied, forwarded, shallow=False)
    print(f"forward_s={seconds:.1f} cp_s={copy_seconds:.1f} ratio={seconds / copy_seconds:.2f} {intact=}", flush=True)
    for leader in leaders:
        leader.start()
    forwarder.kill()
    home.run("job", "cancel", job)


def measure_servers(sites: LinkedSites) -> None:
    home = sites.home
    pages = ["http://127.0.0.1:8888/api", "http://127.0.0.1:6006/data/runs"]
    command = "tensorboard --logdir . --port $((MASTER_PORT + 1)) & jupyter lab --allow-root --port $MASTER_PORT"
    home.run("node", "drain", "n1")
    job = submit(sites, command, f"--env=PATH={os.environ['PATH']}")
    forwarder = open_terminal(sites, "port-forward", job, "8888:MASTER_PORT", "6006:MASTER_PORT+1")
    for page in pages:
        await_page(sites, page)
    subprocess.run(home.inside(sys.executable, "-c", RESET_CONNECTIONS), check=True)
    for page in pages:
        await_page(sites, page)
    home.run("node", "drain", "--undo", "n1")
    began = time.monotonic()
    sites.host.run("site", "drain", "berlin")
    forwarder.expect("connected to attempt 2")
    for page in pages:
        await_page(sites, page)
    print(f"servers_answer_after_recall_s={time.monotonic() - began:.1f}")
    forwarder.kill()
    home.run("job", "cancel", job)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--gib", type=int, default=4, help="the size of the checkpoint")
    parser.add_argument("--rows", default="commands,clients,echo,forward,servers")
    options = parser.parse_args()
    rows = options.rows.split(",")
    with (
        tempfile.TemporaryDirectory(prefix="spillway-") as directory,
        closing(LinkedSites(built_programs(), Path(directory))) as sites,
    ):
        sites.start(is_one_way=True)
        if "commands" in rows:
            measure_commands(sites)
        if "clients" in rows:
            measure_clients(sites)
        if "echo" in rows:
            measure_echo(sites, options.gib << 30)
        if "forward" in rows:
            measure_forward(sites)
        if "servers" in rows:
            measure_servers(sites)


if __name__ == "__main__":
    main()
