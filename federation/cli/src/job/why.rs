//! `federation job why`.

use federation_client::documents::job::{name, state_text};
use federation_client::documents::to_json;
use federation_client::documents::why::JobWhyDocument;
use federation_client::jobs::files::results;
use specs::released::reason;
use specs::wire::client::{JobSelector, QueueWhy};
use specs::wire::method::rpc;

use crate::app::App;
use crate::error::Outcome;
use crate::options::Format;
use crate::output::{Output, raw_note};

pub(crate) async fn run(app: &App, text: &str, output: Output) -> Outcome<()> {
    let mut client = app.client()?;
    let request = JobSelector { text: text.to_owned() };
    let answer = client.call(rpc::JobWhy, &request).await?;
    let job = &answer.job;
    let results = results::obstacle(&mut client, job).await?;
    client.close().await;
    match output.format() {
        Format::Json => output.document("JobWhy", to_json(JobWhyDocument::from(&answer))),
        Format::Table => {
            raw_note(&format!("{} ({}) is {}\n", name(job), job.id, state_text(job)));
            if job.state.is_terminal() && !job.reason.is_empty() {
                raw_note(&format!("  {}\n", job.reason));
            }
            if let Some(results) = results {
                raw_note(&format!("  {results}\n"));
            }
            for QueueWhy { constraint, change } in &answer.queue {
                let change = match change.as_str() {
                    "" => String::new(),
                    time if reason::only_waiting_helps(time) => format!("; {time}"),
                    change => format!("; would help: {change}"),
                };
                raw_note(&format!("  {constraint}{change}\n"));
            }
            // A running job has no constraints to list.
            if answer.sites.is_empty() { Ok(()) } else { output.list(&answer.sites, None) }
        }
        Format::Name => output.list(&answer.sites, None),
    }
}
