//! The containers that the steps of a batch script ask for. `specs/decisions/batch-scripts.md` has
//! the reasons.
//!
//! # Invariants
//! * A request comes from the job, and passes the checks of a job with an image.
//! * Tasks have the user, the cgroups and the network of the attempt's sandbox.
//! * The attempt does not end while a pull or a build may start a process.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Weak};

use fabric_quic::env::Env;
use gpu_agent_machine::process_table::{self, Process};
use parking_lot::Mutex;
use rustix::fs::{fstat, stat};
use rustix::process::Signal;
use specs::job::container::ContainerSpec;
use specs::job::image::ImageSource;
use specs::unit::Millis;

use super::cgroup::AttemptCgroups;
use super::container::step_view::ViewBuilder;
use super::container::{Container, ContainerBuilder, CreatedContainer};
use super::entry::SandboxEntry;
use super::sandbox::Sandbox;
use crate::files::Attempts;
use crate::image::pull::ImagePull;
use crate::image::store::{HeldImage, StoredImage};
use crate::protocol::{Assignment, ContainerPlan};
use crate::system::directory_tree;
use crate::task::session_children::SessionChildren;

/// Most containers of an attempt on one node, and most steps in them.
const CONTAINERS_MAX: usize = 64;
const POLL_INTERVAL: Millis = Millis(50);
const STOPPED: &str = "the job is being stopped";

specs::message! {
    /// The container of one step.
    pub struct ContainerRequest {
        /// A random number, by which the step's tasks name the container.
        1 => key: u64,
        /// The image is empty if the named container has to exist.
        2 => spec: ContainerSpec,
        /// Empty for a container that ends with its step.
        3 => name: String,
        /// Empty for that of the image.
        4 => workdir: String,
    }
}

pub(crate) struct StepContainers {
    env: Env,
    attempts: Attempts,
    assignment: Assignment,
    /// The sandbox has to end with the attempt, even if a connection outlives it.
    sandbox: Weak<SandboxEntry>,
    cgroups: Weak<AttemptCgroups>,
    /// The lock is held during a pull and a build, so an attempt has one of these at a time.
    named: Mutex<BTreeMap<String, Arc<BuiltContainer>>>,
    steps: Mutex<BTreeMap<u64, Weak<StepContainer>>>,
    open_calls: AtomicUsize,
    /// The programs of all relays. Closing this also cancels pulls, and refuses further requests.
    pub(crate) programs: Arc<SessionChildren>,
}

/// A container with the mounts of one step. Dropping it kills the processes that remain in it.
pub(crate) struct StepContainer {
    pub(crate) entry: Arc<SandboxEntry>,
    pub(crate) workdir: PathBuf,
    /// The lock is held during a spawn.
    tasks: Mutex<Vec<Process>>,
    built: Arc<BuiltContainer>,
}

/// A container without the job's mounts.
struct BuiltContainer {
    created: CreatedContainer,
    plan: ContainerPlan,
    layer: WritableLayer,
}

/// Dropping it deletes the directory. After the attempt's end, the agent does that.
struct WritableLayer {
    directory: PathBuf,
    programs: Arc<SessionChildren>,
}

impl StepContainers {
    pub(crate) fn new(
        env: &Env,
        attempts: &Attempts,
        assignment: &Assignment,
        sandbox: Option<&Sandbox>,
    ) -> Self {
        Self {
            env: env.clone(),
            attempts: attempts.clone(),
            assignment: assignment.clone(),
            sandbox: sandbox.map(|it| Arc::downgrade(&it.entry())).unwrap_or_default(),
            cgroups: sandbox.map(|it| Arc::downgrade(&it.cgroups)).unwrap_or_default(),
            named: Mutex::default(),
            steps: Mutex::default(),
            open_calls: AtomicUsize::new(0),
            programs: Arc::default(),
        }
    }

    /// Blocks during the pull, which ends early once `is_abandoned` is set.
    ///
    /// # Errors
    /// A message for the user.
    pub(crate) fn open(
        &self,
        request: &ContainerRequest,
        is_abandoned: &AtomicBool,
    ) -> Result<Arc<StepContainer>, String> {
        let opened = if self.open_calls.fetch_add(1, Ordering::SeqCst) < CONTAINERS_MAX {
            self.open_in_turn(request, is_abandoned)
        } else {
            Err(too_many_steps())
        };
        self.open_calls.fetch_sub(1, Ordering::SeqCst);
        opened
    }

