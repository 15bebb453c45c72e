//! The job of a run: it writes 100 heartbeats a second, and an end mark unless it is killed.

use std::env;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use chaos_scenario::history::{AttemptTrace, RunTime};
use rustix::time::{ClockId, clock_gettime};

use crate::workload::task_files::{self, TaskFiles};

const GAP: Duration = Duration::from_millis(10);
/// A longer gap means that the task did not execute. A busy machine causes such gaps only rarely.
const SILENCE_MILLIS: RunTime = 1_000;
const END: &str = "end";

#[derive(Debug, clap::Args)]
pub(crate) struct BeatArgs {
    dir: PathBuf,
    milliseconds: u64,
    /// End with an error when another task of the attempt is gone
    #[arg(long)]
    together: bool,
    /// Save a checkpoint at this interval, and continue from the last one
    #[arg(long, value_name = "MILLISECONDS")]
    checkpoints: Option<u64>,
    /// Verify the upload of this name, print a log, and write checkpoints and a result beside it
    #[arg(long, value_name = "NAME")]
    files: Option<String>,
}

/// Milliseconds since the machine started: one clock for all processes here.
pub(crate) fn now() -> RunTime {
    let time = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(time.tv_sec);
    let nanos = u64::try_from(time.tv_nsec);
    seconds.unwrap_or_default() * 1_000 + nanos.unwrap_or_default() / 1_000_000
}

/// Identifies the machine by its network namespace, regardless of its agent's node name.
fn machine() -> String {
    fs::read_link("/proc/self/ns/net").map(|it| it.display().to_string()).unwrap_or_default()
}

/// True if another task of the same attempt has written nothing for a while, and has not ended.
fn is_one_gone(dir: &Path, attempt: &str) -> anyhow::Result<bool> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().starts_with(attempt) {
            continue;
        }
        let silence = entry.metadata()?.modified()?.elapsed().unwrap_or_default();
        let is_silent = silence > Duration::from_millis(SILENCE_MILLIS);
        if is_silent && !fs::read_to_string(entry.path())?.ends_with("end\n") {
            return Ok(true);
        }
    }
    Ok(false)
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_default()
}

/// Runs as a task of a job. With `together`, returns false early if another task has died.
pub(crate) fn run(args: BeatArgs) -> anyhow::Result<bool> {
    let BeatArgs { dir, milliseconds, together, checkpoints, files } = args;
    if let Some(name) = &files {
        task_files::verify(Path::new(task_files::UPLOAD), name)?;
        if env::var_os(task_files::VERIFY_ONLY).is_some() {
            return Ok(true);
        }
    }
    let job = variable("SPILLWAY_JOB_ID");
    let epoch = variable("SPILLWAY_EPOCH");
    let node = variable("SPILLWAY_NODE");
    let begun = now();
    // A second process of one attempt has a file of its own.
    let name = format!("{job}.{epoch}.{node}.{begun}.{}", std::process::id());
    let mut file = File::create_new(dir.join(name))?;
    let site = variable("SPILLWAY_SITE");
    // Agents of earlier releases set only the second variable.
    let gpus = env::var("SPILLWAY_GPUS").unwrap_or_else(|_| variable("CUDA_VISIBLE_DEVICES"));
    writeln!(file, "{job} {epoch} {site} {node} {} {gpus}", machine())?;
    let checkpoint = dir.with_file_name(format!("checkpoint-{job}"));
    let journal = dir.with_file_name(task_files::journal_name(&job));
    let mut files = files.map(|_| TaskFiles::open(&journal, &job, &epoch)).transpose()?;
    let restored: u64 = match &mut files {
        Some(files) => files.restore()?,
        None => fs::read_to_string(&checkpoint).map_or(Ok(0), |text| text.parse())?,
    };
    let interval = checkpoints.filter(|_| variable("RANK") == "0");
    let mut saved = restored;
    for nth in 1_u64.. {
        let now = now();
        writeln!(file, "{now}")?;
        let done = restored + now - begun;
        if done >= milliseconds {
            if let Some(files) = &mut files {
                files.finish(done)?;
            }
            writeln!(file, "{END}")?;
            break;
        }
        if interval.is_some_and(|interval| done - saved >= interval) {
            match &mut files {
                Some(files) => files.save(saved, done)?,
                None => save(&checkpoint, done)?,
            }
            // A fault of the node's disk must not end the job.
            let _ = fs::write(variable("SPILLWAY_CHECKPOINT_FILE"), done.to_string());
            saved = done;
        }
        if let Some(files) = files.as_mut().filter(|_| nth % 50 == 0) {
            files.print("running", done)?;
        }
        if together && nth % 50 == 0 && is_one_gone(&dir, &format!("{job}.{epoch}."))? {
            return Ok(false);
        }
        thread::sleep(GAP);
    }
    Ok(true)
}

