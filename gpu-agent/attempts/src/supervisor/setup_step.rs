//! The setup step of an attempt, which holds back the tasks (`specs/decisions/inputs.md`).

use std::fs::{self, File};
use std::io::{self, Write};
use std::sync::Arc;

use fabric_files::scan::ENVIRONMENT_MARKERS;
use specs::job::setup::SetupPhase;
use specs::unit::Instant;
use specs::wire::agent::{Cause, Outcome};

use super::task::Task;
use crate::files::Attempts;
use crate::lifecycle::refusal::Refusal;
use crate::lifecycle::setup_marker::SetupMarker;
use crate::protocol::Assignment;

const FAILED: &str = "the setup step failed";

pub(super) struct PendingSetup {
    tasks: Vec<Task>,
    marker: SetupMarker,
    log: Arc<File>,
    is_gang: bool,
    started_at: Instant,
    /// None once the tasks are released.
    phase: Option<SetupPhase>,
    has_succeeded: bool,
}

/// The work that follows a phase. It may block on the disk.
pub(super) struct PhaseChange {
    marker: SetupMarker,
    from: SetupPhase,
    to: Option<SetupPhase>,
    log: Arc<File>,
    note: String,
    pub(super) tasks: Vec<Task>,
}

impl PendingSetup {
    /// Replaces the `tasks` with the `step`, and keeps them.
    pub(super) fn new(
        now: Instant,
        attempts: &Attempts,
        assignment: &Assignment,
        step: Task,
        tasks: &mut Vec<Task>,
    ) -> Result<Self, Refusal> {
        let marker = SetupMarker::of(attempts, assignment.lease);
        marker.create().map_err(unrecorded)?;
        let log = Arc::new(step.stderr.try_clone().map_err(unrecorded)?);
        write_note(&log, "running the setup step");
        Ok(Self {
            tasks: std::mem::replace(tasks, vec![step]),
            marker,
            log,
            is_gang: assignment.launch.spec.nodes > 1,
            started_at: now,
            phase: Some(SetupPhase::Running),
            has_succeeded: false,
        })
    }

    /// Returns the attempt's outcome if the step has failed.
    pub(super) fn handle_exit(&mut self, exit: Outcome) -> Option<Outcome> {
        self.has_succeeded = exit.is_success();
        (!self.has_succeeded).then(|| setup_failure(exit))
    }

    /// `is_set_up` is true once all nodes of a gang have finished the step.
    pub(super) fn poll(&mut self, now: Instant, is_set_up: bool) -> Option<PhaseChange> {
        let from = self.phase.filter(|_| self.has_succeeded)?;
        let to = (self.is_gang && !is_set_up).then_some(SetupPhase::Waiting);
        if to == Some(from) {
            return None;
        }
        self.phase = to;
        let seconds = now.since(self.started_at).0.div_ceil(1_000);
        let mut note = format!("the setup step took {seconds} s");
        let mut tasks = Vec::new();
        match to {
            Some(_) => note.push_str(" on this node; waiting for the other nodes"),
            None => tasks.append(&mut self.tasks),
        }
        Some(PhaseChange {
            marker: self.marker.clone(),
            from,
            to,
            log: self.log.clone(),
            note,
            tasks,
        })
    }

    pub(super) fn is_done(&self) -> bool {
        self.phase.is_none()
    }
}

impl PhaseChange {
    /// Returns the tasks to start.
    pub(super) fn record(self) -> Result<Vec<Task>, Refusal> {
        write_note(&self.log, &self.note);
        self.marker.advance(self.from, self.to).map_err(unrecorded)?;
        Ok(self.tasks)
    }
}

pub(super) fn setup_failure(exit: Outcome) -> Outcome {
    let detail = match exit.detail.trim_start_matches("spillway: ") {
        "" => FAILED.to_owned(),
        reason => format!("{FAILED}: {reason}"),
    };
    Outcome { detail, ..exit }.by(Cause::Setup)
}

/// Moves the virtual environments at the top of the work folder to the ended attempt's temporary
/// files. The work folder of a job without files stays for days, and PyTorch alone has gigabytes.
pub(super) fn discard_environments(attempts: &Attempts, assignment: &Assignment) -> io::Result<()> {
    let spec = &assignment.launch.spec;
    if spec.setup.is_none() || spec.files.is_some() {
        return Ok(());
    }
    let discarded = attempts.private(assignment.lease).join("environments");
    for entry in fs::read_dir(attempts.work(assignment.lease))? {
        let entry = entry?;
        let markers = ENVIRONMENT_MARKERS.map(|name| entry.path().join(name));
        if entry.file_type()?.is_dir() && markers.iter().any(|it| it.symlink_metadata().is_ok()) {
            fs::create_dir_all(&discarded)?;
            fs::rename(entry.path(), discarded.join(entry.file_name()))?;
        }
    }
    Ok(())
}

fn write_note(mut log: &File, text: &str) {
    // The job continues without its output on a full disk.
    let _ = log.write_all(format!("spillway: {text}\n").as_bytes());
}

fn unrecorded(error: io::Error) -> Refusal {
    Refusal::new(Cause::Disk, format!("cannot record the phase of the setup step: {error}"))
}