    pub(crate) fn find(&self, key: u64) -> Option<Arc<StepContainer>> {
        self.steps.lock().get(&key)?.upgrade()
    }

    /// True while a pull, a build or a spawn may start a process.
    pub(crate) fn is_busy(&self) -> bool {
        self.open_calls.load(Ordering::SeqCst) > 0 || self.programs.is_spawning()
    }

    fn open_in_turn(
        &self,
        request: &ContainerRequest,
        is_abandoned: &AtomicBool,
    ) -> Result<Arc<StepContainer>, String> {
        let node = &self.assignment.node;
        let mut named = self.named.lock();
        if self.programs.is_closed() || is_abandoned.load(Ordering::Relaxed) {
            return Err(STOPPED.into());
        }
        self.check(request)?;
        let built = match named.get(&request.name) {
            Some(built) => built.clone(),
            None if request.spec.image.is_empty() => {
                let name = &request.name;
                return Err(format!(
                    "this job has no container `{name}` on {node}; add --container-image"
                ));
            }
            None if !request.name.is_empty() && named.len() >= CONTAINERS_MAX => {
                return Err(format!(
                    "a job has at most {CONTAINERS_MAX} named containers on a node"
                ));
            }
            None => Arc::new(self.build(&request.spec, is_abandoned)?),
        };
        if !request.name.is_empty() {
            named.insert(request.name.clone(), built.clone());
        }
        let step = self.add_mounts(request, built);
        let step = Arc::new(
            step.map_err(|error| format!("cannot create the container on {node}: {error}"))?,
        );
        self.steps.lock().insert(request.key, Arc::downgrade(&step));
        Ok(step)
    }

    fn check(&self, request: &ContainerRequest) -> Result<(), String> {
        let mut steps = self.steps.lock();
        steps.retain(|_, step| step.strong_count() > 0);
        if steps.len() >= CONTAINERS_MAX {
            return Err(too_many_steps());
        }
        if steps.contains_key(&request.key) {
            return Err("the step has a container already".into());
        }
        request.spec.check_mounts().map_err(|why| format!("--container-mounts: {why}"))
    }

    fn build(
        &self,
        wanted: &ContainerSpec,
        is_abandoned: &AtomicBool,
    ) -> Result<BuiltContainer, String> {
        let plan = self.plan(wanted)?;
        let source: ImageSource = wanted.image.parse()?;
        let spec = ContainerSpec { mounts: Vec::new(), ..wanted.clone() };
        let assignment = self.as_job_with_image(&spec, &source, &plan);
        let image = self.pull(&assignment, source, is_abandoned)?;
        let name = format!("container-{:016x}", self.env.random_u64());
        let directory = self.attempts.private(assignment.lease).join(name);
        let made = DirBuilder::new().mode(0o700).create(&directory);
        made.map_err(|error| format!("cannot create the container's directory: {error}"))?;
        let layer = WritableLayer { directory, programs: self.programs.clone() };
        let sandbox = self.sandbox.upgrade().ok_or(STOPPED)?;
        let cgroups = self.cgroups.upgrade().ok_or(STOPPED)?;
        let builder = ContainerBuilder {
            attempts: &self.attempts,
            assignment: &assignment,
            isolation: assignment.isolation.as_ref().ok_or("a container needs a user")?,
            plan: &plan,
            spec: &spec,
            user: &sandbox.user,
            cgroups: &cgroups,
            private: &layer.directory,
            cache: None,
        };
        let created = builder.create(image).map_err(|refusal| refusal.outcome().detail)?;
        Ok(BuiltContainer { created, plan, layer })
    }

    fn plan(&self, spec: &ContainerSpec) -> Result<ContainerPlan, String> {
        let node = &self.assignment.node;
        let plans = self.assignment.step_containers.as_ref().ok_or("the job is no batch script")?;
        let plan = if spec.keeps_user { &plans.for_user } else { &plans.for_root };
        plan.clone()
            .ok_or_else(|| format!("{node} cannot run a step in a container: {}", plans.obstacle))
    }

