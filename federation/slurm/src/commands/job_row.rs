//! A job with the values that Slurm's listings show.

use std::path::Path;
use std::rc::Rc;

use specs::job::JobSpec;
use specs::job::batch_script::{BatchScript, OutputNames};
use specs::job::cluster_options::ClusterOptions;
use specs::job::dependency::Condition;
use specs::unit::{Millis, Timestamp};
use specs::wire::script_jobs::{ScriptGroup, ScriptJob, ScriptState};

use super::columns::or;
use super::times::Calendar;
use crate::hostlist::fold_hosts;

/// The partition of a job that names none. Slurm reserves the name, so no engine has it.
pub(super) const DEFAULT_PARTITION: &str = "default";

/// What the jobs of a [`ScriptGroup`] have in common.
pub(super) struct SharedValues {
    pub spec: JobSpec,
    pub script: BatchScript,
    pub cluster: ClusterOptions,
    pub user: String,
    pub submitted_at: Timestamp,
    /// Its time is that of the site's answer.
    pub calendar: Calendar,
}

#[derive(Clone)]
pub(super) struct JobRow {
    pub shared: Rc<SharedValues>,
    pub job: ScriptJob,
    /// The elements of an array that the row stands for; none for a plain job.
    indexes: Vec<u32>,
    /// The row is that of the step `batch`, which is the script on the first node.
    pub is_step: bool,
}

impl JobRow {
    pub(super) fn of_group(group: ScriptGroup, calendar: Calendar) -> impl Iterator<Item = Self> {
        let shared = Rc::new(SharedValues {
            script: group.spec.script.as_deref().cloned().unwrap_or_default(),
            cluster: group.spec.cluster.as_deref().cloned().unwrap_or_default(),
            spec: JobSpec::clone(&group.spec),
            user: if group.unix_user.is_empty() { group.submitter } else { group.unix_user },
            submitted_at: group.submitted_at,
            calendar,
        });
        group.jobs.into_iter().map(move |job| Self {
            shared: Rc::clone(&shared),
            indexes: job.index.into_iter().collect(),
            job,
            is_step: false,
        })
    }

    /// None if the job has not started.
    pub(super) fn batch_step(&self) -> Option<Self> {
        self.started_at().map(|_| Self { is_step: true, ..self.clone() })
    }

    /// `N`, `N_3` or `N_[4-7%2]`.
    pub(super) fn id(&self) -> String {
        match self.indexes.len() {
            0 => self.job.number.to_string(),
            1 => format!("{}_{}", self.array_number(), self.index_text()),
            _ => format!("{}_[{}]", self.array_number(), self.index_text()),
        }
    }

    pub(super) fn array_number(&self) -> u64 {
        if self.indexes.is_empty() { self.job.number } else { self.shared.script.first_number }
    }

    pub(super) fn index_text(&self) -> String {
        let runs =
            self.indexes.chunk_by(|a, b| a.checked_add(1) == Some(*b)).map(|run| match run {
                [first, .., last] => format!("{first}-{last}"),
                _ => run[0].to_string(),
            });
        let text = runs.collect::<Vec<_>>().join(",");
        match (self.indexes.len(), self.shared.spec.array_running_max) {
            (0, _) => "N/A".into(),
            (1, _) | (_, 0) => text,
            (_, most) => format!("{text}%{most}"),
        }
    }

    pub(super) fn name(&self) -> String {
        if self.is_step { "batch" } else { self.shared.script.name(&self.shared.spec) }.into()
    }

    pub(super) fn partition(&self) -> String {
        or(&self.shared.cluster.partition, DEFAULT_PARTITION)
    }

    pub(super) fn qos(&self) -> String {
        or(&self.shared.cluster.qos, "normal")
    }

    /// The value of an option that is passed to a Slurm engine; empty without it.
    pub(super) fn passed(&self, option: &str) -> String {
        self.shared.cluster.passed.get(option).cloned().unwrap_or_default()
    }

    pub(super) fn reservation(&self) -> String {
        let own = self.shared.spec.reservation.as_ref();
        own.map_or_else(|| self.passed("reservation"), ToString::to_string)
    }

    pub(super) fn state(&self) -> String {
        self.job.state.to_string().to_uppercase()
    }

    pub(super) fn reason(&self) -> String {
        or(&self.job.reason, "None")
    }

    pub(super) fn exit_code(&self) -> String {
        format!("{}:{}", self.job.exit_code, self.job.signal)
    }

    pub(super) fn restarts(&self) -> u32 {
        self.job.epoch.0.saturating_sub(u32::from(self.started_at().is_some()))
    }

    pub(super) fn dependency(&self) -> String {
        if self.job.state != ScriptState::Pending {
            return String::new();
        }
        let jobs = self.shared.spec.after.all.iter().map(|it| match it.condition {
            Condition::Ok => format!("afterok:{}", it.job),
            Condition::Failed => format!("afternotok:{}", it.job),
            Condition::Any => format!("afterany:{}", it.job),
        });
        let singleton = self.shared.script.start.is_singleton.then(|| "singleton".to_owned());
        jobs.chain(singleton).collect::<Vec<_>>().join(",")
    }

    pub(super) fn submit_time(&self) -> String {
        self.shared.calendar.date(self.shared.submitted_at)
    }

    pub(super) fn start_time(&self, absent: &str) -> String {
        self.shared.calendar.date_or(self.started_at(), absent)
    }

