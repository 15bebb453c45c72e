"""Two joined sites with a loan, jobs in each state, unfit GPUs, and names as long as users make them."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from spillway_e2e.browser.sites import (
    ENDLESS,
    WebServer,
    add_node,
    add_store,
    add_user,
    run_job,
    running_site,
    wait_for_state,
)
from spillway_e2e.harness import Site

PEER = "gigafactory-brandenburg-north-campus"
LONG_NODE = "dgx-b200-liquid-cooled-hall-2-rack-17-slot-04"
LONG_ACCOUNT = "acme/foundation-model-research/multilingual-pretraining"
LONG_JOB = "llama-405b-pretraining-with-long-context-and-curriculum-v12"
LONG_USER = "ada-augusta-king-countess-of-lovelace"
TOPOLOGY = {
    "dgx01": "hall=hall-1,rack=r01",
    "dgx02": "hall=hall-1,rack=r01",
    "dgx03": "hall=hall-1,rack=r02",
    LONG_NODE: "hall=hall-2,rack=r17",
}
TRAINING = (
    r"mkdir results; echo 0.25 >results/loss.csv; printf '\033[1mTraining\033[0m on %s\n' $SPILLWAY_NODE; "
    r"printf 'step 10: loss \033[33m0.142\033[0m\n\033[36m[####      ]\033[0m 40 %%'; "
)
PLOT = Path(__file__).parents[4] / "specs/manual/images/overview.png"
FAILURE = r"printf 'Traceback (most recent call last):\n\033[31mValueError\033[0m: the loss is NaN\n' >&2; exit 1"


@dataclass(frozen=True)
class Showcase:
    home: Site
    server: WebServer
    peer_server: WebServer
    shared_server: WebServer
    submitter_token: str
    # The id of a job, by its name in a screen's path.
    jobs: dict[str, str]


@contextmanager
def running_showcase() -> Iterator[Showcase]:
    with running_site("berlin") as home, running_site(PEER, "--lend=all=8") as peer:
        add_store(home)
        for node, place in TOPOLOGY.items():
            add_node(home, node, f"--topology={place}")
        add_node(peer, "gf01")
        home.join(peer)
        home.run("quota", "set", "acme", "--max=48", "--guaranteed=16", "--storage=1Gi")
        home.run("quota", "set", LONG_ACCOUNT, "--max=32")
        home.run("quota", "set", "acme", "--budget-eur=25000", "--budget-hours=5000")
        home.run("usage", "price", "set", "4.5")
        home.run("usage", "price", "set", "6", "--account=acme", "--spilled")
        home.run("usage", "credit", "add", "acme", "--eur=0.05", "--id=t7", "--reason=slow network")
        home.run("quota", "set", "uni", "--max=3")
        home.run("secret", "set", "HF_TOKEN", "--account=acme", f"--share={PEER}", stdin="example")
        home.run("secret", "set", "AWS_SECRET_ACCESS_KEY", f"--account={LONG_ACCOUNT}", stdin="example")
        home.run("gpu", "quarantine", LONG_NODE, "5", "--why=ECC errors after the cooling loop of rack 17 was refilled")
        home.run("node", "drain", "dgx03", "--reason=firmware update")
        yield Showcase(
            home=home,
            server=WebServer.personal(home),
            peer_server=WebServer.personal(peer),
            shared_server=WebServer.shared(home),
            submitter_token=add_user(home, LONG_USER, "--role=submitter", "--account=acme"),
            jobs=submit_jobs(home),
        )


def submit_jobs(home: Site) -> dict[str, str]:
    """Two nodes are filled first, so the later jobs run on the node with the long name."""
    gang = ["--nodes=2", "--gpus-per-node=8", "--no-spill", f"--account={LONG_ACCOUNT}", "--outputs=results"]
    running = run_job(home, LONG_JOB, TRAINING + ENDLESS, *gang, "--label=experiment=" + "0123456789abcdef" * 3)
    wait_for_state(home, running, "running")
    spilled = run_job(home, "speech", ENDLESS, "--gpus=6", f"--site={PEER}", "--account=acme")
    failed = run_job(home, "protein", TRAINING + FAILURE, "--no-spill", "--account=acme", "--outputs=results")
    plot = f"cp {PLOT} results/loss.png"
    finished = run_job(home, "welds", TRAINING + plot, "--no-spill", "--account=acme", "--outputs=results", "--wait")
    elements = f"case $SPILLWAY_ARRAY_INDEX in 0|1) ;; 2) exit 1 ;; *) {ENDLESS} ;; esac"
    array = run_job(home, "sweep", elements, "--array=12", "--no-spill", "--account=uni")
    wait_for_state(home, spilled, "running")
    wait_for_state(home, failed, "finished")
    queued = run_job(home, "vision", ENDLESS, "--gpus=8", "--no-spill", "--account=acme")
    return {"running": running, "failed": failed, "finished": finished, "array": array, "queued": queued}
