//! `federation doctor`: diagnoses problems and suggests remedies. Changes nothing.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use federation_client::Stale;
use federation_client::display::{heard, joined, span};
use federation_client::documents::controller::ControllerRow;
use federation_client::documents::{CellStyle, Item, Listed};
use federation_controller::{Finding, Findings, Level, certificate, disk_space, examine};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::note;
use serde_json::{Value, json};
use specs::fault::FaultCode;
use specs::id::ControllerId;
use specs::site::SiteSettings;
use specs::unit::{Millis, Timestamp};
use specs::usage::Spending;
use specs::wire::client::{ControllerStatus, Empty, HealthLimitsView, QuotaListRequest, SiteView};
use specs::wire::listing::Page;
use specs::wire::method::rpc;

use super::status::{Survey, survey};
use crate::site::{self, is_unreachable, recovery};
use crate::{access, node};

/// A dispute is reported until its month has been settled.
const DISPUTE_SPAN: Millis = Millis(45 * specs::usage::DAY.0);
/// A controller that lags by more entries than this is slow or was down.
const LAG_GOOD: u64 = 1_000;
/// A larger clock skew confuses people. Nothing else depends on it.
const CLOCKS_GOOD_MILLIS: u64 = 5_000;
/// A disk that will be full sooner needs attention.
const DISK_GOOD: Millis = Millis(14 * 86_400_000);
/// An older backup causes a warning.
const BACKUP_GOOD: Millis = Millis(7 * 86_400_000);
/// From this size on, a gang makes fencing worthwhile, unless the node lease is short.
const LARGE_GANG_NODES: u32 = 8;
const NODE_LEASE_SHORT: Millis = Millis(60_000);
/// The check that reports the recovery of this site from a restore.
const RECOVERY: &str = "recovery";

pub(crate) async fn run(app: &App, args: DoctorArgs) -> Outcome<()> {
    let mut found = Vec::new();
    for dir in &args.dirs {
        found.extend(examine(app.env(), dir));
    }
    if args.dirs.is_empty() || args.online {
        match survey(app).await {
            Ok(Survey { rows, stale, .. }) => {
                // With `--stale`, a stale answer does not show that the leader is missing.
                let stale = stale.filter(|_| !app.global().stale);
                let has_leader = stale.is_none();
                found.extend(group(app, &rows, stale));
                // Without a leader, each further request would only wait for its timeout.
                if has_leader {
                    examine_site(app, &mut found).await;
                } else {
                    note(
                        "GPUs, nodes, stores and peers are not checked without a leader; use --stale to check them",
                    );
                }
            }
            Err(failure) => {
                let mut findings = Findings::of("site");
                match app.target() {
                    Err(Failure::Fault { fault, .. }) => {
                        findings.bad("context", &fault.message, &fault.hint)
                    }
                    Ok(_) | Err(_) => {
                        let advice = "start a majority of the controllers; see the log of `federation serve`";
                        findings.bad("group", failure.message(), advice);
                    }
                }
                found.extend(findings.found);
            }
        }
    }
    let output = app.output(args.format);
    let bad = found.iter().filter(|it| it.level == Level::Bad).count();
    let warnings = found.iter().filter(|it| it.level == Level::Warn).count();
    output.list(&found.iter().map(FindingRow).collect::<Vec<_>>(), None)?;
    if output.format() == Format::Table {
        for finding in found.iter().filter(|it| !it.advice.is_empty()) {
            note(&format!("{}: {}: {}", finding.place, finding.check, finding.advice));
        }
    }
    if bad > 0 {
        note(&format!("{bad} of {} checks failed; warnings: {warnings}", found.len()));
        return Err(Failure::Exit(FaultCode::Internal.exit_code()));
    }
    Ok(())
}

async fn examine_site(app: &App, found: &mut Vec<Finding>) {
    found.extend(health(app).await);
    found.extend(fencing(app).await);
    found.extend(budgets(app).await);
    found.extend(node::examine(app).await);
    found.extend(crate::store::examine(app).await);
    let exchanges = exchanges(app).await;
    // The leader's listing also knows when the recovery ends.
    if exchanges.iter().any(|it| it.check == RECOVERY) {
        found.retain(|it| it.check != RECOVERY);
    }
    found.extend(exchanges);
}

