//! Converts a Kubernetes `batch/v1` Job to a job file.

mod container;
mod manifest;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::convert::{API_VERSION, KIND};
use super::document::Tree;
use super::error::{JobFileError, Path};
use super::foreign_formats::text_of;
use super::kubernetes_quantity as quantity;
use super::parse::{FILE_BYTES_MAX, Format, parse, read_settings, read_settings_as};
use super::raw::{OneOrMany, RawJobFile, RawMetadata, RawSpec};
use crate::gpu::{GpuClass, usual_class};
use crate::job::{GPU_CLASSES_MAX, RETRIES_MAX};
use crate::text::plain;
use manifest::{Job, JobSettings, Pod};

const POD: &str = "spec.template.spec";
const GPU_LABEL: &str = "nvidia.com/gpu.product";
/// The defaults of Kubernetes.
const BACKOFF_LIMIT: u64 = 6;
const GRACE_SECONDS: u64 = 30;
/// The field of a Job from which each field of a job file comes. Those that begin with a dot are in
/// the container.
const ORIGINS: &[(&str, &str)] = &[
    ("metadata.name", "metadata.name"),
    ("metadata.labels", "metadata.labels"),
    ("spec.array.count", "spec.completions"),
    ("spec.array.maxRunning", "spec.parallelism"),
    ("spec.time.limit", "spec.activeDeadlineSeconds"),
    ("spec.time.grace", "spec.template.spec.terminationGracePeriodSeconds"),
    ("spec.resources.gpus.model", "spec.template.spec.nodeSelector"),
    ("spec.resources", ".resources"),
    ("spec.run.image", ".image"),
    ("spec.run.command", ".command"),
    ("spec.run.workdir", ".workingDir"),
    ("spec.run.env", ".env"),
    ("spec.kubernetes.volumes", ".volumeMounts"),
    ("spec.kubernetes", ".env"),
];

/// True if the text is one Kubernetes Job.
pub(super) fn is_job(text: &str, format: Format) -> bool {
    text.len() <= FILE_BYTES_MAX
        && text.contains("batch/v1")
        && parse(&plain(text), format).is_ok_and(|tree| has_header(&tree))
}

pub(super) fn has_header(tree: &Tree) -> bool {
    text_of(tree, "apiVersion") == Some("batch/v1") && text_of(tree, "kind") == Some("Job")
}

/// Reads a text for which [`is_job`] holds. An error of `meant` keeps its path if the Job has no
/// field for it, as when a flag has set the value.
pub(super) fn read<T>(
    text: &str,
    format: Format,
    file_name: &str,
    meant: impl FnOnce(RawJobFile) -> Result<T, JobFileError>,
) -> Result<T, JobFileError> {
    let read = read_settings_as(text, format, file_name, |job: Job| {
        meant(job_file(job)?).map_err(|error| match origin(error.path()) {
            Some(path) => JobFileError::new(path, reason_with_variable(&error)),
            None => error,
        })
    });
    read.map_err(unsupported)
}

/// Rewords the error for an unknown field, which Kubernetes itself may know.
fn unsupported(error: JobFileError) -> JobFileError {
    let Some(known) = error.known_fields else { return error };
    let hint = match known {
        [] => "remove it".into(),
        known => format!("remove it; supported here: {}", known.join(", ")),
    };
    error.with_reason("is not supported in a Kubernetes Job").with_hint(hint)
}

/// The path in a Job ends at the list of variables, so the reason has to name the variable.
fn reason_with_variable(error: &JobFileError) -> String {
    match error.path().to_string().strip_prefix("spec.run.env.") {
        Some(name) => format!("`{name}` {}", error.reason()),
        None => error.reason().into(),
    }
}

fn origin(path: &Path) -> Option<Path> {
    let path = path.to_string();
    let (_, origin) = ORIGINS.iter().find(|(field, _)| path.starts_with(field))?;
    Some(origin.strip_prefix('.').map_or_else(|| Path::of(origin), |it| container::path().key(it)))
}

/// The fields of a Kubernetes Job that have no effect. Empty for any other text.
#[must_use]
pub fn ignored_fields(text: &str, format: Format) -> Vec<&'static str> {
    let job = is_job(text, format).then(|| read_settings::<Job>(text, format, "").ok());
    let Some(Job { metadata, spec, .. }) = job.flatten() else { return Vec::new() };
    let pod = &spec.template.spec;
    let fields = [
        ("namespace", metadata.namespace),
        ("annotations", metadata.annotations.or(spec.template.metadata.annotations)),
        ("tolerations", pod.tolerations),
        ("restartPolicy", pod.restart_policy),
        ("imagePullPolicy", pod.containers.first().and_then(|it| it.image_pull_policy)),
        ("imagePullSecrets", pod.image_pull_secrets),
        ("ttlSecondsAfterFinished", spec.ttl_seconds_after_finished),
    ];
    let mut labels = metadata.labels.keys().chain(spec.template.metadata.labels.keys());
    let has_queue = labels.any(|label| label.starts_with("kueue.x-k8s.io/"));
    let named = fields.into_iter().filter(|(_, value)| value.is_some()).map(|(name, _)| name);
    named.chain(has_queue.then_some("labels.kueue.x-k8s.io/*")).collect()
}

