"""The input cache of nodes: what they fetch, and what jobs see."""

import json
import random
import re
import signal
import subprocess
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from spillway_e2e.data.lab import DataTest, daemon
from spillway_e2e.data.slow_store import SlowStore
from spillway_e2e.harness import REPOSITORY, Daemon, free_address, job_file

MIB = 1 << 20
ACCOUNT = "--account=lab"
FETCHED = "spillway_agent_input_fetched_bytes_total"
HITS = 'spillway_agent_input_cache_lookups_total{result="hit"}'
DIGEST = "find . -type f | LC_ALL=C sort | xargs md5sum | md5sum"
READS = f"(cd data && {DIGEST})"
WAITS = "touch ready; until [ -e go ]; do sleep 0.1; done"


def digest_of(folder: Path) -> str:
    return subprocess.check_output(["sh", "-c", DIGEST], cwd=folder, text=True)


def metric(node: Daemon, name: str) -> int:
    address = next(word for word in node.command if word.startswith("--metrics=")).partition("=")[2]
    with closing(HTTPConnection(address)) as connection:
        connection.request("GET", "/metrics")
        found = re.search(rf"^{re.escape(name)} (\d+)$", connection.getresponse().read().decode(), re.MULTILINE)
    return int(found[1]) if found else 0


def entries(node: Daemon, pattern: str = "complete") -> set[Path]:
    return set(node.directory.glob(f"input-*/*/{pattern}"))


