"""Data sets in the steps of batch scripts, and the input cache of a Slurm engine."""

from spillway_e2e.data.lab import write_files
from spillway_e2e.slurm.cluster import UIDS, User
from spillway_e2e.slurm.container_lab import HERE, IMAGE, StepTest, container_site

DATA = "--data=ada/set:data"


class Steps(StepTest):
    def push(self) -> None:
        write_files(self.user.home / "set", 1, 1_000)
        self.user.run("data", "push", "set", "ada/set")

    def test_steps_with_and_without_containers_get_a_read_only_data_set(self) -> None:
        self.user = User(container_site(), "ada")
        self.push()
        probe = "sh -c 'cd $0; wc -c <0/0; touch new 2>&1 | grep -o Read-only'"
        script = f"""
            srun {probe} data
            srun {IMAGE} {probe} $PWD/data
            srun {IMAGE} {HERE} {probe} data
            srun {IMAGE} --container-mounts=$PWD/data:/set {probe} /set
        """
        lines = self.output(script, DATA, "--upload=set").splitlines()
        self.assertEqual([lines.count("1000"), lines.count("Read-only")], [16, 16], lines)

    def test_each_node_of_an_allocation_runs_the_setup_step_without_a_cache_folder(self) -> None:
        site = self.found()
        self.add_engine(site)
        self.user = User(site, "ada")
        setup = "--setup=echo $SPILLWAY_NODE ${SPILLWAY_CACHE_DIR-none} >>installed"
        self.output("cp installed seen", setup)
        lines = (self.user.home / "seen").read_text().splitlines()
        self.assertEqual([line.split()[1] for line in set(lines)], ["none", "none"])

    def test_the_allocations_of_a_user_share_a_private_cache(self) -> None:
        shared = self.cluster.lab.new_workdir()
        shared.chmod(0o1777)
        site = self.found()
        self.add_engine(site, f"--shared-dir={shared}", "--input-cache-size=1Gi")
        self.user = User(site, "ada")
        self.push()
        written = []
        for _ in range(2):
            lines = self.output("srun wc -c data/0/0", DATA, "--upload=set").splitlines()
            self.assertEqual(lines.count("1000 data/0/0"), 4, lines)
            self.wait_until_released(site)
            [cached] = shared.glob("inputs.*/*/files/0/0")
            written.append(cached.stat().st_mtime_ns)
        self.assertEqual(written[0], written[1])
        [cache] = shared.glob("inputs.*")
        self.assertEqual([cache.stat().st_uid, cache.stat().st_mode & 0o777], [UIDS["ada"], 0o700])

    def test_guests_with_a_common_user_leave_no_cache(self) -> None:
        shared = self.cluster.lab.new_workdir()
        shared.chmod(0o1777)
        host = self.found("--lend=all=16")
        self.add_engine(host, f"--shared-dir={shared}", "--input-cache-size=1Gi", "--guest-user=guest")
        home = self.found()
        home.join(host)
        self.user = User(home, "ada")
        self.push()
        job = self.user.start("test -s data/0/0", DATA)
        self.assertEqual(self.user.wait(job)["exit_code"], 0)
        self.assertEqual(list(shared.glob("inputs.*")), [])
