"""The folder is saved at every stop, and returns with the next start."""

import json
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from spillway_e2e.endpoints.lab import add_user
from spillway_e2e.harness import Site
from spillway_e2e.notebooks.lab import Notebook

KILL_SERVER = "pid=$(basename ../.jupyter-server/jpserver-*.json .json); kill -9 ${pid#*-}"


def test_each_kind_of_stop_saves_new_and_deleted_files(notebook: Notebook) -> None:
    notebook.start()
    notebook.shell("touch cancelled")
    notebook.stop()
    notebook.start()
    notebook.shell("mv cancelled shut-down")
    notebook.request("POST", "/api/shutdown")
    notebook.await_state("stopped")
    job = notebook.start()
    notebook.shell("mv shut-down crashed")
    notebook.user.call("job", "exec", job, "--", "sh", "-c", KILL_SERVER)
    notebook.await_state("stopped")
    job = notebook.start("--time=1h")
    notebook.shell("mv crashed timed-out")
    notebook.user.run("job", "set", job, "--time-limit=1s")
    notebook.await_state("stopped")
    assert notebook.saved() == {"timed-out"}
    notebook.start()
    notebook.shell("find . -mindepth 1 -delete")
    notebook.stop()
    notebook.start()
    assert notebook.shell("ls") == ""


def test_a_running_notebook_saves_while_a_file_keeps_changing(notebook: Notebook, home: Site) -> None:
    home.run("notebook", "set", "--command=sh -c 'while sleep 0.02; do date >changing; done'")
    job = notebook.submit()
    home.wait_until("the notebook has started", lambda: home.call("job", "exec", job, "--", "ls").stdout)
    notebook.shell("touch written")
    home.wait_until("the folder is saved", lambda: notebook.saved() == {"changing", "written"}, pause=2)


def test_environments_repositories_and_links_return_at_another_site(notebook: Notebook) -> None:
    notebook.start("--site=berlin")
    notebook.shell(
        "python3 -m venv --without-pip .venv; git init -q project; mkfifo pipe; ln -s /etc 'a link'; cd project;"
        "echo text >file; ln -s file inner; git add .; git -c user.name=a -c user.email=a@b commit -qm first"
    )
    for site in ["giga", "berlin"]:
        notebook.stop()
        notebook.start(f"--site={site}")
        script = ".venv/bin/python -c pass; readlink 'a link'; cd project; git fsck; git status --short; cat inner"
        assert notebook.shell(script) == "/etc\ntext\n"
    assert notebook.view()["warning"] is None


def test_a_start_waits_for_the_save_that_a_peer_still_has(notebook: Notebook, home: Site, host: Site) -> None:
    first = notebook.start("--site=giga")
    notebook.shell("touch last")
    (store,) = [daemon.process for daemon in host.daemons if "store" in daemon.command]
    store.send_signal(signal.SIGSTOP)
    try:
        home.run("job", "cancel", first)
        home.run("job", "cancel", notebook.submit())
        third = notebook.submit("--site=berlin")
        home.wait_until("the first job has ended", lambda: home.job(first)["state"] == "cancelled")
        assert "the last save of the notebook's folder" in home.run("job", "why", third)
    finally:
        store.send_signal(signal.SIGCONT)
    assert notebook.shell("ls") == "last\n"


def test_a_start_without_jupyterlab_says_so_and_keeps_the_folder(notebook: Notebook, home: Site) -> None:
    notebook.start()
    notebook.shell("touch kept")
    notebook.stop()
    home.run("notebook", "set", "--command=/missing/jupyter-lab")
    failed = notebook.user.call("notebook", "--no-browser")
    assert failed.returncode != 0
    assert "JupyterLab is missing" in failed.stderr
    notebook.await_state("stopped")
    assert notebook.saved() == {"kept"}


def test_concurrent_starts_give_one_job(notebook: Notebook) -> None:
    with ThreadPoolExecutor(8) as pool:
        assert len(set(pool.map(notebook.submit, ["--gpus=1"] * 8))) == 1


def test_a_save_waits_for_storage(notebook: Notebook, home: Site) -> None:
    home.run("quota", "set", notebook.account, "--storage=1Mi")
    notebook.start()
    notebook.shell("head -c 800000 /dev/urandom >large")
    notebook.stop()
    job = notebook.start()
    notebook.request("PUT", "/api/contents/small", json.dumps({"type": "file", "format": "text", "content": "a"}))
    home.wait_until("the file is saved", lambda: "small" in notebook.saved())
    notebook.shell("head -c 800000 /dev/urandom >surplus")
    home.run("job", "cancel", job)
    notebook.submit()
    home.wait_until("the user is warned", lambda: "may store 1.0 MiB" in str(notebook.view()["warning"]))
    home.run("quota", "set", notebook.account, "--storage=2Mi")
    assert notebook.shell("ls").split() == ["large", "small", "surplus"]


def test_the_folder_belongs_to_its_user(notebook: Notebook, home: Site, tmp_path: Path) -> None:
    flags = ["--role=submitter", f"--account={notebook.account}"]
    colleague = Notebook(add_user(home, "bob", *flags), "bob", notebook.account)
    job = notebook.start()
    secret = notebook.shell("touch private; echo $SPILLWAY_ENDPOINT_SECRET").strip()
    assert colleague.user.call("job", "exec", job, "--", "true").returncode != 0
    notebook.stop()
    logs = colleague.user.call("job", "logs", job)
    assert "is running at" in logs.stdout + logs.stderr
    assert secret not in logs.stdout + logs.stderr
    assert "private" not in colleague.user.run("job", "files", "ls", job)
    removal = ["notebook", "rm", "--yes", f"--user={notebook.user_name}", f"--account={notebook.account}"]
    for command in [["job", "cp", f"{job}:notebook", str(tmp_path)], ["job", "files", "rm", job], removal]:
        assert colleague.user.call(*command).returncode != 0, command
    colleague.user.run("job", "rerun", job)
    colleague.start()
    assert colleague.shell("ls; touch other") == ""
    colleague.stop()
    assert notebook.user.call("notebook", "rm").returncode != 0
    assert notebook.saved() == {"private"}
    home.run("user", "rm", notebook.user_name)
    assert add_user(home, notebook.user_name, *flags).items("notebook", "ls") == []
    home.run(*removal)
    assert colleague.saved() == {"other"}


def test_a_spent_budget_and_a_killed_agent_lose_nothing(notebook: Notebook, home: Site) -> None:
    job = notebook.start("--site=berlin")
    notebook.shell("touch over-budget")
    home.run("quota", "set", notebook.account, "--budget-hours=0", "--budget-mode=stop")
    notebook.await_state("queued")
    home.run("quota", "set", notebook.account, "--no-budget")
    notebook.shell("mv over-budget without-agent")
    home.nodes[0].stop()
    home.run("job", "cancel", job)
    home.nodes[0].start()
    notebook.await_state("stopped")
    assert notebook.saved() == {"without-agent"}
