//! `federation site pause`, `resume`, `drain` and `leave`.

use clap::Args;
use federation_client::display::moment;
use federation_client::documents::site::stage_word;
use federation_client::pages;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::FormatArgs;
use federation_terminal::output::note;
use specs::id::SiteId;
use specs::site::PeeringStage;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{LoanViews, PeeringRequest, PeeringView, SiteView};
use specs::wire::method::rpc;

use super::lend_rules::parse_span_or_zero;

#[derive(Debug, Args)]
pub(crate) struct PeerDrainArgs {
    /// The peer
    name: SiteId,
    /// After this time, stop the peer's protected jobs too, and bring this site's jobs back
    #[arg(long, value_name = "SPAN", value_parser = parse_span_or_zero)]
    deadline: Option<Millis>,
}

#[derive(Debug, Args)]
pub(crate) struct PeerLeaveArgs {
    #[command(flatten)]
    drain: PeerDrainArgs,
    /// End the peering without the peer's confirmation; lists the jobs whose result or output is
    /// lost
    #[arg(long, conflicts_with = "deadline")]
    force: bool,
    /// List the jobs at either site, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    format: FormatArgs,
}

pub(super) async fn pause(app: &App, peer: SiteId) -> Outcome<()> {
    set(app, &PeeringRequest { peer: peer.clone(), stage: PeeringStage::Paused, deadline: None })
        .await?;
    note(&format!("nothing new is sent or lent to {peer}; running jobs continue"));
    Ok(())
}

pub(super) async fn resume(app: &App, peer: SiteId) -> Outcome<()> {
    set(app, &PeeringRequest { peer: peer.clone(), stage: PeeringStage::Active, deadline: None })
        .await?;
    note(&format!(
        "this site has resumed its peering with {peer}; a pause at {peer} ends only there"
    ));
    Ok(())
}

pub(super) async fn drain(app: &App, args: PeerDrainArgs) -> Outcome<()> {
    let PeerDrainArgs { name, deadline } = args;
    set(app, &PeeringRequest { peer: name.clone(), stage: PeeringStage::Draining, deadline })
        .await?;
    note(&format!("{name} is being drained; `federation site show {name}` lists what is left"));
    Ok(())
}

pub(super) async fn leave(app: &App, args: PeerLeaveArgs) -> Outcome<()> {
    let PeerDrainArgs { name, deadline } = args.drain;
    if args.force || args.dry_run {
        list_jobs(app, &name, args.format).await?;
    }
    if args.dry_run {
        note("nothing is changed");
        return Ok(());
    }
    let stage = if args.force { PeeringStage::Forced } else { PeeringStage::Leaving };
    // The site forgets what it knows of the peer soon after the request.
    let views = super::requests::all(app, rpc::SiteList).await;
    set(app, &PeeringRequest { peer: name.clone(), stage, deadline }).await?;
    note_last_month(&views.map(|(views, _)| views.sites).unwrap_or_default(), &name, args.force);
    note(&format!(
        "the end of the peering deletes the trust in {name}, its grants, its lend rules, its link speed \
         and its share in secrets and registry logins"
    ));
    if args.force {
        note(&format!("any jobs of this site at {name} restart when their loans have expired"));
    }
    note(&format!(
        "this site is leaving {name}; `federation site show {name}` lists what it waits for"
    ));
    Ok(())
}

fn note_last_month(sites: &[SiteView], peer: &SiteId, is_forced: bool) {
    let older = sites.iter().find(|view| (view.own || view.site == *peer) && view.is_older);
    let is_silent = sites.iter().any(|view| view.site == *peer && !view.connected);
    let version = ClusterVersion::V35;
    let reason = match older {
        _ if is_forced => "with --force".to_owned(),
        Some(view) => format!("because {} is below site version {version}", view.site),
        None if is_silent => {
            format!("if {peer}, which is not connected, is below site version {version}")
        }
        None => return note(&format!("both sites close their last month when {peer} is left")),
    };
    note(&format!(
        "warning: the last month with {peer} stays open {reason}; compare the digests of its \
         statements with the peer's owner"
    ));
}

async fn list_jobs(app: &App, peer: &SiteId, format: FormatArgs) -> Outcome<()> {
    let (views, _) = super::requests::all(app, rpc::SiteList).await?;
    let peering = views.sites.into_iter().find(|view| view.site == *peer).and_then(|it| it.peering);
    for job in peering.iter().flat_map(|peering| &peering.jobs_with_pending_files) {
        note(&format!("with --force, files of {job} do not reach its home"));
    }
    let mut client = app.client()?;
    let LoanViews { revision, mut loans, .. } = pages::loans(&mut client).await?;
    client.close().await;
    loans.retain(|loan| (loan.home == *peer) != (loan.host == *peer));
    if loans.is_empty() {
        return Ok(());
    }
    note(
        "with --force, the end, the output and the files of these attempts do not reach their homes:",
    );
    app.output(format).list(&loans, Some(revision))
}

async fn set(app: &App, request: &PeeringRequest) -> Outcome<()> {
    let mut client = app.client()?;
    client.require_version(ClusterVersion::RECALLS, "pausing, draining or leaving a peer").await?;
    if request.stage >= PeeringStage::Leaving {
        client.call(rpc::SiteLeave, request).await?;
    } else {
        client.call(rpc::SitePause, request).await?;
    }
    client.close().await;
    Ok(())
}

/// The rows of `site show`. Empty ones are not printed.
pub(super) fn details(view: &PeeringView) -> Vec<(&'static str, String)> {
    let is_drained = view.stage == PeeringStage::Draining && view.waits_for.is_empty();
    let own = if is_drained { Some("drained") } else { stage_word(view.stage) };
    vec![
        ("Peering", own.unwrap_or_default().into()),
        ("At the peer", view.peer_stage.and_then(stage_word).unwrap_or_default().into()),
        ("Deadline", view.deadline.map(moment).unwrap_or_default()),
        ("Waits for", view.waits_for.join("; ")),
        ("Guests recalled", view.recalls.to_string()),
        (
            "Recent use",
            format!(
                "{} GPU-hours for fair share; the number halves each week",
                view.lent_gpu_seconds / 3_600
            ),
        ),
    ]
}
