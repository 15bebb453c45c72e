//! The site version of each job field. Every check of a job against a version reads
//! [`VERSIONED_FIELDS`].

use core::cmp::Reverse;

use crate::codec::OrDefault;
use crate::job::{JobFeature, JobSpec};
use crate::version::ClusterVersion;

/// A job field, or a value of one, that the first site version does not store.
#[derive(Debug)]
pub struct VersionedField {
    /// The name in messages, as in "… needs site version 12" and "no node supports …". A host
    /// stores the name of a feature in a refusal, so that name never changes.
    pub name: &'static str,
    /// The first site version that stores the field.
    pub since: ClusterVersion,
    pub kind: FieldKind,
    pub is_set: fn(&JobSpec) -> bool,
    /// Removes the field. It does nothing if the row describes a value of another field.
    pub reset: fn(&mut JobSpec),
}

/// How much a job depends on a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldKind {
    /// A home of an earlier version admits the job without the field.
    Optional,
    /// A home of an earlier version refuses the job.
    Required,
    /// As `Required`, and the job runs only on nodes that report the feature.
    Feature(JobFeature),
}

/// All versioned fields, the oldest first.
pub const VERSIONED_FIELDS: &[VersionedField] = &[
    VersionedField {
        name: "`spec.account`",
        since: ClusterVersion::QUEUEING,
        kind: FieldKind::Required,
        is_set: |spec| spec.account.is_some(),
        reset: |spec| spec.account = None,
    },
    VersionedField {
        name: "`spec.preemptible`",
        since: ClusterVersion::QUEUEING,
        kind: FieldKind::Required,
        is_set: |spec| spec.preemptible.is_some(),
        reset: |spec| spec.preemptible = None,
    },
    VersionedField {
        name: "`spec.array.maxRunning`",
        since: ClusterVersion::QUEUEING,
        kind: FieldKind::Required,
        is_set: |spec| spec.array_running_max != 0,
        reset: |spec| spec.array_running_max = 0,
    },
    VersionedField {
        name: "a node requirement other than whole GPUs",
        since: ClusterVersion::HEALTH,
        kind: FieldKind::Required,
        is_set: |spec| spec.needs != OrDefault::default(),
        reset: |spec| spec.needs = OrDefault::default(),
    },
    VersionedField {
        name: "`spec.data`",
        since: ClusterVersion::SITES,
        kind: FieldKind::Required,
        is_set: |spec| !spec.data.is_empty(),
        reset: |spec| spec.data.clear(),
    },
    VersionedField {
        name: "a deadline",
        since: ClusterVersion::SITES,
        kind: FieldKind::Required,
        is_set: |spec| spec.deadline.is_some(),
        reset: |spec| spec.deadline = None,
    },
    VersionedField {
        name: "`spec.health`",
        since: ClusterVersion::DEMANDS,
        kind: FieldKind::Required,
        is_set: |spec| spec.needs.0.proof.is_some(),
        reset: |spec| spec.needs.0.proof = None,
    },
    VersionedField {
        name: "`spec.retry.on`",
        since: ClusterVersion::ENDINGS,
        kind: FieldKind::Required,
        is_set: |spec| spec.retry_on != 0,
        reset: |spec| spec.retry_on = 0,
    },
    VersionedField {
        name: "`spec.time.signal`",
        since: ClusterVersion::ENDINGS,
        kind: FieldKind::Required,
        is_set: |spec| spec.signal.is_some(),
        reset: |spec| spec.signal = None,
    },
    VersionedField {
        name: "`spec.time.restartAfter`",
        since: ClusterVersion::ENDINGS,
        kind: FieldKind::Required,
        is_set: |spec| spec.restart_after.is_some(),
        reset: |spec| spec.restart_after = None,
    },
    VersionedField {
        name: "`spec.run.startsOn: first`",
        since: ClusterVersion::FEATURES,
        kind: FieldKind::Feature(JobFeature::StartsOnFirst),
        is_set: |spec| spec.launch.starts_on_first,
        reset: |spec| spec.launch.0.starts_on_first = false,
    },
    VersionedField {
        name: "`spec.run.endsWith: first`",
        since: ClusterVersion::FEATURES,
        kind: FieldKind::Feature(JobFeature::EndsWithFirst),
        is_set: |spec| spec.launch.ends_with_first,
        reset: |spec| spec.launch.0.ends_with_first = false,
    },
    VersionedField {
        name: "showing all GPUs to each task",
        since: ClusterVersion::FEATURES,
        kind: FieldKind::Optional,
        is_set: |spec| spec.launch.shows_all_gpus,
        reset: |spec| spec.launch.0.shows_all_gpus = false,
    },
    VersionedField {
        name: "a task that starts its own ranks",
        since: ClusterVersion::FEATURES,
        kind: FieldKind::Optional,
        is_set: |spec| spec.launch.spawns_ranks,
        reset: |spec| spec.launch.0.spawns_ranks = false,
    },
    VersionedField {
        name: "the full job name",
        since: ClusterVersion::WORKFLOWS,
        kind: FieldKind::Optional,
        is_set: |spec| spec.full_name.is_some(),
        reset: |spec| spec.full_name = None,
    },
    VersionedField {
        name: "`spec.after`",
        since: ClusterVersion::WORKFLOWS,
        kind: FieldKind::Required,
        is_set: |spec| !spec.after.all.is_empty(),
        reset: |spec| spec.after = OrDefault::default(),
    },
    VersionedField {
        name: "`spec.run.stdout` or `stderr`",
        since: ClusterVersion::WORKFLOWS,
        kind: FieldKind::Feature(JobFeature::OutputFiles),
        is_set: |spec| !spec.output_files.is_empty(),
        reset: |spec| spec.output_files = OrDefault::default(),
    },
    VersionedField {
        name: "`spec.reservation`",
        since: ClusterVersion::WORKFLOWS,
        kind: FieldKind::Required,
        is_set: |spec| spec.reservation.is_some(),
        reset: |spec| spec.reservation = None,
    },
    VersionedField {
        name: "`spec.resume`",
        since: ClusterVersion::USERS,
        kind: FieldKind::Required,
        is_set: |spec| spec.resume.is_some(),
        reset: |spec| spec.resume = None,
    },
    VersionedField {
        name: "`spec.resources.gpus.count: 0`",
        since: ClusterVersion::ISOLATION,
        kind: FieldKind::Feature(JobFeature::NoGpus),
        is_set: |spec| spec.is_cpu_only(),
        reset: |_| {},
    },
    VersionedField {
        name: "`spec.resources.disk`",
        since: ClusterVersion::ISOLATION,
        kind: FieldKind::Required,
        is_set: |spec| spec.disk_mib != 0,
        reset: |spec| spec.disk_mib = 0,
    },
    VersionedField {
        name: "`spec.run.image`",
        since: ClusterVersion::IMAGES,
        kind: FieldKind::Feature(JobFeature::Image),
        is_set: |spec| spec.container.is_some(),
        reset: |spec| spec.container = None,
    },
    VersionedField {
        name: "`spec.run.image` with GPUs",
        since: ClusterVersion::IMAGES,
        kind: FieldKind::Feature(JobFeature::ImageGpus),
        is_set: |spec| spec.container.is_some() && !spec.is_cpu_only(),
        reset: |_| {},
    },
    VersionedField {
        name: "`spec.inputs`, `outputs` or `checkpoint`",
        since: ClusterVersion::FILES,
        kind: FieldKind::Feature(JobFeature::Files),
        is_set: |spec| spec.files.is_some(),
        reset: |spec| spec.files = None,
    },
    VersionedField {
        name: "`spec.checkpoint.logs`",
        since: ClusterVersion::STORES,
        kind: FieldKind::Feature(JobFeature::CheckpointLogs),
        is_set: |spec| spec.files.as_ref().is_some_and(|files| !files.log_patterns().is_empty()),
        reset: |spec| {
            spec.files.iter_mut().flat_map(|it| &mut it.checkpoint).for_each(|it| it.logs.clear());
        },
    },
    VersionedField {
        name: "`spec.slurm`",
        since: ClusterVersion::ENGINES,
        kind: FieldKind::Required,
        is_set: |spec| spec.cluster.is_some(),
        reset: |spec| spec.cluster = None,
    },
    VersionedField {
        name: "`spec.slurm.script`",
        since: ClusterVersion::ENGINES,
        kind: FieldKind::Feature(JobFeature::BatchScript),
        is_set: |spec| spec.script.is_some(),
        reset: |spec| spec.script = None,
    },
    VersionedField {
        name: "Kubernetes Jobs (`spec.kubernetes`)",
        since: ClusterVersion::ENGINES,
        kind: FieldKind::Feature(JobFeature::PodOptions),
        is_set: |spec| spec.pod.is_some(),
        reset: |spec| spec.pod = None,
    },
    VersionedField {
        name: "claims, Secrets or ConfigMaps",
        since: ClusterVersion::ENGINES,
        kind: FieldKind::Feature(JobFeature::NamespaceObjects),
        is_set: |spec| spec.first_object().is_some(),
        reset: |_| {},
    },
    VersionedField {
        name: "`--interactive`",
        since: ClusterVersion::SESSIONS,
        kind: FieldKind::Feature(JobFeature::Interactive),
        is_set: |spec| spec.launch.is_interactive,
        reset: |spec| spec.launch.0.is_interactive = false,
    },
    VersionedField {
        name: "`spec.progress`",
        since: ClusterVersion::REPAIRS,
        kind: FieldKind::Feature(JobFeature::Progress),
        is_set: |spec| spec.progress.is_some(),
        reset: |spec| spec.progress = None,
    },
    VersionedField {
        name: "`job rerun --resume`",
        since: ClusterVersion::REPAIRS,
        kind: FieldKind::Required,
        is_set: |spec| spec.files.as_ref().is_some_and(|files| !files.continues.is_empty()),
        reset: |spec| spec.files.iter_mut().for_each(|files| files.continues.clear()),
    },
    VersionedField {
        name: "`spec.checkpoint.restore: own`",
        since: ClusterVersion::COPIES,
        kind: FieldKind::Feature(JobFeature::OwnRestore),
        is_set: |spec| spec.files.as_ref().is_some_and(|files| files.restores_own()),
        reset: |spec| {
            let checkpoints = spec.files.iter_mut().flat_map(|files| &mut files.checkpoint);
            checkpoints.for_each(|checkpoint| checkpoint.own_restore = None);
        },
    },
    VersionedField {
        name: "`spec.network: host`",
        since: ClusterVersion::TENANT_SEPARATION,
        kind: FieldKind::Required,
        is_set: |spec| spec.launch.has_host_network,
        reset: |spec| spec.launch.0.has_host_network = false,
    },
    VersionedField {
        name: "`spec.secrets`",
        since: ClusterVersion::TENANT_SEPARATION,
        kind: FieldKind::Feature(JobFeature::Secrets),
        is_set: |spec| !spec.secrets.all.is_empty(),
        reset: |spec| spec.secrets = OrDefault::default(),
    },
    VersionedField {
        name: "`spec.slurm.options`",
        since: ClusterVersion::SLURM_COMMANDS,
        kind: FieldKind::Required,
        is_set: |spec| spec.cluster.as_ref().is_some_and(|options| !options.passed.is_empty()),
        reset: |spec| spec.cluster.iter_mut().for_each(|options| options.passed.clear()),
    },
    VersionedField {
        name: "`spec.slurm.script.resources`",
        since: ClusterVersion::SLURM_COMMANDS,
        kind: FieldKind::Optional,
        is_set: |spec| spec.script.as_ref().is_some_and(|script| script.resources.is_some()),
        reset: |spec| spec.script.iter_mut().for_each(|script| script.resources = None),
    },
    VersionedField {
        name: "`--hold`, `--begin` or `--dependency=singleton`",
        since: ClusterVersion::SLURM_COMMANDS,
        kind: FieldKind::Required,
        is_set: |spec| spec.script.as_ref().is_some_and(|it| it.start != OrDefault::default()),
        reset: |spec| spec.script.iter_mut().for_each(|it| it.start = OrDefault::default()),
    },
    VersionedField {
        name: "the path or the comment of a script",
        since: ClusterVersion::SLURM_COMMANDS,
        kind: FieldKind::Optional,
        is_set: |spec| spec.script.iter().any(|it| !it.path.is_empty() || !it.comment.is_empty()),
        reset: |spec| {
            if let Some(script) = &mut spec.script {
                script.path.clear();
                script.comment.clear();
            }
        },
    },
    VersionedField {
        name: "distributed Kubernetes workloads (`spec.kubernetes.gang`)",
        since: ClusterVersion::WORKLOADS,
        kind: FieldKind::Feature(JobFeature::PodGangs),
        is_set: |spec| spec.pod.as_ref().is_some_and(|pod| pod.gang.is_some()),
        reset: |spec| spec.pod.iter_mut().for_each(|pod| pod.gang = None),
    },
    VersionedField {
        name: "a pod's own host name, fields or ranks",
        since: ClusterVersion::WORKLOADS,
        kind: FieldKind::Feature(JobFeature::PodIdentity),
        is_set: |spec| spec.pod.iter().any(|it| it.host.is_some() || it.sets_reserved_variable()),
        reset: |spec| spec.pod.iter_mut().for_each(|pod| pod.remove_identity()),
    },
    VersionedField {
        name: "MPIJobs (`spec.kubernetes.mpi`)",
        since: ClusterVersion::WORKLOADS,
        kind: FieldKind::Required,
        is_set: |spec| spec.pod.as_ref().is_some_and(|pod| pod.mpi.is_some()),
        reset: |spec| spec.pod.iter_mut().for_each(|pod| pod.mpi = None),
    },
    VersionedField {
        name: "passed pod fields (`spec.kubernetes.passed`)",
        since: ClusterVersion::WORKLOADS,
        kind: FieldKind::Feature(JobFeature::PassedFields),
        is_set: |spec| spec.pod.as_ref().is_some_and(|pod| !pod.passed.is_empty()),
        reset: |spec| spec.pod.iter_mut().for_each(|pod| pod.passed.clear()),
    },
    VersionedField {
        name: "`spec.kubernetes.nvidiaRuntime`",
        since: ClusterVersion::WORKLOADS,
        kind: FieldKind::Optional,
        is_set: |spec| spec.pod.as_ref().is_some_and(|pod| pod.uses_nvidia_runtime),
        reset: |spec| spec.pod.iter_mut().for_each(|pod| pod.uses_nvidia_runtime = false),
    },
    VersionedField {
        name: "ConfigMaps of a file, Secrets of an account, repeated mounts or modes of `items`",
        since: ClusterVersion::WORKLOADS,
        kind: FieldKind::Feature(JobFeature::PodObjects),
        is_set: |spec| spec.pod.as_ref().is_some_and(|pod| pod.has_own_objects()),
        reset: JobSpec::remove_own_objects,
    },
    VersionedField {
        name: "`spec.kubernetes.volumes[].name`",
        since: ClusterVersion::WORKLOADS,
        kind: FieldKind::Optional,
        is_set: |spec| spec.pod.iter().flat_map(|pod| &pod.volumes).any(|it| !it.name.is_empty()),
        reset: |spec| {
            spec.pod.iter_mut().flat_map(|pod| &mut pod.volumes).for_each(|it| it.name.clear());
        },
    },
    VersionedField {
        name: "`spec.placement.spill` with Secrets",
        since: ClusterVersion::WORKLOADS,
        kind: FieldKind::Optional,
        is_set: JobSpec::spills_with_secrets,
        reset: |spec| spec.pod.iter_mut().for_each(|pod| pod.objects.0.spills_with_secrets = false),
    },
    VersionedField {
        name: "`spec.kubernetes.resources`",
        since: ClusterVersion::WORKLOADS,
        kind: FieldKind::Optional,
        is_set: |spec| spec.pod.as_ref().is_some_and(|pod| pod.resources.is_some()),
        reset: |spec| spec.pod.iter_mut().for_each(|pod| pod.resources = None),
    },
    VersionedField {
        name: "an input from a bucket",
        since: ClusterVersion::DATA,
        kind: FieldKind::Required,
        is_set: |spec| spec.files.as_ref().is_some_and(|files| !files.imports.is_empty()),
        reset: |spec| spec.files.iter_mut().for_each(|files| files.imports.clear()),
    },
    VersionedField {
        name: "an output to a bucket",
        since: ClusterVersion::DATA,
        kind: FieldKind::Required,
        is_set: |spec| spec.files.as_ref().is_some_and(|files| !files.exports.is_empty()),
        reset: |spec| spec.files.iter_mut().for_each(|files| files.exports.clear()),
    },
    VersionedField {
        name: "the names of a submission's jobs",
        since: ClusterVersion::DATA,
        kind: FieldKind::Optional,
        is_set: |spec| !spec.after.bindings.is_empty(),
        reset: |spec| spec.after.0.bindings.clear(),
    },
    VersionedField {
        name: "the element that a rerun repeats",
        since: ClusterVersion::DATA,
        kind: FieldKind::Optional,
        is_set: |spec| spec.repeats.is_some(),
        reset: |spec| spec.repeats = None,
    },
    VersionedField {
        name: "`spec.run.setup`",
        since: ClusterVersion::DATA,
        kind: FieldKind::Feature(JobFeature::Setup),
        is_set: |spec| spec.setup.is_some(),
        reset: |spec| spec.setup = None,
    },
    VersionedField {
        name: "`spec.data[].to`",
        since: ClusterVersion::DATA,
        kind: FieldKind::Feature(JobFeature::DataSets),
        is_set: |spec| spec.files.as_ref().is_some_and(|files| !files.data.is_empty()),
        reset: |spec| spec.files.iter_mut().for_each(|files| files.data.clear()),
    },
    VersionedField {
        name: "`spec.replicas.min`",
        since: ClusterVersion::ELASTIC,
        kind: FieldKind::Required,
        is_set: |spec| spec.elastic.is_some(),
        reset: |spec| spec.elastic = None,
    },
    VersionedField {
        name: "`spec.notify`",
        since: ClusterVersion::BILLING,
        kind: FieldKind::Optional,
        is_set: |spec| spec.notify != 0,
        reset: |spec| spec.notify = 0,
    },
    VersionedField {
        name: "`spec.expose`",
        since: ClusterVersion::ENDPOINTS,
        kind: FieldKind::Feature(JobFeature::Expose),
        is_set: |spec| spec.expose.is_some(),
        reset: |spec| spec.expose = None,
    },
    VersionedField {
        name: "`spec.expose.localHost` or `ownLogin`",
        since: ClusterVersion::V35,
        kind: FieldKind::Required,
        is_set: |spec| spec.expose.iter().any(|it| it.wants_local_host || it.has_own_login),
        reset: |spec| {
            if let Some(expose) = &mut spec.expose {
                expose.wants_local_host = false;
                expose.has_own_login = false;
            }
        },
    },
    VersionedField {
        name: "`spec.outputs: []`",
        since: ClusterVersion::V35,
        kind: FieldKind::Optional,
        is_set: |spec| spec.files.as_ref().is_some_and(|files| files.keeps_no_outputs),
        reset: |spec| spec.files.iter_mut().for_each(|files| files.keeps_no_outputs = false),
    },
    VersionedField {
        name: "`spec.checkpoint.outputs`",
        since: ClusterVersion::V35,
        kind: FieldKind::Optional,
        is_set: |spec| spec.files.as_ref().is_some_and(|files| files.omits_outputs()),
        reset: |spec| {
            let checkpoints = spec.files.iter_mut().flat_map(|files| &mut files.checkpoint);
            checkpoints.for_each(|checkpoint| checkpoint.omits_outputs = false);
        },
    },
    VersionedField {
        name: "`--from-checkpoint`",
        since: ClusterVersion::V35,
        kind: FieldKind::Required,
        is_set: |spec| spec.files.as_ref().is_some_and(|files| files.from_checkpoint != 0),
        reset: |spec| spec.files.iter_mut().for_each(|files| files.from_checkpoint = 0),
    },
    VersionedField {
        name: "`spec.placement.exclude`",
        since: ClusterVersion::V35,
        kind: FieldKind::Required,
        is_set: |spec| !spec.excluded_nodes.is_empty(),
        reset: |spec| spec.excluded_nodes.clear(),
    },
    VersionedField {
        name: "`spec.placement.maxPrice`",
        since: ClusterVersion::V35,
        kind: FieldKind::Required,
        is_set: |spec| spec.price_max.is_some(),
        reset: |spec| spec.price_max = None,
    },
    VersionedField {
        name: "`spec.placement.arch` or `cuda`",
        since: ClusterVersion::V35,
        kind: FieldKind::Required,
        is_set: |spec| spec.needs.stated_platform().is_some(),
        reset: |spec| spec.needs.0.platform = None,
    },
    VersionedField {
        name: "the architectures of an image or an upload",
        since: ClusterVersion::V35,
        kind: FieldKind::Optional,
        is_set: |spec| spec.needs.platform.as_deref() != spec.needs.stated_platform().as_deref(),
        reset: |spec| spec.needs.0.platform = spec.needs.stated_platform(),
    },
    VersionedField {
        name: "`--nodes auto` (`spec.resources.gpus.total`)",
        since: ClusterVersion::V35,
        kind: FieldKind::Required,
        is_set: |spec| spec.has_auto_nodes,
        reset: |spec| spec.has_auto_nodes = false,
    },
    VersionedField {
        name: "`spec.run.shellCredentials`",
        since: ClusterVersion::V35,
        kind: FieldKind::Optional,
        is_set: |spec| !spec.shell_credentials.is_empty(),
        reset: |spec| spec.shell_credentials.clear(),
    },
    VersionedField {
        name: "`#SPILLWAY --upload` (`spec.slurm.script.writeBack`)",
        since: ClusterVersion::V35,
        // An earlier agent sends no default results, so there would be nothing to write back.
        kind: FieldKind::Feature(JobFeature::WriteBack),
        is_set: JobSpec::writes_back,
        reset: |spec| {
            spec.script.iter_mut().for_each(|script| script.writes_back = false);
            let uploads = spec.files.iter_mut().flat_map(|files| &mut files.uploads);
            uploads.for_each(|upload| upload.listed_at = 0);
        },
    },
    VersionedField {
        name: "`spec.slurm.script.uploadPath`",
        since: ClusterVersion::V35,
        kind: FieldKind::Optional,
        is_set: |spec| spec.script.as_ref().is_some_and(|script| !script.upload_path.is_empty()),
        reset: |spec| {
            let scripts = spec.script.iter_mut().filter(|script| !script.writes_back);
            scripts.for_each(|script| script.upload_path.clear());
        },
    },
    VersionedField {
        name: "the write-back of a script's files",
        since: ClusterVersion::V35,
        kind: FieldKind::Feature(JobFeature::FolderSync),
        is_set: JobSpec::syncs_folder,
        reset: |spec| spec.files.iter_mut().for_each(|files| files.syncs_folder = false),
    },
];