/// Checks GPU health. Reports nothing if the controllers do not support health limits.
async fn health(app: &App) -> Vec<Finding> {
    let mut findings = Findings::of("site");
    let Ok(mut client) = app.client() else { return Vec::new() };
    let view = client.call(rpc::HealthLimitsShow, &Empty {}).await;
    client.close().await;
    let name = "GPUs";
    match view {
        Ok(HealthLimitsView { spared: 0, .. }) => findings.ok(name, "no failed GPU runs jobs"),
        Ok(HealthLimitsView { spared, .. }) => {
            let detail = format!(
                "{spared} failed GPUs are over the quarantine limit and may still run jobs"
            );
            let advice = "see `federation gpu ls --unfit`; quarantine the faulty ones, or release \
                them and roll back the last upgrade of the agents";
            findings.bad(name, detail, advice);
        }
        Err(_) => {}
    }
    findings.found
}

/// Recommends fencing to a site whose large gangs would wait for the lease of a dead node.
async fn fencing(app: &App) -> Vec<Finding> {
    let mut findings = Findings::of("site");
    let Ok(mut client) = app.client() else { return Vec::new() };
    let settings = site::settings::current(&mut client).await;
    client.close().await;
    let Ok(SiteSettings { terms, unfenced_gang_nodes: nodes, .. }) = settings else {
        return Vec::new();
    };
    if nodes >= LARGE_GANG_NODES && terms.node_lease > NODE_LEASE_SHORT {
        let lease = span(terms.node_lease);
        let detail =
            format!("without fencing, a gang of {nodes} nodes idles for {lease} when one dies");
        let advice = "keep `federation node fence --watch 30s --with COMMAND` running; this warning ends \
            once a node has been fenced";
        findings.warn("fencing", detail, advice);
    }
    findings.found
}

/// Reports the budgets that are exceeded.
async fn budgets(app: &App) -> Vec<Finding> {
    let mut findings = Findings::of("site");
    let Ok(mut client) = app.client() else { return Vec::new() };
    let views = client.call(rpc::QuotaList, &QuotaListRequest { with_guests: false }).await;
    client.close().await;
    for view in views.map(|views| views.quotas).unwrap_or_default() {
        let Some(budget) = view.budget.filter(|it| it.is_exceeded_with(Spending::default())) else {
            continue;
        };
        let account = view.account;
        let used = budget.used_text();
        let detail = format!(
            "{account} has exceeded its budget of {}: it has used {used}",
            budget.limits_text()
        );
        let mut advice =
            format!("its jobs wait for a larger budget from `federation account set {account}`");
        if !budget.is_hard {
            advice += "; `--budget-mode stop` would also stop the running ones";
        }
        findings.warn("budget", detail, &advice);
    }
    findings.found
}

/// Checks the communication between this site, its peers and its nodes.
async fn exchanges(app: &App) -> Vec<Finding> {
    let mut findings = Findings::of("site");
    let Ok(mut client) = app.client() else { return Vec::new() };
    let sites = client.call(rpc::SiteList, &Empty {}).await;
    let nodes = client.call(rpc::NodeList, &Page::default()).await;
    client.close().await;
    let advice = "run the same release on both sides, and check again; running jobs continue \
        until their lease or loan expires";
    let views = sites.unwrap_or_default();
    let sites = &views.sites;
    let nodes = nodes.map(|views| views.nodes).unwrap_or_default();
    for view in sites.iter().filter(|view| !view.trouble.is_empty()) {
        let waits = format!(
            "{} jobs of this site run there, {} of its jobs run here",
            view.loans_out, view.guests_in
        );
        findings.bad("peer", format!("{}: {}; {waits}", view.site, view.trouble), advice);
    }
    for view in sites {
        if let Some(recovery) = recovery(view, app.env().clock.wall()) {
            let advice =
                "wait: the recovery ends by itself when all earlier leases and loans have expired";
            let check = if view.own { RECOVERY } else { "peer recovery" };
            findings.warn(check, format!("{} {recovery}", view.site), advice);
        }
    }
    let disputes = sites.iter().flat_map(|view| &view.disputes);
    for dispute in disputes.filter(|it| app.env().clock.wall().since(it.at) < DISPUTE_SPAN) {
        let advice = "the record counts in no sum; settle it with the peer's owner. A wrong clock or a restore can be the cause";
        findings.warn("usage dispute", dispute.text.clone(), advice);
    }
    for view in sites.iter().filter(|view| is_unreachable(view)) {
        check_link(&mut findings, view);
    }
    for view in nodes.iter().filter(|view| !view.trouble.is_empty()) {
        let waits = format!("{} jobs are there", view.jobs.len());
        findings.bad("node", format!("{}: {}; {waits}", view.node, view.trouble), advice);
    }
    if findings.found.is_empty() {
        findings.ok("exchanges", "no errors with any peer or node");
    }
    site::doctor::examine(&mut findings, &views);
    for view in &nodes {
        for advice in view.engine.iter().flat_map(|engine| &engine.advice) {
            findings.warn("engine", format!("{}: {}", view.node, advice.problem), &advice.remedy);
        }
    }
    findings.found
}

