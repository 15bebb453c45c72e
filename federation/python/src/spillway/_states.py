"""Interprets the states in a job's document."""

from ._connection import Document

ENDED = frozenset({"finished", "timeout", "cancelled", "lost", "refused"})


def has_ended(job: Document) -> bool:
    return job["state"] in ENDED


def results_state(job: Document) -> str:
    """Only the document of `GET /jobs/{job}` has it."""
    return str((job.get("files") or {}).get("results", "absent"))


def exports(job: Document) -> list[Document]:
    return list((job.get("files") or {}).get("exports", []))


def has_settled_results(job: Document) -> bool:
    """False while the results are on their way home, or to a bucket."""
    if results_state(job) == "at-home":
        return all(export["state"] not in ("waiting", "running") for export in exports(job))
    return results_state(job) not in ("expected", "in-transit")


def outcome(job: Document) -> str:
    """How the job has ended, such as `train (job_01…) is finished: exited with 3`."""
    name = f"{job['name']}[{job['array_index']}]" if job["array"] > 1 else job["name"]
    detail = job["reason"] or (job["attempts"][-1]["outcome"] if job["attempts"] else "") or job["cause"]
    return f"{name} ({job['id']}) is {job['state']}" + (f": {detail}" if detail else "")
