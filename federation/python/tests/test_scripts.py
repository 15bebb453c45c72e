"""Scripts and Kubernetes Jobs through this package and the HTTP API, compared with the command line."""

import json
import os
import re
from pathlib import Path
from typing import Any

import httpx
import pytest
from sites import SharedServer
from spillway_e2e.harness import Site, job_file

import spillway

BATCH = "#!/bin/bash\n#SBATCH --gpus=1\n"
QUESTIONABLE_FILES = {
    "a.sbatch": f"{BATCH}#SBATCH --mail-user=ada --export=NONE\nsrun --bcast true\nsbcast a b\n",
    "a.sh": "#!/bin/sh\ndeepspeed --num_gpus 2 train.py\n",
    "a.json": job_file("a", {"run": {"command": "jupyter lab", "env": {"HF_TOKEN": "example"}}}),
}


def oversized_kubernetes_job() -> dict[str, Any]:
    """No node has its GPUs, so none pulls its image."""
    container = {"name": "a", "image": "localhost/a", "resources": {"limits": {"nvidia.com/gpu": 16}}}
    pod = {"restartPolicy": "Never", "containers": [container]}
    return {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "a"}, "spec": {"template": {"spec": pod}}}


def check(server: SharedServer, token: str, **body: Any) -> httpx.Response:
    headers = {"Authorization": f"Bearer {token}"}
    return httpx.post(f"{server.url}/api/v1/jobs?dry_run=true", headers=headers, timeout=60, **body)