    /// The end of a running job is its time limit.
    pub(super) fn end_time(&self, absent: &str) -> String {
        let due = self.started_at().zip(self.time_limit()).map(|(start, limit)| start.after(limit));
        self.shared.calendar.date_or(self.ended_at().or(due), absent)
    }

    pub(super) fn started_at(&self) -> Option<Timestamp> {
        Some(self.job.started_at).filter(|time| time.0 > 0)
    }

    pub(super) fn ended_at(&self) -> Option<Timestamp> {
        self.job.state.is_terminal().then_some(self.job.ended_at)
    }

    pub(super) fn elapsed(&self) -> Millis {
        let end = self.ended_at().unwrap_or(self.shared.calendar.now);
        self.started_at().map_or(Millis::ZERO, |start| end.since(start))
    }

    pub(super) fn time_limit(&self) -> Option<Millis> {
        Some(self.shared.spec.time_limit).filter(|limit| *limit > Millis::ZERO)
    }

    pub(super) fn time_left(&self) -> Option<Millis> {
        self.time_limit().map(|limit| limit.minus(self.elapsed()))
    }

    pub(super) fn hosts(&self) -> Vec<String> {
        let count = if self.is_step { 1 } else { usize::MAX };
        self.job.nodes.iter().take(count).map(ToString::to_string).collect()
    }

    pub(super) fn node_list(&self) -> String {
        fold_hosts(&self.hosts())
    }

    pub(super) fn batch_host(&self) -> String {
        self.job.nodes.first().map_or_else(|| "n/a".into(), ToString::to_string)
    }

    pub(super) fn nodes(&self) -> u64 {
        if self.is_step { 1 } else { self.shared.spec.nodes.into() }
    }

    pub(super) fn tasks(&self) -> u32 {
        let nodes = self.shared.spec.nodes;
        self.shared.script.task_count(nodes).unwrap_or(nodes)
    }

    pub(super) fn cpus_per_node(&self) -> u32 {
        let tasks = self.tasks().div_ceil(self.shared.spec.nodes.max(1));
        match self.shared.spec.needs.cpu_milli {
            0 => tasks,
            milli => milli.div_ceil(1_000),
        }
    }

    pub(super) fn cpus(&self) -> u64 {
        self.nodes() * u64::from(self.cpus_per_node())
    }

    pub(super) fn memory_per_node(&self) -> String {
        memory_text(self.shared.spec.needs.memory_mib.into())
    }

    pub(super) fn memory(&self) -> String {
        memory_text(self.nodes() * u64::from(self.shared.spec.needs.memory_mib))
    }

    pub(super) fn gres(&self) -> String {
        match self.shared.spec.gpus_per_node.0 {
            0 => "N/A".into(),
            gpus => format!("gres:gpu:{gpus}"),
        }
    }

    /// The job's resources, in the order of `squeue`.
    pub(super) fn tres(&self) -> Vec<String> {
        let gpus = self.nodes() * u64::from(self.shared.spec.gpus_per_node.0);
        let amounts = [
            format!("cpu={}", self.cpus()),
            format!("mem={}", self.memory()),
            format!("node={}", self.nodes()),
            format!("gres/gpu={gpus}"),
        ];
        amounts.into_iter().filter(|amount| !amount.ends_with("=0")).collect()
    }

    pub(super) fn stdout(&self) -> String {
        self.output_path(&self.shared.spec.output_files.stdout)
    }

    pub(super) fn stderr(&self) -> String {
        let files = &self.shared.spec.output_files;
        self.output_path(&or(&files.stderr, &files.stdout))
    }

    fn output_path(&self, pattern: &str) -> String {
        if pattern.is_empty() {
            return "/dev/null".into();
        }
        let SharedValues { spec, script, user, .. } = &*self.shared;
        let element = self.job.number.saturating_sub(script.first_number).try_into().unwrap_or(0);
        let node = self.job.nodes.first().map_or("%N", |node| node.as_str());
        let name = OutputNames { spec, script, element, node, user }.expand(pattern);
        Path::new(&spec.workdir).join(name).display().to_string()
    }

    fn has_never_started(&self) -> bool {
        self.job.state == ScriptState::Pending && self.job.epoch.0 == 0
    }
}

/// Gives adjacent elements of an array one row while they wait for the same reason.
pub(super) fn fold_pending(rows: &mut Vec<JobRow>) {
    rows.dedup_by(|row, kept| {
        let is_alike = row.array_number() == kept.array_number()
            && row.job.reason == kept.job.reason
            && row.time_limit() == kept.time_limit();
        let folds = is_alike && row.has_never_started() && kept.has_never_started();
        if folds {
            kept.indexes.append(&mut row.indexes);
        }
        folds
    });
}

pub(super) fn state_code(state: ScriptState) -> &'static str {
    match state {
        ScriptState::Pending => "PD",
        ScriptState::Running => "R",
        ScriptState::Completing => "CG",
        ScriptState::Completed => "CD",
        ScriptState::Failed => "F",
        ScriptState::Cancelled => "CA",
        ScriptState::Timeout => "TO",
        ScriptState::OutOfMemory => "OOM",
        ScriptState::NodeFail => "NF",
        ScriptState::Preempted => "PR",
    }
}

fn memory_text(mib: u64) -> String {
    match mib {
        0 => "0".into(),
        _ if mib.is_multiple_of(1_024) => format!("{}G", mib / 1_024),
        _ => format!("{mib}M"),
    }
}
