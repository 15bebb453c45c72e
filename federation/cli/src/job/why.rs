//! `federation job why`.

use serde_json::{Value, json};
use specs::unit::Timestamp;
use specs::wire::client::{JobSelector, JobWhy, QueueWhy, SiteCost, SiteWhy};
use specs::wire::method::Method;

use super::files::results;
use super::view::{name, state_text};
use crate::app::App;
use crate::error::Outcome;
use crate::options::Format;
use crate::output::{Item, Listed, Output, raw_note};

pub(crate) async fn run(app: &App, text: &str, output: Output) -> Outcome<()> {
    let mut client = app.client()?;
    let request = JobSelector { text: text.to_owned() };
    let answer: JobWhy = client.read(Method::JobWhy, &request).await?;
    let job = &answer.job;
    let results = results::obstacle(&mut client, job).await?;
    client.close().await;
    match output.format() {
        Format::Json => {
            let sites: Vec<Value> = answer.sites.iter().map(Listed::json).collect();
            let queue: Vec<Value> = answer
                .queue
                .iter()
                .map(|why| json!({ "constraint": why.constraint, "change": why.change }))
                .collect();
            let body = json!({ "job": job.json(), "queue": queue, "sites": sites });
            output.document("JobWhy", body)
        }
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
                    // Only waiting helps.
                    time if time.starts_with("time") => format!("; {time}"),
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

impl Listed for SiteWhy {
    const KIND: &'static str = "SiteWhy";
    const HEADERS: &'static [&'static str] = &["SITE", "CONSTRAINT", "WHAT WOULD CHANGE IT"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        vec![Item::of(&self.site), Item::of(&self.constraint), Item::of(&self.change)]
    }

    fn name(&self) -> String {
        self.site.to_string()
    }

    fn json(&self) -> Value {
        json!({
            "site": self.site.as_str(),
            "constraint": self.constraint,
            "change": self.change,
            "cost": self.cost.as_ref().map(cost_json),
        })
    }
}

fn cost_json(cost: &SiteCost) -> Value {
    json!({
        "wait_ms": cost.wait.0,
        "bring_ms": cost.bring.0,
        "missing_bytes": cost.missing_bytes,
        "run_ms": cost.run.0,
        "gpu_hour_micro_euro": cost.rate.0,
        "gpu_total_micro_euro": cost.total.0,
        "patience_ms": cost.patience.0,
        "stale": cost.stale,
        "late": cost.late,
        "best": cost.best,
    })
}