class CacheTest(DataTest):
    """Each test has a site of its own, and adds its nodes."""

    @classmethod
    def setUpClass(cls) -> None:
        pass

    def setUp(self) -> None:
        self.addCleanup(self.doClassCleanups)
        self.home = self.start_site("berlin", 0)
        self.home.run("quota", "set", "lab", "--max=64")

    def add_node(self, *flags: str, wrapper: tuple[str, ...] = ()) -> Daemon:
        name = f"b{len(self.home.nodes) + 1}"
        addresses = ["--listen=127.0.0.1:0", "--address=127.0.0.1", f"--metrics={free_address()}"]
        self.home.add_node(name, *addresses, *flags, wrapper=wrapper)
        return daemon(self.home, name)

    def add_small_node(self) -> Daemon:
        directory = self.home.directory / "b1"
        directory.mkdir()
        script = f'mount -t tmpfs -o size=64m,mode=700 tmpfs {directory} && exec "$@"'
        return self.add_node("--input-cache-size=1Gi", wrapper=("unshare", "--mount", "sh", "-c", script, "sh"))

    def push(self, name: str, files: int, mib: int) -> Path:
        folder = self.new_folder(files, mib * MIB)
        self.home.run("data", "push", str(folder), f"lab/{name}")
        return folder

    def read(self, name: str) -> str:
        return self.run_job(READS, ACCOUNT, f"--data=lab/{name}:data")

    def start_reader(self, node: Daemon, name: str) -> str:
        job = self.submit(f"{WAITS}; {READS}", ACCOUNT, f"--data=lab/{name}:data", "--retries=0")
        self.home.wait_until("the reader runs", lambda: any(node.directory.glob("attempts/*/work/ready")))
        return job

    def finish_reader(self, node: Daemon, job: str) -> str:
        next(node.directory.glob("attempts/*/work/ready")).with_name("go").touch()
        return self.output_of(job)

    def check_data_sets_stay_on_the_node(self) -> None:
        self.add_node()
        self.push("set", 10, 8)
        script = 'test -f state/base/0/0 && echo >state/step && sleep 1 && touch "$SPILLWAY_CHECKPOINT_FILE"'
        flags = ["--data=lab/set:data", "--data=lab/base:state/base", "--outputs=.", "--checkpoint=state"]
        self.push("base", 10, 1)
        job = self.submit(script, ACCOUNT, "--disk=4Mi", *flags)
        self.output_of(job)
        for source in [[f"{job}:."], ["--checkpoint", f"{job}:state"]]:
            copy = self.new_folder()
            self.home.run("job", "cp", *source, str(copy))
            self.assertEqual({path.name for path in copy.rglob("*")} - {"state"}, {"step"})

    def check_a_data_set_that_exceeds_the_disk(self) -> None:
        node = self.add_small_node()
        self.push("kept", 2, 2)
        self.push("huge", 10, 70)
        self.read("kept")
        job = self.submit("true", ACCOUNT, "--data=lab/huge:data")
        self.home.wait_until("it is refused", lambda: "has no space for its" in json.dumps(self.home.job(job)))
        self.home.call("job", "cancel", job)
        self.read("kept")
        self.assertEqual(metric(node, FETCHED) // MIB, 2)

    def check_a_data_set_replaces_an_upload(self) -> None:
        self.add_node()
        data = self.push("set", 10, 1)
        project = self.new_folder(1, 10)
        (project / "data").symlink_to("0")
        output = self.run_job(f"{READS}; ls 0", ACCOUNT, f"--upload={project}", "--data=lab/set:data")
        self.assertEqual(output, f"{digest_of(data)}0\n")
        job = self.submit("true", ACCOUNT, f"--upload={project}", "--data=lab/set:data/below")
        self.await_state(job, "refused")
        self.assertIn("a file or a link at `data`", json.dumps(self.home.job(job)))


class IsolatedNodes(CacheTest):
    def test_concurrent_jobs_fetch_once_and_later_jobs_nothing(self) -> None:
        node = self.add_node()
        data = self.push("set", 200, 16)
        jobs = self.submit(READS, ACCOUNT, "--data=lab/set:data", "--gpus=1", "--array=0-5").split()
        self.assertEqual([self.output_of(job) for job in jobs], [digest_of(data)] * 6)
        self.assertEqual(metric(node, FETCHED) // MIB, 16)
        node.restart("the agent runs")
        self.assertEqual(self.read("set"), digest_of(data))
        self.assertEqual([metric(node, FETCHED), metric(node, HITS)], [0, 1])

    def test_a_new_version_fetches_its_changes_although_only_one_version_fits(self) -> None:
        node = self.add_node("--input-cache-size=20Mi")
        data = self.push("set", 16, 16)
        self.read("set")
        (data / "0/3").write_bytes(random.randbytes(MIB))
        (data / "0/4").rename(data / "moved")
        self.home.run("data", "push", str(data), "lab/set")
        self.assertEqual(self.read("set"), digest_of(data))
        self.assertEqual([metric(node, FETCHED) // MIB, len(entries(node))], [17, 1])

    def test_accounts_share_no_files(self) -> None:
        node = self.add_node()
        self.home.run("quota", "set", "other", "--max=64")
        project = self.new_folder(4, 4 * MIB)
        for account in [ACCOUNT, ACCOUNT, "--account=other"]:
            output = self.run_job(f"{DIGEST}; echo changed >0/0", account, f"--upload={project}")
            self.assertEqual(output, digest_of(project))
        self.assertEqual([metric(node, FETCHED) // MIB, metric(node, HITS)], [8, 1])

    def test_a_data_set_is_readable_and_read_only_for_tasks_and_sessions(self) -> None:
        node = self.add_node()
        data = self.new_folder(2, 100)
        (data / "tool").write_text("#!/bin/sh\necho works\n")
        for path, mode in {"0/0": 0o600, "0/1": 0o666, "0": 0o700, "tool": 0o700}.items():
            (data / path).chmod(mode)
        self.home.run("data", "push", str(data), "lab/set")
        job = self.start_reader(node, "set")
        script = f"data/tool; touch data/new; rm -f data/0/0; chmod 777 data/0/1; ls {node.directory}/input-cache"
        session = self.home.call("job", "exec", job, "--", "sh", "-c", script)
        self.assertEqual([session.stdout, session.stderr.count("Read-only")], ["works\n", 3], session.stderr)
        self.assertEqual(self.finish_reader(node, job), digest_of(data))

    def test_containers_see_a_data_set_at_each_path_of_their_work_folder(self) -> None:
        images = self.new_folder()
        images.chmod(0o755)
        self.add_node(f"--mounts={images}")
        data = self.push("set", 10, 1)
        script = f"{READS}; ! touch data/new && cd /run/spillway/work && {READS} && ! touch data/new"
        for workdir in ["", "/", "/app"]:
            archive = images / f"{len(workdir)}.tar"
            config = json.dumps({"Env": ["PATH=/bin"], "WorkingDir": workdir, "Cmd": ["sh", "-c", script]})
            layer = "add_busybox; mkdir -p app data; touch data/old; ln -s /etc app/data"
            subprocess.run([REPOSITORY / "gpu-agent/daemon/tests/images/build.sh", archive, config, layer], check=True)
            file = images / "job.json"
            spec = {"resources": {"gpus": {"count": 0}}, "run": {"image": f"oci-archive:{archive}"}}
            file.write_text(job_file("reader", spec))
            job = self.home.run("job", "run", "-o", "name", ACCOUNT, "--data=lab/set:data", str(file)).strip()
            self.assertEqual(self.output_of(job), digest_of(data) * 2, workdir)

    def test_outputs_checkpoints_and_the_disk_limit_leave_out_data_sets(self) -> None:
        self.check_data_sets_stay_on_the_node()

    def test_a_data_set_replaces_an_upload_and_follows_no_link(self) -> None:
        self.check_a_data_set_replaces_an_upload()

    def test_a_full_cache_disturbs_no_job_also_after_a_restart(self) -> None:
        node = self.add_node("--input-cache-size=10Mi")
        used = self.push("used", 10, 6)
        job = self.start_reader(node, "used")
        node.restart("the agent runs")
        for name, mib in {"fits": 3, "evicts": 3, "lacks-room": 6, "too-large": 12}.items():
            data = self.push(name, 10, mib)
            self.assertEqual(self.read(name), digest_of(data))
        self.home.wait_until("the cache has its size", lambda: len(entries(node, "record")) == 2)
        self.assertEqual(self.finish_reader(node, job), digest_of(used))
        self.read("evicts")
        self.assertEqual(metric(node, HITS), 1)

    def test_the_cache_yields_to_the_files_of_jobs_on_a_small_disk(self) -> None:
        node = self.add_small_node()
        for name in ["first", "second"]:
            data = self.push(name, 10, 30)
            self.assertEqual(self.read(name), digest_of(data))
        project = self.new_folder(10, 40 * MIB)
        self.assertEqual(self.run_job(DIGEST, f"--upload={project}", "--retries=0"), digest_of(project))
        self.home.wait_until("the cache is empty", lambda: metric(node, "spillway_agent_input_cache_bytes") == 0)

    def test_a_data_set_that_exceeds_the_disk_evicts_nothing(self) -> None:
        self.check_a_data_set_that_exceeds_the_disk()

    def test_the_fill_of_a_killed_agent_resumes_and_no_job_sees_it(self) -> None:
        used = self.push("used", 10, 1)
        data = self.push("set", 1_000, 60)
        store = SlowStore(self.home)
        self.addCleanup(store.close)
        node = self.add_node()
        running = self.start_reader(node, "used")
        store.bytes_per_second = 8 * MIB
        job = self.submit(READS, ACCOUNT, "--data=lab/set:data")
        self.home.wait_until("a fifth is written", lambda: entries(node, "files/0/300"), pause=0.02)
        node.stop(signal.SIGKILL)
        store.bytes_per_second = 0
        self.assertEqual(len(entries(node)), 1)
        [written] = entries(node, "files/0/100")
        written.parent.chmod(0o700)
        # A power loss can leave a file with its size and without its content.
        written.write_bytes(bytes(written.stat().st_size))
        node.start()
        self.assertEqual(self.output_of(job), digest_of(data))
        self.assertLess(metric(node, FETCHED), 56 * MIB)
        self.assertEqual(self.finish_reader(node, running), digest_of(used))

    def test_an_unsynced_entry_is_verified_after_a_reboot(self) -> None:
        node = self.add_node()
        data = self.push("set", 3, 15)
        self.read("set")
        node.stop()
        entries(node).pop().write_text("the id of an earlier boot")
        entries(node, "files/0/1").pop().write_bytes(bytes(5 * MIB))
        node.start()
        self.assertEqual(self.read("set"), digest_of(data))
        self.assertEqual(metric(node, FETCHED) // MIB, 5)

    def test_an_entry_that_has_lost_a_file_is_repaired(self) -> None:
        node = self.add_node()
        data = self.push("set", 3, 3)
        job = self.start_reader(node, "set")
        entries(node, "files/0/1").pop().unlink()
        self.assertEqual([self.read("set"), self.finish_reader(node, job)], [digest_of(data)] * 2)
        self.assertEqual(metric(node, FETCHED) // MIB, 4)

    def test_agents_with_a_shared_cache_fetch_once(self) -> None:
        shared = f"--input-cache-dir={self.new_folder()}"
        nodes = [self.add_node(shared), self.add_node(shared)]
        data = self.push("set", 1_000, 32)
        jobs = self.submit(READS, ACCOUNT, "--data=lab/set:data", "--gpus=8", "--array=0-1").split()
        self.assertEqual([self.output_of(job) for job in jobs], [digest_of(data)] * 2)
        self.assertEqual(sorted(metric(node, FETCHED) // MIB for node in nodes), [0, 32])

    def test_an_entry_stays_while_the_agent_of_its_job_is_down(self) -> None:
        flags = [f"--input-cache-dir={self.new_folder()}", "--input-cache-size=10Mi"]
        first = self.add_node(*flags)
        used = self.push("used", 10, 6)
        other = self.push("other", 10, 6)
        job = self.start_reader(first, "used")
        self.add_node(*flags)
        self.home.run("node", "drain", first.name)
        first.stop(signal.SIGKILL)
        self.assertEqual(self.read("other"), digest_of(other))
        first.start()
        self.assertEqual(self.finish_reader(first, job), digest_of(used))

    def test_a_job_runs_although_the_folder_of_the_cache_is_missing(self) -> None:
        node = self.add_node(f"--input-cache-dir={self.new_folder()}/missing")
        data = self.push("set", 10, 1)
        self.assertEqual(self.read("set"), digest_of(data))
        self.assertIn("cannot cache an input", node.log.read_text())


class PlainNodes(CacheTest):
    is_isolated = False

    def test_no_job_gets_a_changed_copy_or_a_damaged_entry(self) -> None:
        node = self.add_node()
        data = self.push("set", 8, 8)
        self.run_job("chmod +w data/0/0 && echo changed >data/0/0", ACCOUNT, "--data=lab/set:data")
        self.assertEqual(self.read("set"), digest_of(data))
        self.assertEqual(metric(node, FETCHED) // MIB, 8)
        [cached] = entries(node, "files/0/1")
        cached.write_bytes(bytes(MIB))
        self.assertEqual(self.read("set"), digest_of(data))
        self.home.wait_until("the damaged entry is gone", lambda: not entries(node))

    def test_a_data_set_that_exceeds_the_disk_evicts_nothing(self) -> None:
        self.check_a_data_set_that_exceeds_the_disk()

    def test_a_node_without_a_cache_keeps_nothing(self) -> None:
        node = self.add_node("--input-cache-size=0")
        data = self.push("set", 8, 2)
        self.assertEqual(self.read("set"), digest_of(data))
        self.assertEqual(list(node.directory.glob("input-*")), [])

    def test_outputs_and_checkpoints_leave_out_data_sets(self) -> None:
        self.check_data_sets_stay_on_the_node()

    def test_a_data_set_replaces_an_upload_and_follows_no_link(self) -> None:
        self.check_a_data_set_replaces_an_upload()
