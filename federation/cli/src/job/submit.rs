//! `federation job run`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;

use clap::{Args, ValueHint};
use federation_client::documents::job::JobSubmittedDocument;
use federation_client::documents::to_json;
use federation_client::jobs::files::upload::PendingUploads;
use federation_client::jobs::flags::JobFlags;
use federation_client::jobs::submit::new_request_id;
use federation_client::jobs::wait::all_complete;
use federation_client::{Client, ClientError, ClientResult, jobs};
use federation_slurm::folder_access;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::{self, Console, Output, note};
use serde_json::{Value, json};
use specs::fault::FaultCode;
use specs::id::{JobId, RequestId};
use specs::unit::{Instant, Timestamp};
use specs::wire::client::{JobSubmit, JobSubmitted};

use super::architectures::ImageArchitectures;
use super::input::{self, Input};
use super::session::interactive;
use super::{cost, dependencies, fetch, logs, wait};

/// The default name of an interactive job.
const INTERACTIVE_NAME: &str = "interactive";

pub(crate) async fn run(app: &App, args: RunArgs) -> Outcome<()> {
    let begun = app.env().clock.now();
    let now = app.env().clock.wall();
    if args.interactive {
        let input = read_interactive(&args.files, &args.job, now)?;
        input.print_warnings();
        return submit(app, begun, &args.submit, vec![input]).await;
    }
    let inputs =
        input::read(&args.files, &args.job, now).into_iter().collect::<Outcome<Vec<_>>>()?;
    if args.job.name.is_some() && inputs.len() > 1 {
        return Err(for_one_job("--name", inputs.len()));
    }
    inputs.iter().for_each(Input::print_warnings);
    submit(app, begun, &args.submit, inputs).await
}

/// A job file or an `#SBATCH` script gives the resources, and a shell replaces its command.
fn read_interactive(operands: &[OsString], flags: &JobFlags, now: Timestamp) -> Outcome<Input> {
    let mut inputs = input::read(operands, flags, now).into_iter().collect::<Outcome<Vec<_>>>()?;
    if inputs.len() > 1 {
        return Err(Failure::usage("--interactive works with one job file"));
    }
    let mut input = match inputs.pop() {
        Some(input) => input,
        None => input::from_words(INTERACTIVE_NAME.into(), &["sh".into()], flags)?,
    };
    let is_script = operands.first().is_some_and(|it| input::is_script_file(it.as_ref()));
    let is_command = flags.operands_are_command || (is_script && input.spec.script.is_none());
    if !is_command {
        input.spec.command = vec![interactive::SHELL.into()];
        input.warnings = Vec::from_iter(jobs::source::plain_secrets(&input.spec));
        if !operands.is_empty() {
            note(&format!("note: a shell replaces the command of {}", input.file.display()));
        }
    }
    interactive::make_interactive(&mut input.spec)?;
    Ok(input)
}

/// Submits jobs, and waits for them if `args` request it. `--timeout` counts from `begun`.
pub(crate) async fn submit(
    app: &App,
    begun: Instant,
    args: &SubmitArgs,
    mut inputs: Vec<Input>,
) -> Outcome<()> {
    check(args, &inputs)?;
    let specs = inputs.iter_mut().map(|input| &mut input.spec);
    let target = args.fetch.as_deref().map(|folder| fetch::prepare(folder, specs)).transpose()?;
    let output = app.output(args.format);
    let uploads = PendingUploads::scan(inputs.iter().map(|input| &input.spec), &Console)?;
    if !args.yes && !inputs.iter().all(|input| input.allows_large_upload) {
        uploads.check_size(&Console)?;
    }
    let mut client = app.client()?;
    if inputs.len() > 1 {
        Box::pin(check_at_site(&mut client, &inputs, output)).await?;
    }
    let mut images = ImageArchitectures::default();
    for input in &mut inputs {
        Box::pin(images.infer(&mut client, &mut input.spec)).await;
    }
    let specs = inputs.iter_mut().map(|input| &mut input.spec).collect();
    jobs::submit::prepare(&mut client, specs, uploads, app.timeout()).await?;
    if let Some(input) = inputs.pop_if(|input| input.spec.launch.is_interactive) {
        return Box::pin(interactive::run(app, client, input.spec)).await;
    }
    let ids = if inputs.len() == 1 {
        submit_one(&mut client, args, inputs.remove(0), output).await?
    } else {
        submit_many(&mut client, args, inputs, output).await?
    };
    let Some(&first) = ids.first() else {
        return Err(Failure::internal("the answer names no job"));
    };
    if args.follow {
        let client = client.within(federation_client::BUDGET);
        let ends = logs::follow_to_end(app, begun, client, first).await?;
        let Some(ends) = ends else { return Ok(()) };
        let fetched = fetch::copy_results(app, target.as_ref(), &ends).await;
        return wait::exit_as(&ends).and(fetched);
    }
    if !args.waits() {
        client.close().await;
        return Ok(());
    }
    let mut client = client.within(federation_client::BUDGET);
    let resume = format!("federation job wait {first}");
    let work = async {
        let all = all_complete(&mut client, &ids).await;
        all.map_err(|failure| wait::abort(app, failure, &resume))
    };
    let ends = wait::with_deadline(app, begun, &resume, work).await?;
    let output = output.at(client.env().clock.wall());
    client.close().await;
    let fetched = fetch::copy_results(app, target.as_ref(), &ends).await;
    wait::conclude(output, &ends).and(fetched)
}

