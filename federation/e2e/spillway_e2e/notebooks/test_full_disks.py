"""The last save needs no space on the node, and a disk limit does not delete the folder before it."""

import os
from collections.abc import Iterator
from contextlib import closing

import pytest

from spillway_e2e.browser.sites import PATIENCE_SECONDS, add_store
from spillway_e2e.harness import NODE_FLAGS, Site, free_addresses
from spillway_e2e.notebooks.lab import Notebook

SMALL_DISK = 'mkdir -p "$0" && mount -t tmpfs -o size=128m,mode=700 tmpfs "$0" && exec "$@"'

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="disk limits need root")


@pytest.fixture(scope="module")
def home() -> Iterator[Site]:
    site = Site(name="berlin", patience_seconds=PATIENCE_SECONDS, flags=[f"--timeout={PATIENCE_SECONDS}s"])
    with closing(site):
        site.found("c1", *free_addresses(), "--no-store")
        add_store(site)
        wrapper = ("unshare", "--mount", "sh", "-c", SMALL_DISK, str(site.directory / "small"))
        site.add_node("small", *NODE_FLAGS, wrapper=wrapper)
        yield site


def exceed_limit(notebook: Notebook, job: str, mib: int) -> None:
    notebook.user.call("job", "exec", job, "--", "sh", "-c", f"echo text >draft; head -c {mib}M /dev/zero >large")
    notebook.await_state("stopped")
    assert notebook.user.job(job)["cause"] == "disk-limit"


def test_a_folder_above_the_disk_limit_returns_with_a_larger_limit(notebook: Notebook) -> None:
    exceed_limit(notebook, notebook.start("--disk=8Mi"), mib=9)
    notebook.start("--disk=32Mi")
    assert notebook.shell("cat draft; ls large") == "text\nlarge\n"


def test_a_folder_is_saved_without_space_for_a_copy(notebook: Notebook) -> None:
    notebook.start("--gpus=8")
    notebook.shell("head -c 80M /dev/zero >large; ln -s /etc link; touch unreadable; chmod 0 unreadable")
    notebook.stop()
    assert "unreadable" in notebook.view()["warning"]
    notebook.start("--gpus=8")
    assert notebook.shell("du -m --apparent-size large; readlink link").split() == ["80", "large", "/etc"]


def test_a_folder_that_fills_the_disk_is_saved(notebook: Notebook) -> None:
    exceed_limit(notebook, notebook.start(), mib=200)
    assert notebook.saved() == {"draft", "large"}


def test_a_folder_that_fits_nowhere_frees_the_disk_and_leaves_the_last_save(notebook: Notebook, home: Site) -> None:
    home.run("quota", "set", notebook.account, "--storage=1Mi")
    notebook.start()
    notebook.shell("touch earlier")
    notebook.stop()
    exceed_limit(notebook, notebook.start(), mib=200)
    assert "it filled the node's disk" in notebook.view()["warning"]
    notebook.start()
    assert notebook.shell("head -c 80M /dev/zero >/tmp/large; ls") == "earlier\n"
