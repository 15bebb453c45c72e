//! `federation job rerun`.

use clap::Args;
use federation_client::documents::job;
use federation_client::documents::job_file::{EnvValues, editable_file};
use federation_client::jobs::show::{Extent, read};
use specs::id::{JobName, NAME_LEN_MAX};
use specs::job::container::ARRAY_INDEX_VARIABLE;
use specs::job::output_files::placeholders;
use specs::job::{CPU_MILLI_DEFAULT, JobSpec, MEMORY_MIB_DEFAULT};
use specs::wire::client::JobView;

use super::flags::JobFlags;
use super::input::{self, Input};
use super::session::interactive::make_interactive;
use super::submit::{self, SubmitArgs};
use crate::app::App;
use crate::error::{Failure, Outcome};
use crate::output::note;

#[derive(Debug, Args)]
pub(crate) struct JobRerunArgs {
    /// A job name, id or id prefix; `sweep[3]` or `sweep[3-9]` for elements of an array
    #[arg(value_name = "JOB")]
    text: String,
    /// Leave out its dependencies (`spec.after`)
    #[arg(long, conflicts_with = "after")]
    no_after: bool,
    /// Leave out its reservation (`spec.reservation`)
    #[arg(long, conflicts_with = "reservation")]
    no_reservation: bool,
    #[command(flatten)]
    submit: SubmitArgs,
    #[command(flatten)]
    job: JobFlags,
}

pub(crate) async fn run(app: &App, args: JobRerunArgs) -> Outcome<()> {
    let begun = app.env().clock.now();
    let mut client = app.client()?;
    let shown = read(&mut client, &args.text, EnvValues::Shown, Extent::All).await?;
    client.close().await;
    let original = shown.spec.as_ref();
    let mut spec = if args.job.is_empty() {
        original.clone()
    } else {
        input::from_tree(editable_file(&without_defaults(original), EnvValues::Shown), &args.job)?
    };
    if original.launch.is_interactive {
        make_interactive(&mut spec)?;
    }
    keep_uploads(original, &mut spec, &args.job);
    if original.container.is_none() && spec.container.is_some() && spec.env.contains_key("PATH") {
        note("note: the job's own `PATH` replaces that of the image");
    }
    if args.no_after {
        spec.after.0.all.clear();
    }
    if args.no_reservation {
        spec.reservation = None;
    }
    let jobs = &shown.views.jobs;
    let is_whole = args.text == original.name()
        || u32::try_from(jobs.len()) == Ok(original.array)
        || spec.array != original.array;
    let inputs = if is_whole {
        vec![Input::new(args.text.into(), spec)]
    } else {
        jobs.iter().map(|job| element(&spec, job)).collect::<Outcome<_>>()?
    };
    submit::submit(app, begun, &args.submit, inputs).await
}

/// The new job uses the stored uploads, except the one that `--upload` replaces.
fn keep_uploads(original: &JobSpec, spec: &mut JobSpec, flags: &JobFlags) {
    let stored = original.files.iter().flat_map(|files| &files.uploads);
    let stored = stored.filter(|upload| !flags.has_upload() || !upload.to.is_empty());
    for (upload, before) in spec.files.iter_mut().flat_map(|it| &mut it.uploads).zip(stored) {
        upload.clone_from(before);
    }
}

/// The CPU and memory that a job without GPUs has by default must not become its limits when the
/// flags give it GPUs.
fn without_defaults(original: &JobSpec) -> JobSpec {
    let mut spec = original.clone();
    if spec.is_cpu_only() && spec.needs.cpu_milli == CPU_MILLI_DEFAULT {
        spec.needs.0.cpu_milli = 0;
    }
    if spec.is_cpu_only() && spec.needs.memory_mib == MEMORY_MIB_DEFAULT {
        spec.needs.0.memory_mib = 0;
    }
    spec
}

/// A single job that repeats one element of an array.
fn element(array: &JobSpec, job: &JobView) -> Outcome<Input> {
    let name = job::name(job);
    let mut spec = JobSpec { array: 1, array_running_max: 0, ..array.clone() };
    // Under the array's name, this job would stand for the whole array in `--after` and `job
    // state`.
    if array.name() == job.spec.name() {
        spec.set_name(&element_name(array.name(), job.array_index)?);
    }
    // A batch script keeps its index, and its files are named by its new numbers.
    if let Some(script) = &mut spec.script {
        script.repeated = script.repeated.or(Some(job.array_index));
        script.job_name = script.name(array).to_owned();
        return Ok(Input::new(name.into(), spec));
    }
    // The agent would assign it the index 0.
    if array.container.is_some() {
        spec.env.insert(ARRAY_INDEX_VARIABLE.into(), job.array_index.to_string());
    } else if array.command.first().is_some_and(|program| program.contains('=')) {
        let message = format!("cannot repeat {name} alone: the name of its program contains `=`");
        return Err(Failure::usage(message).with_hint("repeat the whole array"));
    } else {
        let index = format!("{ARRAY_INDEX_VARIABLE}={}", job.array_index);
        spec.command.splice(..0, ["/usr/bin/env".to_owned(), index]);
    }
    spec.output_files.0.stdout =
        element_pattern(&array.output_files.stdout, array.name(), job.array_index);
    spec.output_files.0.stderr =
        element_pattern(&array.output_files.stderr, array.name(), job.array_index);
    // In the work folder no other job has the file, and `outputs` may name it.
    let files = &mut spec.output_files.0;
    for (own, pattern) in [
        (&mut files.stdout, &array.output_files.stdout),
        (&mut files.stderr, &array.output_files.stderr),
    ] {
        if array.files.is_some()
            && !pattern.starts_with('/')
            && placeholders(pattern).next().is_none()
        {
            own.clone_from(pattern);
        }
    }
    Ok(Input::new(name.into(), spec))
}

fn element_name(array: &str, index: u32) -> Outcome<JobName> {
    let suffix = format!("-{index}");
    let kept: String = array.chars().take(NAME_LEN_MAX - suffix.len()).collect();
    JobName::new(&format!("{kept}{suffix}")).map_err(|error| Failure::usage(error.to_string()))
}

/// The element's own output file. A file that all elements share gets the index as a suffix, since
/// a single job would replace it.
fn element_pattern(pattern: &str, array: &str, index: u32) -> String {
    let is_shared = !placeholders(pattern).any(|c| matches!(c, 'a' | 'j'));
    let parts =
        pattern.split("%%").map(|part| part.replace("%a", &index.to_string()).replace("%x", array));
    let path = parts.collect::<Vec<_>>().join("%%");
    if is_shared && !matches!(pattern, "" | "/dev/null") { format!("{path}.{index}") } else { path }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_element_writes_only_to_its_own_files() {
        for (pattern, expected) in [
            ("/logs/%x-%a.out", "/logs/sweep-3.out"),
            ("/logs/%j.100%%a", "/logs/%j.100%%a"),
            ("/logs/%x.out", "/logs/sweep.out.3"),
            ("", ""),
        ] {
            assert_eq!(element_pattern(pattern, "sweep", 3), expected);
        }
    }

    #[test]
    fn a_repeated_element_has_a_name_of_its_own() {
        assert_eq!(element_name("sweep", 3).unwrap().as_str(), "sweep-3");
        assert_eq!(
            element_name(&"a".repeat(NAME_LEN_MAX), 42).unwrap().as_str().len(),
            NAME_LEN_MAX
        );
    }
}
