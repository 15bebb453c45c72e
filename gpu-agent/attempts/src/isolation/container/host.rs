//! The agent's side of containers: detects what the machine supports, and plans each attempt.
//! Programs and CDI files that are installed later are noticed without a restart.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::thread::{CapabilitySet, capabilities};
use specs::gpu::GpuInfo;
use specs::id::GpuIndex;
use specs::unit::Millis;
use specs::wire::agent::Launch;
use specs::wire::image::ContainerSupport;

use super::cdi::{CdiRegistry, GENERATE_HINT};
use super::id_map::IdMap;
use super::job_mounts::AllowedMount;
use super::overlay::Stage;
use crate::image::Podman;
use crate::image::stores::ImageStores;
use crate::isolation::entry::CONTAINER_CAPABILITIES;
use crate::isolation::file_version::FileVersion;
use crate::isolation::mount_calls::in_private_namespace;
use crate::isolation::seccomp::{SeccompError, SeccompFilters};
use crate::protocol::{Assignment, ContainerPlan, StepContainerPlans};
use crate::system::{directory_tree, program};

const POLL_INTERVAL: Duration = Duration::from_secs(5);
const WHOLE_JOB_HINT: &str =
    "remove the --container options, and name the image with `federation job run --image`";
const NO_USER_NAMESPACES: &str = "the agent has `no_user_namespaces`";
const RUNTIMES: [&str; 2] = ["runc", "crun"];
/// Installing the package `runc` would remove Docker's `containerd.io`, which has its own.
const NO_RUNTIME: &str = "no container runtime is installed, such as crun";

/// An operator's settings for containers.
#[derive(Debug, Clone)]
pub struct ContainerOptions {
    pub mounts: Vec<AllowedMount>,
    /// The name or path of `runc` or `crun`; none for the first that is installed.
    pub runtime: Option<String>,
    pub cdi_directories: Vec<String>,
    pub allows_docker_images: bool,
    pub allows_user_namespaces: bool,
    pub pull_stall_max: Millis,
    /// None for Podman's profile.
    pub seccomp_profile: Option<PathBuf>,
}

pub struct ContainerHost {
    options: ContainerOptions,
    latest: Arc<Mutex<Findings>>,
}

/// Whether the system calls of a node's containers are filtered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum SeccompStatus {
    /// The node runs no containers for another reason.
    #[default]
    Unknown,
    Filtered {
        profile: PathBuf,
    },
    Unfiltered {
        why: String,
    },
    /// The node runs no containers until its profile is corrected.
    Unusable,
}

/// The result of the last probe.
#[derive(Debug, Clone, Default)]
struct Findings {
    support: ContainerSupport,
    /// The obstacle is that Podman or the runtime is not installed.
    lacks_program: bool,
    runtime: PathBuf,
    cdi_names: BTreeMap<GpuIndex, String>,
    seccomp: SeccompStatus,
    filters: Option<SeccompFilters>,
}

struct Prober {
    options: ContainerOptions,
    store: ImageStores,
    gpus: Vec<GpuInfo>,
    /// Why the agent cannot run jobs as other users; empty if it can.
    isolation_obstacle: String,
    /// The kernel is probed until it has passed once.
    has_overlay: bool,
    /// None before the CDI files were read.
    cdi_versions: Option<Vec<FileVersion>>,
    /// Why those files cannot be used; empty if they can.
    cdi_obstacle: String,
    /// The files of the driver that they name. An upgrade of the driver deletes some.
    driver_files: Vec<PathBuf>,
    findings: Findings,
}

impl ContainerHost {
    /// Blocks for the first probe.
    pub fn start(
        options: &ContainerOptions,
        store: ImageStores,
        gpus: &[GpuInfo],
        isolation_obstacle: &str,
    ) -> io::Result<Self> {
        let mut prober = Prober {
            options: options.clone(),
            store,
            gpus: gpus.to_vec(),
            isolation_obstacle: isolation_obstacle.to_owned(),
            has_overlay: false,
            cdi_versions: None,
            cdi_obstacle: String::new(),
            driver_files: Vec::new(),
            findings: Findings::default(),
        };
        prober.probe();
        let latest = Arc::new(Mutex::new(prober.findings.clone()));
        let shared = Arc::downgrade(&latest);
        thread::Builder::new().name("containers".into()).spawn(move || prober.run(&shared))?;
        Ok(Self { options: options.clone(), latest })
    }

    pub fn support(&self) -> ContainerSupport {
        self.latest.lock().support.clone()
    }

    pub fn lacks_program(&self) -> bool {
        self.latest.lock().lacks_program
    }

    pub fn seccomp(&self) -> SeccompStatus {
        self.latest.lock().seccomp.clone()
    }

