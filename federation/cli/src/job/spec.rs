//! What a job asks for, told to people.

use specs::job::JobSpec;
use specs::unit::{Millis, Timestamp};

use super::file::{Values, mebibytes, own_attributes, retry_causes, script, span};
use super::script::Script;
use crate::output::{joined, moment};

/// Most of a command that is shown to people.
const COMMAND_LINES_MAX: usize = 20;
const COMMAND_CHARS_MAX: usize = 2_000;
/// Most names of variables that are shown to people.
const NAMES_MAX: usize = 50;

pub(crate) fn gang(spec: &JobSpec) -> String {
    let classes = match spec.gpu_classes.as_slice() {
        [] => "any class".to_owned(),
        classes => joined(classes),
    };
    if spec.needs.gpu_milli > 0 {
        return format!("{} of 1,000 parts of a GPU of {classes}", spec.needs.gpu_milli);
    }
    format!("{} GPUs: {} × {} of {classes}", spec.gpus(), spec.nodes, spec.gpus_per_node)
}

/// Command, environment, limits and placement.
pub(crate) fn asked(spec: &JobSpec, values: Values) -> Vec<(&'static str, String)> {
    let mut told = vec![("Command", command(spec)), ("Environment", environment(spec, values))];
    let mut say = |name, value: String| {
        if !value.is_empty() {
            told.push((name, value));
        }
    };
    say("Directory", spec.workdir.clone());
    say("Stdout file", spec.output_files.stdout.clone());
    say("Stderr file", spec.output_files.stderr.clone());
    if !spec.after.all.is_empty() {
        say("After", joined(&spec.after.all));
    }
    say("Reservation", spec.reservation.as_ref().map(ToString::to_string).unwrap_or_default());
    if spec.launch.starts_on_first {
        say("Starts on", "the first node".into());
    }
    if spec.ends_with_first() {
        say("Ends with", "the first node".into());
    }
    if spec.binds_gpus() {
        say("GPU binding", "each task sees only its share".into());
    }
    let limit = match spec.time_limit {
        Millis::ZERO => "none".to_owned(),
        limit => span(limit),
    };
    say("Time limit", limit);
    say("Grace", span(spec.grace));
    if let Some(silence) = spec.restart_after {
        say("Restart after", format!("{} of silence", span(silence)));
    }
    let causes = match retry_causes(spec).as_slice() {
        [] => String::new(),
        causes => format!(" after {}", causes.join(", ")),
    };
    say("Retries", format!("{}{causes}", spec.retries));
    let needs = &spec.needs;
    if needs.cpu_milli > 0 {
        say("CPUs", format!("{} of each node", f64::from(needs.cpu_milli) / 1_000.0));
    }
    if needs.memory_mib > 0 {
        say("Memory", format!("{} of each node", mebibytes(needs.memory_mib.into())));
    }
    say("Placement", placement(spec));
    say("Data", joined(&spec.data.iter().map(|it| it.name.to_string()).collect::<Vec<_>>()));
    if let Some(deadline) = spec.deadline {
        say(
            "Finish",
            match deadline.by {
                Timestamp::ZERO => format!("within {}", span(deadline.within)),
                by => format!("by {}", moment(by)),
            },
        );
    }
    say("Account", spec.account.as_ref().map(ToString::to_string).unwrap_or_default());
    let label = |(name, value): (&String, &String)| format!("{name}={value}");
    say("Labels", joined(&spec.labels.iter().map(label).collect::<Vec<_>>()));
    told
}

fn placement(spec: &JobSpec) -> String {
    let placement = &spec.placement;
    let needs = &spec.needs;
    let mut rules = Vec::new();
    if !placement.sites.is_empty() {
        rules.push(format!("only at {}", joined(&placement.sites)));
    }
    if !placement.residency.is_empty() {
        rules.push(format!("only in {}", joined(&placement.residency)));
    }
    if !placement.spill {
        rules.push("stays at home".to_owned());
    }
    rules.extend(own_attributes(spec).iter().map(|(name, value)| format!("{name}={value}")));
    if needs.exclusive {
        rules.push("alone on its nodes".to_owned());
    }
    if let Some(together) = &needs.together {
        let how = if together.required { "in one" } else { "if possible in one" };
        rules.push(format!("{how} {}", together.level));
    }
    if let Some(proof) = &needs.proof {
        rules.push(format!("on GPUs with a {} proof", proof.tier));
    }
    if rules.is_empty() { "anywhere".to_owned() } else { rules.join("; ") }
}

/// A word as one would type it in a shell.
pub(super) fn quoted(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./=:,@%+".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}

fn shell_words(words: &[String]) -> String {
    words.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(" ")
}

fn command(spec: &JobSpec) -> String {
    let text = match Script::from_command(&spec.command) {
        Some(Script { file_name, text, arguments }) => {
            format!("{} {}\n{text}", quoted(&file_name), shell_words(&arguments))
        }
        None => script(spec).map_or_else(|| shell_words(&spec.command), ToOwned::to_owned),
    };
    let mut shown: String = text.chars().take(COMMAND_CHARS_MAX).collect();
    if let Some((end, _)) = shown.match_indices('\n').nth(COMMAND_LINES_MAX - 1) {
        shown.truncate(end);
    }
    let left = text.trim_end().len().saturating_sub(shown.len());
    let shown = shown.trim_end();
    if left == 0 { shown.to_owned() } else { format!("{shown}\n… {left} bytes more (-o json)") }
}

fn environment(spec: &JobSpec, values: Values) -> String {
    match values {
        Values::Told => {
            let pair = |(name, value): (&String, &String)| format!("{name}={value}");
            spec.env.iter().map(pair).collect::<Vec<_>>().join("\n")
        }
        Values::Hidden => {
            let shown: Vec<&str> = spec.env.keys().take(NAMES_MAX).map(String::as_str).collect();
            let more = spec.env.len() - shown.len();
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            format!("{}{more}", shown.join(", "))
        }
    }
}
