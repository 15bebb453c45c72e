//! Delays an attempt whose working directory or output files are not mounted yet, on a machine that
//! has just booted.
//!
//! systemd does not wait for `nofail` mounts. Without the delay, every node would refuse the jobs
//! at the head of the queue after a power cut, or start them in an empty mount point.
//!
//! The agent waits, not the supervisor: in a container, a supervisor's mount namespace does not
//! receive later mounts.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use fabric_quic::env::Env;
use gpu_agent_machine::process_table;
use specs::job::JobSpec;
use specs::job::container::Mount;
use specs::job::image::ImageSource;
use specs::unit::{Instant, Millis};
use specs::wire::agent::{Ending, Outcome};
use tokio::sync::{oneshot, watch};

use crate::protocol::{Assignment, SupervisorOrders};

/// How long after the start of the machine or container a mount may still appear.
const AFTER_BOOT: Millis = Millis(300_000);
/// The same after the start of the agent, for slow boots and for machines that are set up by a
/// script.
const AFTER_AGENT_START: Millis = Millis(30_000);
const POLL_INTERVAL: Millis = Millis(200);
/// Linux reports the start of a process in hundredths of a second.
const MILLIS_PER_TICK: u64 = 10;

/// The period in which attempts wait for their working directory.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BootWindow {
    until: Instant,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum WorkdirWait {
    NotNeeded,
    /// The directory has appeared, or the window has closed.
    Over,
    /// The attempt was stopped, or its lease expired.
    Ended(Outcome),
}

impl BootWindow {
    /// The window of an agent that starts now.
    pub(crate) fn new(now: Instant) -> Self {
        // The agent's clock counts from the kernel's start. A container starts later, with its
        // first process.
        let init_ticks = process_table::process(1).map_or(0, |init| init.started);
        let booted = Instant(init_ticks.saturating_mul(MILLIS_PER_TICK));
        Self { until: booted.after(AFTER_BOOT).max(now.after(AFTER_AGENT_START)) }
    }

    /// Waits while the window is open and the attempt's directories may still appear.
    pub(crate) async fn wait(
        self,
        env: &Env,
        assignment: &Assignment,
        orders: &watch::Receiver<SupervisorOrders>,
    ) -> WorkdirWait {
        let spec = &assignment.launch.spec;
        // A pod has all its volumes when it starts.
        if assignment.is_in_pod() || env.clock.now() >= self.until || node_paths(spec).is_empty() {
            return WorkdirWait::NotNeeded;
        }
        let mut check = spawn_check(spec.clone());
        let mut has_waited = false;
        while env.clock.now() < self.until {
            match env.timeout(POLL_INTERVAL, &mut check).await {
                Ok(Ok(true)) => {
                    if !has_waited {
                        let lease = assignment.lease;
                        tracing::info!(%lease, workdir = spec.workdir, "waiting for a mount");
                    }
                    has_waited = true;
                    env.sleep(POLL_INTERVAL).await;
                    check = spawn_check(spec.clone());
                }
                Ok(Ok(false) | Err(_)) => break,
                // The file system is slow; the same check continues.
                Err(_) => {}
            }
            if let Some(outcome) = interruption(&orders.borrow(), env.clock.now()) {
                return WorkdirWait::Ended(outcome);
            }
        }
        if has_waited { WorkdirWait::Over } else { WorkdirWait::NotNeeded }
    }
}

/// The outcome of an attempt that has to end before it has a supervisor.
pub(crate) fn interruption(orders: &SupervisorOrders, now: Instant) -> Option<Outcome> {
    if let Some(end) = &orders.end {
        return Some(end.outcome.clone());
    }
    let has_expired = orders.deadline.is_some_and(|deadline| deadline <= now);
    has_expired.then(|| Outcome::of(Ending::Fenced, "its lease was not renewed in time"))
}