fn check_link(findings: &mut Findings, view: &SiteView) {
    let open = view.link_errors.iter().filter(|it| !it.is_over).map(|it| it.why.clone());
    let why: Vec<String> = open.collect();
    let since = heard(view.heard);
    if why.is_empty() && !view.suspected {
        let detail = format!("{}: last seen {since}: the leader or the peering is new", view.site);
        return findings.warn("link", detail, "check again in a moment");
    }
    let why =
        if why.is_empty() { "it has not contacted this site".to_owned() } else { why.join("; ") };
    let advice = site::doctor::refusal_advice(view).unwrap_or_else(|| {
        format!(
            "find the blocked direction: run `federation site probe {}` here, and the same \
             command there with the name of this site",
            view.site
        )
    });
    findings.bad("link", format!("{}: last seen {since}: {why}", view.site), &advice);
}

fn group(app: &App, rows: &[ControllerRow], stale: Option<Stale>) -> Vec<Finding> {
    let mut findings = Findings::of("site");
    leader(&mut findings, rows, stale);
    elections(&mut findings, rows);
    majority(&mut findings, rows);
    agreement(&mut findings, rows);
    backup(&mut findings, rows, app.env().clock.wall());
    if let Some(newest) = statuses(rows).max_by_key(|status| status.revision) {
        access::doctor::site(&mut findings, &newest.access);
    }
    let mut found = findings.found;
    let alive = voters_alive(rows);
    let needed = voters(rows) / 2 + 1;
    for row in rows {
        let mut findings = Findings::of(row.view.id.to_string());
        controller(&mut findings, row, app.env().clock.wall(), alive >= needed);
        found.extend(findings.found);
    }
    found
}

/// The statuses of the controllers that responded.
fn statuses(rows: &[ControllerRow]) -> impl Iterator<Item = &ControllerStatus> {
    rows.iter().filter_map(|row| row.status.as_ref())
}

fn leader(findings: &mut Findings, rows: &[ControllerRow], stale: Option<Stale>) {
    let term = statuses(rows).map(|status| status.term).max().unwrap_or(0);
    let leaders: BTreeSet<ControllerId> =
        statuses(rows).filter(|it| it.term == term).filter_map(|it| it.leader).collect();
    let name = "leader";
    match (stale, leaders.len()) {
        (Some(stale), _) => {
            let heard = stale.heard.map_or_else(|| "never".to_owned(), |it| span(it) + " ago");
            let detail = format!(
                "no leader answers; last contact of {} with a leader: {heard}",
                stale.controller
            );
            let advice = if voters_alive(rows) > voters(rows) / 2 {
                "an election may be in progress; if this persists, check the controllers' network and logs"
            } else {
                "start a majority of the controllers, or restore a backup"
            };
            findings.bad(name, detail, advice);
        }
        (None, 2..) => {
            let detail =
                format!("several controllers are reported as leader in term {term}: {leaders:?}");
            findings.bad(name, detail, "stop all but one, keep their directories, and report this");
        }
        (None, _) => {
            findings.ok(name, format!("{} in term {term}", joined(&Vec::from_iter(&leaders))))
        }
    }
    let behind: Vec<String> = statuses(rows)
        .filter(|status| status.term != term)
        .map(|status| format!("{} in {}", status.id, status.term))
        .collect();
    if behind.is_empty() {
        findings.ok("terms", format!("all in {term}"));
    } else {
        let detail = format!("the latest is {term}; {}", behind.join(", "));
        findings.warn(
            "terms",
            detail,
            "check again in a moment; if it persists, check the network",
        );
    }
}

