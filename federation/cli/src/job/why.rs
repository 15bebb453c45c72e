//! `federation job why`.

use federation_client::documents::job::{cause_text, name, short_id, state_text, with_numbers};
use federation_client::documents::to_json;
use federation_client::documents::why::{JobWhyDocument, job_answer};
use federation_client::jobs::files::results;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::Format;
use federation_terminal::output::{Output, clean_lines, explain, raw_note};
use specs::released::reason;
use specs::wire::client::{JobSelector, JobWhy, QueueWhy, SiteGroup};
use specs::wire::failure::JobFailure;
use specs::wire::method::rpc;

pub(crate) async fn run(app: &App, text: &str, output: Output) -> Outcome<()> {
    let mut client = app.client()?;
    let request = JobSelector { text: text.to_owned() };
    let answer = client.call(rpc::JobWhy, &request).await?;
    let results = results::obstacle(&mut client, &answer.job).await?;
    client.close().await;
    match output.format() {
        Format::Json => output.document("JobWhy", to_json(JobWhyDocument::from(&answer))),
        Format::Table => print(answer, results.as_deref(), output),
        Format::Name => output.list(&answer.sites, None),
    }
}

fn print(mut answer: JobWhy, results: Option<&str>, output: Output) -> Outcome<()> {
    let mut id = answer.job.id.to_string();
    if output.is_interactive() {
        id = short_id(&answer.job);
        name_jobs_by_number(&mut answer);
    }
    let job = &answer.job;
    if let Some(line) = job_answer(&answer) {
        output.headline(&line)?;
    }
    let is_active = !job.state.is_terminal() && !job.reason.is_empty();
    let because = if is_active { format!(": {}", job.reason) } else { String::new() };
    explain(&format!("{} ({id}) is {}{because}", name(job), state_text(job)), output);
    if let Some(failure) = &answer.failure {
        raw_note(&failure_text(failure));
    }
    let is_explained = answer.failure.as_ref().is_some_and(|it| it.description == job.reason);
    if job.state.is_terminal() && !job.reason.is_empty() && !is_explained {
        explain(&format!("  {}", job.reason), output);
    }
    for gap in &job.gaps {
        explain(&format!("  gap: {}", gap.message), output);
    }
    if let Some(results) = results {
        explain(&format!("  {results}"), output);
    }
    for QueueWhy { constraint, change } in &answer.queue {
        let change = match change.as_str() {
            "" => String::new(),
            time if reason::only_waiting_helps(time) => format!("; {time}"),
            change => format!("; would help: {change}"),
        };
        explain(&format!("  {constraint}{change}"), output);
    }
    // A running job has no constraints to list.
    let groups = SiteGroup::nearest_first(&answer.sites);
    if groups.is_empty() { Ok(()) } else { output.list(&groups, None) }
}

fn name_jobs_by_number(JobWhy { job, sites, queue, .. }: &mut JobWhy) {
    job.reason = with_numbers(&job.reason, job);
    let sites = sites.iter_mut().flat_map(|why| [&mut why.constraint, &mut why.change]);
    let queue = queue.iter_mut().flat_map(|why| [&mut why.constraint, &mut why.change]);
    for text in sites.chain(queue) {
        *text = with_numbers(text, job);
    }
}

fn failure_text(failure: &JobFailure) -> String {
    let JobFailure { epoch, host, description, stderr, .. } = failure;
    let node = failure.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
    let cause = cause_text(failure.cause_number).unwrap_or("unknown");
    let mut text = format!("  attempt {epoch} failed{node} at {host} (cause: {cause})\n");
    text += &format!("  {description}\n");
    if let Some(task) = failure.task.filter(|_| !stderr.is_empty()) {
        text += &format!("  the standard error of task {task} ends with:\n");
        // A progress bar overwrites its line.
        for line in stderr.lines().filter_map(|line| line.rsplit('\r').find(|it| !it.is_empty())) {
            text += &format!("    {line}\n");
        }
    }
    clean_lines(&text)
}
