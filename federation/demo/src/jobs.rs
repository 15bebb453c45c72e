//! The demo's job files, as a tenant would write them. Each job computes a verifiable result, and
//! records its identity and its start and end times in its output and in a shared witness file.

use std::fs;
use std::path::{Path, PathBuf};

use federation_terminal::error::{Failure, Outcome};
use serde_json::Value;
use specs::id::JobId;

use super::cluster::Workspace;
use super::gpus::CLASS;

/// Numbers that a training gang adds up, each task its share.
const SUM_LAST: u64 = 300_000;
/// Numbers among which a simulation counts primes.
const PRIMES_SPAN: u64 = 8_000;
/// Starts among which the longest Collatz sequence is sought.
const COLLATZ_LAST: u64 = 15_000;
/// The name of the job that runs until it is cancelled.
pub(super) const SERVICE: &str = "fleet-api";
/// Tasks on each node of a gang.
const GANG_TASKS: u32 = 2;

/// Records the task's identity. Appending one short line to a file is atomic.
const STAMP: &str = r#"
      stamp() {
        line="stamp $1 at=$(cut -d' ' -f1 /proc/uptime) job=$SPILLWAY_JOB_ID epoch=$SPILLWAY_EPOCH"
        line="$line site=$SPILLWAY_SITE home=$SPILLWAY_HOME node=$SPILLWAY_NODE rank=$RANK"
        line="$line world=$WORLD_SIZE gpus=$SPILLWAY_GPUS"
        echo "$line"; echo "$line" >> "$WITNESS"
      }"#;

/// What a job computes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    /// Each task adds up its share of the numbers.
    Sum,
    /// Each job of the array counts the primes in its own span.
    Primes,
    Collatz,
    /// Serves until it is cancelled.
    Serve,
}

impl Work {
    /// The expected sum of the results of all tasks of a job.
    pub(super) fn answer(self, array_index: u32) -> Option<u64> {
        match self {
            Self::Sum => Some(SUM_LAST * (SUM_LAST + 1) / 2),
            Self::Primes => Some(primes(u64::from(array_index))),
            Self::Collatz => Some(collatz()),
            Self::Serve => None,
        }
    }

    fn command(self) -> String {
        match self {
            Self::Sum => format!(
                r#"awk -v rank="$RANK" -v world="$WORLD_SIZE" 'BEGIN {{
        for (i = rank + 1; i <= {SUM_LAST}; i += world) sum += i
        printf "result %.0f\n", sum
      }}'"#
            ),
            Self::Primes => format!(
                r#"awk -v index0="$SPILLWAY_ARRAY_INDEX" 'BEGIN {{
        for (n = index0 * {PRIMES_SPAN} + 1; n <= (index0 + 1) * {PRIMES_SPAN}; n++) {{
          prime = n > 1
          for (d = 2; prime && d * d <= n; d++) if (n % d == 0) prime = 0
          count += prime
        }}
        printf "result %d\n", count
      }}'"#
            ),
            Self::Collatz => format!(
                r#"awk 'BEGIN {{
        for (start = 1; start <= {COLLATZ_LAST}; start++) {{
          steps = 0
          for (n = start; n != 1; n = n % 2 ? 3 * n + 1 : n / 2) steps++
          if (steps > longest) longest = steps
        }}
        printf "result %d\n", longest
      }}'"#
            ),
            Self::Serve => "trap 'stamp end; exit 0' TERM\n      stamp start\n      \
                            while :; do sleep 0.1; done"
                .into(),
        }
    }
}

fn primes(span: u64) -> u64 {
    let numbers = span * PRIMES_SPAN + 1..=(span + 1) * PRIMES_SPAN;
    numbers.map(|n| u64::from(is_prime(n))).sum()
}

fn is_prime(n: u64) -> bool {
    n > 1 && (2..).take_while(|d| d * d <= n).all(|d| !n.is_multiple_of(d))
}

fn collatz() -> u64 {
    (1..=COLLATZ_LAST).map(collatz_steps).max().unwrap_or_default()
}

fn collatz_steps(mut n: u64) -> u64 {
    let mut steps = 0;
    while n != 1 {
        n = if n.is_multiple_of(2) { n / 2 } else { 3 * n + 1 };
        steps += 1;
    }
    steps
}

/// A job file of the demo.
#[derive(Debug, Clone, Copy)]
pub(super) struct JobPlan {
    pub(super) name: &'static str,
    class: &'static str,
    pub(super) work: Work,
    nodes: u32,
    gpus_per_node: u32,
    array: u32,
    /// How long each task pretends to work after it has its answer.
    seconds: u32,
    may_spill: bool,
}

