"""The manual's examples work as written."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from sites import SharedServer
from spillway_e2e.harness import Site

PAGE = (Path(__file__).resolve().parents[3] / "specs/manual/use/python.md").read_text()
EXAMPLES = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)
OUTPUTS = [
    "training\n0\n",
    "finished 0\nfinished 1\nfinished 2\n3\n",
    "0.1\n",
    "[1024, 9]\n",
    "ValueError(\"invalid literal for int() with base 10: 'ten'\")\nfinished 3\n",
]


def run(example: str) -> str:
    [job_file] = re.findall(r"```yaml\n(.*?)```", PAGE, re.DOTALL)
    Path("train.yaml").write_text(job_file)
    Path("example.py").write_text(example)
    done = subprocess.run([sys.executable, "-W", "error", "example.py"], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


@pytest.mark.parametrize("number", range(len(EXAMPLES)))
def test_an_example_works_with_a_personal_server(home: Site, number: int) -> None:
    assert run(EXAMPLES[number]) == OUTPUTS[number]


def test_the_first_example_works_with_a_shared_server(
    server: SharedServer, token: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SPILLWAY_URL", f"{server.url}/api/v1/")
    monkeypatch.setenv("SPILLWAY_TOKEN", token)
    assert run(EXAMPLES[0]) == OUTPUTS[0]
    assert Path("here/loss").read_text() == "0.25\n"


def test_the_examples_pass_mypy_with_the_installed_package() -> None:
    assert len(EXAMPLES) == len(OUTPUTS)
    for number, example in enumerate(EXAMPLES):
        Path(f"example{number}.py").write_text(example)
    subprocess.run([sys.executable, "-m", "mypy", "--strict", "."], check=True)
