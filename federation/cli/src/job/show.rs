//! `federation job show`, and the lookup of jobs by id, id prefix or name.

use federation_client::display::{self, joined, moment};
use federation_client::documents::job::{self, cause_text, host_text, name, number, state_text};
use federation_client::documents::job_file::{EnvValues, job_file_text};
use federation_client::documents::{Listed, bucket, job_files, to_json};
use federation_client::jobs::lookup::lookup_fault;
use federation_client::jobs::show::{Extent, ShownJobs, read};
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::{self, Output, note, pairs};
use serde_json::json;
use specs::job::progress::PROGRESS_RESOLUTION;
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::JobEndpoint;
use specs::wire::client::JobView;

use super::args::{JobShowArgs, ShowFormat};
use super::cancel::by_state;
use super::describe::{gang, spec_rows};
use super::lookup;

pub(crate) async fn run(app: &App, args: JobShowArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let values = if args.env { EnvValues::Shown } else { EnvValues::Hidden };
    let (format, extent) = match args.format {
        ShowFormat::Table | ShowFormat::Yaml => (Format::Table, Extent::First),
        ShowFormat::Json => (Format::Json, Extent::All),
        ShowFormat::Name => (Format::Name, Extent::All),
    };
    let mut shown = Vec::new();
    let mut faults = Vec::new();
    for text in &args.jobs {
        match read(&mut client, text, values, extent).await {
            Ok(jobs) => shown.push(jobs.with_files(&mut client, text).await?),
            Err(failure) if args.jobs.len() == 1 => return Err(failure.into()),
            Err(failure) => faults.push(lookup_fault(failure)?),
        }
    }
    let output = app.output(FormatArgs { format, no_headers: args.no_headers, is_wide: false });
    let output = output.as_of(client.close().await);
    match args.format {
        ShowFormat::Yaml => {
            let files: Vec<String> =
                shown.iter().map(|it| job_file_text(&it.spec, values)).collect();
            output::line(&files.join("---\n"), "")?;
        }
        ShowFormat::Json if args.jobs.len() > 1 => print_list(output, &shown)?,
        ShowFormat::Table | ShowFormat::Json | ShowFormat::Name => {
            for (nth, jobs) in shown.iter().enumerate() {
                if nth > 0 && format == Format::Table {
                    output::line("", "\n")?;
                }
                match jobs.only_job() {
                    Some(job) => print_one(output, jobs, job)?,
                    None => print_array(output, jobs)?,
                }
            }
        }
    }
    lookup::report(faults, app.terminal())
}

/// One list for several texts. Of an array, only the first element has the spec, which can be
/// large.
fn print_list(output: Output, shown: &[ShownJobs]) -> Outcome<()> {
    let mut items = Vec::new();
    for jobs in shown {
        let mut array = jobs.array();
        array.items[0].spec = Some(array.spec);
        items.extend(array.items);
    }
    let revision = shown.first().map(|jobs| jobs.views.revision);
    output.document_as_of("JobList", json!({ "items": items }), revision)
}

fn print_one(output: Output, shown: &ShownJobs, job: &JobView) -> Outcome<()> {
    let revision = Some(shown.views.revision);
    if output.format() == Format::Json {
        return output.document_as_of(JobView::KIND, to_json(shown.single()), revision);
    }
    let files = shown.files.get(&job.id).map(job_files::state_rows).unwrap_or_default();
    output.one(job, revision, || {
        [details(job), files, spec_rows(&shown.spec, shown.values)].concat()
    })?;
    if output.format() == Format::Table && !job.attempts.is_empty() {
        output::line("", "\n")?;
        output.list(&job.attempts, None)?;
    }
    Ok(())
}

/// Prints what the elements of an array share, then each element.
fn print_array(output: Output, shown: &ShownJobs) -> Outcome<()> {
    let ShownJobs { views, spec, values, files } = shown;
    let revision = Some(views.revision);
    match output.format() {
        Format::Json => output.document_as_of("JobList", to_json(shown.array()), revision),
        Format::Name => output.list(&views.jobs, revision),
        Format::Table => {
            let all = shown.count();
            if let Some(first) = views.jobs.first() {
                let mut rows = vec![
                    ("Name", spec.name().to_owned()),
                    ("Array", format!("{all} jobs: {}", by_state(&views.states))),
                    ("Class", format!("{}, priority {}", spec.class, spec.priority)),
                    ("Gang", gang(spec)),
                    ("Home", first.home.to_string()),
                    ("Submitter", first.submitter.clone()),
                    ("Submitted", moment(first.submitted_at)),
                ];
                rows.extend(job_files::array_row(files.values()));
                rows.extend(bucket::array_rows(files.values()));
                rows.extend(spec_rows(spec, *values));
                pairs(&rows)?;
                output::line("", "\n")?;
            }
            output.list(&views.jobs, revision)?;
            if views.cut {
                let shown = views.jobs.len();
                note(&format!("{shown} of {all} elements are shown; -o json prints all"));
            }
            Ok(())
        }
    }
}

