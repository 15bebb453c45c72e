"""Jobs on one node."""

import socket
import time

from spillway_e2e.networks.lab import OUTSIDE, OUTSIDE_IPV6, ROUTER, NetworkTest, addresses, both

FIXED_PORTS = [80, 8000, 29400, 29500]
AZURE_WIRE_SERVER = "168.63.129.16"


class PrivateNetworkTest(NetworkTest):
    def check_fixed_ports(self, image: str) -> None:
        tenants = {name: self.job(name, image=image) for name in ["acme", "beta"]} | {"guest": self.guest(image=image)}
        for tenant in tenants.values():
            tenant.ask("listen", "abstract lock", *[it for port in FIXED_PORTS for it in both(port, "::")])
        own = [it for port in FIXED_PORTS for it in both(port, "127.0.0.1", "::1", "$MASTER_ADDR", *addresses(1))]
        for name, tenant in tenants.items():
            self.assert_answers(tenant, [*own, "abstract lock"], f"{name}0")
        self.assert_closed(self.service(1), both(8000, "127.0.0.1", "n1"))

    def test_tenants_on_the_same_ports_reach_only_themselves(self) -> None:
        self.check_fixed_ports("")

    def test_containers_on_the_same_ports_reach_only_themselves(self) -> None:
        self.check_fixed_ports(self.lab.image)

    def test_script_that_names_an_interface_of_the_node_finds_it_and_reaches_no_more(self) -> None:
        self.lab.on(3, "ip link add ib0 up type veth peer name cable; ip address add 169.254.9.3/24 dev ib0")
        self.addCleanup(self.lab.on, 3, "ip link delete ib0")
        self.service(3, *both(9000, "::"))
        tenant = self.job("acme", 3)
        _, state, address = tenant.shell("ip -brief address show ib0").split()
        self.assertEqual((state, address), ("UP", f"{addresses(3)[0]}/32"))
        self.assert_closed(tenant, both(9000, "169.254.9.3", *addresses(3)))

    def test_job_reaches_the_outside_and_resolvers_but_no_machine_of_the_site(self) -> None:
        reachable = [*both(443, OUTSIDE, OUTSIDE_IPV6), *both(53, ROUTER)]
        self.service(None, *reachable)
        self.service(1, *both(53, "127.0.0.53"))
        services = [self.service(machine, "abstract bus", *both(9000, "::")) for machine in [None, 1, 2]]
        closed = ["abstract bus", *both(9000, "127.0.0.1", "::1", ROUTER, *addresses(1), *addresses(2))]
        for tenant in [self.job("acme"), self.guest(), self.job("acme", network="host")]:
            self.assert_answers(tenant, [*reachable, *both(53, "127.0.0.53")], "service0")
            self.assert_closed(tenant, closed)
        for service in services:
            self.assertEqual(service.ask("received", "acme", "guest"), ["0", "0"])

    def test_the_public_metadata_address_of_azure_is_closed(self) -> None:
        # The address is on the lab's own router, whose namespace has no route out.
        self.lab.shell(f'test -z "$(ip route show default)"; ip address add {AZURE_WIRE_SERVER}/32 dev lo')
        self.addCleanup(self.lab.shell, f"ip address delete {AZURE_WIRE_SERVER}/32 dev lo")
        endpoints = both(32526, AZURE_WIRE_SERVER)
        self.service(None, *endpoints)
        self.assert_answers(self.service(1), endpoints, "service0")
        for tenant in [self.job("acme"), self.guest(), self.job("acme", network="host")]:
            self.assert_closed(tenant, endpoints)

    def test_lists_apply_to_running_jobs_and_separately_to_guests(self) -> None:
        for_jobs = both(3128, "127.0.0.1", "n1", "2001:db8:1::2")
        for_guests = both(9000, "n2")
        self.service(1, *for_jobs)
        self.service(2, *for_guests)
        self.service(None, f"tcp {OUTSIDE} 443")
        jobs = [self.job("acme"), self.job("acme", network="host")]
        guest = self.guest()
        for tenant in [*jobs, guest]:
            self.assert_closed(tenant, for_jobs + for_guests)
        self.set_list("--jobs-may-reach", "localhost:3128,n1:3128,[2001:db8::/32]:3000-3200")
        self.set_list("--guests-may-reach", "10.39.2.0/24")
        self.set_list("--site-networks", "198.51.100.0/24")
        for tenant in [*jobs, guest]:
            tenant.await_answer(f"tcp {OUTSIDE} 443", "")
            self.assert_answers(tenant, for_guests if tenant is guest else for_jobs, "service0")
            self.assert_closed(tenant, for_jobs if tenant is guest else for_guests)
        self.assertIn("on n2, the entry 10.39.2.0/24 opens", self.lab.site.call("doctor").stdout)
        jobs[0].ask("listen", "tcp 127.0.0.1 3128")
        jobs[0].await_answer("tcp 127.0.0.1 3128", "acme0")

    def test_assigned_ports_are_open_to_people_and_to_the_same_account(self) -> None:
        earlier = self.job("acme", 2)
        earlier.shell("true")
        server = self.job("acme")
        first, second, third, *_ = server.shell("echo $SPILLWAY_PORTS").split(",")
        server.ask("listen", *both(first, "::"), *both(second, "$MASTER_ADDR"), *both(third, "127.0.0.1"))
        on_node = self.service(1)
        on_node.await_answer(f"udp 127.0.0.1 {third}", "acme0")
        elsewhere = self.service(2)
        for person in [on_node, elsewhere]:
            self.assert_answers(person, [f"tcp {host} {first}" for host in addresses(1)], "acme0")
        self.assert_closed(elsewhere, both(third, "n1"))
        published = [*both(first, "n1"), *both(second, "n1")]
        earlier.await_answer(published[0], "acme0")
        for client in [on_node, elsewhere, earlier, self.job("acme"), self.job("acme", 3, network="host")]:
            self.assert_answers(client, published, "acme0")
        for client in [self.job("beta"), self.job("beta", 2), self.guest(), *self.gang("beta", 1)]:
            self.assert_closed(client, [*published, *both(third, "127.0.0.1")])
        self.assertEqual(server.ask("received", "beta", "guest"), ["0", "0"])

    def test_only_own_jobs_reach_the_controller_and_the_store(self) -> None:
        script = "export SPILLWAY_CONFIG=$PWD/config; ./federation login - --timeout=%s <token"
        job = self.job("acme")
        guest = self.guest()
        for name, tenant in {"ada": job, "eve": guest}.items():
            login = self.lab.site.run("user", "add", name, "--role=submitter", "--account=acme")
            (tenant.directory / "token").write_text(login)
            self.lab.shell(f"cp $LAB/federation {tenant.directory}")
        submit = "mkdir in && echo uploaded >in/file && ./federation job run --upload in --follow -- cat file"
        self.assertIn("uploaded\n", job.shell(f"{script % '100s'} && {submit}; echo end"))
        self.assertIn("failed", guest.shell(f"{script % '2s'} 2>/dev/null || echo failed"))

    def test_last_bytes_arrive_after_the_exit_and_from_no_privileged_port(self) -> None:
        send = f"socket.create_connection(('{OUTSIDE}', 2049), source_address=('', 700)).sendall(bytes(20000))"
        with socket.create_server((OUTSIDE, 2049)) as server:
            server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024)
            server.settimeout(120)
            self.job("acme", run={"command": ["/usr/bin/python3", "-c", f"import socket; {send}"]})
            connection, (_, port) = server.accept()
        self.assertGreaterEqual(port, 1024)
        # The receiver is slow.
        time.sleep(2)
        connection.settimeout(60)
        with connection, connection.makefile("rb") as stream:
            self.assertEqual(len(stream.read()), 20000)