/// The jobs in the order of submission. They request more than four times the home's GPUs.
pub(super) fn plans() -> Vec<JobPlan> {
    let gang = JobPlan {
        name: "",
        class: "training",
        work: Work::Sum,
        nodes: 1,
        gpus_per_node: 2,
        array: 1,
        seconds: 1,
        may_spill: true,
    };
    // It takes one GPU of each node at home, so that no job for a whole node fits there.
    let service = JobPlan {
        name: SERVICE,
        nodes: 2,
        class: "service",
        work: Work::Serve,
        gpus_per_node: 1,
        may_spill: false,
        ..gang
    };
    let language = JobPlan { nodes: 2, ..gang };
    vec![
        service,
        JobPlan { name: "speech-a", ..language },
        JobPlan { name: "speech-b", ..language },
        JobPlan { name: "vision-a", ..gang },
        JobPlan { name: "vision-b", ..gang },
        JobPlan {
            name: "crash-test",
            class: "simulation",
            work: Work::Primes,
            gpus_per_node: 1,
            array: 6,
            ..gang
        },
        JobPlan { name: "protein", work: Work::Collatz, gpus_per_node: 1, ..gang },
        JobPlan { name: "speech-c", ..language },
        JobPlan { name: "speech-d", ..language },
    ]
}

impl JobPlan {
    pub(super) fn tasks_per_node(&self) -> u32 {
        if self.work == Work::Sum { GANG_TASKS } else { 1 }
    }

    /// GPUs of one job.
    pub(super) fn gpus(&self) -> u32 {
        self.nodes * self.gpus_per_node
    }

    pub(super) fn world(&self) -> u32 {
        self.nodes * self.tasks_per_node()
    }

    /// The job file.
    pub(super) fn text(&self, witness: &Path) -> String {
        let Self { name, class, nodes, gpus_per_node, array, seconds, may_spill, .. } = self;
        let tasks = self.tasks_per_node();
        let command = self.work.command();
        let whole = match self.work {
            Work::Serve => command,
            Work::Sum | Work::Primes | Work::Collatz => {
                format!("stamp start\n      {command}\n      sleep {seconds}\n      stamp end")
            }
        };
        let witness = Value::from(witness.to_string_lossy());
        format!(
            "apiVersion: spillway/v1
kind: Job
metadata:
  name: {name}
  labels: {{demo: \"true\"}}
spec:
  class: {class}
  replicas: {{nodes: {nodes}, tasksPerNode: {tasks}}}
  resources: {{gpus: {{count: {gpus_per_node}, model: {CLASS}, bind: task}}}}
  array: {{count: {array}}}
  run:
    command: |{STAMP}
      {whole}
    env: {{WITNESS: {witness}}}
  time: {{limit: 1h, grace: 5s}}
  placement: {{spill: {may_spill}}}
"
        )
    }
}

/// A job that was submitted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Submitted {
    pub(super) id: JobId,
    pub(super) plan: JobPlan,
}

/// Writes job files into a directory of the workspace, and submits them with one command.
pub(super) async fn submit(
    workspace: &Workspace,
    dir: &Path,
    plans: &[JobPlan],
) -> Outcome<Vec<Submitted>> {
    let mut files = Vec::new();
    for plan in plans {
        let path = workspace.dir.join(dir).join(format!("{}.yaml", plan.name));
        let text = plan.text(&witness(workspace));
        fs::write(&path, text).map_err(|error| Failure::file("write", &path, &error))?;
        files.push(path.to_string_lossy().into_owned());
    }
    let mut args = vec!["job", "run", "-o", "name"];
    args.extend(files.iter().map(String::as_str));
    let stdout = workspace.run(&args).await?;
    // The ids are printed in the order of the files, with one for each element of an array.
    let elements = plans.iter().flat_map(|plan| (0..plan.array).map(move |_| *plan));
    let jobs = stdout.lines().zip(elements);
    jobs.map(|(line, plan)| Ok(Submitted { id: parse_id(line)?, plan })).collect()
}

pub(super) fn parse_id(line: &str) -> Outcome<JobId> {
    let message = format!("`federation job run` printed `{line}` instead of a job id");
    line.parse().map_err(|_| Failure::internal(message))
}

/// The file in which the tasks of both sites record their start and end.
pub(crate) fn witness(workspace: &Workspace) -> PathBuf {
    workspace.dir.join("witness.txt")
}

#[cfg(test)]
mod tests {
    use specs::jobfile::{Format, read};

    use super::*;

    #[test]
    fn every_job_file_of_the_demo_is_valid() {
        let mut gpus = 0;
        let mut jobs = 0;
        for plan in plans() {
            let text = plan.text(Path::new("/tmp/a b/witness"));
            let spec = read(&text, Format::Yaml, plan.name).unwrap_or_else(|it| panic!("{it}"));
            assert_eq!(spec.nodes * spec.tasks_per_node, plan.world());
            assert_eq!(spec.env["WITNESS"], "/tmp/a b/witness");
            gpus += spec.gpus().0 * spec.array;
            jobs += spec.array;
        }
        assert!(jobs >= 12, "{jobs}");
        assert!(gpus > 4 * crate::HOME.gpus(), "{gpus}");
    }

    #[test]
    fn the_expected_results_match_known_values() {
        assert_eq!(Work::Sum.answer(0), Some(45_000_150_000));
        assert_eq!(Work::Primes.answer(0), Some(1_007));
        // 13,255 has the longest sequence below 15,000.
        assert_eq!(Work::Collatz.answer(0), Some(275));
    }
}
