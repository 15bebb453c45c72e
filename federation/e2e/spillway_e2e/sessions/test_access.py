"""The users that may open sessions, and the records of them."""

import os
import re
from unittest.mock import patch

from spillway_e2e.sessions.lab import SessionTest

KEY = r'"id": *"(\w+)"'


class Access(SessionTest):
    def add_user(self, name: str, role: str, account: str = "acme") -> str:
        """Returns the flag that selects the user."""
        token = self.home.run("user", "add", name, f"--role={role}", f"--account={account}")
        self.home.run("login", "-", f"--name={name}", stdin=token)
        self.home.run("context", "use", "berlin")
        return f"--context={name}"

    def test_only_the_submitter_and_admins_enter(self) -> None:
        owner = self.add_user("ada", "submitter")
        job = self.start_guest("sleep 1000", owner)
        for user, code in [
            (self.add_user("viewer", "viewer"), "forbidden"),
            (self.add_user("colleague", "submitter"), "forbidden"),
            (self.add_user("operator", "operator"), "forbidden"),
            (self.add_user("stranger", "submitter", "rival"), "not-found"),
        ]:
            for command in ["exec", "port-forward", "ssh-proxy"]:
                self.assertIn(f"error[{code}]", self.home.call(user, "job", command, job).stderr)
        self.assertIn("error[not-found]", self.host.call("job", "exec", job).stderr)
        for user in [owner, "--context=berlin"]:
            self.assertEqual(self.exec(job, "echo confidential", user).stdout, b"confidential\n")
        logs = [str([it for it in site.items("audit", "ls") if job in str(it)]) for site in [self.home, self.host]]
        at_home, at_host = [set(re.findall(r"exec/ses_\w+", log)) for log in logs]
        self.assertEqual((len(at_home), at_home), (2, at_host))
        self.assertIn("guest-user/berlin/ada", logs[1])
        self.assertNotIn("confidential", "".join(logs))

    def test_revocation_closes_sessions(self) -> None:
        for name, change in [("demoted", ["set", "--role=viewer"]), ("removed", ["rm"])]:
            user = self.add_user(name, "admin")
            job = self.start_guest()
            shell = self.shell(job, user)
            forwarder = self.terminal("port-forward", job, user)
            forwarder.expect("connected to attempt")
            self.home.run("user", *change, name)
            self.assertEqual([shell.exit_code(), forwarder.exit_code()], [125, 125])
            self.assertEqual(self.exec(job, "true", user).returncode, 125)

    def test_revoked_token_closes_its_session(self) -> None:
        self.home.run("user", "add", "ci", "--role=admin")
        before = set(re.findall(KEY, self.home.run("user", "show", "ci", "-o", "json")))
        token = self.home.run("user", "token", "ci", "--reusable").strip()
        (key,) = set(re.findall(KEY, self.home.run("user", "show", "ci", "-o", "json"))) - before
        job = self.start_guest()
        with patch.dict(os.environ, SPILLWAY_TOKEN=token):
            shell = self.shell(job)
        self.home.run("user", "rm", "ci", f"--key={key}")
        self.assertEqual(shell.exit_code(), 125)
        with patch.dict(os.environ, SPILLWAY_TOKEN=token):
            self.assertEqual(self.exec(job, "true").returncode, 125)

    def test_host_refuses_sessions_for_guests(self) -> None:
        job = self.start_guest()
        # The home keeps the idle grant of this job.
        self.await_state(self.submit("true", "--site=giga"), "finished")
        shell = self.shell(job)
        self.host.run("site", "set", "--guest-sessions=refuse")
        self.addCleanup(self.host.run, "site", "set", "--guest-sessions=allow")
        refusal = "giga refuses sessions for guests"
        shell.expect(refusal)
        self.assertIn(refusal, self.exec(job, "true").stderr.decode())
        self.home.wait_until("job show says so", lambda: refusal in self.home.run("job", "show", job))
        waiting = self.terminal("run", "--interactive", "--site=giga")
        waiting.expect(refusal)
        self.host.run("site", "set", "--guest-sessions=allow")
        waiting.await_shell()

    def test_site_without_a_store_says_so(self) -> None:
        site = self.start_site("alone", 1)
        self.assertIn("alone has no store", site.call("job", "run", "--interactive").stderr)
        site.wait_until("the job is cancelled", lambda: site.job("interactive")["state"] == "cancelled")
