"""A job's output that only a store keeps in full, because it exceeds the last MiB."""

from spillway_e2e.harness import Client

LINES = 500_000
PRINTS_LONG_LOG = f"seq {LINES}"
LONG_LOG = "".join(f"{number}\n" for number in range(1, LINES + 1))
# A node sends its output home within this time.
DELIVERY_SECONDS = 10


def has_long_log(client: Client, job: str) -> bool:
    return client.run("job", "logs", job, check=False) == LONG_LOG