/// Refuses flags that need a single job when there are several.
fn check(args: &SubmitArgs, inputs: &[Input]) -> Outcome<()> {
    if inputs.len() > 1 && args.follow {
        return Err(for_one_job("--follow", inputs.len()));
    }
    if inputs.len() > 1 && args.fetch.is_some() {
        return Err(for_one_job("--fetch", inputs.len()));
    }
    if inputs.len() > 1 && args.request_id.is_some() {
        return Err(for_one_job("--request-id", inputs.len()));
    }
    match inputs.iter().map(|input| &input.spec).find(|spec| args.follow && spec.array > 1) {
        None => Ok(()),
        Some(spec) => {
            let what = format!("{} is an array of {} jobs", spec.name(), spec.array);
            let hint = "use --wait, and `federation job logs -f --index N`";
            Err(Failure::usage(what).with_hint(hint))
        }
    }
}

/// Fails if the site would refuse any of the files, and reports each of those.
async fn check_at_site(client: &mut Client, inputs: &[Input], output: Output) -> Outcome<()> {
    let refusals = jobs::submit::refusals(client, dependencies::detach(inputs)).await?;
    let Some(first) = refusals.iter().flatten().next().cloned() else { return Ok(()) };
    let withheld = ClientError::new(FaultCode::Conflict, "another file was refused");
    let mut items = Vec::new();
    for (input, refusal) in inputs.iter().zip(&refusals) {
        let file = input.file.to_string_lossy();
        if let Some(refusal) = refusal {
            note(&format!("{file} was not submitted: {}", refusal.message()));
        }
        let failure = refusal.as_ref().unwrap_or(&withheld);
        items.push(failed_item(&file, &new_request_id(client)?, failure));
    }
    note(&format!("none of the {} jobs was submitted", inputs.len()));
    if let Format::Json = output.format() {
        output.document("JobsSubmitted", json!({ "items": items }))?;
    }
    Err(first.into())
}

fn failed_item(file: &str, request: &RequestId, failure: &ClientError) -> Value {
    let error = json!({ "code": failure.code().to_string(), "message": failure.message() });
    json!({ "file": file, "request": request.as_str(), "error": error })
}

fn for_one_job(flag: &str, count: usize) -> Failure {
    Failure::usage(format!("{flag} works with one job file, but {count} were given"))
        .with_hint("submit them one by one")
}

async fn submit_one(
    client: &mut Client,
    args: &SubmitArgs,
    Input { spec, remark, .. }: Input,
    output: Output,
) -> Outcome<Vec<JobId>> {
    let request = match &args.request_id {
        Some(request) => request.clone(),
        None => new_request_id(client)?,
    };
    let is_exposed = spec.expose.is_some();
    let done = jobs::submit::submit(client, &request, spec.clone()).await?;
    if let Some(warning) = folder_access::warning(&spec, done.unix_user.as_ref()) {
        note(&format!("warning: {warning}"));
    }
    if is_exposed {
        note(&format!("URL: {}", crate::endpoint::url_text(&done.url)));
    }
    cost::note_highest(done.highest_cost);
    let remarks: Vec<&str> = [&remark, &done.remark]
        .into_iter()
        .map(String::as_str)
        .filter(|it| !it.is_empty())
        .collect();
    if !remarks.is_empty() {
        note(&format!("note: {}", remarks.join("; ")));
    }
    if args.waits() || args.follow {
        note_submitted(output, &done);
    } else {
        print_submitted(output, &request, &done).map_err(|failure| unprinted(failure, &request))?;
    }
    Ok(done.jobs)
}

/// Submits the jobs of several files and reports the outcome of each. Fails with the error of the
/// first that was not admitted.
async fn submit_many(
    client: &mut Client,
    args: &SubmitArgs,
    inputs: Vec<Input>,
    output: Output,
) -> Outcome<Vec<JobId>> {
    let mut files = Vec::new();
    let mut requests = Vec::new();
    for Input { file, spec, remark, .. } in inputs {
        if !remark.is_empty() {
            note(&format!("note: {}: {remark}", file.display()));
        }
        files.push(file);
        requests.push(JobSubmit { request: new_request_id(client)?, spec: Arc::new(spec) });
    }
    let outcomes = jobs::submit::submit_all(client, &requests).await;
    let costs: Vec<_> = outcomes.iter().flatten().filter_map(|done| done.highest_cost).collect();
    cost::note_total(&costs, files.len());
    for (file, outcome) in files.iter().zip(&outcomes) {
        if let Ok(done) = outcome
            && !done.remark.is_empty()
        {
            note(&format!("note: {}: {}", file.display(), done.remark));
        }
    }
    let results: Vec<_> = requests.into_iter().map(|it| it.request).zip(outcomes).collect();
    if !args.wait || results.iter().any(|(_, outcome)| outcome.is_err()) {
        print_all(output, &files, &results)?;
    } else {
        results.iter().flat_map(|(_, done)| done).for_each(|done| note_submitted(output, done));
    }
    let all = results.into_iter().map(|(_, outcome)| outcome.map(|done| done.jobs));
    Ok(all.collect::<ClientResult<Vec<_>>>()?.concat())
}

