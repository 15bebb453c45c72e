//! `federation site set`.

use std::net::ToSocketAddrs;

use clap::Args;
use federation_client::documents::lending::LendRuleRow;
use federation_client::{Client, display};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs, parse_span};
use federation_terminal::output::{note, pairs};
use serde_json::json;
use specs::codec::OrDefault;
use specs::fault::FaultCode;
use specs::id::Country;
use specs::isolation::destination::{Destination, Hosts};
use specs::isolation::network::{NetworkChange, list_text};
use specs::site::{
    IsolationChange, IsolationSettings, LendRule, LendRules, LendTerms, SiteSetRequest,
    SiteSettings, Terms,
};
use specs::unit::Millis;
use specs::version::{ClusterVersion, UPGRADE_HINT};
use specs::wire::method::rpc;

use super::country;
use crate::controller::args::{IsolationArgs, TermsArgs, parse_lend};
use crate::gpu::classes::{ClassScope, SiteClasses, warn_of_shadowed};

#[derive(Debug, Args)]
pub(crate) struct SiteSetArgs {
    /// The site's country, as a two-letter code; running jobs that forbid it are stopped
    #[arg(long)]
    country: Option<Country>,
    #[command(flatten)]
    terms: TermsArgs,
    /// Lend up to MAX GPUs of a class, or of `all` classes, to peers; keep KEEP GPUs of the class
    /// free. Replaces all lending rules
    #[arg(long, value_parser = parse_lend, value_name = "CLASS=MAX[:KEEP]")]
    lend: Vec<LendRule>,
    /// Stop lending; peers' running jobs continue until they end
    #[arg(long, conflicts_with = "lend")]
    no_lend: bool,
    /// Whether a gang may preempt jobs of its own priority to replace a failed node; `on` at a new
    /// site
    #[arg(long, value_parser = ["on", "off"], value_name = "POLICY")]
    repair_preemption: Option<String>,
    /// Check the network before a gang of at least N nodes starts; `off` ends all automatic
    /// checks; initially 4
    #[arg(long, value_parser = parse_gang_nodes, value_name = "N")]
    network_check_nodes: Option<u32>,
    /// The longest lifetime of the tokens that users create, including existing ones; 0 ends them
    /// all and allows none; initially 90d
    #[arg(long, value_parser = parse_span, value_name = "SPAN")]
    token_ttl_max: Option<Millis>,
    #[command(flatten)]
    format: FormatArgs,
    #[command(flatten)]
    isolation: IsolationArgs,
}

pub(crate) async fn run(app: &App, args: SiteSetArgs) -> Outcome<()> {
    let SiteSetArgs {
        terms, lend: mut rules, no_lend, repair_preemption, format, isolation, ..
    } = args;
    let isolation = isolation.changes();
    let mut client = app.client()?;
    check_supported(&mut client, &isolation).await?;
    let repair_preemption = repair_preemption.map(|policy| policy == "on");
    if repair_preemption.is_some() {
        client.require_version(ClusterVersion::REPAIRS, "--repair-preemption").await?;
    }
    if args.network_check_nodes.is_some() {
        client.require_version(ClusterVersion::ELASTIC, "--network-check-nodes").await?;
    }
    if args.token_ttl_max.is_some() {
        client.require_version(ClusterVersion::KEY_ROTATION, "--token-ttl-max").await?;
    }
    if rules.iter().any(|rule| rule.class.is_some()) {
        let existing = SiteClasses::read(&mut client, ClassScope::OwnSite).await?;
        for class in rules.iter_mut().filter_map(|rule| rule.class.as_mut()) {
            *class = existing.resolve_or_warn(class, "its rule lends nothing");
        }
        warn_of_shadowed(&rules);
    }
    if args.country.is_some() {
        client.require_version(ClusterVersion::V35, "--country").await?;
    }
    let lend = (no_lend || !rules.is_empty()).then_some(LendRules { rules });
    let before = if lend.is_some() { rule_rows(current(&mut client).await?) } else { Vec::new() };
    let request = SiteSetRequest {
        terms: terms.changes(),
        lend,
        isolation: OrDefault(isolation),
        repair_preemption,
        network_check_nodes: args.network_check_nodes,
        token_ttl_max: args.token_ttl_max,
        country: args.country,
    };
    let settings = client.call(rpc::SiteSet, &request).await?;
    client.close().await;
    if !request.isolation.is_empty() {
        // Another controller may lead by now.
        check_knows_isolation(&settings)?;
    }
    let after = rule_rows(settings.clone());
    app.note_deleted(before.into_iter().filter(|old| loses_terms(old, &after)));
    note_country(request.country, &settings);
    let output = app.output(format);
    if output.format() == Format::Json {
        return output.document("SiteSettings", json(&settings));
    }
    pairs(&rows(&settings))?;
    if request.isolation.uids.is_some() {
        note("accounts that have a user id keep it; `federation account ls` lists them");
    }
    note_network_change(&request.isolation.network);
    note_terms_change(&request, &settings);
    Ok(())
}

