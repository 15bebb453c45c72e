"""Clients, gateways and hollow nodes follow the site's key by themselves."""

import os
import signal
import subprocess
import urllib.request
from pathlib import Path

from spillway_e2e.harness import NODE_FLAGS, Client, Daemon, free_address
from spillway_e2e.key_rotation.lab import RotationTest, add_user, await_all, prepare, proofs, rotate
from spillway_e2e.usage.lab import submit

CHAIN = "SPILLWAY KEY CHAIN"


class Holders(RotationTest):
    def setUp(self) -> None:
        self.site = self.found_site("berlin", f"--store-listen={free_address()}")

    def certificate(self, user: str) -> Path:
        return next(self.site.directory.glob(f"*.credentials/*/{user}.pem"))

    def test_a_session_and_the_log_of_a_spilled_job_outlast_rotations_of_both_sites(self) -> None:
        site = self.site
        host = self.found_site("giga", f"--store-listen={free_address()}")
        host.add_node("n1", *NODE_FLAGS)
        host.wait_for_store()
        site.join(host)
        site.wait_for_store()
        site.run("login", stdin=site.run("user", "add", "ops", "--role=admin", "--account=default"))
        gate = site.directory / "gate"
        job = submit(site, f"echo first; until [ -e {gate} ]; do sleep 0.2; done; echo last")
        site.wait_until("the job runs", lambda: site.job(job)["state"] == "running")
        log = self.start_command("job", "logs", "--follow", job)
        session = self.start_command("job", "exec", "-i", job, "--", "sh", "-c", "echo open; cat")
        assert session.stdout
        self.assertEqual(session.stdout.readline(), "open\n")
        for rotating in [site, host]:
            prepare(rotating)
            rotate(rotating)
            await_all(rotating)
        self.assertEqual(site.run("job", "exec", job, "--", "echo", "new"), "new\n")
        self.assertEqual(session.communicate("still open\n")[0], "still open\n")
        gate.touch()
        self.assertEqual(log.communicate()[0], "first\nlast\n")

    def start_command(self, *arguments: str) -> subprocess.Popen[str]:
        command = ["federation", *arguments]
        environment = self.site.client_environment()
        process = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.addCleanup(process.kill)
        return process

    def test_a_read_only_context_keeps_the_records_in_the_home_directory(self) -> None:
        site = self.site
        user = add_user(site, "ada")
        home = site.directory / "home"
        user.environment = {**user.environment, "HOME": str(home)}
        user.wrapper = ["setpriv", "--bounding-set=-dac_override", "--inh-caps=-all"] if os.geteuid() == 0 else []
        self.certificate("ada").parent.chmod(0o500)
        prepare(site)
        for number in [1, 2]:
            rotate(site, number)
            user.run("node", "ls")
        [saved] = home.glob(".local/state/spillway/certificates/*")
        renewed = saved.read_text()
        self.assertIn(CHAIN, renewed)
        user.run("node", "ls")
        self.assertEqual(saved.read_text(), renewed)

    def test_an_idle_gateway_follows_and_an_earlier_token_stays_usable(self) -> None:
        site = self.site
        add_user(site, "ada")
        token = site.run("user", "token", "ada", "--reusable").strip()
        config = f"--config={site.directory}/web.toml"
        site.run(config, "login", stdin=site.run("user", "add", "web", "--role=gateway"))
        address = free_address()
        web = Daemon(site, "web", ["federation", config, "web", f"--listen={address}"])
        site.wait_until("the gateway is up", lambda: "URL" in web.log.read_text())
        prepare(site)
        site.wait_until("it has saved the hash", lambda: CHAIN in self.certificate("web").read_text())
        rotate(site)
        request = urllib.request.Request(f"http://{address}/api/v1/jobs", headers={"Authorization": f"Bearer {token}"})
        with urllib.request.urlopen(request) as response:
            self.assertEqual(response.status, 200)
        Client(environment={**os.environ, "SPILLWAY_TOKEN": token}, flags=site.flags).run("node", "ls")

    def test_hollow_nodes_keep_their_proofs(self) -> None:
        site = self.site
        token = site.directory / "hollow.token"
        token.write_text(site.run("node", "enroll", "h[01-16]"))
        Daemon(site, "hollow", ["gpu-agent", "hollow", "--nodes=h[01-16]", "--gpus=1", f"--token-file={token}"])
        site.wait_until("all are proven", lambda: len(proofs(site)) == 16)
        before = proofs(site)
        prepare(site)
        rotate(site)
        await_all(site)
        self.assertEqual(proofs(site), before)

    def test_the_last_report_of_a_stopped_agent_has_the_hash(self) -> None:
        site = self.site
        site.add_node("n1", *NODE_FLAGS)
        prepare(site)
        site.nodes[0].stop(signal.SIGTERM)
        rotate(site)
        site.nodes[0].start()
        await_all(site)