/// Stores the milliseconds of work that are done in the run's folder.
fn save(checkpoint: &Path, done: u64) -> anyhow::Result<()> {
    let draft = checkpoint.with_extension("draft");
    fs::write(&draft, done.to_string())?;
    Ok(fs::rename(draft, checkpoint)?)
}

/// The records of all tasks so far. Times count from `start`, and earlier tasks are omitted.
pub(crate) fn read(dir: &Path, start: RunTime) -> anyhow::Result<Vec<AttemptTrace>> {
    let mut traces = Vec::new();
    for entry in fs::read_dir(dir)? {
        traces.extend(parse(&fs::read_to_string(entry?.path())?, start));
    }
    traces.sort_by_key(AttemptTrace::first);
    Ok(traces)
}

/// Parses one task's record. None if it has no complete heartbeat yet, or began before `start`.
pub(crate) fn parse(text: &str, start: RunTime) -> Option<AttemptTrace> {
    // The last line may be incomplete.
    let whole = text.get(..=text.rfind('\n')?)?;
    let (head, beats) = whole.split_once('\n')?;
    let mut words = head.split(' ').map(str::to_owned);
    let job = words.next()?;
    let epoch = words.next()?.parse().ok()?;
    let site = words.next()?;
    let node = words.next()?;
    let machine = words.next()?;
    let gpus = words.next().unwrap_or_default();
    let mut stretches: Vec<(RunTime, RunTime)> = Vec::new();
    for beat in beats.lines().filter_map(|line| line.parse::<RunTime>().ok()) {
        let at = beat.checked_sub(start)?;
        match stretches.last_mut() {
            Some((_, last)) if at <= *last + SILENCE_MILLIS => *last = at,
            _ => stretches.push((at, at)),
        }
    }
    stretches.first()?;
    Some(AttemptTrace {
        job,
        epoch,
        site,
        node,
        machine,
        gpus: gpus.split(',').filter(|gpu| !gpu.is_empty()).map(str::to_owned).collect(),
        stretches,
        has_ended: beats.lines().next_back() == Some(END),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_killed_task_has_no_end_and_half_a_line_counts_for_nothing() {
        let trace = parse("j 2 giga n1 net:[1] 0,1\n1100\n1110\n11", 1_000).unwrap();
        let gpus = vec!["0".to_owned(), "1".to_owned()];
        assert_eq!((trace.epoch, trace.stretches, trace.gpus), (2, vec![(100, 110)], gpus));
        assert!(!trace.has_ended);
        assert!(parse("j 2 giga n1 m \n1100\nend\n", 1_000).unwrap().has_ended);
        assert_eq!(parse("j 2 giga", 0), None);
        assert_eq!(parse("j 2 giga n1 m \n", 0), None);
    }

    #[test]
    fn a_frozen_task_has_a_gap() {
        let trace = parse("j 1 giga n1 m \n100\n110\n9000\n9010\n", 0).unwrap();
        assert_eq!(trace.stretches, [(100, 110), (9_000, 9_010)]);
    }
}
