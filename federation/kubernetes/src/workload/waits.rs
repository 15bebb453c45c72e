//! Init containers that wait for other pods of a gang. They would wait without end, because the
//! pods get their names and start their commands only after all init containers.

use super::mpi::commands::{only_pauses, polls_others};
use super::mpi::containers::words;
use super::pods::host_stem;
use crate::field::Field;
use crate::findings::Findings;

/// Removes them from a pod template that has not been read yet.
pub(super) fn skip(template: &Field<'_>, workload: &Field<'_>, findings: &mut Findings) {
    let stem = host_stem(workload);
    for container in template.at("spec.initContainers").items() {
        let words = words(&container);
        let text = format!("{} {}", words.join(" "), container.value["env"]);
        if !names_pod(&text, &stem) {
            continue;
        }
        let needs_others = polls_others(&words, |word| names_pod(word, &stem));
        if !words.is_empty() && only_pauses(&words, true) && !needs_others {
            let name = container.get("name").as_str().escape_debug();
            findings.note(format!(
                "the init container `{name}` only waits for other pods, so it does not run"
            ));
            findings.mark_handled(&container);
        } else {
            let reason = "may need other pods, whose names do not resolve in an init container";
            findings.warn(&container, reason, "move that part to the job's command");
        }
    }
}

fn names_pod(text: &str, stem: &str) -> bool {
    let prefix = format!("{stem}-");
    let mut names = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    // A name ends with its index, or with the hyphen before a variable.
    text.contains("MASTER_ADDR")
        || text.contains("-master-0")
        || names.any(|it| {
            it.starts_with(&prefix) && it.trim_end_matches(char::is_numeric).ends_with('-')
        })
}
