//! The checks of the training job, based on the lines that `train.sh` appends to the witness file.
//! Both sites append to one file, so the order of the lines is the order in time.

use specs::wire::client::{JobState, JobView};

use super::{Check, DemoFindings, check};

/// The number in the uploaded data set. Step `n` adds `n` times this to the model.
pub(crate) const RATE: u64 = 7;

/// The observations of the training job.
#[derive(Debug)]
pub(crate) struct TrainingFindings {
    pub(crate) view: JobView,
    pub(crate) steps_during_cut: usize,
    /// The contents of the fetched result file.
    pub(crate) model: String,
}

/// One line of the training job.
struct TrainingRecord<'a> {
    /// `start`, `end` or `step=N`.
    event: &'a str,
    epoch: &'a str,
    site: &'a str,
}

impl TrainingRecord<'_> {
    fn step(&self) -> Option<u64> {
        self.event.strip_prefix("step=")?.parse().ok()
    }
}

fn records(witness: &str) -> impl Iterator<Item = TrainingRecord<'_>> {
    witness.lines().filter_map(|line| {
        let mut words = line.strip_prefix("training ")?.split(' ');
        Some(TrainingRecord {
            event: words.next()?,
            epoch: words.next()?.strip_prefix("epoch=")?,
            site: words.next()?.strip_prefix("site=")?,
        })
    })
}

pub(crate) fn count_steps(witness: &str) -> usize {
    records(witness).filter_map(|record| record.step()).count()
}

pub(super) fn judge(seen: &DemoFindings) -> Vec<Check> {
    let Some(training) = &seen.training else { return Vec::new() };
    vec![
        survived_cut(training),
        never_ran_twice(&seen.witness),
        continued_at_home(seen),
        result_is_right(training, &seen.witness),
    ]
}

fn survived_cut(training: &TrainingFindings) -> Check {
    let steps = training.steps_during_cut;
    let faults = if steps == 0 { vec!["it made no step during the cut".into()] } else { vec![] };
    check("the training ran during the cut", &faults, format!("{steps} steps without the link"))
}

/// Each attempt ended before the next one started.
fn never_ran_twice(witness: &str) -> Check {
    let mut faults = Vec::new();
    let mut running = None;
    let mut attempts = 0;
    for record in records(witness) {
        let expected = if record.event == "start" { None } else { Some(record.epoch) };
        if running != expected {
            let TrainingRecord { event, epoch, site } = record;
            let other = running.unwrap_or("none");
            faults.push(format!("{event} of attempt {epoch} at {site} during attempt {other}"));
            break;
        }
        attempts += usize::from(record.event == "start");
        running = (record.event != "end").then_some(record.epoch);
    }
    let good = format!("{attempts} attempts; each ended before the next started");
    check("the training never ran twice at once", &faults, good)
}

/// The job ran at the host and then at home, and neither repeated nor skipped a step.
fn continued_at_home(seen: &DemoFindings) -> Check {
    let mut faults = Vec::new();
    let starts = records(&seen.witness).filter(|record| record.event == "start");
    let sites: Vec<&str> = starts.map(|record| record.site).collect();
    if sites != [seen.host, seen.home] {
        faults.push(format!("its attempts ran at {}", sites.join(", ")));
    }
    let steps = records(&seen.witness).filter_map(|record| record.step());
    if let Some((expected, step)) = (1..).zip(steps).find(|(expected, step)| expected != step) {
        faults.push(format!("step {step} ran instead of step {expected}"));
    }
    let steps = count_steps(&seen.witness);
    let good = format!("{steps} steps at {} and {}, none repeated", seen.host, seen.home);
    check("the training continued from its checkpoint", &faults, good)
}

fn result_is_right(training: &TrainingFindings, witness: &str) -> Check {
    let mut faults = Vec::new();
    let JobView { state, exit_code, .. } = training.view;
    if state != JobState::Finished || exit_code != Some(0) {
        faults.push(format!("the job is {state}, exit code {exit_code:?}"));
    }
    let steps = count_steps(witness) as u64;
    let expected = (RATE * steps * (steps + 1) / 2).to_string();
    let model = training.model.trim();
    if model != expected {
        faults.push(format!("the model is {model} instead of {expected}"));
    }
    check("the training's result is right", &faults, format!("{expected}, fetched at its home"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verify::tests::{broken, good};

    const FIRST_END: &str = "training end epoch=1 site=giga\n";
    const WITNESS: &str = "training start epoch=1 site=giga\n\
                           training step=1 epoch=1 site=giga\n\
                           training end epoch=1 site=giga\n\
                           training start epoch=2 site=berlin\n\
                           training step=2 epoch=2 site=berlin\n\
                           training end epoch=2 site=berlin\n";

    fn findings(witness: &str, steps_during_cut: usize, model: &str) -> DemoFindings {
        let mut seen = good();
        seen.witness += witness;
        let view = seen.jobs.last().unwrap().1.clone();
        seen.training = Some(TrainingFindings { view, steps_during_cut, model: model.to_owned() });
        seen
    }

    #[test]
    fn each_fault_of_the_training_fails_its_check() {
        assert_eq!(broken(&findings(WITNESS, 1, "21\n")), [""; 0]);
        assert_eq!(broken(&findings(WITNESS, 0, "21")), ["the training ran during the cut"]);
        assert_eq!(broken(&findings(WITNESS, 1, "14")), ["the training's result is right"]);
        let overlap = WITNESS.replace(FIRST_END, "") + FIRST_END;
        assert_eq!(broken(&findings(&overlap, 1, "21")), ["the training never ran twice at once"]);
        for restart in [WITNESS.replace("step=2", "step=1"), WITNESS.replace("berlin", "giga")] {
            let failed = broken(&findings(&restart, 1, "21"));
            assert_eq!(failed, ["the training continued from its checkpoint"]);
        }
    }
}
