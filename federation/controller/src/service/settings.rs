//! Shows and changes the site's country, terms, lend rules and isolation of jobs.

use std::sync::Arc;

use federation_core::{
    Command, REUSABLE_TTL_MAX, Reply, SetCountry, SetIsolation, SetNetworkChecks, SetRepairPolicy,
    SetSite, SetTokenLimit, State, checked_gang_nodes, isolation_settings, misplaced_data,
    site_views, token_ttl_max,
};
use specs::fault::{Fault, FaultCode};
use specs::jobfile::written_span;
use specs::site::{IsolationChange, SiteSetRequest, SiteSettings};
use specs::version::ClusterVersion;
use specs::wire::client::{AcceptPeerCountry, Empty};

use crate::access::audited;
use crate::request::ClientRequest;
use crate::shared::Shared;

pub(crate) async fn show(shared: &Shared) -> Result<SiteSettings, Fault> {
    Ok(settings(&shared.confirm().await?))
}

/// Applies the requested changes, and returns the settings.
pub(crate) async fn change(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    body: SiteSetRequest,
) -> Result<SiteSettings, Fault> {
    let SiteSetRequest {
        terms,
        mut lend,
        isolation,
        repair_preemption,
        network_check_nodes,
        token_ttl_max,
        country,
    } = body;
    // Terms are set with the rule's own method, which checks them.
    lend.iter_mut().flat_map(|lend| &mut lend.rules).for_each(|rule| rule.terms = None);
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::ENDINGS, "changing a site's terms")?;
    terms
        .onto(&state.terms())
        .check()
        .map_err(|why| Fault::new(FaultCode::InvalidArgument, why))?;
    let mut commands = Vec::new();
    if let Some(country) = country {
        state.version.require(ClusterVersion::V35, "--country")?;
        commands.push(Command::SetCountry(SetCountry { country }));
    }
    if !isolation.is_empty() {
        check_isolation(&state, &isolation)?;
        commands.push(Command::SetIsolation(SetIsolation { change: isolation.0 }));
    }
    if let Some(preempts_equal_priority) = repair_preemption {
        state.version.require(ClusterVersion::REPAIRS, "--repair-preemption")?;
        commands.push(Command::SetRepairPolicy(SetRepairPolicy { preempts_equal_priority }));
    }
    if let Some(gang_nodes_min) = network_check_nodes {
        state.version.require(ClusterVersion::ELASTIC, "--network-check-nodes")?;
        commands.push(Command::SetNetworkChecks(SetNetworkChecks { gang_nodes_min }));
    }
    if let Some(ttl_max) = token_ttl_max {
        state.version.require(ClusterVersion::KEY_ROTATION, "--token-ttl-max")?;
        if ttl_max > REUSABLE_TTL_MAX {
            let message = format!("--token-ttl-max is at most {}", written_span(REUSABLE_TTL_MAX));
            return Err(Fault::new(FaultCode::InvalidArgument, message));
        }
        let at = shared.env.clock.wall();
        commands.push(Command::SetTokenLimit(SetTokenLimit { ttl_max, at }));
    }
    commands.push(Command::SetSite(SetSite { terms, lend }));
    for committed in audited::agree(shared, request, commands).await? {
        if let Reply::Refused(fault) = committed.reply {
            return Err(fault);
        }
    }
    let state = shared.confirm().await?;
    let remarks = if country.is_some() { country_remarks(shared, &state) } else { Vec::new() };
    Ok(SiteSettings { remarks, ..settings(&state) })
}

fn check_isolation(state: &State, change: &IsolationChange) -> Result<(), Fault> {
    if change.withholds_credentials.is_some() {
        state.version.require(ClusterVersion::V35, "--credentials-at-peers")?;
    }
    if change.withholds_names.is_some() {
        state.version.require(ClusterVersion::BILLING, "--names-at-peers")?;
    }
    if change.refuses_guest_sessions.is_some() {
        state.version.require(ClusterVersion::SESSIONS, "--guest-sessions")?;
    }
    if !change.network.is_empty() {
        let feature = "separating the networks of jobs";
        state.version.require(ClusterVersion::TENANT_SEPARATION, feature)?;
    }
    let feature = "setting --run-as, --uid-range or --guests";
    state.version.require(ClusterVersion::ISOLATION, feature)?;
    let policy = change.onto(state.isolation());
    policy.check().map_err(|why| Fault::new(FaultCode::InvalidArgument, why))
}

/// Names the peers and the data that do not follow a change of the country.
fn country_remarks(shared: &Shared, state: &State) -> Vec<String> {
    let mut remarks = Vec::new();
    let sites = shared.with_view(|leader| site_views(state, Vec::new(), leader));
    for view in sites.iter().filter(|view| !view.own) {
        let peer = &view.site;
        if view.is_older {
            remarks.push(format!(
                "{peer} keeps the country of its join until its operator finalizes the upgrade to \
                 site version {}; this site refuses its jobs that forbid the new one",
                ClusterVersion::V35
            ));
        } else if !view.connected {
            remarks.push(format!("{peer} is not connected, and has not heard of the country yet"));
        }
    }
    for name in misplaced_data(state) {
        remarks
            .push(format!("the data set {name} is stored here, and its rules forbid the country"));
    }
    remarks
}

pub(crate) async fn accept_country(
    shared: &Shared,
    request: &ClientRequest,
    body: AcceptPeerCountry,
) -> Result<Empty, Fault> {
    shared.confirm().await?.version.require(ClusterVersion::V35, "accepting a country")?;
    audited::propose(shared, request, Command::AcceptCountry(body)).await?;
    Ok(Empty {})
}

fn settings(state: &State) -> SiteSettings {
    let terms = state.terms();
    let longest = state.longest_terms();
    let lend = state.site.as_ref().map(|site| site.lend.clone()).unwrap_or_default();
    let before = Some(longest).filter(|longest| *longest != terms);
    let isolation = Some(isolation_settings(state));
    SiteSettings {
        terms,
        lend,
        before,
        isolation,
        default_notice: state.default_notice,
        repair_preemption: state.repairs_preempt_equal_priority,
        unfenced_gang_nodes: unfenced_gang_nodes(state),
        network_check_nodes: checked_gang_nodes(state).unwrap_or(0),
        token_ttl_max: token_ttl_max(state),
        country: state.site.as_ref().map(|site| site.country),
        remarks: Vec::new(),
    }
}

fn unfenced_gang_nodes(state: &State) -> u32 {
    if state.uses_fencing {
        return 0;
    }
    let waiting = state
        .leases
        .values()
        .filter(|lease| lease.spec.restart_after.is_none() || !state.is_own(&lease.home));
    waiting.map(|lease| lease.spec.nodes).max().unwrap_or(0)
}