    pub fn allows_user_namespaces(&self) -> bool {
        self.options.allows_user_namespaces
    }

    /// # Errors
    /// Why the node cannot run this container.
    pub fn plan(&self, launch: &Launch) -> Result<ContainerPlan, String> {
        self.plan_with(launch, launch.spec.container.as_ref().is_some_and(|it| !it.keeps_user))
    }

    /// Completes the assignment of a batch script, which has to have its isolation plan.
    pub fn plan_steps(&self, assignment: &mut Assignment) {
        if assignment.launch.spec.script.is_none() {
            return;
        }
        let plans = self.step_plans(assignment).unwrap_or_else(|obstacle| {
            assignment.launch.step_logins.clear();
            StepContainerPlans { obstacle, ..StepContainerPlans::default() }
        });
        assignment.step_containers = Some(Box::new(plans));
    }

    fn step_plans(&self, assignment: &Assignment) -> Result<StepContainerPlans, String> {
        let launch = &assignment.launch;
        if assignment.container.is_some() || assignment.allocation.is_some() {
            return Err(format!("the job itself runs in a container; {WHOLE_JOB_HINT}"));
        }
        let for_user = self
            .plan_with(launch, false)
            .map_err(|why| format!("{why}; `federation node show` says which nodes run images"))?;
        if assignment.isolation.is_none() {
            return Err(format!("its jobs run as the agent's user; {WHOLE_JOB_HINT}"));
        }
        let for_root = Some(self.plan_with(launch, true)?);
        Ok(StepContainerPlans { obstacle: String::new(), for_root, for_user: Some(for_user) })
    }

    fn plan_with(&self, launch: &Launch, wants_root: bool) -> Result<ContainerPlan, String> {
        let findings = self.latest.lock();
        if !findings.support.obstacle.is_empty() {
            return Err(findings.support.obstacle.clone());
        }
        let names = launch.gpus.iter().map(|gpu| findings.cdi_names.get(gpu).cloned());
        let names: Option<Vec<String>> = names.collect();
        let maps_ids = findings.support.root_obstacle.is_empty();
        let is_root = maps_ids && wants_root;
        let filters = findings.filters.as_ref();
        let filter = filters.map(|it| if is_root { &it.for_root } else { &it.for_user });
        Ok(ContainerPlan {
            runtime: findings.runtime.display().to_string(),
            maps_ids,
            allowed_mounts: findings.support.mounts.clone(),
            cdi_directories: self.options.cdi_directories.clone(),
            cdi_devices: names.ok_or_else(|| findings.support.gpu_obstacle.clone())?,
            allows_docker_images: self.options.allows_docker_images,
            pull_stall_max: self.options.pull_stall_max,
            seccomp_filter: filter.cloned(),
        })
    }
}

impl Prober {
    fn run(mut self, latest: &Weak<Mutex<Findings>>) {
        loop {
            thread::sleep(POLL_INTERVAL);
            self.probe();
            let Some(latest) = latest.upgrade() else { return };
            latest.lock().clone_from(&self.findings);
            self.store.delete_obsolete();
        }
    }

    fn probe(&mut self) {
        let before = self.findings.support.clone();
        self.findings.support.mounts =
            self.options.mounts.iter().map(ToString::to_string).collect();
        self.findings.support.obstacle = self.probe_node().err().unwrap_or_default();
        if self.findings.support.obstacle.is_empty() {
            self.probe_cdi();
        }
        let ContainerSupport { obstacle, gpu_obstacle, .. } = &self.findings.support;
        if *obstacle != before.obstacle && !obstacle.is_empty() {
            tracing::info!(why = obstacle, "this node runs no container images");
        } else if *gpu_obstacle != before.gpu_obstacle && !gpu_obstacle.is_empty() {
            tracing::warn!(
                why = gpu_obstacle,
                "cannot pass GPUs to containers; this node takes no jobs that need both an image \
                 and GPUs"
            );
        }
    }