def test_a_batch_script_has_the_directory_and_variables_of_its_caller(
    client: spillway.Client, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("COLOUR", "red")
    monkeypatch.setenv("SPILLWAY_TOKEN", "private")
    Path("a.sbatch").write_text(BATCH + 'srun echo "$PWD|$1|$2|$COLOUR|$RATE|$SPILLWAY_TOKEN"\n')
    job = client.submit("a.sbatch", "--name", "a b", env={"RATE": "1"}).wait()
    assert (job.name, job.exit_code) == ("a.sbatch", 0)
    [output] = tmp_path.glob("slurm-*.out")
    assert output.read_text() == f"{tmp_path}|--name|a b|red|1|\n"
    assert list(client.submit("a.sbatch", inherit={}).wait().logs()) == [f"{tmp_path}|||||"]


def test_a_submitter_is_warned_that_the_site_sends_no_notifications(
    client: spillway.Client, caplog: pytest.LogCaptureFixture
) -> None:
    Path("a.sh").write_text("#!/bin/sh\ntrue\n")
    client.submit("a.sh", notify=["end", "fail"]).wait()
    with spillway.Executor(notify="fail", client=client) as executor:
        executor.submit(int)
    assert caplog.text.count("no sender") == 2


def test_a_plain_script_inherits_nothing(client: spillway.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLOUR", "red")
    Path("a.sh").write_text('#!/bin/sh\n##SBATCH --gpus=2\ntest -e a.sh; echo "$?|$1|$COLOUR"\n')
    assert list(client.submit("a.sh", "x").wait().logs()) == ["1|x|"]
    assert list(client.submit("a.sh", workdir=".").wait().logs()) == ["0||"]


def test_a_batch_script_with_an_upload_runs_in_a_copy(client: spillway.Client) -> None:
    Path("data").write_text("text\n")
    Path("a.sbatch").write_text(f"{BATCH}#SBATCH --output=log\ncat $SLURM_SUBMIT_DIR/data\n")
    job = client.submit("a.sbatch", upload=".", outputs="log").wait()
    assert not Path("log").exists()
    job.download("log", "copy")
    assert Path("copy").read_text() == "text\n"


def test_a_repeated_batch_script_is_one_job(client: spillway.Client, labels: dict[str, str]) -> None:
    Path("a.sbatch").write_text(f"{BATCH}#SBATCH --begin=now+1hour\ntrue\n")
    assert len({client.submit("a.sbatch", request_id=labels["test"]).id for _ in range(2)}) == 1


@pytest.mark.parametrize("export", ["ALL", "PATH,HOME"])
def test_a_job_gets_nothing_of_the_server(server: SharedServer, token: str, export: str) -> None:
    spec = check(server, token, content=f"{BATCH}#SBATCH --export={export}\ntrue\n").json()["spec"]
    assert spec["run"]["env"].keys() <= {"SLURM_GPUS", "SLURM_EXPORT_ENV"}
    assert not spec["run"].get("workdir")
    assert not spec["slurm"]["script"].get("submitDir")
    assert spec["placement"]["spill"] is False


@pytest.mark.parametrize("name", QUESTIONABLE_FILES)
def test_the_job_and_its_warnings_are_those_of_job_check(
    home: Site, server: SharedServer, token: str, tmp_path: Path, name: str
) -> None:
    path = tmp_path / name
    path.write_text(QUESTIONABLE_FILES[name])
    done = home.call("job", "check", "-o", "json", str(path))
    stderr = done.stderr.replace("\n  hint: ", "; ").replace(str(path), name)
    printed = re.findall(r"^(?:note|warning): (.*)", stderr, re.MULTILINE)
    caller = {"directory": str(tmp_path), "path": str(path), "host": os.uname().nodename}
    parts = {"job": (name, path.read_bytes()), "options": json.dumps({"caller": caller})}
    answer = check(server, token, files=parts).json()
    assert answer["spec"] == json.loads(done.stdout)["spec"]
    assert answer["status"]["warnings"] == printed != []


def test_all_errors_of_a_script_are_reported_at_once(client: spillway.Client, home: Site) -> None:
    text = f"{BATCH}#SBATCH --nodse=2\n#SBATCH --time=soon\ntrue\n"
    Path("a.sbatch").write_text(text)
    with pytest.raises(spillway.ApiError, match=r"(?s)a.sbatch:3: .*a.sbatch:4: ") as refusal:
        client.submit("a.sbatch")
    assert (refusal.value.status, refusal.value.line) == (400, 3)
    assert refusal.value.message.replace("a.sbatch", "<stdin>") in home.call("job", "check", "-", stdin=text).stderr


def test_a_kubernetes_job_gets_the_answer_of_the_command_line(client: spillway.Client, home: Site) -> None:
    job = oversized_kubernetes_job()
    with pytest.raises(spillway.ApiError) as refusal:
        client.submit(job)
    assert refusal.value.code == "unplaceable"
    assert refusal.value.message in home.call("job", "run", "-", stdin=json.dumps(job)).stderr


def test_all_obstacles_of_a_pod_have_their_lines(client: spillway.Client, home: Site, tmp_path: Path) -> None:
    lines = [
        "apiVersion: v1",
        "kind: Pod",
        "metadata: {name: a}",
        "spec:",
        "  containers: [{name: a, image: localhost/a, resources: {limits: {memory: 1GB}}}]",
        "  resourceClaims: [{name: gpu}]",
        "  hostNetwork: true",
        "  nodeSelector: {zone: a}",
    ]
    path = tmp_path / "pod.yaml"
    path.write_text("\n".join(lines))
    with pytest.raises(spillway.ApiError) as refusal:
        client.submit(path)
    for output in [refusal.value.message, home.call("job", "check", str(path)).stderr]:
        for number, text in {5: "1GB", 6: "DRA", 7: "allows `hostNetwork`", 8: "from spilling"}.items():
            assert any(f":{number}: " in line and text in line for line in output.splitlines()), output


@pytest.mark.parametrize(
    ("text", "options", "message"),
    [
        (BATCH, {"arguments": []}, "unknown field `arguments`"),
        (BATCH, {"args": [3]}, "expected a string"),
        (BATCH, {"workdir": "."}, "`workdir` is not an absolute path"),
        (BATCH, {"caller": {"directory": ""}}, "`caller.directory` is not an absolute path"),
        (BATCH, {"env": {"RANK": "1"}}, "`env.RANK`: "),
        (BATCH, {"utc_offset_seconds": 100_000}, "more than a day"),
        (f"{BATCH}#SBATCH --chdir=sub\n", {}, "use `cd` in the script"),
        ("#!/bin/sh\n", {"outputs": ["../a"]}, "`outputs`: "),
        (QUESTIONABLE_FILES["a.json"], {"args": ["a"]}, "takes no arguments"),
    ],
)
def test_invalid_options_are_refused(
    server: SharedServer, token: str, text: str, options: dict[str, Any], message: str
) -> None:
    answer = check(server, token, files={"job": text, "options": json.dumps(options)})
    assert answer.status_code == 400
    assert message in answer.json()["message"]
