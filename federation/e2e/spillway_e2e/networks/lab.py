"""Four machines with IPv4, IPv6 and a second address each, a peer that sends guests, and the outside."""

import atexit
import functools
import json
import shutil
import subprocess
import unittest
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from spillway_e2e.benchmarks.container_start import TAG, start_registry
from spillway_e2e.harness import REPOSITORY, Site, job_file
from spillway_e2e.trainers.lab import Lab, wait_until

ROUTER = "10.39.0.1"
OUTSIDE = "198.51.100.1"
OUTSIDE_IPV6 = "2001:db8:ffff::1"
ACTOR = ["/usr/bin/python3", "-S", "actor.py"]


@dataclass
class Actor:
    """A running `actor.py`."""

    directory: Path
    job: str = ""
    rank: int = 0

    def send(self, verb: str, *texts: str) -> None:
        draft = self.directory / "draft"
        draft.write_text(json.dumps([verb, *texts]))
        draft.chmod(0o666)
        draft.rename(self.directory / f"request-{self.rank}")

    def ask(self, verb: str, *texts: str) -> list[str]:
        self.send(verb, *texts)
        answer = self.directory / f"answer-{self.rank}"
        wait_until(f"{self.job} answers {verb} {texts}", answer.exists, seconds=120, pause=0.1)
        results = list(json.loads(answer.read_text()))
        answer.unlink()
        return results

    def shell(self, script: str) -> str:
        return self.ask("shell", script)[0]

    def await_answer(self, endpoint: str, expected: str) -> None:
        wait_until(f"{endpoint} answers {expected!r}", lambda: self.ask("connect", endpoint) == [expected], seconds=60)


class NetworkLab(Lab):
    def __init__(self) -> None:
        super().__init__(nodes=0, gpus=8, spare_machines=5)
        self.shell(f"""
            echo 1 >/proc/sys/net/ipv6/conf/all/forwarding
            echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad
            ip address add {OUTSIDE}/32 dev lo
            ip address add {OUTSIDE_IPV6}/128 dev lo
            printf 'nameserver 127.0.0.53\\nnameserver {ROUTER}\\n' >resolv.conf
            mount --bind resolv.conf /etc/resolv.conf
        """)
        self.site.run("site", "set", "--guests=isolated", "--lend=all=8")
        self.home = self.found("home", f"--listen={ROUTER}:7001", "--no-store")
        self.machines = {number: self.add_machine(number) for number in range(1, 5)}
        for number in self.machines:
            self.start_agent(number)
        self.home.join(self.site)
        # Agents remove their cgroups when they leave.
        atexit.register(self.site.close)

    def add_machine(self, number: int) -> list[str]:
        wrapper = super().add_machine(number)
        self.shell(f"""
            ip address add 2001:db8:{number}::1/64 dev n{number}
            {" ".join(wrapper)} sh -ec '
                ip address add 10.39.{number}.3/24 dev eth0
                ip address add 2001:db8:{number}::2/64 dev eth0 nodad
                cd /proc/sys/net/ipv6/conf/all
                test -e force_forwarding || echo 1 >forwarding
                ip -6 route add default via 2001:db8:{number}::1'
        """)
        return wrapper

    def start_agent(self, number: int) -> None:
        flags = [f"--attribute=name=n{number}", f"--attribute=pair={(number + 1) // 2}"]
        flags += [f"--cdi-dirs={self.directory}/cdi", "--mounts=/usr:ro", f"--mounts={self.directory}"]
        wrapper = [*self.machines[number], "env", f"CONTAINERS_REGISTRIES_CONF={self.registries}"]
        self.site.add_node(f"n{number}", *flags, wrapper=wrapper)

    @functools.cached_property
    def registries(self) -> Path:
        path = self.directory / "registries.conf"
        path.touch()
        return path

    @functools.cached_property
    def image(self) -> str:
        """Serves an image on n1's loopback address. Jobs mount the machine's `/usr` in it."""
        archive = self.directory / "image.tar"
        layer = "add_busybox; ln -s usr/lib usr/lib64 ."
        subprocess.run([REPOSITORY / "gpu-agent/daemon/tests/images/build.sh", archive, "{}", layer], check=True)
        self.registry = start_registry(self.directory, self.machines[1])
        copy = ["skopeo", "copy", "--quiet", "--dest-tls-verify=false", f"oci-archive:{archive}", f"docker://{TAG}"]
        wait_until("the push", lambda: subprocess.call([*self.machines[1], *copy], stderr=subprocess.DEVNULL) == 0)
        return TAG

    def on(self, number: int, script: str) -> str:
        return subprocess.check_output([*self.machines[number], "sh", "-ec", script], text=True)

    def new_actor(self) -> Actor:
        directory = self.new_workdir()
        shutil.copy(Path(__file__).with_name("actor.py"), directory)
        return Actor(directory)


