//! A made-up machine with an agent and a fake controller.

use std::cell::Cell;
use std::fs;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;
use specs::id::{GpuIndex, LeaseId};
use specs::isolation::{NodeIsolation, RunAs};
use specs::job::JobSpec;
use specs::unit::Millis;
use specs::wire::agent::{AttemptPhase, Launch, LogStream, Outcome};

use crate::agent::controller::Controller;
use crate::agent::running::Agent;
use crate::agent::support::{AGENT, directory, eventually, launch, output, script, site};

pub(crate) const POOL_UID: u32 = 2_100_000_007;
pub(crate) const FOUR_GPUS: [&str; 2] = ["--declare", "b200:4"];

/// Runs in the test's directory. `/mnt` stands for shared storage.
const SETUP: &str = "
mkdir -p dev mnt/dev mnt/home/ada mnt/team mnt/closed spool/cron/crontabs
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/null /dev/zero /dev/urandom dev/
mkdir dev/shm
mknod dev/nvidiactl c 195 255
for minor in 0 1 2 3; do mknod dev/nvidia$minor c 195 $minor; done
mount --bind dev mnt/dev
mount --rbind mnt /mnt
mount --bind dev /dev
mount --bind run /run
mount --bind spool /var/spool
chmod 1777 /var/spool/cron/crontabs
chown 61001:61001 /mnt/home/ada
chown 0:61002 /mnt/team
chmod 700 /mnt/home/ada /mnt/closed
chmod 770 /mnt/team
{ cat /etc/passwd; echo ada:x:61001:61001::/mnt/home/ada:/bin/bash; } >passwd
{ cat /etc/group; echo ada:x:61001:; echo team:x:61002:ada; } >group
mount --bind passwd /etc/passwd
mount --bind group /etc/group
";

pub(crate) struct Machine {
    pub(crate) controller: Controller,
    pub(crate) agent: Agent,
    pub(crate) root: PathBuf,
    last_lease: Cell<u64>,
    args: Vec<String>,
    _sockets: Vec<UnixListener>,
    _guard: tempfile::TempDir,
}

pub(crate) struct Finished {
    pub(crate) outcome: Outcome,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Machine {
    /// None where jobs cannot be isolated.
    pub(crate) fn start(args: &[&str]) -> Option<Self> {
        let machine = Self::start_after("", args)?;
        let isolation = machine.isolation();
        if !isolation.isolates(&RunAs::Pool) {
            federation_harness::skip(&format!(
                "{}{}",
                isolation.obstacle, isolation.limits_obstacle
            ));
            return None;
        }
        Some(machine)
    }

    /// Runs further shell commands before the agent. None without the right to mount.
    pub(crate) fn start_after(commands: &str, args: &[&str]) -> Option<Self> {
        let probe = Command::new("unshare").args(["--mount", "true"]).output();
        if !probe.is_ok_and(|it| it.status.success()) {
            federation_harness::skip("needs root");
            return None;
        }
        let controller = Controller::start();
        controller.state().report_after = Millis(100);
        let (guard, root) = directory();
        fs::create_dir_all(root.join("run/dbus")).unwrap();
        fs::create_dir(root.join("agent")).unwrap();
        let sockets = ["run/dbus/system_bus_socket", "run/docker.sock"]
            .map(|name| UnixListener::bind(root.join(name)).unwrap());
        let token = controller.mint();
        let agent =
            Agent::start_by(wrapper(&root, commands), &root.join("agent"), Some(&token), args, &[]);
        let last_lease = Cell::new(0);
        let args = args.iter().map(ToString::to_string).collect();
        let sockets = sockets.into();
        Some(Self { controller, agent, root, last_lease, args, _sockets: sockets, _guard: guard })
    }

    /// Starts another agent, after the previous one has exited.
    pub(crate) fn restart_agent(&mut self) {
        self.agent.wait();
        self.controller.state().last = None;
        let directory = self.root.join("agent");
        let args: Vec<&str> = self.args.iter().map(String::as_str).collect();
        self.agent = Agent::start_by(wrapper(&self.root, ""), &directory, None, &args, &[]);
        self.isolation();
    }

    pub(crate) fn isolation(&self) -> NodeIsolation {
        self.controller.wait("a report", |report| report.isolation.clone())
    }

    pub(crate) fn attempt(&self, lease: LeaseId) -> PathBuf {
        self.agent.directory.join(format!("attempts/{lease}"))
    }

    pub(crate) fn order(&self, launch: Launch) -> LeaseId {
        self.last_lease.set(self.last_lease.get() + 1);
        let lease = LeaseId(self.last_lease.get());
        self.controller.order_launch(lease, launch);
        lease
    }

    /// Starts a job on GPU 3 that runs `commands` and then sleeps.
    pub(crate) fn start_neighbour(&self, commands: &str) -> LeaseId {
        let spec = script(&format!("{commands}; echo secret output; exec sleep 1000"));
        let gpus = vec![GpuIndex(3)];
        let lease = self.order(Launch { pool_uid: POOL_UID + 1, gpus, ..own(spec) });
        eventually("the neighbour", || self.stdout(lease).contains("secret").then_some(()));
        lease
    }

    pub(crate) fn wait(&self, lease: LeaseId) -> Finished {
        let outcome = self.controller.wait_for_phase(lease, AttemptPhase::Ended).outcome.unwrap();
        let stderr = output(&self.agent.directory, &lease.to_string(), 0, LogStream::Stderr);
        Finished { outcome, stdout: self.stdout(lease), stderr }
    }

    pub(crate) fn run(&self, launch: Launch) -> Finished {
        self.wait(self.order(launch))
    }

    /// The output of a job that has to succeed.
    #[track_caller]
    pub(crate) fn output(&self, launch: Launch) -> String {
        let Finished { outcome, stdout, stderr } = self.run(launch);
        assert!(outcome.is_success(), "{outcome:?}\n{stdout}\n{stderr}");
        stdout
    }

    pub(crate) fn stdout(&self, lease: LeaseId) -> String {
        output(&self.agent.directory, &lease.to_string(), 0, LogStream::Stdout)
    }

    pub(crate) fn cgroups(&self, lease: LeaseId) -> Vec<PathBuf> {
        let record = fs::read_to_string(self.attempt(lease).join("cgroups")).unwrap();
        record.lines().map(PathBuf::from).collect()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // The agent ends its jobs, so that no cgroup is left.
        if !std::thread::panicking() {
            self.agent.signal(Signal::INT);
            self.agent.wait();
        }
    }
}

/// The launch of a job of the node's own site, whose default is the pool.
pub(crate) fn own(spec: JobSpec) -> Launch {
    let run_as = "pool".into();
    Launch { run_as, pool_uid: POOL_UID, host: site(), submitter: "ada".into(), ..launch(spec) }
}

pub(crate) fn guest(spec: JobSpec) -> Launch {
    Launch { host: "giga".parse().unwrap(), ..own(spec) }
}

fn wrapper(root: &Path, commands: &str) -> Command {
    let mut command = Command::new("unshare");
    let text = format!("{SETUP}\n{commands}\nexec $WRAPPER \"$@\"");
    command.args(["--mount", "sh", "-ec", &text, "sh", AGENT]).current_dir(root);
    command
}