    fn probe_node(&mut self) -> Result<(), String> {
        if !self.isolation_obstacle.is_empty() {
            return Err(self.isolation_obstacle.clone());
        }
        if !capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_PTRACE))
        {
            return Err("the agent lacks CAP_SYS_PTRACE".into());
        }
        let runtime = self.find_runtime();
        self.findings.lacks_program = runtime.is_err();
        let runtime = runtime?;
        self.findings.support.runtime =
            runtime.file_name().unwrap_or_default().display().to_string();
        self.findings.runtime = runtime;
        self.probe_seccomp()?;
        if self.has_overlay {
            return Ok(());
        }
        self.store
            .prepare()
            .map_err(|error| format!("cannot create the storage of images: {error}"))?;
        let mapped = if self.options.allows_user_namespaces {
            IdMap::for_probe().and_then(|ids| self.probe_overlay(Some(&ids))).map_err(|error| {
                format!("the kernel cannot map the ids of image layers here (Linux 5.19): {error}")
            })
        } else {
            Err(NO_USER_NAMESPACES.into())
        };
        if let Err(why) = mapped {
            self.probe_overlay(None).map_err(|error| {
                format!(
                    "overlays need Linux 5.12, and the agent's directory on a local disk: {error}"
                )
            })?;
            self.findings.support.root_obstacle = why;
        }
        self.has_overlay = true;
        Ok(())
    }

    /// A mistake in a profile must not remove the filter, so only a missing profile is tolerated.
    fn probe_seccomp(&mut self) -> Result<(), String> {
        let named = self.options.seccomp_profile.as_deref();
        match SeccompFilters::load(named, CONTAINER_CAPABILITIES, self.findings.filters.take()) {
            Ok(filters) => {
                self.findings.seccomp =
                    SeccompStatus::Filtered { profile: filters.profile.clone() };
                self.findings.filters = Some(filters);
            }
            Err(error @ SeccompError::Missing(_)) if named.is_none() => {
                let status = SeccompStatus::Unfiltered { why: error.to_string() };
                if self.findings.seccomp != status {
                    tracing::warn!(
                        %error,
                        "cannot filter system calls; containers run without a seccomp profile"
                    );
                }
                self.findings.seccomp = status;
            }
            Err(error) => {
                self.findings.seccomp = SeccompStatus::Unusable;
                return Err(error.to_string());
            }
        }
        Ok(())
    }

    fn find_runtime(&self) -> Result<PathBuf, String> {
        program::find(Podman::PROGRAM).ok_or("Podman is not installed")?;
        match &self.options.runtime {
            Some(name) => program::find(name).ok_or_else(|| format!("{name} is not installed")),
            None => RUNTIMES.into_iter().find_map(program::find).ok_or_else(|| NO_RUNTIME.into()),
        }
    }

    /// Mounts an image of one empty layer.
    fn probe_overlay(&self, ids: Option<&IdMap>) -> io::Result<()> {
        let directory = self.store.directory().join("probe");
        directory_tree::remove(&directory)?;
        fs::create_dir_all(directory.join("layer/diff"))?;
        let layers = ["layer".to_owned()];
        let mounted = in_private_namespace(|| {
            Stage::create()?.mount_image(&directory, &layers, &directory, None, ids)
        });
        directory_tree::remove(&directory)?;
        mounted
    }

    fn probe_cdi(&mut self) {
        self.read_cdi_files();
        self.findings.support.gpu_obstacle = match self.driver_files.iter().find(|it| !it.exists())
        {
            Some(path) => {
                format!(
                    "the CDI file is outdated: `{}` is missing; {GENERATE_HINT}",
                    path.display()
                )
            }
            None => self.cdi_obstacle.clone(),
        };
    }

    fn read_cdi_files(&mut self) {
        let paths = CdiRegistry::paths(&self.options.cdi_directories);
        let versions: Vec<FileVersion> = paths.into_iter().filter_map(FileVersion::of).collect();
        if self.gpus.is_empty() || self.cdi_versions.as_ref() == Some(&versions) {
            return;
        }
        self.cdi_versions = Some(versions);
        let registry = CdiRegistry::read(&self.options.cdi_directories);
        let names = self.gpus.iter().filter_map(|gpu| Some((gpu.index, registry.name_of(gpu)?)));
        self.findings.cdi_names = names.collect();
        let names: Vec<String> = self.findings.cdi_names.values().cloned().collect();
        self.driver_files = registry.edits(&names).unwrap_or_default().host_paths();
        for error in &registry.errors {
            tracing::warn!(
                error,
                "cannot load a CDI file; containers cannot use the devices that it defines"
            );
        }
        let missing =
            self.gpus.iter().find(|gpu| !self.findings.cdi_names.contains_key(&gpu.index));
        self.cdi_obstacle = match (missing, registry.errors.first()) {
            (None, _) => String::new(),
            (Some(_), Some(error)) => format!("{error}; {GENERATE_HINT}"),
            (Some(_), None) if registry.is_empty() => {
                format!("there is no CDI file; {GENERATE_HINT}")
            }
            (Some(gpu), None) => format!("the CDI file lacks GPU {}; {GENERATE_HINT}", gpu.index),
        };
    }
}

/// Tests whether this process can create the user namespace of a container.
pub fn probe_user_namespace() -> io::Result<()> {
    IdMap::for_probe().map(drop)
}
