"""Jobs that save when they are stopped, and the budget of their account `acme`."""

import json
from typing import Any

from spillway_e2e.harness import Site
from spillway_e2e.usage.lab import submit

# The first attempt saves only on SIGTERM, and then fails. A later one succeeds if it has that checkpoint.
SCRIPT = """
[ "$SPILLWAY_EPOCH" != 1 ] && exec test -e state/saved
trap 'sleep 1; mkdir state; touch state/saved "$SPILLWAY_CHECKPOINT_FILE"; exit 1' TERM
echo ready
while :; do sleep 0.2; done 2>/dev/null
"""


def start_trainer(home: Site, host: Site, gpus: int) -> str:
    flags = ["--account=acme/vision", "--checkpoint=state", "--retries=0", "--grace=30s"]
    job = submit(home, SCRIPT, *flags, f"--site={host.name}", f"--gpus={gpus}")
    home.wait_until("it handles SIGTERM", lambda: "ready" in home.run("job", "logs", job, check=False))
    return job


def has_resumed(home: Site, job: str) -> bool:
    """Waits for the job's end. True if its second attempt had the checkpoint."""
    return home.call("job", "wait", job).returncode == 0 and home.job(job)["epoch"] == 2


def budget(site: Site) -> Any:
    return json.loads(site.run("quota", "show", "acme", "-o", "json"))["budget"]
