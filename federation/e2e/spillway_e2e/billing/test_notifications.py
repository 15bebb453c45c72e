"""Messages about jobs and budgets, with a real SMTP server."""

import email
import email.policy
import json
import secrets
import signal
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

from spillway_e2e.harness import NODE_FLAGS, Daemon, Site, free_port, job_file
from spillway_e2e.usage.lab import UsageTest, await_state, submit, usage, wait_script

READY = "sending notifications"
# The distribution's package of aiosmtpd belongs to this interpreter.
PYTHON = "/usr/bin/python3"
CERTIFICATE = (
    "openssl req -x509 -newkey ed25519 -nodes -keyout mail.key -out mail.crt -subj /CN=mail"
    " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE"
)
SCRIPT = """#!/bin/sh
#SBATCH --gpus=1 --job-name="größe Bcc: eve@example.org"
#SBATCH --mail-type=begin --mail-user=eve@example.org
#SBATCH --mail-type=END,ARRAY_TASKS
true
"""


def log_in(site: Site, user: str, *flags: str) -> str:
    """Adds a user, and returns the flag that selects it."""
    flag = f"--config={site.directory / user}.toml"
    site.run(flag, "login", "-", stdin=site.run("user", "add", user, *flags))
    return flag


def start_sender(site: Site, flags: list[str], channel: str = "mail") -> Daemon:
    user = log_in(site, "notify", "--role=gateway", f"--sends={channel}")
    sender = Daemon(site, "notify", ["federation", user, "notify", "serve", f"--dir={site.directory}/notify", *flags])
    site.wait_until("the sender is ready", lambda: READY in sender.log.read_text())
    return sender


def mails(site: Site) -> list[Any]:
    files = (site.directory / "mail/new").iterdir()
    return [email.message_from_bytes(file.read_bytes(), policy=email.policy.default) for file in files]


def subjects(site: Site, user: str = "admin") -> list[str]:
    own = [mail for mail in mails(site) if mail["Delivered-To"] == f"{user}@example.org"]
    return sorted(mail["Subject"].removeprefix(f"[{site.name}] ") for mail in own)


def await_mails(site: Site, count: int) -> None:
    site.wait_until(f"{count} mails arrive", lambda: len({it["Message-ID"] for it in mails(site)}) >= count)


def final_subjects(site: Site) -> list[str]:
    """Mail is sent in order, so none is on its way after that of a last job."""
    site.wait_until("all jobs have ended", lambda: not site.items("job", "ls"))
    submit(site, "true", "--name=last", "--notify=end")
    site.wait_until("the last mail arrives", lambda: "Job last has succeeded" in subjects(site))
    return [subject for subject in subjects(site) if "Job last" not in subject]


