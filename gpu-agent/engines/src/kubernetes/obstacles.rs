//! Classifies the messages of the API server, the scheduler and the kubelet.
//!
//! An unknown message is never permanent. Neither is a missing object or image that only the
//! operator has named, because that would end every waiting job.

use kube::core::Status;
use specs::job::pod::PodSource;
use specs::job::pod::passed::references;
use specs::jobfile::kubernetes_quantity;
use specs::wire::engine::{Obstacle, PodRequest};

/// Webhooks and admission policies deny with these words.
const DENIALS: [&str; 2] = ["denied the request", "denied request"];
/// A LimitRange, a quota and Pod Security refuse with these words, whoever creates the pod.
const VIOLATIONS: [&str; 4] =
    [" usage per ", " limit to request ratio per ", ": must specify ", "violates PodSecurity"];
/// Each has a blank, so the name of an image cannot contain it.
const UNKNOWN_IMAGE: [&str; 7] = [
    ": not found",
    "manifest unknown",
    "name unknown",
    "pull access denied",
    "access to the resource is denied",
    "no match for platform",
    "no image found in",
];

/// The API server refuses a pod with these words if the object that a field names is missing.
const MISSING_OBJECTS: [(&str, &str); 4] = [
    ("serviceAccountName", "serviceaccount \"NAME\" not found"),
    ("serviceAccount", "serviceaccount \"NAME\" not found"),
    ("runtimeClassName", "RuntimeClass \"NAME\" not found"),
    ("priorityClassName", "no PriorityClass with name NAME "),
];

/// Classifies the refusal of an object of which the request needs `copies`.
pub(super) fn of_refusal(status: &Status, copies: u32) -> Obstacle {
    if is_violation(status, copies) || is_denial(status) || status.is_invalid() {
        return Obstacle::Permanent;
    }
    if status.message.contains("exceeded quota: ") { Obstacle::Limit } else { Obstacle::Stalled }
}

/// Returns true for a missing namespace or right, and for an invalid object.
pub(super) fn is_misconfiguration(status: &Status) -> bool {
    let lacks_right = status.message.contains(" cannot create resource ");
    !is_denial(status) && (status.is_not_found() || status.is_invalid() || lacks_right)
}

fn is_denial(status: &Status) -> bool {
    has_any(&status.message, &DENIALS)
}

/// Returns true if the rules of the namespace refuse the pods even while it is empty.
pub(super) fn is_violation(status: &Status, copies: u32) -> bool {
    let message = &status.message;
    !is_denial(status)
        && (has_any(message, &VIOLATIONS) || exceeds_whole_quota(message, copies) == Some(true))
}

/// A refusal without the name of its pod, which is random.
pub(super) fn without_subject(message: &str) -> &str {
    let parts = message.split_once(" is forbidden: ").filter(|(it, _)| it.starts_with("pods \""));
    parts.map_or(message, |(_, why)| why)
}

/// Returns none if the pod waits for busy GPUs, as every other pod would.
pub(super) fn of_scheduler(
    message: &str,
    request: &PodRequest,
    gpu_resource: &str,
) -> Option<Obstacle> {
    if lacks_object(message, request) {
        return Some(Obstacle::Permanent);
    }
    let (filters, preemption) = message.split_once(" preemption: ").unwrap_or((message, ""));
    let words: Vec<&str> = filters.split(' ').map(|it| it.trim_end_matches([',', '.'])).collect();
    let shortages = words.windows(3).filter(|it| it[1] == "Insufficient");
    let widest = shortages.max_by_key(|it| (it[0].parse::<u32>().ok(), it[2] == gpu_resource));
    let fits_no_machine = preemption.contains("not helpful") && !preemption.contains(',');
    let is_full = widest.is_some_and(|it| it[2] == gpu_resource) && !fits_no_machine;
    (!is_full).then_some(Obstacle::Stalled)
}

/// Classifies why the job's own container waits.
pub(super) fn of_container(reason: &str, message: &str, request: &PodRequest) -> Obstacle {
    let is_image_at_fault = match reason {
        "InvalidImageName" => true,
        "ErrImagePull" | "ImagePullBackOff" => has_any(message, &UNKNOWN_IMAGE),
        _ => has_any(message, &["runAsNonRoot and image", "breaks non-root policy"]),
    };
    if (is_image_at_fault && !request.image.is_empty()) || lacks_object(message, request) {
        return Obstacle::Permanent;
    }
    Obstacle::Stalled
}

