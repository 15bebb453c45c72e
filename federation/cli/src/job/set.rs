//! `federation job set`: changes queued or running jobs.

use clap::{ArgGroup, Args};
use federation_client::display::span;
use federation_client::documents::job::name;
use federation_client::jobs::flags::parse_time;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::{FormatArgs, parse_span};
use federation_terminal::output::note;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{JobSet, JobState};
use specs::wire::method::rpc;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("changes").required(true).multiple(true))]
pub(crate) struct SetArgs {
    /// A job name, number, id or id prefix
    job: String,
    /// Stop the job after this long, counted from its start: `90m`, `3d`, or `none`
    #[arg(long = "time", short = 't', alias = "time-limit", value_parser = parse_limit, value_name = "SPAN", group = "changes")]
    time_limit: Option<Millis>,
    /// The priority of a queued job, from 0 to 100 and within its account's limit
    #[arg(long, value_name = "N", group = "changes")]
    priority: Option<u32>,
    #[command(flatten)]
    format: FormatArgs,
}

/// Zero stands for no limit.
fn parse_limit(text: &str) -> Result<Millis, String> {
    let Ok(text) = parse_time(text);
    match text.as_str() {
        "none" => Ok(Millis::ZERO),
        text => match parse_span(text)? {
            Millis::ZERO => Err("0 would stop the job at once; write `none` for no limit".into()),
            limit => Ok(limit),
        },
    }
}

pub(crate) async fn run(app: &App, args: SetArgs) -> Outcome<()> {
    let mut client = app.client()?;
    if args.priority.is_some() {
        client.require_version(ClusterVersion::V35, "changing a priority").await?;
    }
    let request = JobSet {
        text: args.job,
        time_limit: args.time_limit.unwrap_or_default(),
        keeps_time_limit: args.time_limit.is_none(),
        priority: args.priority,
    };
    let done = client.call(rpc::JobSet, &request).await?;
    client.close().await;
    app.output(args.format).list(&done.jobs, None)?;
    if let Some(priority) = args.priority {
        note(&format!("the priority is {priority}"));
    }
    match args.time_limit {
        Some(Millis::ZERO) => note("the time limit is removed"),
        Some(limit) => note(&format!("the time limit is {}, counted from the start", span(limit))),
        None => {}
    }
    for job in done.jobs.iter().filter(|job| job.state == JobState::Stopping) {
        note(&format!("{} is already being stopped, and this does not cancel the stop", name(job)));
    }
    done.remarks.iter().for_each(|remark| note(remark));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_a_span_or_none() {
        assert_eq!(parse_limit("3d"), Ok(Millis(259_200_000)));
        assert_eq!(parse_limit("none"), Ok(Millis::ZERO));
        assert!(parse_limit("0s").is_err());
        assert!(parse_limit("soon").is_err());
    }
}