/// The first node's address and the ports on which the job may listen.
fn address_text(endpoint: &JobEndpoint) -> String {
    let JobEndpoint { address, first_port, .. } = endpoint;
    match job::ports(endpoint).next_back() {
        Some(last_port) => format!("{address}, ports {first_port} to {last_port}"),
        None => address.clone(),
    }
}

/// The progress of the pull, and the image that the last attempt got.
fn image_rows(job: &JobView) -> Vec<(&'static str, String)> {
    let mut rows = Vec::new();
    if let Some(pull) = job.pull {
        let mut text = format!("{:.1} MB downloaded", pull.downloaded_bytes as f64 / 1e6);
        if job.spec.nodes > 1 {
            let ready = pull.nodes_ready;
            text += &format!(" on the slowest node; {ready} of {} have the image", job.spec.nodes);
        }
        rows.push(("Pull", text));
    }
    let Some(image) = job.attempts.last().and_then(|attempt| attempt.image.as_ref()) else {
        return rows;
    };
    rows.push(("Digest", image.digest.clone()));
    if image.lacks_root {
        let text =
            "as with `user: self`, not root: a node cannot map ids, and `node show` says why";
        rows.push(("Runs as", text.to_owned()));
    }
    rows
}

/// A job's state and placement.
pub(crate) fn details(job: &JobView) -> Vec<(&'static str, String)> {
    let spec = &job.spec;
    let mut details = vec![
        ("Id", job.id.to_string()),
        ("Number", number(job).map(|number| number.to_string()).unwrap_or_default()),
        ("Name", name(job)),
        ("State", state_text(job)),
        ("Reason", job.reason.clone()),
        ("Class", format!("{}, priority {}", spec.class, spec.priority)),
        ("Gang", gang(spec)),
        ("Home", job.home.to_string()),
        ("Runs at", host_text(job)),
        ("Nodes", joined(&job.nodes)),
        ("Epoch", job.epoch.to_string()),
        ("Submitter", job.submitter.clone()),
        ("Submitted", moment(job.submitted_at)),
        ("Started", moment(job.started_at)),
        ("Finished", moment(job.finished_at)),
        ("On partition", spec.on_partition.to_string()),
    ];
    details.extend(job.gaps.iter().map(|gap| ("Gap", gap.message.clone())));
    details.extend(image_rows(job));
    details.extend(job_files::work_folder_row(job));
    if let Some(endpoint) = &job.endpoint {
        details.push(("Address", address_text(endpoint)));
    }
    if let Some(expose) = &spec.expose {
        details.push(("Endpoint", expose.name.to_string()));
        details.push(("URL", crate::endpoint::url_text(&job.url).to_owned()));
    }
    if !job.session_obstacle.is_empty() {
        details.push(("Sessions", job.session_obstacle.clone()));
    }
    if let Some(cause) = cause_text(job.cause_number) {
        details.push(("Cause", cause.to_owned()));
    }
    if !job.next.is_empty() {
        details.push(("Next", job.next.clone()));
    }
    if let Some(due) = job.due {
        details.push(("Deadline", deadline_text(job, due)));
    }
    if spec.array > 1 {
        details.push(("Array", format!("{} of 0..{}", job.array_index, spec.array)));
    }
    if let Some(script) = &spec.script {
        details.push(("SLURM_JOB_ID", script.number(job.array_index).to_string()));
        details.extend(
            script.index(job.array_index).map(|it| ("SLURM_ARRAY_TASK_ID", it.to_string())),
        );
    }
    if let Some(saved_at) = job.saved_at {
        details.push(("Saved", moment(saved_at)));
    }
    if let Some(silence) = job.silence.filter(|span| *span > PROGRESS_RESOLUTION) {
        details.push(("Activity", format!("silent for {}", display::span(silence))));
    }
    if job.preemptions > 0 {
        details.push(("Preempted", times(job.preemptions)));
    }
    if !job.preempted.is_empty() {
        details.push(("Preempted jobs", joined(&job.preempted)));
    }
    if job.remote_age > Millis::ZERO {
        let text = format!("{} ago", display::span(job.remote_age));
        details.push(("Peer last seen", text));
    }
    details
}

/// The deadline, and whether it was missed. For an active job, its reason reports a miss.
fn deadline_text(job: &JobView, due: Timestamp) -> String {
    let missed = job.state.is_terminal() && job.finished_at > due;
    let late = Millis(job.finished_at.0.saturating_sub(due.0));
    let missed =
        if missed { format!(", missed by {}", display::span(late)) } else { String::new() };
    format!("{}{missed}", moment(due))
}

fn times(count: u32) -> String {
    if count == 1 { "once".into() } else { format!("{count} times") }
}
