//! `federation job ready`.

use federation_client::Client;
use federation_client::documents::to_json;
use federation_client::jobs::session::TaskAccess;
use federation_client::jobs::wait::find;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::Format;
use federation_terminal::output::{self, Output, note};
use federation_web::{JobReadiness, ReplicaTable};
use specs::unit::Millis;
use specs::wire::session::{JobTask, SessionKind};

use super::wait::with_deadline;

const CHECK_INTERVAL: Millis = Millis(1_000);

pub(crate) async fn run(app: &App, text: &str, output: Output) -> Outcome<()> {
    let begun = app.env().clock.now();
    let mut client = app.client_for_waiting()?;
    let resume = format!("federation job ready {text}");
    let waited = with_deadline(app, begun, &resume, Box::pin(wait(&mut client, text))).await;
    // An open session would delay the job's stop.
    client.close().await;
    let readiness = waited?;
    match output.format() {
        Format::Json => output.document("JobReadiness", to_json(readiness)),
        Format::Name => output::line(text, "\n"),
        Format::Table => output::line(&format!("{text} is ready"), "\n"),
    }
}

pub(super) async fn wait(client: &mut Client, text: &str) -> Outcome<JobReadiness> {
    let mut jobs = find(client, text).await?;
    // A user may see a job without the right to enter it, and would wait for ever.
    if let Some(job) = jobs.iter().find(|it| it.spec.expose.is_some() && !it.state.is_terminal()) {
        TaskAccess::new(client, JobTask { job: job.id, task: 0 })
            .stores(SessionKind::Serve)
            .await?;
    }
    let table = ReplicaTable::new(client.clone());
    let mut reported = String::new();
    loop {
        let readiness = JobReadiness::of(&table, &jobs).await?;
        if readiness.ready {
            return Ok(readiness);
        }
        if readiness.reason != reported {
            note(&readiness.reason);
            reported = readiness.reason;
        }
        client.env().sleep(CHECK_INTERVAL).await;
        jobs = find(client, text).await?;
    }
}