fn elections(findings: &mut Findings, rows: &[ControllerRow]) {
    // A rolling restart of five controllers causes fewer.
    const FREQUENT: u64 = 7;
    let count = statuses(rows).map(|status| status.elections).max().unwrap_or(0);
    let detail = format!("{count} in the last hour");
    if count < FREQUENT {
        return findings.ok("elections", detail);
    }
    let advice =
        "each pauses scheduling; check the network, the disks and the load of the controllers";
    findings.warn("elections", detail, advice);
}

fn voters(rows: &[ControllerRow]) -> usize {
    rows.iter().filter(|row| row.view.voter).count()
}

fn voters_alive(rows: &[ControllerRow]) -> usize {
    rows.iter().filter(|row| row.view.voter && row.status.is_some()).count()
}

fn majority(findings: &mut Findings, rows: &[ControllerRow]) {
    let voters = voters(rows);
    let alive = voters_alive(rows);
    let needed = voters / 2 + 1;
    let detail = format!("{alive} of {voters} voters answer, and a quorum needs {needed}");
    let name = "majority";
    if alive < needed {
        findings.bad(name, detail, "bring controllers back; if they are lost, restore a backup");
    } else if voters == 1 {
        let advice = "add two: `federation controller add`. Until then keep a copy of its `authority` \
                      directory on another machine: without that key no backup can be restored";
        findings.warn(
            name,
            format!("{detail}: no other controller has the site's log or its key"),
            advice,
        );
    } else if voters < 3 {
        let advice = "add controllers until there are three: `federation controller add`";
        findings.warn(name, format!("{detail}: the loss of another stops the site"), advice);
    } else if alive == needed {
        let advice = "bring the others back, or replace them: `federation controller replace`";
        findings.warn(name, format!("{detail}: the loss of another stops the site"), advice);
    } else {
        findings.ok(name, detail);
    }
}

fn agreement(findings: &mut Findings, rows: &[ControllerRow]) {
    let sites: BTreeSet<_> = statuses(rows).map(|status| &status.site).collect();
    if sites.len() > 1 {
        let detail = format!("controllers of several sites answer: {sites:?}");
        findings.bad("site", detail, "check which directory runs at which address");
    }
    let versions: BTreeSet<&str> = statuses(rows).map(|status| status.version.as_str()).collect();
    match versions.len() {
        0 | 1 => findings.ok("versions", joined(&Vec::from_iter(versions))),
        _ => {
            let detail = joined(&Vec::from_iter(versions));
            findings.warn("versions", detail, "finish the upgrade");
        }
    }
    let newest = statuses(rows).max_by_key(|status| status.revision);
    if let Some(newest) = newest {
        let agreed: BTreeSet<_> = newest.agreed.iter().copied().collect();
        let members: BTreeSet<_> = newest.members.iter().map(|it| it.id).collect();
        let learners = newest.members.iter().filter(|it| !it.voter).count();
        if agreed != members {
            let detail = format!("the committed members are {agreed:?}, but Raft has {members:?}");
            findings.warn(
                "members",
                detail,
                "a membership change is in progress: check again in a moment",
            );
        } else if learners > 0 {
            let detail = format!("{learners} of {} do not vote yet", members.len());
            findings.warn(
                "members",
                detail,
                "start the new controllers, and check again when they have caught up",
            );
        } else {
            findings.ok("members", format!("{}, as agreed", members.len()));
        }
    }
    let first = statuses(rows).map(|it| it.at).min();
    let last = statuses(rows).map(|it| it.at).max().unwrap_or_default();
    let apart = last.minus(first.unwrap_or_default()).0;
    // The requests were sent at about the same time.
    if apart > CLOCKS_GOOD_MILLIS {
        let detail = format!("they differ by {apart} ms");
        findings.warn(
            "clocks",
            detail,
            "this affects only displayed times and token expiry; check NTP",
        );
    } else {
        findings.ok("clocks", format!("within {apart} ms"));
    }
    if statuses(rows).any(|status| status.recovering) {
        let detail = "the site was restored from a backup, and starts no jobs yet";
        let advice = "wait for the node lease plus the loan term (see `federation site set`), so \
            that all earlier jobs have ended";
        findings.warn(RECOVERY, detail, advice);
    }
}