/// The lend rules, each with the terms that apply to it.
pub(super) fn rule_rows(settings: SiteSettings) -> Vec<LendRuleRow> {
    let default = LendTerms::with_notice(settings.default_notice);
    let rules = settings.lend.into_iter();
    rules.map(|rule| LendRuleRow { terms: rule.terms.unwrap_or(default), rule }).collect()
}

/// True if `--lend` has deleted the rule, or the terms that it cannot express.
fn loses_terms(old: &LendRuleRow, rules: &[LendRuleRow]) -> bool {
    let mut same =
        rules.iter().filter(|it| it.rule.to == old.rule.to && it.rule.class == old.rule.class);
    !same.any(|new| new.terms == old.terms)
}

fn note_country(stated: Option<Country>, settings: &SiteSettings) {
    let Some(stated) = stated else { return };
    country::warn(stated.warning_for_site());
    settings.remarks.iter().for_each(|remark| note(&format!("warning: {remark}")));
    note(&format!(
        "the site is in {stated}; after a change, each peer requires the old country too until its \
         administrator runs `federation site accept`"
    ));
}

fn note_terms_change(request: &SiteSetRequest, settings: &SiteSettings) {
    let SiteSettings { terms: new, before, .. } = settings;
    let old = before.as_ref().unwrap_or(new);
    let pairs = [
        (request.terms.node_lease, old.node_lease, new.node_lease),
        (request.terms.loan_term, old.loan_term, new.loan_term),
    ];
    if pairs.iter().any(|(asked, old, new)| asked.is_some() && old <= new) {
        note(
            "make a backup now: restoring one with the shorter timeouts would restart jobs too \
             early",
        );
    }
    let shortened = pairs.iter().filter(|(_, old, new)| old > new).map(|(_, old, _)| *old);
    if let Some(longest) = shortened.max() {
        note(&format!(
            "existing leases stay valid: the old timeouts apply to lost jobs for {} more, and \
             that time restarts if the leader changes",
            display::span(longest)
        ));
    }
}

/// Reads the settings with a request that changes nothing.
pub(crate) async fn current(client: &mut Client) -> Outcome<SiteSettings> {
    Ok(client.query(rpc::SiteSet, &SiteSetRequest::default()).await?)
}

fn parse_gang_nodes(text: &str) -> Result<u32, &'static str> {
    if text == "off" {
        return Ok(0);
    }
    text.parse().ok().filter(|nodes| *nodes >= 2).ok_or("expected a number from 2, or `off`")
}

fn note_network_change(change: &NetworkChange) {
    if change.is_separate.is_some() {
        note("running attempts keep their networks; `federation doctor` checks the nodes");
    }
    let lists = [&change.jobs_may_reach, &change.guests_may_reach, &change.site_networks];
    for entry in lists.into_iter().flatten().flat_map(|list| &list.entries) {
        if let Hosts::Name(name) = &entry.hosts
            && (name.as_str(), 0).to_socket_addrs().is_err()
        {
            note(&format!(
                "`{name}` has no address here; it applies only on nodes that resolve it"
            ));
        }
    }
}

async fn check_supported(client: &mut Client, change: &IsolationChange) -> Outcome<()> {
    if !change.network.is_empty() {
        let feature = "separating the networks of jobs";
        client.require_version(ClusterVersion::TENANT_SEPARATION, feature).await?;
    }
    if !change.is_empty() {
        check_knows_isolation(&current(client).await?)?;
    }
    if change.withholds_credentials.is_some() {
        client.require_version(ClusterVersion::V35, "--credentials-at-peers").await?;
    }
    if change.withholds_names.is_some() {
        client.require_version(ClusterVersion::BILLING, "--names-at-peers").await?;
    }
    if change.refuses_guest_sessions.is_some() {
        client.require_version(ClusterVersion::SESSIONS, "--guest-sessions").await?;
    }
    Ok(())
}

/// A controller of an earlier release ignores the settings for isolation, and applies the others.
fn check_knows_isolation(settings: &SiteSettings) -> Outcome<()> {
    if settings.isolation.is_some() {
        return Ok(());
    }
    let message = "the site's controllers are of an older release, which knows no --run-as, \
                   --uid-range or --guests";
    Err(Failure::new(FaultCode::VersionMismatch, message).with_hint(UPGRADE_HINT))
}

