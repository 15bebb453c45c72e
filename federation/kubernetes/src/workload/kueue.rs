//! `suspend` and the labels of Kueue, whose place the site's queue takes.

use super::limits::limit_time;
use crate::field::Field;
use crate::findings::Findings;
use crate::template::Template;

const PREFIX: &str = "kueue.x-k8s.io/";
const QUEUE: &str = "kueue.x-k8s.io/queue-name";
const PRIORITY: &str = "kueue.x-k8s.io/priority-class";
const TIME_LIMIT: &str = "kueue.x-k8s.io/max-exec-time-seconds";

pub(super) fn read(workload: &Field<'_>, template: &mut Template, findings: &mut Findings) {
    let labels = workload.at("metadata.labels");
    // Early versions of Kueue name the queue in an annotation.
    let has_queue = labels.get(QUEUE).exists()
        || workload.at("metadata.annotations").get(QUEUE).exists()
        || template.labels.contains_key(QUEUE);
    if has_queue {
        findings.note(
            "the site's queue admits the job in place of Kueue's; `--account` selects the quota",
        );
    }
    for label in labels.entries() {
        match label.key() {
            QUEUE => {}
            TIME_LIMIT => read_time_limit(&label, template, findings),
            PRIORITY => findings.note("Kueue's priority class has no effect; use `--priority`"),
            key if key.starts_with(PREFIX) => findings.ignore_as(&format!("labels.{key}")),
            _ => {}
        }
    }
    for key in template.labels.keys() {
        if key.starts_with(PREFIX) && key != QUEUE && !labels.get(key).exists() {
            findings.ignore_as(&format!("labels.{key}"));
        }
    }
    for suspend in [workload.at("spec.suspend"), workload.at("spec.runPolicy.suspend")] {
        if findings.boolean(&suspend) == Some(true) && !has_queue {
            findings.warn(
                &suspend,
                "does not hold the job, which starts when the site's queue admits it",
                "",
            );
        }
    }
}

fn read_time_limit(label: &Field<'_>, template: &mut Template, findings: &mut Findings) {
    let seconds = label.value.as_u64().or_else(|| label.as_str().parse().ok());
    match seconds.filter(|seconds| *seconds > 0) {
        Some(seconds) => limit_time(seconds, template),
        None => findings.warn(label, "is not a number of seconds, and sets no time limit", ""),
    }
}