/// A controller knows only the backups that were read from it.
fn backup(findings: &mut Findings, rows: &[ControllerRow], now: Timestamp) {
    let newest = statuses(rows).max_by_key(|status| status.backup_at);
    let last = newest.map(|status| status.backup_at).unwrap_or_default();
    let disk = newest.map(|status| status.backup_disk.as_str()).filter(|disk| !disk.is_empty());
    let beside: Vec<ControllerId> = statuses(rows)
        .filter(|status| Some(status.disk.as_str()) == disk)
        .map(|status| status.id)
        .collect();
    let name = "backup";
    let since = Millis(now.minus(last).0);
    let advice = "`federation backup DIR --every 6h --keep 28`, to the disk of another machine";
    if last == Timestamp::ZERO {
        findings.warn(name, "no backup was ever made", advice);
    } else if since > BACKUP_GOOD {
        findings.warn(name, format!("the last one is {} old", span(since)), advice);
    } else if !beside.is_empty() {
        let detail = format!(
            "the last one is on the disk of {}, and would be lost with it",
            joined(&beside)
        );
        findings.warn(name, detail, advice);
    } else {
        findings.ok(name, format!("the last one is {} old", span(since)));
    }
}

fn controller(findings: &mut Findings, row: &ControllerRow, now: Timestamp, can_agree: bool) {
    let address = &row.view.address;
    let Some(status) = &row.status else {
        let detail = format!("{address} does not answer");
        // Replacing a controller requires a quorum.
        let advice = if can_agree {
            format!("run it, or `federation controller replace {} …`", row.view.id)
        } else {
            "start it; if a majority is permanently lost, restore a backup with `federation \
             restore`"
                .into()
        };
        if row.view.voter {
            findings.bad("reachable", detail, &advice);
        } else {
            findings.warn("reachable", detail, &advice);
        }
        return;
    };
    findings.ok("reachable", address.clone());
    lag(findings, row, status);
    access::doctor::controller(findings, &status.access);
    if status.is_full {
        findings.bad(
            "disk",
            "the log cannot be written: its disk is full",
            "make room on its disk",
        );
    }
    if let Some(free) = status.disk_free {
        disk_space(findings, free);
    }
    if status.still_for > Millis::ZERO {
        let detail = format!(
            "it is the leader, and its scheduler has been stalled for {}",
            span(status.still_for)
        );
        let advice = "it will hand over leadership or exit; keep its log, and report this";
        findings.bad("work", detail, advice);
    }
    if let Some(lasts) = status.disk_lasts {
        let detail =
            format!("the disk will be full in {} at the last day's rate of growth", span(lasts));
        if lasts < DISK_GOOD {
            let advice = "check what uses the space; `ended_jobs` in controller.toml and `backup \
                --keep` limit what a controller keeps";
            findings.warn("disk pace", detail, advice);
        } else {
            findings.ok("disk pace", detail);
        }
    }
    certificate(findings, status.certificate_until, now);
    if status.archive_full {
        let detail = "its disk is full: ended jobs stay in memory, and no snapshot is saved";
        findings.bad("archive", detail, "make room on the disk of `archive` in its directory");
    }
    if status.archive_missing > 0 {
        let detail = format!("{} ended jobs are missing from it", status.archive_missing);
        let advice =
            "copy `archive` from an old controller's directory, and restart this controller";
        findings.warn("archive", detail, advice);
    }
    if status.address != *address {
        let detail =
            format!("it advertises {}, but the site has recorded {address}", status.address);
        let advice = "check again in a moment: a controller announces its address when it starts";
        findings.warn("address", detail, advice);
    }
}

fn lag(findings: &mut Findings, row: &ControllerRow, status: &ControllerStatus) {
    let lag = row.lag.unwrap_or(0);
    let unapplied = status.last_log.saturating_sub(status.applied);
    let detail = format!("{lag} entries behind the leader, {unapplied} not applied");
    if lag > LAG_GOOD || unapplied > LAG_GOOD {
        findings.warn("lag", detail, "check again; if it persists, check its disk and network");
    } else {
        findings.ok("lag", detail);
    }
}

struct FindingRow<'a>(&'a Finding);

