"""Measures small requests to a job at home, directly and through the gateway, all on loopback.

Usage: run BIN_DIR bench-endpoints [--seconds N]
"""

import argparse
import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

from spillway_e2e.browser.sites import WebServer, running_site
from spillway_e2e.endpoints.lab import SERVER, Address, address_of
from spillway_e2e.harness import NODE_FLAGS, HarnessError, built_programs, free_address

DOWNLOAD_MIB = 256


def latencies_ms(address: Address, seconds: float) -> list[float]:
    """Sends one request after the other on one connection."""
    latencies = []
    headers = address.headers()
    deadline = time.perf_counter() + seconds
    with closing(address.connect()) as connection:
        while (begun := time.perf_counter()) < deadline:
            connection.request("GET", "/health", headers=headers)
            response = connection.getresponse()
            body = response.read()
            if response.status != 200:
                raise HarnessError(f"status {response.status}: {body!r}")
            latencies.append((time.perf_counter() - begun) * 1_000)
    return latencies


def measure_requests(address: Address, clients: int, seconds: float) -> str:
    with ThreadPoolExecutor(clients) as pool:
        runs = [pool.submit(latencies_ms, address, seconds) for _ in range(clients)]
    latencies = [latency for run in runs for latency in run.result()]
    percentiles = statistics.quantiles(latencies, n=100)
    return f"median {percentiles[49]:.2f} ms, p99 {percentiles[98]:.2f} ms, {len(latencies) / seconds:.0f} requests/s"


def measure_download(address: Address) -> str:
    begun = time.perf_counter()
    address.drain(f"/bytes?{DOWNLOAD_MIB << 20}")
    return f"{DOWNLOAD_MIB / (time.perf_counter() - begun):.0f} MiB/s"


@contextmanager
def exposed_server(programs: Path) -> Iterator[Address]:
    """The gateway's address of a job at a new site."""
    with running_site("berlin", programs=programs) as site:
        site.add_node("n1", *NODE_FLAGS)
        site.start_store("--max=1Gi", f"--listen={free_address()}")
        site.wait_for_store()
        WebServer.shared(site)
        job = site.run("job", "run", "-o", "name", "--expose=bench", "--ready=/health", "--", *SERVER).strip()
        site.run("job", "ready", job)
        yield address_of(site, job, "bench")
        site.run("job", "cancel", job)
        site.call("job", "wait", job)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=10, help="the duration of each measurement")
    seconds = parser.parse_args().seconds
    with exposed_server(built_programs()) as gateway:
        begun = time.perf_counter()
        port = gateway.fetch().json()["port"]
        print(f"the first request, which opens the session: {(time.perf_counter() - begun) * 1_000:.0f} ms")
        for name, address in {"direct": Address(f"http://127.0.0.1:{port}"), "gateway": gateway}.items():
            for clients in [1, 16]:
                print(f"{name}, {clients} at a time: {measure_requests(address, clients, seconds)}")
            print(f"{name}, a download: {measure_download(address)}")


if __name__ == "__main__":
    main()
