"""The cache folders of accounts: who gets them, and when they are deleted."""

import json
import subprocess

from spillway_e2e.data.lab import DataTest, files_with
from spillway_e2e.harness import NODE_FLAGS, REPOSITORY

LISTS = 'ls "$SPILLWAY_CACHE_DIR"'
SHOWS = 'echo "${XDG_CACHE_HOME-unset}"'
FOLDER = "/run/spillway/cache"


class Accounts(DataTest):
    host_nodes = 1
    node_flags = ("--account-cache-size=8Mi",)

    def account(self, name: str) -> str:
        self.home.run("quota", "set", name, "--max=64")
        return f"--account={name}"

    def test_a_folder_belongs_to_one_account_of_one_home_until_its_purge(self) -> None:
        lab = self.account("lab")
        for site in ["--site=berlin", "--site=giga"]:
            self.run_job('echo weights >"$XDG_CACHE_HOME/model"', lab, site)
            self.assertEqual(self.run_job(LISTS, lab, site), "model\n")
            self.assertEqual(self.run_job(LISTS, self.account("other"), site), "")
        self.host.run("quota", "set", "lab", "--max=64")
        self.assertNotIn("model", self.host.run("job", "run", "--follow", "--no-spill", lab, "--", "ls", FOLDER))
        self.home.run("quota", "rm", "lab", "--purge", "--yes")
        self.assertEqual(self.run_job(LISTS, self.account("lab"), "--site=giga"), "")
        folders = [node.directory / "account-caches" for node in self.home.nodes + self.host.nodes]
        self.home.wait_until("the files are gone", lambda: not any(files_with(it, b"weights") for it in folders))

    def test_short_jobs_of_two_accounts_keep_their_folders_in_spare_sandboxes(self) -> None:
        for name in ["one", "two"]:
            script = f'touch "$XDG_CACHE_HOME/{name}"; [ "$({LISTS})" = {name} ]'
            self.submit(script, self.account(name), f"--name={name}", "--no-spill", "--array=0-39")
        for name in ["one", "two"]:
            self.home.run("job", "wait", name)

    def test_each_unix_user_of_an_account_has_a_folder(self) -> None:
        flags = [self.account("team"), "--no-spill"]
        self.addCleanup(self.home.run, "site", "set", "--run-as=pool")
        for user in ["user:nobody", "user:daemon", "agent"]:
            self.home.run("site", "set", f"--run-as={user}")
            self.assertEqual(self.run_job(f'{LISTS}; touch "$SPILLWAY_CACHE_DIR/model"', *flags), "", user)
        self.assertEqual(self.run_job(f"{SHOWS}; {LISTS}", *flags), "unset\nmodel\n")

    def test_the_variables_of_the_job_have_precedence(self) -> None:
        self.assertEqual(self.run_job(SHOWS, "--env=XDG_CACHE_HOME=/own"), "/own\n")
        self.assertEqual(self.run_job(SHOWS, "--env=HOME=/own"), "unset\n")

    def test_the_lock_of_a_stopped_pytorch_build_does_not_reach_the_next_job(self) -> None:
        for _ in range(2):
            self.run_job('cd "$XDG_CACHE_HOME" && mkdir "${TORCH_EXTENSIONS_DIR:-torch_extensions}"', "--no-spill")

    def test_a_folder_over_its_limit_stays_until_its_job_ends(self) -> None:
        [node] = self.home.nodes
        flags = [self.account("large"), "--no-spill"]
        file = f"{FOLDER}/large"
        script = f"head -c 9000000 /dev/zero >{file}; until [ -e go ]; do sleep 0.1; done; wc -c <{file}"
        job = self.submit(script, *flags)
        self.home.wait_until("the folder is retired", lambda: "cache folder exceeds" in node.log.read_text())
        node.restart("the agent runs")
        self.assertEqual(self.run_job(f"sleep 7; {LISTS}", *flags), "")
        self.home.call("job", "exec", job, "--", "touch", "go")
        self.assertEqual(self.output_of(job), "9000000\n")
        self.home.wait_until("it is deleted", lambda: not any(node.directory.glob("account-caches/*/files/large")))


class Containers(DataTest):
    home_nodes = 0
    host_nodes = 0

    def test_a_container_keeps_what_its_step_installs_and_the_cache_of_its_image(self) -> None:
        images = self.new_folder()
        images.chmod(0o755)
        self.home.add_node("b1", *NODE_FLAGS, f"--mounts={images}")
        cases = [
            ("pip", "A=a", [], FOLDER),
            ("huggingface", "A=a", [], "unset"),
            ("pip", "XDG_CACHE_HOME=/own", [], "/own"),
            ("pip", "A=a", [f"--mount={images}:/root/.cache"], "unset"),
        ]
        for nth, (cached, variable, flags, expected) in enumerate(cases):
            archive = images / f"{nth}.tar"
            config = json.dumps({"Env": ["PATH=/bin", variable]})
            layer = f"add_busybox; mkdir -p root/.cache/{cached}"
            subprocess.run([REPOSITORY / "gpu-agent/daemon/tests/images/build.sh", archive, config, layer], check=True)
            setup = f"--setup=echo >>{FOLDER}/runs; wc -l <{FOLDER}/runs >/bin/installed"
            image = f"--image=oci-archive:{archive}"
            output = self.run_job(f"cat /bin/installed; {SHOWS}", setup, image, "--gpus=0", *flags)
            self.assertEqual(output.split(), [str(nth + 1), expected])


class SmallDisk(DataTest):
    home_nodes = 0
    host_nodes = 0

    def test_a_job_that_fills_the_disk_through_the_folder_ends_alone(self) -> None:
        directory = self.home.directory / "b1"
        directory.mkdir()
        mount = f'mount -t tmpfs -o size=256m,mode=700 tmpfs {directory} && exec "$@"'
        self.home.add_node("b1", *NODE_FLAGS, wrapper=("unshare", "--mount", "sh", "-c", mount, "sh"))
        self.home.run("quota", "set", "other", "--max=64")
        other = self.submit(f"touch {FOLDER}/model; sleep 600", "--account=other")
        self.await_state(other, "running")
        job = self.submit(f"while head -c 2000000 /dev/zero >>{FOLDER}/large; do sleep 0.1; done")
        self.assertIn("cache folder", self.home.call("job", "wait", job).stderr)
        self.assertEqual(self.home.job(job)["cause"], "disk-limit")
        self.assertEqual(self.home.run("job", "exec", other, "--", "ls", FOLDER), "model\n")
        self.assertEqual(self.run_job(f"sleep 6; head -c 100000000 /dev/zero >file && {LISTS}"), "")