impl JobSpec {
    /// The newest field that the job cannot run without. Of several, the first in the table.
    #[must_use]
    pub fn newest_field(&self) -> Option<&'static VersionedField> {
        let required = VERSIONED_FIELDS.iter().filter(|field| field.kind != FieldKind::Optional);
        required.filter(|field| (field.is_set)(self)).min_by_key(|field| Reverse(field.since))
    }

    /// The lowest site version that admits this spec.
    #[must_use]
    pub fn since(&self) -> ClusterVersion {
        self.newest_field().map_or(ClusterVersion::FIRST, |field| field.since)
    }

    /// The features that each node of the job has to support.
    pub fn features(&self) -> impl Iterator<Item = JobFeature> {
        VERSIONED_FIELDS.iter().filter_map(|field| match field.kind {
            FieldKind::Feature(feature) => (field.is_set)(self).then_some(feature),
            FieldKind::Optional | FieldKind::Required => None,
        })
    }

    /// Clears the fields that a site of that version does not store, so that all its controllers
    /// hold the same spec.
    pub fn cut_to(&mut self, version: ClusterVersion) {
        for field in VERSIONED_FIELDS.iter().filter(|field| field.since > version) {
            (field.reset)(self);
        }
    }
}

impl JobFeature {
    /// The field of a job file that needs the feature, with its value.
    #[must_use]
    pub fn field(self) -> &'static str {
        self.row().name
    }

    /// The site version from which nodes are recorded with the feature.
    #[must_use]
    pub fn since(self) -> ClusterVersion {
        self.row().since
    }

    fn row(self) -> &'static VersionedField {
        let row = VERSIONED_FIELDS.iter().find(|field| field.kind == FieldKind::Feature(self));
        row.expect("a test checks that each feature has a row")
    }
}