fn job_file(job: Job) -> Result<RawJobFile, JobFileError> {
    let Job { metadata, spec: settings, .. } = job;
    let generated = metadata.generate_name.map(|it| it.trim_end_matches(['-', '.']).to_string());
    let name = metadata.name.or(generated);
    let name = name.ok_or_else(|| JobFileError::new(Path::of("metadata.name"), "is missing"))?;
    let mut labels = settings.template.metadata.labels.clone();
    labels.extend(metadata.labels);

    let pod = &settings.template.spec;
    let mut spec = container::to_spec(pod, is_indexed(&settings)?)?;
    set_array(&settings, &mut spec)?;
    let has_gpus = spec.resources.gpus.count != Some(0);
    spec.resources.gpus.model =
        gpu_models(pod)?.filter(|_| has_gpus).map(with_short_names).map(OneOrMany::Many);
    let grace = pod.termination_grace_period_seconds.unwrap_or(GRACE_SECONDS);
    spec.time.grace = Some(format!("{grace}s"));
    spec.time.limit = settings.active_deadline_seconds.map(|seconds| format!("{seconds}s"));
    spec.retry.max = Some(settings.backoff_limit.unwrap_or(BACKOFF_LIMIT).min(RETRIES_MAX.into()));
    spec.retry.on = Some(["exit", "node", "lease"].map(String::from).into());
    let metadata = RawMetadata { name, labels };
    Ok(RawJobFile {
        api_version: API_VERSION.into(),
        kind: KIND.into(),
        metadata,
        spec,
        warnings: None,
    })
}

fn is_indexed(settings: &JobSettings) -> Result<bool, JobFileError> {
    match settings.completion_mode.as_deref() {
        None | Some("NonIndexed") => Ok(false),
        Some("Indexed") => Ok(true),
        Some(other) => {
            Err(super::value::not_one_of("spec.completionMode", other, &["Indexed", "NonIndexed"]))
        }
    }
}

/// Without `completions`, each of the parallel pods runs once.
fn set_array(settings: &JobSettings, spec: &mut RawSpec) -> Result<(), JobFileError> {
    let parallelism = settings.parallelism.unwrap_or(1);
    if parallelism == 0 {
        return Err(JobFileError::new(Path::of("spec.parallelism"), "must be at least 1"));
    }
    let count = settings.completions.unwrap_or(parallelism);
    spec.array.count = Some(count);
    spec.array.max_running = (parallelism < count).then_some(parallelism);
    Ok(())
}

/// The models that both the node selector and the affinity allow; none if neither names any.
fn gpu_models(pod: &Pod) -> Result<Option<Vec<String>>, JobFileError> {
    let selector = Path::of(POD).key("nodeSelector");
    if let Some(label) = pod.node_selector.keys().find(|label| *label != GPU_LABEL) {
        return Err(other_label(selector.key(label)));
    }
    let mut allowed: Vec<String> = Vec::new();
    for (nth, term) in pod.affinity.node_affinity.required.node_selector_terms.iter().enumerate() {
        let [only] = term.match_expressions.as_slice() else {
            return Err(other_label(term_path(nth)));
        };
        if only.key != GPU_LABEL || only.operator != "In" {
            return Err(other_label(term_path(nth)));
        }
        allowed.extend(only.values.iter().flatten().cloned());
    }
    match pod.node_selector.get(GPU_LABEL) {
        Some(model) if allowed.is_empty() || allowed.contains(model) => {
            Ok(Some([model.clone()].into()))
        }
        Some(_) => Err(JobFileError::new(selector, "names a GPU that the affinity excludes")),
        None => Ok((!allowed.is_empty()).then_some(allowed)),
    }
}

/// Adds the names that operators declare: `a40` for `NVIDIA-A40`, and `t4` for `Tesla-T4-SHARED`.
fn with_short_names(mut products: Vec<String>) -> Vec<String> {
    let unknown = products.iter().filter(|product| usual_class(product).is_none());
    let short_names = unknown.filter_map(|product| {
        let name = product.strip_prefix("NVIDIA-").or_else(|| product.strip_prefix("Tesla-"))?;
        let name = name.trim_start_matches("GeForce-").trim_end_matches("-SHARED");
        GpuClass::new(&name.to_ascii_lowercase()).ok().map(|class| class.to_string())
    });
    let room = GPU_CLASSES_MAX.saturating_sub(products.len());
    let short_names: Vec<String> = short_names.take(room).collect();
    products.extend(short_names);
    products
}

fn term_path(nth: usize) -> Path {
    let affinity = Path::of(POD).key("affinity").key("nodeAffinity");
    affinity
        .key("requiredDuringSchedulingIgnoredDuringExecution")
        .key("nodeSelectorTerms")
        .index(nth)
}

fn other_label(path: Path) -> JobFileError {
    JobFileError::new(path, "is not supported in a Kubernetes Job")
        .with_hint(format!("select nodes only by `{GPU_LABEL}`, with the operator `In`"))
}

#[cfg(test)]
mod tests;