impl Listed for FindingRow<'_> {
    const KIND: &'static str = "Finding";
    const HEADERS: &'static [&'static str] = &["", "PLACE", "CHECK", "FOUND"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let (cell_style, word) = match self.0.level {
            Level::Ok => (CellStyle::Good, "ok"),
            Level::Warn => (CellStyle::Busy, "warn"),
            Level::Bad => (CellStyle::Bad, "bad"),
        };
        vec![
            Item::with(cell_style, word),
            Item::of(&self.0.place),
            Item::of(self.0.check),
            Item::of(&self.0.detail),
        ]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.0.place, self.0.check)
    }

    fn json(&self) -> Value {
        let level = match self.0.level {
            Level::Ok => "ok",
            Level::Warn => "warn",
            Level::Bad => "bad",
        };
        json!({
            "level": level,
            "place": self.0.place,
            "check": self.0.check,
            "detail": self.0.detail,
            "advice": self.0.advice,
        })
    }
}

#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// Check this controller directory offline; may be repeated. Without it, the running site is
    /// checked
    #[arg(long = "dir", value_name = "DIR")]
    pub(crate) dirs: Vec<PathBuf>,
    /// Check the running site as well as the directories
    #[arg(long)]
    pub(crate) online: bool,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
}

#[cfg(test)]
mod tests {
    use specs::id::Revision;
    use specs::wire::client::ControllerView;

    use super::*;

    fn row(id: u64, alive: bool) -> ControllerRow {
        let view = ControllerView {
            id: ControllerId(id),
            address: format!("c{id}:1"),
            leader: id == 1,
            voter: true,
            matched: 5,
            own: id == 1,
            heard: None,
        };
        let status = alive.then(|| ControllerStatus {
            access: specs::codec::OrDefault::default(),
            id: ControllerId(id),
            site: "berlin".parse().expect("a name"),
            address: view.address.clone(),
            version: "1".into(),
            at: Timestamp(1_000 + id),
            term: 3,
            leader: Some(ControllerId(1)),
            last_log: 5,
            committed: 5,
            applied: 5,
            snapshot: 0,
            purged: 0,
            snapshot_bytes: 0,
            revision: Revision(5),
            is_full: false,
            heard: None,
            certificate_until: Timestamp(u64::MAX),
            members: Vec::new(),
            agreed: Vec::new(),
            disk_free: None,
            recovering: false,
            archive_missing: 0,
            backup_at: Timestamp(0),
            disk_lasts: None,
            still_for: Millis::ZERO,
            archive_full: false,
            disk: String::new(),
            backup_disk: String::new(),
            elections: 1,
        });
        ControllerRow { view, status, lag: Some(0) }
    }

    fn level(
        rows: &[ControllerRow],
        check: &str,
        look: fn(&mut Findings, &[ControllerRow]),
    ) -> Level {
        let mut findings = Findings::of("site");
        look(&mut findings, rows);
        findings.found.iter().find(|it| it.check == check).expect("it was looked at").level
    }

    #[test]
    fn the_majority_check_reports_the_margin() {
        let three = |alive: [bool; 3]| [row(1, alive[0]), row(2, alive[1]), row(3, alive[2])];
        let level_with = |alive| level(&three(alive), "majority", majority);
        assert_eq!(level_with([true, true, true]), Level::Ok);
        assert_eq!(level_with([true, true, false]), Level::Warn);
        assert_eq!(level_with([true, false, false]), Level::Bad);
        assert_eq!(level(&[row(1, true)], "majority", majority), Level::Warn);
    }

    #[test]
    fn frequent_elections_get_a_warning() {
        let mut rows = [row(1, true), row(2, true)];
        assert_eq!(level(&rows, "elections", elections), Level::Ok);
        rows[1].status.iter_mut().for_each(|status| status.elections = 12);
        assert_eq!(level(&rows, "elections", elections), Level::Warn);
    }

    #[test]
    fn two_leaders_of_one_term_are_bad() {
        let look: fn(&mut Findings, &[ControllerRow]) =
            |findings, rows| leader(findings, rows, None);
        let mut rows = [row(1, true), row(2, true)];
        assert_eq!(level(&rows, "leader", look), Level::Ok);
        if let Some(status) = &mut rows[1].status {
            status.leader = Some(ControllerId(2));
        }
        assert_eq!(level(&rows, "leader", look), Level::Bad);
        if let Some(status) = &mut rows[1].status {
            status.term = 2;
        }
        assert_eq!(level(&rows, "leader", look), Level::Ok, "one of an earlier term");
        assert_eq!(level(&rows, "terms", look), Level::Warn);
    }
}
