//! The job of a run: it writes down, a hundred times a second, that it is alive. One that is killed writes no end.

use std::env;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::thread;
use std::time::Duration;

use chaos_scenario::history::{AttemptTrace, RunTime};
use rustix::time::{ClockId, clock_gettime};

const GAP: Duration = Duration::from_millis(10);
/// A task that is silent for so long did not execute: busy machines are slower than that, though seldom.
const SILENCE_MILLIS: RunTime = 1_000;
const END: &str = "end";

/// Milliseconds since the machine started: one clock for all processes here.
pub(crate) fn now() -> RunTime {
    let time = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(time.tv_sec);
    let nanos = u64::try_from(time.tv_nsec);
    seconds.unwrap_or_default() * 1_000 + nanos.unwrap_or_default() / 1_000_000
}

/// The machine that this really runs on, whatever its agent believes: each has a network namespace.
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

/// Runs for so long, as a task of a job. False if it ended because another task is gone: `together`.
pub(crate) fn run(dir: &Path, milliseconds: u64, together: bool) -> anyhow::Result<bool> {
    let told = |name: &str| env::var(name).unwrap_or_default();
    let job = told("SPILLWAY_JOB_ID");
    let epoch = told("SPILLWAY_EPOCH");
    let node = told("SPILLWAY_NODE");
    let begun = now();
    // A second process of one attempt has a file of its own.
    let name = format!("{job}.{epoch}.{node}.{begun}.{}", std::process::id());
    let mut file = File::create_new(dir.join(name))?;
    let site = told("SPILLWAY_SITE");
    // Agents of earlier releases set only the second variable.
    let gpus = env::var("SPILLWAY_GPUS").unwrap_or_else(|_| told("CUDA_VISIBLE_DEVICES"));
    writeln!(file, "{job} {epoch} {site} {node} {} {gpus}", machine())?;
    for nth in 1_u64.. {
        let now = now();
        writeln!(file, "{now}")?;
        if now >= begun + milliseconds {
            writeln!(file, "{END}")?;
            break;
        }
        if together && nth % 50 == 0 && is_one_gone(dir, &format!("{job}.{epoch}."))? {
            return Ok(false);
        }
        thread::sleep(GAP);
    }
    Ok(true)
}

/// The notes of all tasks so far. Times count from `start`, and earlier ones are left out.
pub(crate) fn read(dir: &Path, start: RunTime) -> anyhow::Result<Vec<AttemptTrace>> {
    let mut traces = Vec::new();
    for entry in fs::read_dir(dir)? {
        traces.extend(parse(&fs::read_to_string(entry?.path())?, start));
    }
    traces.sort_by_key(AttemptTrace::first);
    Ok(traces)
}

/// None for one that has only begun to write.
pub(crate) fn parse(text: &str, start: RunTime) -> Option<AttemptTrace> {
    // The last line may be half there.
    let whole = text.get(..=text.rfind('\n')?)?;
    let (head, beats) = whole.split_once('\n')?;
    let mut words = head.split(' ');
    let mut word = || words.next().map(str::to_owned);
    let job = word()?;
    let epoch = word()?.parse().ok()?;
    let site = word()?;
    let node = word()?;
    let machine = word()?;
    let gpus = word().unwrap_or_default();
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