/// Returns true if the message says that an object or a key that the job names does not exist.
pub(super) fn lacks_object(message: &str, request: &PodRequest) -> bool {
    let in_volume = request.options.volumes.iter().any(|volume| {
        let lacks_key = message.contains("references non-existent")
            && volume.items.iter().any(|item| message.ends_with(&format!("key: {}", item.key)));
        lacks_key || is_not_found(message, volume.source, &volume.object)
    });
    let in_variable = request.options.variables.iter().any(|variable| {
        let lacks_key = message.contains(&format!("couldn't find key {} in ", variable.key))
            && message.ends_with(&format!("/{}", variable.value));
        lacks_key || is_not_found(message, variable.source, &variable.value)
    });
    in_volume || in_variable || lacks_passed_object(message, request)
}

/// The same for the objects that passed fields name, which admission may miss too.
pub(super) fn lacks_passed_object(message: &str, request: &PodRequest) -> bool {
    let passed = request.options.passed_value();
    let lacks_item = message.contains("references non-existent")
        && message.contains("volume \"spillway-passed-");
    let lacks_reference = references(&passed).iter().any(|it| {
        let lacks_key =
            message.contains("couldn't find key ") && message.ends_with(&format!("/{}", it.name));
        lacks_key || is_not_found(message, it.source, &it.name)
    });
    let lacks_class = MISSING_OBJECTS.iter().any(|(field, text)| {
        passed[field].as_str().is_some_and(|name| message.contains(&text.replace("NAME", name)))
    });
    lacks_item || lacks_reference || lacks_class
}

/// Adds the remedy to a message that misses a Secret which the job's account could provide.
pub(super) fn with_secret_hint(message: &str, request: &PodRequest) -> String {
    let mut references = request.options.secret_references();
    references.retain(|it| !it.is_optional && is_not_found(message, PodSource::Secret, it.name));
    let Some(missing) = references.iter().min_by_key(|it| it.key.is_empty()) else {
        return message.into();
    };
    let key = if missing.key.is_empty() { "KEY" } else { missing.key };
    format!("{message}; create it, or run `federation secret set {}.{key}`", missing.name)
}

fn is_not_found(message: &str, source: PodSource, name: &str) -> bool {
    let kind = match source {
        PodSource::Inline | PodSource::Memory => return false,
        PodSource::Secret => "secret",
        PodSource::ConfigMap => "configmap",
        PodSource::Claim => "persistentvolumeclaim",
    };
    message.contains(&format!("{kind} \"{name}\" not found"))
}

/// The lists of requested and of allowed amounts name the same resources in the same order.
fn exceeds_whole_quota(message: &str, copies: u32) -> Option<bool> {
    let (_, amounts) = message.split_once(", requested: ")?;
    let (requested, rest) = amounts.split_once(", used: ")?;
    let (_, limits) = rest.split_once(", limited: ")?;
    for (amount, limit) in requested.split(',').zip(limits.split(',')) {
        if thousandths(amount)? * u128::from(copies) > thousandths(limit)? {
            return Some(true);
        }
    }
    Some(false)
}

/// Reads the amount of `RESOURCE=AMOUNT`.
fn thousandths(entry: &str) -> Option<u128> {
    let (_, amount) = entry.split_once('=')?;
    match amount.strip_suffix('m') {
        Some(number) => number.parse::<u64>().ok().map(u128::from),
        None => Some(u128::from(kubernetes_quantity(amount, 1)?) * 1_000),
    }
}

fn has_any(text: &str, patterns: &[&str]) -> bool {
    patterns.iter().any(|pattern| text.contains(pattern))
}

#[cfg(test)]
mod tests {
    use specs::job::JobSpec;
    use specs::wire::engine::Obstacle::{Limit, Permanent, Stalled};

    use super::*;

    #[test]
    fn a_quota_is_permanent_only_if_the_whole_gang_exceeds_it() {
        let message = "exceeded quota: q, requested: cpu=1500m,memory=1Gi, used: cpu=2,memory=1Ti, \
                       limited: cpu=3,memory=1Ti";
        let status = Status::failure(message, "Forbidden").with_code(403);
        assert_eq!([2, 3].map(|pods| of_refusal(&status, pods)), [Limit, Permanent]);
    }

    #[test]
    fn only_busy_gpus_are_no_obstacle() {
        let request = PodRequest::of(&JobSpec::sample());
        for (message, expected) in [
            ("2 Insufficient cpu, 2 Insufficient a.b/gpu.", None),
            ("1 Insufficient a.b/gpu, 2 Insufficient cpu.", Some(Stalled)),
            ("2 Insufficient a.b/gpu. preemption: 2 Preemption is not helpful", Some(Stalled)),
            ("persistentvolumeclaim \"of-the-template\" not found.", Some(Stalled)),
        ] {
            assert_eq!(of_scheduler(message, &request, "a.b/gpu"), expected, "{message}");
        }
    }
}