class Notifications(UsageTest):
    def start_mail(self, site: Site, scheme: str = "smtp") -> list[str]:
        """Returns the sender's flags."""
        if subprocess.run(["env", PYTHON, "-c", "import aiosmtpd"], capture_output=True, check=False).returncode:
            self.skipTest("needs python3-aiosmtpd")
        subprocess.run(CERTIFICATE.split(), cwd=site.directory, capture_output=True, check=True)
        site.environment = {**site.environment, "SSL_CERT_FILE": f"{site.directory}/mail.crt"}
        (site.directory / "password").write_text(secrets.token_hex())
        port = free_port()
        program = str(Path(__file__).with_name("mail_server.py"))
        self.server = Daemon(site, scheme, [PYTHON, program, str(site.directory), scheme, str(port)])
        site.wait_until("the mail server listens", lambda: "listening" in self.server.log.read_text())
        site.run("user", "set", "admin", "--email=admin@example.org")
        login = ["--smtp-user=gpu", f"--smtp-password-file={site.directory}/password"]
        return [f"--smtp={scheme}://127.0.0.1:{port}", "--from=gpu@example.org", *login]

    def test_each_of_100_messages_arrives_although_server_sender_and_controller_restart(self) -> None:
        site = self.found_for_restores("home", "--no-store")
        site.add_node("n1", *NODE_FLAGS)
        sender = start_sender(site, self.start_mail(site))
        spec = {"run": {"command": "true"}, "notify": "end"}
        for index in range(100):
            site.submit(job_file(f"j{index}", spec))
            if index == 20:
                self.server.stop()
            elif index == 40:
                sender.restart(READY)
            elif index == 60:
                sender.stop()
        site.wait_until("the jobs are archived", lambda: len(site.items("job", "ls", "--all")) <= 3)
        self.server.start()
        sender.start()
        for count, daemon in [(30, sender), (50, self.server), (70, site.controllers[0])]:
            await_mails(site, count)
            daemon.stop()
            daemon.start()
        self.assertEqual(set(final_subjects(site)), {f"Job j{index} has succeeded" for index in range(100)})
        self.assertEqual(len({mail["Message-ID"] for mail in mails(site)}), 101)
        print(f"100 messages, {len(mails(site)) - 101} repetitions")

    def test_each_event_sends_one_message_and_the_past_sends_none(self) -> None:
        home = self.found("home")
        host = self.found("host")
        self.join(home, host)
        self.assertIn("has no sender", home.call("job", "run", "--notify=all", "--wait", "--", "true").stderr)
        sender = start_sender(home, self.start_mail(home))
        start_sender(host, self.start_mail(host))
        gate = home.directory / "gate"
        script = f"test $SPILLWAY_ARRAY_INDEX != 0 || exit 3; {wait_script(gate)}"
        first = submit(home, script, "--name=sweep", "--array=6", "--notify=end,fail")
        await_state(home, first, "finished")
        sender.stop(signal.SIGTERM)
        gate.touch()
        sender.start()
        submit(home, "true", "--name=quiet", "--notify=fail")
        failed = submit(home, "exit 7", "--name=spilled", "--site=host", "--notify=end,fail")
        submit(home, "true", "--name=next", f"--after={failed}", "--notify=dependency")
        submit(home, "sleep 600", "--name=slow", "--time=1s", "--notify=time-limit")
        submit(home, "sleep 600", "--name=hung", "--site=host", "--progress-within=1s", "--retries=1", "--notify=stall")
        expected = [
            "Array sweep has ended: 5 succeeded, 1 failed",
            "Job hung has failed (stalled)",
            "Job hung has stalled, and was queued again",
            "Job next has failed (dependency)",
            "Job slow has failed (time-limit)",
            "Job spilled has failed with exit code 7",
        ]
        self.assertEqual(final_subjects(home), expected)
        self.assertEqual(final_subjects(host), [])

    def test_mail_reaches_only_its_users_and_a_refused_one_blocks_no_other(self) -> None:
        site = self.found("home")
        site.add_node("n1", *NODE_FLAGS)
        flags = self.start_mail(site, "smtps")
        sender = start_sender(site, flags)
        self.assertEqual(site.call(sender.command[1], "job", "ls").returncode, 4)
        web = log_in(site, "web", "--role=gateway")
        self.assertIn("--sends mail", site.call(web, "notify", "serve", f"--dir={site.directory}/web", *flags).stderr)
        bob = log_in(site, "bob", "--role=submitter", "--account=bolt")
        self.assertIn("user set bob --email", site.call(bob, "job", "check", "--notify=end", "--", "true").stderr)
        site.run("user", "set", "bob", "--email=bob@example.org")
        refusal = site.directory / "bob@example.org"
        refusal.touch()
        submit(site, "true", bob, "--name=late", "--notify=end")
        site.wait_until("the mail is refused", lambda: "no such mailbox" in sender.log.read_text())

        ada = log_in(site, "ada", "--role=submitter", "--account=acme", "--email=ada@example.org")
        (site.directory / "a.sbatch").write_text(SCRIPT)
        site.run(ada, "job", "run", f"--workdir={site.directory}", f"{site.directory}/a.sbatch")
        await_mails(site, 2)
        refusal.unlink()
        await_mails(site, 3)
        expected = [f"größe Bcc: eve@example.org has {verb}" for verb in ["started", "succeeded"]]
        self.assertEqual([subject.split(" ", 2)[2] for subject in subjects(site, "ada")], expected)
        self.assertEqual(subjects(site, "bob"), ["Job late has succeeded"])
        self.assertNotIn((site.directory / "password").read_text(), sender.log.read_text())

    def test_a_test_message_needs_tls_a_trusted_certificate_and_the_password(self) -> None:
        site = self.found("home")
        test = ["notify", "test", "--to=admin@example.org"]
        plain = self.start_mail(site, "smtp+insecure")
        site.run(*test, *plain)
        self.assertIn("STARTTLS", site.call(*test, plain[0].replace("+insecure", ""), *plain[1:]).stderr)
        flags = self.start_mail(site)
        site.run(*test, *flags)
        self.assertIn("535", site.call(*test, *flags[:-1], "--smtp-password-file=-", stdin="wrong").stderr)
        subprocess.run(CERTIFICATE.split(), cwd=site.directory, capture_output=True, check=True)
        self.assertIn("invalid peer certificate", site.call(*test, *flags).stderr)
        self.assertEqual(len(mails(site)), 2)

    def test_a_webhook_gets_a_budget_at_90_percent_and_when_it_is_spent(self) -> None:
        posts: list[Any] = []

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                posts.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
                self.send_response_only(503 if len(posts) == 1 else 204)
                self.end_headers()

        server = HTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        site = self.found("home")
        site.add_node("n1", *NODE_FLAGS)
        (site.directory / "url").write_text(f"http://127.0.0.1:{server.server_port}/hidden-path\n")
        sender = start_sender(site, [f"--webhook-url-file={site.directory}/url"], "webhook")
        ada = log_in(site, "ada", "--role=submitter", "--account=acme")
        log_in(site, "bob", "--role=submitter", "--account=bolt")
        site.run("quota", "set", "acme", "--budget-hours=1000", "--budget-period=once")
        job = submit(site, "sleep 2", ada, "--gpus=8")
        await_state(site, job, "finished")
        hours = usage(site, job)["gpu_hours"]
        site.run("quota", "set", "acme", f"--budget-hours={hours / 0.95:.6f}")
        site.wait_until("the message is repeated", lambda: len(posts) == 2)
        submit(site, "sleep 600", ada, "--gpus=8")
        site.wait_until("the budget is spent", lambda: len(posts) == 3)
        self.assertEqual([post["event"] for post in posts], ["budget-low", "budget-low", "budget-spent"])
        self.assertEqual(posts[0], posts[1])
        self.assertEqual(posts[0]["recipients"], [{"user": "ada", "email": None}])
        self.assertNotIn("hidden-path", sender.log.read_text())

        self.assertNotIn("attachments", posts[0])
        site.run("notify", "test", f"--webhook-url-file={site.directory}/url", "--webhook-card")
        [attachment] = posts[3]["attachments"]
        self.assertEqual(attachment["contentType"], "application/vnd.microsoft.card.adaptive")
        texts = [block["inlines"][0]["text"] for block in attachment["content"]["body"]]
        self.assertEqual([posts[3]["type"], *texts], ["message", posts[3]["text"], posts[3]["details"]])