/// Checks whether a job has to wait. Uses a thread of its own, because a network file system may
/// block.
fn spawn_check(spec: Arc<JobSpec>) -> oneshot::Receiver<bool> {
    let (sender, receiver) = oneshot::channel();
    // Without a thread the channel closes, and the attempt starts at once.
    let _ = thread::Builder::new().name("workdir".into()).spawn(move || {
        let fstab = fs::read_to_string("/etc/fstab").unwrap_or_default();
        let mounted = fs::read("/proc/self/mounts").unwrap_or_default();
        let mounted = String::from_utf8_lossy(&mounted);
        let needs_workdir = spec.container.is_none() && !spec.workdir.is_empty();
        let is_pending = (needs_workdir && is_missing(Path::new(&spec.workdir)))
            || node_paths(&spec).iter().any(|path| is_unmounted(path, &fstab, &mounted));
        let _ = sender.send(is_pending);
    });
    receiver
}

/// The absolute paths on the node that a job names.
fn node_paths(spec: &JobSpec) -> Vec<PathBuf> {
    let Some(container) = &spec.container else {
        let paths = [&spec.workdir, &spec.output_files.stdout, &spec.output_files.stderr];
        return paths.into_iter().map(PathBuf::from).filter(|path| path.is_absolute()).collect();
    };
    let mounts = container.mounts.iter().filter_map(|text| text.parse::<Mount>().ok());
    let mut paths: Vec<PathBuf> = mounts.map(|mount| mount.source.into()).collect();
    if let Ok(ImageSource::Archive(archive)) = container.image.parse() {
        paths.push(archive.path.into());
    }
    paths
}

fn is_missing(path: &Path) -> bool {
    path.metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// True if the path, which need not exist, lies below a mount point of `fstab` that is not mounted.
fn is_unmounted(path: &Path, fstab: &str, mounted: &str) -> bool {
    let Some(existing) = path.ancestors().find_map(|it| it.canonicalize().ok()) else {
        return false;
    };
    let mounted: Vec<PathBuf> = mount_points(mounted).collect();
    mount_points(fstab)
        .filter(|point| !mounted.contains(point))
        .filter_map(|point| point.canonicalize().ok())
        .any(|point| existing.starts_with(&point) && !mounted.contains(&point))
}

/// The mount points in a table in the format of `fstab`, without those that are not mounted at
/// boot.
fn mount_points(table: &str) -> impl Iterator<Item = PathBuf> {
    table.lines().filter_map(|line| {
        let mut fields = line.split_ascii_whitespace();
        let source = fields.next()?;
        let point = fields.next()?;
        let options = fields.nth(1).unwrap_or_default();
        let is_manual = options.split(',').any(|option| option == "noauto");
        let is_listed = !source.starts_with('#') && point.starts_with('/') && !is_manual;
        is_listed.then(|| point.replace("\\040", " ").into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_below_an_fstab_entry_wait_until_it_is_mounted() {
        let guard = tempfile::tempdir().unwrap();
        let root = guard.path().canonicalize().unwrap();
        let point = root.join("shared data");
        fs::create_dir_all(point.join("ada")).unwrap();
        std::os::unix::fs::symlink(&point, root.join("link")).unwrap();
        let entry = format!("nas:/data {}/shared\\040data nfs nofail 0 0", root.display());
        let linked_entry = format!("nas:/data\t{}/link/\tnfs", root.display());
        for workdir in
            [point.clone(), point.join("ada"), point.join("logs/%j.out"), root.join("link/ada")]
        {
            for fstab in [&entry, &linked_entry] {
                assert!(is_unmounted(&workdir, fstab, ""), "{fstab}");
                assert!(!is_unmounted(&workdir, fstab, &entry), "{fstab}");
            }
        }
        assert!(!is_unmounted(&root, &entry, ""));
        assert!(!is_unmounted(&point, &format!("#{entry}"), ""));
        assert!(!is_unmounted(&point, &entry.replace("nofail", "ro,noauto"), ""));
    }
}
