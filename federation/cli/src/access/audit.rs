//! `federation audit ls` and `federation audit verify`.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use federation_client::Client;
use federation_client::ClientResult;
use federation_client::documents::audit::VerifiedCopy;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::note;
use specs::fault::FaultCode;
use specs::jobfile::closest;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{AuditList, AuditVerified, AuditVerify, ControllerView};
use specs::wire::method::{Method, rpc};
use specs::wire::secret::SECRET_USE_VERB;

use super::user::with_upgrade_hint;
use crate::controller::status::survey;
use crate::reservation::args::{Moment, parse_moment};

/// The default of `--limit` for a table without `--since`.
const TABLE_ENTRIES: u32 = 100;
/// How long a controller may take to verify one part of its copy.
const VERIFY_TIMEOUT: Millis = Millis(60_000);

#[derive(Debug, Subcommand)]
pub(crate) enum AuditCommand {
    /// List audit entries, oldest first
    Ls(AuditListArgs),
    /// Verify that each controller's copy of the audit log is complete and unmodified
    Verify(FormatArgs),
}

#[derive(Debug, Args)]
pub(crate) struct AuditListArgs {
    /// Only entries since this time: a duration such as `24h`, or a date and time
    #[arg(long, value_parser = parse_since, value_name = "TIME")]
    since: Option<Moment>,
    /// Only requests of this user or gateway
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    user: Option<String>,
    /// Only this API method, such as `job.cancel`, or all methods of a resource, such as `job`
    #[arg(long, value_parser = parse_verb)]
    verb: Option<String>,
    /// Only the newest N; 0 for all [default: 100 for a table without --since, otherwise all]
    #[arg(long, value_name = "N")]
    limit: Option<u32>,
    #[command(flatten)]
    format: FormatArgs,
}

pub(crate) async fn run(app: &App, command: AuditCommand) -> Outcome<()> {
    match command {
        AuditCommand::Ls(args) => list(app, args).await.map_err(with_upgrade_hint),
        AuditCommand::Verify(format) => verify(app, format).await.map_err(with_upgrade_hint),
    }
}

/// A date without a time means the start of that day.
fn parse_since(text: &str) -> Result<Moment, String> {
    parse_moment(text).or_else(|hint| parse_moment(&format!("{text}T00:00")).map_err(|_| hint))
}

fn parse_verb(text: &str) -> Result<String, String> {
    let methods = Method::ALL.iter().map(|method| method.as_str()).chain([SECRET_USE_VERB]);
    let mut known = methods.flat_map(|name| [name, name.split('.').next().unwrap_or(name)]);
    if known.clone().any(|name| name == text) {
        return Ok(text.to_owned());
    }
    let action = known.clone().find(|name| name.split('.').nth(1) == Some(text));
    match action.or_else(|| closest(text, &mut known)) {
        Some(near) => Err(format!("there is no such method; did you mean `{near}`?")),
        None => Err("there is no such method; `federation user whoami` lists them".into()),
    }
}

async fn list(app: &App, args: AuditListArgs) -> Outcome<()> {
    let output = app.output(args.format);
    let since = match args.since {
        Some(Moment::In(span)) => app.env().clock.wall().minus(Timestamp(span.0)),
        Some(Moment::At(at)) => at,
        None => Timestamp(0),
    };
    let is_brief = output.format() == Format::Table && args.since.is_none();
    let limit = args.limit.unwrap_or(if is_brief { TABLE_ENTRIES } else { 0 });
    let user = args.user.unwrap_or_default();
    let mut query =
        AuditList { since, user, verb: args.verb.unwrap_or_default(), before: 0, limit };
    let mut client = app.client()?;
    let mut entries = Vec::new();
    let mut missing = 0;
    loop {
        let page = client.call(rpc::AuditList, &query).await?;
        entries.extend(page.entries);
        missing += page.missing;
        query.before = page.next;
        query.limit = limit.saturating_sub(u32::try_from(entries.len()).unwrap_or(u32::MAX));
        if page.next == 0 || (limit > 0 && query.limit == 0) {
            break;
        }
    }
    client.close().await;
    entries.reverse();
    output.list(&entries, None)?;
    if query.before > 0 && args.limit.is_none() {
        note(&format!("these are the newest {limit}; for more, add --since or --limit"));
    }
    if missing > 0 {
        note(&format!("the leader cannot read {missing} entries; see `federation audit verify`"));
    }
    Ok(())
}

async fn verify(app: &App, format: FormatArgs) -> Outcome<()> {
    let rows = survey(app).await?.rows;
    let client = app.client()?;
    let copies = rows.iter().map(|row| async {
        VerifiedCopy { controller: row.view.id, outcome: verify_copy(&client, &row.view).await }
    });
    let mut copies = futures::future::join_all(copies).await;
    client.close().await;
    if copies.iter().all(|copy| copy.outcome.is_err())
        && let Some(first) = copies.pop()
    {
        return Ok(first.outcome.map(drop)?);
    }
    app.output(format).list(&copies, None)?;
    let mut verified = copies.iter().filter_map(|copy| copy.outcome.as_ref().ok());
    if verified.any(|verified| !verified.defects.is_empty()) {
        return Err(Failure::new(FaultCode::Internal, "a copy of the audit log is not intact")
            .with_hint("keep that controller's directory `audit` as evidence; see the manual's page \"Users and access\""));
    }
    if copies.iter().any(|copy| copy.outcome.is_err()) {
        return Err(Failure::new(
            FaultCode::Unreachable,
            "not every controller's copy was verified",
        ));
    }
    Ok(())
}

async fn verify_copy(client: &Client, controller: &ControllerView) -> ClientResult<AuditVerified> {
    let mut request = AuditVerify { after: None };
    let mut defects = Vec::new();
    loop {
        let part = client.call_at(&controller.address, rpc::AuditVerify, &request, VERIFY_TIMEOUT);
        let mut part: AuditVerified = part.await?;
        defects.append(&mut part.defects);
        if part.is_complete {
            return Ok(AuditVerified { defects, ..part });
        }
        request.after = Some(part.reached);
    }
}
