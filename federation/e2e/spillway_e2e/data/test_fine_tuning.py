"""Runs the example `fine-tuning` with a real package index, model hub and bucket, and counts its downloads.

PyTorch comes from TRAINERS, because the index has only its CUDA build. The job installs all other packages.
"""

import os
import re
import select
import socket
import subprocess
import tempfile
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from spillway_e2e.data.lab import DataTest
from spillway_e2e.data.seaweed import Seaweed
from spillway_e2e.harness import NODE_FLAGS, REPOSITORY

TORCH_PACKAGES = {"functorch", "jinja2", "markupsafe", "mpmath", "networkx", "sympy", "torch", "torchgen"}
PASSED_VARIABLES = ("HF_HUB_", "HF_ENDPOINT", "UV_", "SSL_CERT_", "REQUESTS_CA_BUNDLE")
RUN_SECONDS = 900
STEPS = 80


class CountingProxy(ThreadingHTTPServer):
    """An HTTPS proxy on loopback that counts the bytes that its clients receive."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Tunnel)
        self.received: list[int] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def take_bytes(self) -> int:
        total = sum(self.received)
        self.received.clear()
        return total


class Tunnel(BaseHTTPRequestHandler):
    server: CountingProxy

    def do_CONNECT(self) -> None:
        host, _, port = self.path.rpartition(":")
        with suppress(OSError), socket.create_connection((host, int(port))) as upstream:
            self.send_response_only(200)
            self.end_headers()
            while True:
                source = select.select([self.connection, upstream], [], [])[0][0]
                if not (data := source.recv(1 << 20)):
                    return
                if source is upstream:
                    self.server.received.append(len(data))
                (self.connection if source is upstream else upstream).sendall(data)


class FineTuning(DataTest):
    home_nodes = 0
    host_nodes = 0
    store_flags = ("--max=4Gi",)

    def setUp(self) -> None:
        self.proxy = CountingProxy()
        self.addCleanup(self.proxy.server_close)
        self.addCleanup(self.proxy.shutdown)
        self.host = self.start_peer("giga", 0, "DE")
        for site in [self.home, self.host]:
            # This suite runs in the machine's network namespace, which its agents must not change.
            site.run("site", "set", "--job-networks=shared")
            site.add_node(f"{site.name[0]}1", *NODE_FLAGS)
        self.bucket = Seaweed()
        self.addCleanup(self.bucket.close)
        self.bucket.register(self.home)
        self.bucket.set_keys(self.home)
        words = {"great": "good", "lovely": "good", "dull": "bad", "awful": "bad"}
        rows = [f"the {thing} was {word},{label}" for word, label in words.items() for thing in ("film", "meal")]
        self.bucket.rclone("rcat", "s3:lab/reviews/train.csv", stdin="\n".join(["text,label", *rows]))
        tools = self.folder_with_uv_and_torch()
        self.variables = {
            "HTTPS_PROXY": f"http://127.0.0.1:{self.proxy.server_port}",
            "HF_HUB_DISABLE_TELEMETRY": "1",
            "OMP_NUM_THREADS": "1",
            "PATH": f"{tools}/bin:{os.environ['TRAINERS']}/bin:{os.defpath}",
            "PYTHONPATH": str(tools),
            "UV_EXCLUDE": f"{tools}/excluded.txt",
            "UV_PYTHON_DOWNLOADS": "never",
            "STEPS": str(STEPS),
        }

    def folder_with_uv_and_torch(self) -> Path:
        """Isolated jobs do not see the node's temporary folders."""
        trainers = Path(os.environ["TRAINERS"])
        temporary = tempfile.TemporaryDirectory(dir=trainers)
        self.addCleanup(temporary.cleanup)
        folder = Path(temporary.name)
        folder.chmod(0o755)
        install = [str(trainers / "bin/pip"), "install", "--quiet", "--root-user-action=ignore"]
        subprocess.run([*install, f"--target={folder}", "uv"], check=True)
        (folder / "excluded.txt").write_text("torch")
        for package in next(trainers.glob("lib/python3*/site-packages")).iterdir():
            if package.name.partition("-")[0] in TORCH_PACKAGES:
                (folder / package.name).symlink_to(package)
        return folder

    def start(self, name: str) -> str:
        flags = [f"--upload={REPOSITORY}/specs/examples/fine-tuning", "--setup=sh setup.sh", "--checkpoint=ckpt"]
        flags += ["--input=data=s3://lab/reviews", f"--outputs=model=s3://lab/models/{name}", "--gpus=8"]
        flags += [f"--env={name}" for name in os.environ if name.startswith(PASSED_VARIABLES)]
        flags += [f"--env={name}={value}" for name, value in self.variables.items()]
        return self.home.run("job", "run", "-o", "name", *flags, "--", ".venv/bin/python", "train.py").strip()

    def await_step(self, job: str, step: int) -> None:
        def has_step() -> bool:
            is_finished = self.home.job(job)["state"] == "finished"
            logs = self.home.call("job", "logs", job)
            self.assertTrue(f"step {step}:" in logs.stdout or not is_finished, logs.stdout + logs.stderr)
            return f"step {step}:" in logs.stdout

        self.home.wait_until(f"step {step}", has_step, seconds=RUN_SECONDS)

    def finish(self, job: str, name: str) -> str:
        self.await_step(job, STEPS - 1)
        output = self.output_of(job)
        self.assertLess(float(re.findall(r"loss (\S+)", output)[-1]), 0.2)
        self.assertIn("model.safetensors", self.bucket.names_below(f"models/{name}"))
        return output

    def test_a_recalled_run_reaches_the_bucket_and_the_next_one_downloads_no_file(self) -> None:
        busy = self.submit("sleep 3600", "--gpus=8", "--no-spill")
        self.await_state(busy, "running")
        first = self.start("first")
        self.await_step(first, 1)
        self.host.run("site", "lend", "set", "all", "--gpus=0")
        cold_bytes = self.proxy.take_bytes()
        self.await_state(first, "queued")
        self.home.run("job", "cancel", busy)
        self.assertRegex(self.finish(first, "first"), r"starts with step [1-9]\d* at berlin")

        self.await_state(self.submit("sleep 3600", "--gpus=8", "--no-spill"), "running")
        self.host.run("site", "lend", "set", "all", "--gpus=64")
        self.proxy.take_bytes()
        output = self.finish(self.start("second"), "second")
        warm_bytes = self.proxy.take_bytes()
        print(f"\nreceived at the host: {cold_bytes} bytes in the first run, {warm_bytes} in the second")
        self.assertIn("starts with step 0 at giga", output)
        self.assertGreater(cold_bytes, 100_000_000)
        # Hugging Face's client still asks whether its files are current.
        self.assertLess(warm_bytes, 100_000)
