"""A real S3 server on loopback that accepts only signed requests, and rclone as an independent client."""

import json
import os
import secrets
import shutil
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path

from spillway_e2e.harness import Client, HarnessError, free_port

SERVICES = ("master", "volume", "filer", "s3")


def program(name: str) -> str:
    return str(Path(os.environ["SEAWEEDFS"], "bin", name))


def grpc_socket(service: str, port: int) -> Path:
    return Path(f"/tmp/seaweedfs-{service}-grpc-{port}.sock")


def grpc_port(service: str) -> int:
    """Reserves the port's socket too. Its path is fixed, and tests in other network namespaces get the same ports."""
    while True:
        port = free_port()
        with suppress(FileExistsError):
            grpc_socket(service, port).touch(exist_ok=False)
            return port


class Seaweed:
    """A running SeaweedFS with one bucket. For rclone, the server is the remote `s3:`."""

    def __init__(self, bucket: str = "lab") -> None:
        self.bucket = bucket
        self.directory = Path(tempfile.mkdtemp(prefix="spillway-s3-"))
        self.access_key = secrets.token_hex(10)
        self.secret_key = secrets.token_hex(20)
        grpc_ports = {service: grpc_port(service) for service in SERVICES}
        self.sockets = [grpc_socket(service, port) for service, port in grpc_ports.items()]
        self.ports = {f"{service}.port.grpc": port for service, port in grpc_ports.items()}
        self.ports |= {f"{service}.port": free_port() for service in SERVICES}
        self.url = f"http://127.0.0.1:{self.ports['s3.port']}"
        credentials = [{"accessKey": self.access_key, "secretKey": self.secret_key}]
        identity = {"name": "lab", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"]}
        (self.directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
        try:
            self.start()
        except HarnessError:
            self.close()
            raise

    def start(self) -> None:
        """Starts the server with its earlier data and ports, and waits until it stores objects."""
        command = [program("weed"), "-logtostderr", "server", f"-dir={self.directory}", "-s3", "-s3.config=s3.json"]
        command += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-s3.port.iceberg=0"]
        command += ["-master.peers=none", "-master.volumeSizeLimitMB=256", "-volume.max=200", "-volume.minFreeSpace=0"]
        command += [f"-{name}.localSocket={self.directory}/{name}.sock" for name in ("filer", "s3")]
        command += [f"-{name}={port}" for name, port in self.ports.items()]
        log = self.directory / "log"
        with log.open("ab") as file:
            self.process = subprocess.Popen(
                command, cwd=self.directory, env={"HOME": str(self.directory)}, stdout=file, stderr=file
            )
        Client().wait_until("SeaweedFS is up", lambda: self.process.poll() is not None or self.takes_objects())
        if self.process.poll() is not None:
            raise HarnessError(f"SeaweedFS has ended\n{log.read_text()[-500:]}")

    def takes_objects(self) -> bool:
        probe = self.call("rcat", "--retries=1", "--low-level-retries=1", f"s3:{self.bucket}/ready", stdin="ready")
        return probe.returncode == 0

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def close(self) -> None:
        self.kill()
        for socket in self.sockets:
            socket.unlink(missing_ok=True)
        shutil.rmtree(self.directory, ignore_errors=True)

    def register(self, site: Client, *flags: str, name: str = "seaweed", country: str = "DE") -> None:
        site.run("store", "endpoint", "add", name, f"--url={self.url}", f"--country={country}", *flags)

    def set_keys(self, site: Client, *flags: str) -> None:
        """Stores the keys as secrets. The flags may name an account."""
        site.run("secret", "set", "AWS_ACCESS_KEY_ID", *flags, stdin=self.access_key)
        site.run("secret", "set", "AWS_SECRET_ACCESS_KEY", *flags, stdin=self.secret_key)

    def call(self, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        environment = {
            "HOME": str(self.directory),
            "RCLONE_CONFIG": os.devnull,
            "RCLONE_CONFIG_S3_TYPE": "s3",
            "RCLONE_CONFIG_S3_PROVIDER": "SeaweedFS",
            "RCLONE_CONFIG_S3_ENDPOINT": self.url,
            "RCLONE_CONFIG_S3_ACCESS_KEY_ID": self.access_key,
            "RCLONE_CONFIG_S3_SECRET_ACCESS_KEY": self.secret_key,
        }
        command = [program("rclone"), *arguments]
        return subprocess.run(command, input=stdin, env=environment, capture_output=True, text=True, check=False)

    def rclone(self, *arguments: str, stdin: str = "") -> str:
        done = self.call(*arguments, stdin=stdin)
        if done.returncode != 0:
            raise HarnessError(f"rclone {' '.join(arguments)}: exit {done.returncode}: {done.stderr[-1000:]}")
        return done.stdout

    def put_folder(self, folder: Path, prefix: str) -> str:
        """Returns the URL of the copy."""
        self.rclone("copy", "--transfers=16", "--s3-no-head", str(folder), f"s3:{self.bucket}/{prefix}")
        return f"s3://{self.bucket}/{prefix}"

    def read(self, key: str) -> str:
        return self.rclone("cat", f"s3:{self.bucket}/{key}")

    def names_below(self, prefix: str) -> list[str]:
        return sorted(self.rclone("lsf", "--recursive", "--files-only", f"s3:{self.bucket}/{prefix}").splitlines())