shared_lab = functools.cache(NetworkLab)


class NetworkTest(unittest.TestCase):
    maxDiff = None

    def setUp(self) -> None:
        self.lab = shared_lab()

    def service(self, machine: int | None, *endpoints: str) -> Actor:
        """Starts `service0` on a machine, or on the router."""
        actor = self.lab.new_actor()
        wrapper: Sequence[str] = self.lab.machines[machine] if machine else []
        process = subprocess.Popen([*wrapper, "env", f"--chdir={actor.directory}", *ACTOR, "service"])
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        actor.ask("listen", *endpoints)
        return actor

    def submit(self, site: Site, name: str, place: Mapping[str, str], image: str = "", **fields: Any) -> Actor:
        """The name is also the account, unless a field names another."""
        actor = self.lab.new_actor()
        run: dict[str, Any] = {"command": [*ACTOR, name], "workdir": str(actor.directory)}
        if image:
            run |= {"image": image, "mounts": ["/usr:/usr:ro", f"{actor.directory}:{actor.directory}"]}
        spec = {"account": name, "run": run, "placement": {"attributes": place}, "time": {"grace": "1s"}} | fields
        site.run("quota", "set", str(spec["account"]), "--max=64")
        actor.job = site.submit(job_file(name, spec))[0]
        self.addCleanup(site.call, "job", "wait", actor.job)
        self.addCleanup(site.call, "job", "cancel", actor.job)
        return actor

    def job(self, name: str, node: int = 1, **fields: Any) -> Actor:
        return self.submit(self.lab.site, name, {"name": f"n{node}"}, **fields)

    def guest(self, **fields: Any) -> Actor:
        """Its account has the same name as one of the host."""
        return self.submit(self.lab.home, "guest", {"name": "n1"}, account="acme", **fields)

    def gang(self, name: str, pair: int, **fields: Any) -> list[Actor]:
        """Runs on n1 and n2, or on n3 and n4."""
        first = self.submit(self.lab.site, name, {"pair": str(pair)}, replicas={"nodes": 2}, **fields)
        return [first, Actor(first.directory, first.job, rank=1)]

    def set_list(self, flag: str, value: str) -> None:
        self.addCleanup(self.lab.site.run, "site", "set", flag, "none")
        self.lab.site.run("site", "set", flag, value)

    def assert_answers(self, client: Actor, endpoints: Sequence[str], expected: str) -> None:
        answers = dict(zip(endpoints, client.ask("connect", *endpoints), strict=True))
        self.assertEqual(answers, dict.fromkeys(endpoints, expected))

    def assert_closed(self, client: Actor, endpoints: Sequence[str]) -> None:
        self.assert_answers(client, endpoints, "")


def both(port: int | str, *hosts: str) -> list[str]:
    """The endpoints of TCP and UDP."""
    return [f"{protocol} {host} {port}" for host in hosts for protocol in ["tcp", "udp"]]


def addresses(machine: int) -> list[str]:
    return [f"10.39.{machine}.2", f"10.39.{machine}.3", f"2001:db8:{machine}::2"]
