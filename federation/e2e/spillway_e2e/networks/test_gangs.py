"""Jobs that keep the networks of their nodes."""

from spillway_e2e.networks.lab import NetworkTest, addresses, both


class GangTest(NetworkTest):
    def test_gangs_on_neighbouring_nodes_reach_only_their_own_tasks(self) -> None:
        acme = self.gang("acme", 1)
        beta = self.gang("beta", 2)
        tasks = dict(enumerate([*acme, *beta], 1))
        for machine, task in tasks.items():
            task.ask("listen", *both(40000, "127.0.0.1", "::1", *addresses(machine)), "tcp :: $MASTER_PORT")
        port = acme[0].shell("echo $MASTER_PORT")
        for task in tasks.values():
            name = "acme" if task in acme else "beta"
            self.assert_answers(task, both(40000, "127.0.0.1", "::1"), f"{name}{task.rank}")
            self.assert_answers(task, [f"tcp n1 {port}"], "acme0" if task in acme else "")
            for machine, other in tasks.items():
                expected = f"{name}{other.rank}" if other.job == task.job else ""
                self.assert_answers(task, both(40000, *addresses(machine)), expected)
        self.assert_closed(self.job("beta"), both(40000, "127.0.0.1", *addresses(1), *addresses(2)))
        self.assertEqual(acme[0].ask("received", "beta"), ["0"])
        self.assert_answers(self.service(None), [f"tcp n1 {port}"], "acme0")

    def test_services_of_a_gangs_nodes_reach_each_other_but_the_gang_reaches_none(self) -> None:
        endpoints = both(9000, *addresses(2))
        service = self.service(2, *endpoints)
        first, second = self.gang("acme", 1)
        second.ask("listen", "tcp n2 40000")
        self.assert_closed(first, endpoints)
        self.assert_closed(second, endpoints)
        self.assert_answers(self.service(1), [*endpoints, "tcp n2 9000 15000"], "service0")
        # These ports are in `TIME_WAIT` at the server.
        self.assert_closed(first, ["tcp n2 9000 15000"])
        self.assertEqual(first.ask("connect", *["tcp n2 40000 15001"] * 3), ["acme1"] * 3)
        second.send("exit", "")
        self.lab.site.wait_until("the second rank ends", lambda: "lease" not in self.lab.on(2, "nft list tables"))
        self.assert_closed(first, endpoints)
        self.assertEqual(service.ask("received", "acme"), ["0"])

    def test_gangs_of_one_account_share_nodes_and_another_account_waits(self) -> None:
        gangs = {port: self.gang(name, 1, account="acme") for port, name in {40000: "one", 40001: "two"}.items()}
        for port, gang in gangs.items():
            gang[1].ask("listen", *both(port, "n2"))
        self.assert_answers(gangs[40000][0], both(40000, "n2"), "one1")
        self.assert_answers(gangs[40001][0], both(40001, "n2"), "two1")
        waiting = self.gang("beta", 1)[0]
        self.job("beta").shell("true")
        self.assertIn("network", self.lab.site.run("job", "why", waiting.job))
        self.lab.site.run("job", "cancel", *[gang[0].job for gang in gangs.values()])
        self.assertEqual(waiting.shell("$SPILLWAY_RSH n2 hostname"), "n2")

    def test_all_processes_of_a_node_share_their_abstract_sockets(self) -> None:
        first = self.gang("acme", 1)[0]
        first.ask("listen", "abstract nccl")
        (first.directory / "client.py").write_text("import actor; print(actor.connect('abstract nccl'))")
        client = ["/usr/bin/python3", "client.py", "acme"]
        self.assertEqual(first.shell(f"$SPILLWAY_RSH n1 {' '.join(client)}"), "acme0")
        self.assertEqual(self.lab.site.run("job", "exec", first.job, "--", *client), "acme0\n")
        # Some Landlock domains forbid this.
        self.assertEqual(first.shell("mkdir a b && touch a/file && ln a/file b/"), "")