fn rows(settings: &SiteSettings) -> Vec<(&'static str, String)> {
    let Terms {
        node_lease,
        loan_term,
        suspect_node_after,
        suspect_peer_after,
        grant_idle,
        grant_term,
        heard_percent_min,
        spill_after,
    } = &settings.terms;
    let lends: Vec<String> = settings.lend.iter().map(lend_text).collect();
    let network_check = match settings.network_check_nodes {
        0 => "off".to_owned(),
        nodes => format!("gangs of {nodes} or more nodes"),
    };
    let mut rows = vec![
        ("Node lease", display::span(*node_lease)),
        ("Loan term", display::span(*loan_term)),
        ("Suspect node after", display::span(*suspect_node_after)),
        ("Suspect peer after", display::span(*suspect_peer_after)),
        ("Grant idle", display::span(*grant_idle)),
        ("Grant term", display::span(*grant_term)),
        ("Heard percent min", heard_percent_min.to_string()),
        ("Spill after", display::span(*spill_after)),
        ("Repair preemption", if settings.repair_preemption { "on" } else { "off" }.into()),
        ("Network check", network_check),
        ("Token ttl max", display::span(settings.token_ttl_max)),
        ("Lends", if lends.is_empty() { "nothing".into() } else { lends.join(", ") }),
    ];
    rows.extend(settings.country.map(|country| ("Country", country.to_string())));
    rows.extend(settings.isolation.iter().flat_map(isolation_rows));
    rows
}

fn isolation_rows(settings: &IsolationSettings) -> [(&'static str, String); 10] {
    let policy = &settings.policy;
    let guests = match settings.closed_nodes {
        0 => policy.guests.to_string(),
        1 => format!("{}; 1 node does not isolate jobs and lends nothing", policy.guests),
        nodes => format!("{}; {nodes} nodes do not isolate jobs and lend nothing", policy.guests),
    };
    let used_up = if settings.is_range_used_up { ", used up" } else { "" };
    [
        ("Guests", guests),
        ("Guest sessions", policy.guest_sessions().to_owned()),
        ("Names at peers", policy.names_at_peers().to_owned()),
        ("Credentials at peers", policy.credentials_at_peers().to_owned()),
        ("Run as", policy.run_as.to_string()),
        ("Uid range", format!("{}{used_up}", policy.uids)),
        ("Job networks", policy.network.mode().to_owned()),
        ("Jobs may reach", list_text(&policy.network.jobs_may_reach)),
        ("Guests may reach", list_text(&policy.network.guests_may_reach)),
        ("Site networks", list_text(&policy.network.site_networks)),
    ]
}

/// A rule in the syntax of `--lend`.
fn lend_text(rule: &LendRule) -> String {
    let class = rule.class.as_ref().map_or_else(|| "all".into(), ToString::to_string);
    let keep = if rule.keep_free.0 == 0 { String::new() } else { format!(":{}", rule.keep_free) };
    let peer = rule.to.as_ref().map(|peer| format!(" to {peer}")).unwrap_or_default();
    format!("{class}={}{keep}{peer}", rule.gpus_max)
}

fn json(settings: &SiteSettings) -> serde_json::Value {
    let terms = &settings.terms;
    let isolation = settings.isolation.as_ref();
    json!({
        "country": settings.country.map(|country| country.to_string()),
        "node_lease_ms": terms.node_lease.0,
        "loan_term_ms": terms.loan_term.0,
        "suspect_node_after_ms": terms.suspect_node_after.0,
        "suspect_peer_after_ms": terms.suspect_peer_after.0,
        "grant_idle_ms": terms.grant_idle.0,
        "grant_term_ms": terms.grant_term.0,
        "heard_percent_min": terms.heard_percent_min,
        "spill_after_ms": terms.spill_after.0,
        "repair_preemption": settings.repair_preemption,
        "network_check_nodes": settings.network_check_nodes,
        "token_ttl_max_ms": settings.token_ttl_max.0,
        "lend": settings.lend.iter().map(lend_text).collect::<Vec<_>>(),
        "old_terms_count": settings.before.is_some(),
        "run_as": isolation.map(|it| it.policy.run_as.to_string()),
        "uid_range": isolation.map(|it| it.policy.uids.to_string()),
        "uid_range_used_up": isolation.map(|it| it.is_range_used_up),
        "guests": isolation.map(|it| it.policy.guests.as_str()),
        "guest_sessions": isolation.map(|it| it.policy.guest_sessions()),
        "names_at_peers": isolation.map(|it| it.policy.names_at_peers()),
        "credentials_at_peers": isolation.map(|it| it.policy.credentials_at_peers()),
        "nodes_closed_to_guests": isolation.map(|it| it.closed_nodes),
        "job_networks": isolation.map(|it| it.policy.network.mode()),
        "jobs_may_reach": isolation.map(|it| texts(&it.policy.network.jobs_may_reach)),
        "guests_may_reach": isolation.map(|it| texts(&it.policy.network.guests_may_reach)),
        "site_networks": isolation.map(|it| texts(&it.policy.network.site_networks)),
    })
}

fn texts(destinations: &[Destination]) -> Vec<String> {
    destinations.iter().map(ToString::to_string).collect()
}