    /// The assignment that the attempt would have with this container in its spec.
    fn as_job_with_image(
        &self,
        container: &ContainerSpec,
        source: &ImageSource,
        plan: &ContainerPlan,
    ) -> Assignment {
        let mut assignment =
            Assignment { container: Some(plan.clone()), ..self.assignment.clone() };
        let launch = &mut assignment.launch;
        let login =
            launch.step_logins.iter().find(|it| source.registry() == Some(it.registry.as_str()));
        launch.credential = login.map(|login| login.credential.clone());
        let spec = Arc::make_mut(&mut launch.spec);
        spec.container = Some(Box::new(container.clone()));
        // Without these two, the tasks start in the image's working directory.
        spec.workdir.clear();
        spec.files = None;
        assignment
    }

    fn pull(
        &self,
        assignment: &Assignment,
        source: ImageSource,
        is_abandoned: &AtomicBool,
    ) -> Result<HeldImage, String> {
        let pull = ImagePull::start(&self.env, &self.attempts, assignment, source);
        let pull = pull.map_err(|refusal| refusal.outcome().detail)?;
        loop {
            if let Some(result) = pull.poll(POLL_INTERVAL) {
                return result.map_err(|refusal| refusal.outcome().detail);
            }
            if self.programs.is_closed() || is_abandoned.load(Ordering::Relaxed) {
                pull.cancel();
            }
        }
    }

    fn add_mounts(
        &self,
        request: &ContainerRequest,
        built: Arc<BuiltContainer>,
    ) -> io::Result<StepContainer> {
        let sandbox = self.sandbox.upgrade().ok_or_else(|| io::Error::other(STOPPED))?;
        let workdir: PathBuf = built.created.workdir.join(&request.workdir).components().collect();
        let view = ViewBuilder {
            container: &built.created.namespaces,
            user: &sandbox.user,
            mounts: &request.spec.mounts,
            allowed_mounts: &built.plan.allowed_mounts,
            work: &self.attempts.work(self.assignment.lease),
            data_sets: self.assignment.isolation.as_ref().map_or(&[], |plan| &plan.data_sets),
            workdir: &workdir,
        };
        let entry = SandboxEntry {
            cgroups: sandbox.cgroups.iter().map(File::try_clone).collect::<io::Result<_>>()?,
            namespaces: view.create()?,
            network: sandbox.network.clone(),
            user: sandbox.user.clone(),
            workdir: CString::new(workdir.as_os_str().as_bytes())?,
            oom_score_adjustment: sandbox.oom_score_adjustment,
            unlimits_locked_memory: true,
            seccomp_filter: built.plan.seccomp_filter.clone(),
        };
        Ok(StepContainer { entry: Arc::new(entry), workdir, tasks: Mutex::default(), built })
    }
}

impl StepContainer {
    pub(crate) fn container(&self) -> &Container {
        &self.built.created.container
    }

    pub(crate) fn image(&self) -> &StoredImage {
        &self.container().image.image
    }

    pub(crate) fn home(&self) -> &Path {
        &self.built.created.home
    }

    pub(crate) fn spawn(&self, command: &mut Command, exit: Sender<i32>) -> io::Result<Child> {
        let mut tasks = self.tasks.lock();
        let child = self.built.layer.programs.spawn(command, exit)?;
        tasks.retain(Process::is_alive);
        tasks.extend(process_table::process(child.id().cast_signed()));
        Ok(child)
    }

    /// Kills the step's background processes once its tasks have exited.
    pub(crate) fn kill_leftovers(&self) {
        let Some(tasks) = self.tasks.try_lock() else { return };
        // The processes of a stopping attempt have their grace period.
        if self.built.layer.programs.is_closed() || tasks.iter().any(Process::is_alive) {
            return;
        }
        let Ok(own) = fstat(&self.entry.namespaces.mount) else { return };
        for process in process_table::own_descendants(&process_table::processes()) {
            if stat(format!("/proc/{}/ns/mnt", process.pid)).is_ok_and(|it| it.st_ino == own.st_ino)
            {
                process_table::signal(&process, Signal::KILL);
            }
        }
    }
}

impl Drop for StepContainer {
    fn drop(&mut self) {
        self.kill_leftovers();
    }
}

impl Drop for WritableLayer {
    fn drop(&mut self) {
        if !self.programs.is_closed() {
            // The agent deletes what is left when the attempt has ended.
            let _ = directory_tree::remove(&self.directory);
        }
    }
}

fn too_many_steps() -> String {
    format!("at most {CONTAINERS_MAX} steps with a container run on a node at a time")
}
