//! Gives the reader of batch scripts what it needs from this process.

use std::env;
use std::path::{self, Path};

use federation_slurm::script::{self, BatchJob, Problem, Script, Submission};
use jiff::tz::TimeZone;
use specs::unit::Timestamp;

use super::flags::{JobFlags, environment};
use crate::error::{Failure, Outcome};
use crate::input_file;

pub(super) fn to_job(
    file: &Path,
    script: &Script,
    flags: &JobFlags,
    now: Timestamp,
) -> Outcome<BatchJob> {
    let directory = if flags.has_upload() { None } else { Some(current_directory()?) };
    let path = path::absolute(file).ok().filter(|path| path.is_file()).unwrap_or_default();
    let machine = rustix::system::uname();
    let now = jiff::Timestamp::from_millisecond(now.0.cast_signed()).unwrap_or_default();
    let submission = Submission {
        script,
        path: path.to_str().unwrap_or_default(),
        options: &[],
        environment: &environment(),
        directory: directory.as_deref(),
        host: machine.nodename().to_str().unwrap_or_default(),
        now: now.to_zoned_datetime(TimeZone::system()),
        check_command: |_, _| Ok(()),
    };
    script::read_with(&submission, flags)
        .map_err(|problems| Problem::fault(&problems, &input_file::name(file)).into())
}

fn current_directory() -> Outcome<String> {
    let path = env::current_dir()
        .map_err(|error| Failure::usage(format!("cannot read the current directory: {error}")))?;
    let text = path.into_os_string().into_string();
    text.map_err(|_| Failure::usage("the path of the current directory is not valid UTF-8"))
}

#[cfg(test)]
mod tests;