/// The error for a job that was admitted, but whose id could not be printed.
fn unprinted(failure: Failure, request: &RequestId) -> Failure {
    if matches!(failure, Failure::Closed) {
        return failure;
    }
    let message =
        format!("the job was submitted, but its id could not be printed: {}", failure.message());
    Failure::new(FaultCode::OutcomeUnknown, message)
        .with_hint("do not submit it again, or repeat it with the request below as --request-id")
        .with_request(request.as_str())
}

/// A person gets the number of a job or an array. A script gets each id.
fn names(done: &JobSubmitted, is_terminal: bool) -> Vec<String> {
    if is_terminal && done.script_number != 0 {
        return vec![done.script_number.to_string()];
    }
    done.jobs.iter().map(ToString::to_string).collect()
}

fn note_submitted(output: Output, done: &JobSubmitted) {
    for name in names(done, output.terminal().is_stderr) {
        note(&format!("submitted {name}"));
    }
}

fn print_submitted(output: Output, request: &RequestId, done: &JobSubmitted) -> Outcome<()> {
    match output.format() {
        Format::Json => {
            output.document("JobSubmitted", to_json(JobSubmittedDocument::new(request, done)))
        }
        Format::Table | Format::Name => {
            let names = names(done, output.is_interactive());
            output::line(&names.join("\n"), "\n")?;
            if done.repeated {
                note("this request was already accepted; nothing new was submitted");
            }
            if done.jobs.len() == 1 && output.format() == Format::Table {
                note(&format!("follow it with: federation job logs -f {}", names[0]));
            }
            Ok(())
        }
    }
}

/// Prints the ids of the admitted jobs in file order, and the errors of the others on stderr.
fn print_all(
    output: Output,
    files: &[PathBuf],
    results: &[(RequestId, ClientResult<JobSubmitted>)],
) -> Outcome<()> {
    let mut lines = String::new();
    let mut items = Vec::new();
    for (file, (request, outcome)) in files.iter().zip(results) {
        let file = file.to_string_lossy();
        match outcome {
            Ok(done) => {
                lines.extend(names(done, output.is_interactive()).into_iter().map(|it| it + "\n"));
                let mut item = to_json(JobSubmittedDocument::new(request, done));
                item["file"] = json!(file);
                items.push(item);
            }
            Err(failure) => {
                note(&format!("{file} was not submitted: {}", failure.message()));
                items.push(failed_item(&file, request, failure));
            }
        }
    }
    match output.format() {
        Format::Json => output.document("JobsSubmitted", json!({ "items": items })),
        Format::Table | Format::Name => output::line(&lines, ""),
    }
}

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// Job files (YAML, JSON or TOML), a script that begins with `#!`, or a command after `--`; `-`
    /// reads stdin. A local script or job file is read here, also after `--`. Flags go before a
    /// script or command
    #[arg(required_unless_present = "interactive", value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub(crate) files: Vec<OsString>,
    /// Wait for GPUs, and open a shell, or run the command after `--`. The job ends with it
    #[arg(long, short = 'i', conflicts_with_all = ["wait", "follow", "fetch", "array", "request_id"])]
    pub(crate) interactive: bool,
    #[command(flatten)]
    pub(crate) submit: SubmitArgs,
    #[command(flatten)]
    pub(crate) job: JobFlags,
}

#[derive(Debug, Args)]
pub(crate) struct SubmitArgs {
    /// Wait, and exit with the job's exit code
    #[arg(long)]
    pub(crate) wait: bool,
    /// Stream the job's output, and exit with the job's exit code
    #[arg(long, short, conflicts_with = "wait")]
    pub(crate) follow: bool,
    /// Wait, and copy the job's results into this folder. A file that has changed there since the
    /// submission stays as it is [default: the current folder]
    #[arg(long, value_name = "DIR", num_args = 0..=1, default_missing_value = ".", value_hint = ValueHint::DirPath)]
    pub(crate) fetch: Option<PathBuf>,
    /// Allow an upload of more than 10 GiB or 200,000 files
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
    /// An idempotency key: repeating the command with the same id does not submit the job again
    #[arg(long, value_name = "ID")]
    pub(crate) request_id: Option<RequestId>,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
}

impl SubmitArgs {
    fn waits(&self) -> bool {
        self.wait || self.fetch.is_some()
    }
}
