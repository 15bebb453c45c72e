"""JupyterLab from an image that the operator offers."""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from spillway_e2e.browser.sites import PATIENCE_SECONDS, WebServer, add_store
from spillway_e2e.browser.visitor import Visitor
from spillway_e2e.harness import NODE_FLAGS, REPOSITORY, Site, free_addresses, write_cdi_file
from spillway_e2e.notebooks.cells import await_output, run_cell
from spillway_e2e.notebooks.lab import Notebook
from spillway_e2e.suites import CONTAINERS, programs

# Copies this machine's JupyterLab, its Python and their libraries to the same paths.
LAYER = """
add_busybox
echo weights >model
python=$(realpath "$NOTEBOOKS/bin/python")
modules=$("$python" -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')
libraries=$(ldd "$python" "$modules"/lib-dynload/*.so /usr/lib/*/libstdc++.so.6 | grep -o '/[^ ]* (' | sort -u | tr -d '(')
cp -a --parents "$NOTEBOOKS" "$modules" /usr/lib/python3 .
cp -L --parents /usr/bin/python3 $libraries /usr/lib/*/libstdc++.so.6 /usr/lib/*/lib[dr][lt].so.? /usr/lib/*/libpthread.so.0 .
"""

pytestmark = pytest.mark.skipif(
    not all(need.is_met() for need in [*CONTAINERS, *programs("busybox")]),
    reason="needs root, podman, runc and busybox",
)


def build_image(directory: Path) -> str:
    archive = directory / "lab.tar"
    config = {"Env": [f"PATH={os.environ['NOTEBOOKS']}/bin:/bin"]}
    subprocess.run(
        [REPOSITORY / "gpu-agent/daemon/tests/images/build.sh", archive, json.dumps(config), LAYER], check=True
    )
    return f"oci-archive:{archive}"


@pytest.fixture(scope="module")
def home() -> Iterator[Site]:
    site = Site(name="berlin", patience_seconds=PATIENCE_SECONDS, flags=[f"--timeout={PATIENCE_SECONDS}s"])
    with closing(site):
        site.directory.chmod(0o711)
        shared = site.directory / "shared"
        shared.mkdir()
        write_cdi_file(shared, gpus=8)
        site.found("c1", *free_addresses(), "--no-store", "--run-as=pool")
        add_store(site)
        site.add_node("b1", *NODE_FLAGS, f"--mounts={shared}", f"--cdi-dirs={shared}")
        site.run("notebook", "set", f"--image={build_image(shared)}")
        yield site


@pytest.fixture(scope="module")
def server(home: Site) -> WebServer:
    return WebServer.shared(home)


def test_a_notebook_runs_in_the_offered_image_and_keeps_its_folder(signed_in: Visitor, notebook: Notebook) -> None:
    page = signed_in.page
    page.get_by_role("link", name="Start a notebook").click()
    page.get_by_role("button", name="Start and open").click()
    run_cell(page, "import shutil; shutil.copy('/model', 'copy'); print('answer', 6 * 7)")
    await_output(page, "answer 42")
    notebook.stop()
    notebook.start()
    assert notebook.shell("cat copy") == "weights\n"
