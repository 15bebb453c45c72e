//! `federation join --members`: joins all sites of one file.

use std::collections::BTreeSet;
use std::path::Path;

use federation_client::Client;
use federation_client::documents::{CellStyle, Item, Listed};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::{self, note};
use serde_json::{Value, json};
use specs::fault::FaultCode;
use specs::site::PeeringStage;
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::{AcceptPeerCountry, Empty, ListedSites, SiteView, SiteViews};
use specs::wire::join::ListedSite;
use specs::wire::method::{Method, rpc};

use super::members_file::{self, entry_text, key_text};
use super::{country, own_view, peering_terms};
use crate::access::refusal::name_method;
use crate::site_file::source::SourceFile;

/// How often the command checks the leader's first round of dials.
const POLL_INTERVAL: Millis = Millis(200);
/// How many times it checks. A dial takes a few seconds to fail.
const POLLS_MAX: u32 = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MemberState {
    /// This command has joined it.
    Joined,
    Peer,
    Waiting,
    Left,
    Refused,
}

struct MemberRow {
    listed: ListedSite,
    state: MemberState,
    detail: String,
}

/// `federation export --member`.
pub(crate) async fn print_entry(app: &App) -> Outcome<()> {
    let (views, _) = super::requests::all(app, rpc::SiteList).await?;
    let own = own_view(&views)?;
    country::note_if_assumed(own);
    output::line(&entry_text(own), "")
}

pub(super) async fn join(
    app: &App,
    path: &Path,
    is_dry_run: bool,
    format: FormatArgs,
) -> Outcome<()> {
    let source = SourceFile::read(path, members_file::KIND)?;
    let all = members_file::listed_sites(source.parse()?).map_err(|error| source.locate(error))?;
    let mut client = app.consistent_client()?;
    let version = client.require_version(ClusterVersion::V35, "a members file").await;
    version.map_err(|it| name_method(it.into(), Method::SiteJoinListed))?;
    let before = client.call(rpc::SiteList, &Empty {}).await?;
    let own = own_view(&before)?;
    members_file::check_own(&all, own).map_err(|error| source.locate(error))?;
    for listed in &all {
        country::warn(listed.country.warning_for_site().map(|it| format!("{}: {it}", listed.site)));
    }
    let sites: Vec<ListedSite> = all.into_iter().filter(|it| it.site != own.site).collect();
    let mut after = before.clone();
    if !is_dry_run {
        client.call(rpc::SiteJoinListed, &ListedSites { sites: sites.clone() }).await?;
        after = after_first_round(&mut client).await?;
    }
    accept_countries(&mut client, &sites, &before, is_dry_run).await?;
    let rows: Vec<MemberRow> = sites.into_iter().map(|it| row(it, &before, &after)).collect();
    let output = app.output(format);
    output.list(&rows, Some(after.revision))?;
    if output.format() != Format::Json {
        note_unlisted(&rows, &before);
        country::note_own(own);
        let new = rows
            .iter()
            .filter(|row| [MemberState::Joined, MemberState::Waiting].contains(&row.state));
        let new: Vec<_> = new.map(|row| (&row.listed.site, row.listed.country)).collect();
        peering_terms::note(&mut client, &new).await?;
    }
    client.close().await;
    conclude(&rows, is_dry_run)
}

/// An administrator who applies a file with a peer's new country accepts it.
async fn accept_countries(
    client: &mut Client,
    sites: &[ListedSite],
    views: &SiteViews,
    is_dry_run: bool,
) -> Outcome<()> {
    for listed in sites {
        let peer = views.sites.iter().find(|view| view.site == listed.site);
        if peer
            .is_some_and(|it| it.announced_country == Some(listed.country) && has_key(it, listed))
        {
            let request = AcceptPeerCountry { peer: listed.site.clone(), country: listed.country };
            if is_dry_run {
                note(&format!(
                    "the file would accept that {} is in {}",
                    listed.site, listed.country
                ));
                continue;
            }
            client.call(rpc::SiteAccept, &request).await?;
            note(&format!(
                "{} is in {} from now on, as the file says",
                listed.site, listed.country
            ));
        }
    }
    Ok(())
}

/// Waits until each listed site is a peer, or has been tried once.
async fn after_first_round(client: &mut Client) -> Outcome<SiteViews> {
    for _ in 1..POLLS_MAX {
        let views = client.call(rpc::SiteList, &Empty {}).await?;
        if views.awaited.iter().all(|it| !it.obstacle.is_empty()) {
            return Ok(views);
        }
        client.env().sleep(POLL_INTERVAL).await;
    }
    Ok(client.call(rpc::SiteList, &Empty {}).await?)
}

fn has_key(peer: &SiteView, listed: &ListedSite) -> bool {
    let key = key_text(listed);
    peer.key_fingerprint == key || peer.former_fingerprints.contains(&key)
}

fn row(listed: ListedSite, before: &SiteViews, after: &SiteViews) -> MemberRow {
    let site = &listed.site;
    let (state, detail) = if let Some(peer) = after.sites.iter().find(|view| view.site == *site) {
        compare_peer(&listed, peer, before.sites.iter().all(|view| view.site != *site))
    } else if after.former_peers.contains(site) {
        (MemberState::Left, "the peering was ended; only a token joins it again".into())
    } else {
        let awaited = after.awaited.iter().find(|it| it.listed == listed);
        let is_refused = awaited.is_some_and(|it| it.is_mismatch);
        let state = if is_refused { MemberState::Refused } else { MemberState::Waiting };
        (state, awaited.map(|it| it.obstacle.clone()).unwrap_or_default())
    };
    MemberRow { listed, state, detail }
}

fn compare_peer(listed: &ListedSite, peer: &SiteView, is_new: bool) -> (MemberState, String) {
    let key = key_text(listed);
    let current = &peer.key_fingerprint;
    let country = peer.announced_country.or(peer.country).unwrap_or(listed.country);
    if peer.peering.as_ref().is_some_and(|it| it.stage >= PeeringStage::Leaving) {
        return (MemberState::Left, "the peering is ending; only a token joins it again".into());
    }
    if !has_key(peer, listed) {
        return (
            MemberState::Refused,
            format!(
                "the file lists the key {key}, but this peer has {current}; a site that was founded \
                 again needs `site leave --force` and a token"
            ),
        );
    }
    if country != listed.country {
        let detail =
            format!("the file lists it in {}, but this peer reports {country}", listed.country);
        return (MemberState::Refused, detail);
    }
    if *current != key {
        return (MemberState::Peer, format!("it has replaced its key; new members need {current}"));
    }
    (if is_new { MemberState::Joined } else { MemberState::Peer }, String::new())
}

fn note_unlisted(rows: &[MemberRow], before: &SiteViews) {
    let listed: BTreeSet<_> = rows.iter().map(|row| &row.listed.site).collect();
    for view in before.sites.iter().filter(|view| !view.own && !listed.contains(&view.site)) {
        let peer = &view.site;
        note(&format!(
            "note: {peer} is not in the file, and stays a peer until `site leave {peer}`"
        ));
    }
    for awaited in before.awaited.iter().filter(|it| !listed.contains(&it.listed.site)) {
        note(&format!(
            "note: {} is not in the file, and is no longer awaited",
            awaited.listed.site
        ));
    }
}

fn conclude(rows: &[MemberRow], is_dry_run: bool) -> Outcome<()> {
    if is_dry_run {
        note("nothing is changed");
    } else if rows.iter().any(|row| row.state == MemberState::Waiting) {
        note(
            "a waiting site joins by itself once it has run this command; see `federation site ls`",
        );
    }
    let refused = rows.iter().filter(|row| row.state == MemberState::Refused);
    let reasons: Vec<String> =
        refused.map(|row| format!("{}: {}", row.listed.site, row.detail)).collect();
    if reasons.is_empty() {
        return Ok(());
    }
    Err(Failure::new(FaultCode::Conflict, reasons.join("; ")).with_hint(
        "ask the site's owner for the output of `federation export --member`; the other entries are \
         not affected",
    ))
}

impl MemberState {
    fn word(self) -> (CellStyle, &'static str) {
        match self {
            Self::Joined => (CellStyle::Good, "joined"),
            Self::Peer => (CellStyle::Good, "peer"),
            Self::Waiting => (CellStyle::Busy, "waiting"),
            Self::Left => (CellStyle::Busy, "left"),
            Self::Refused => (CellStyle::Bad, "refused"),
        }
    }
}

impl Listed for MemberRow {
    const KIND: &'static str = "Member";
    const HEADERS: &'static [&'static str] = &["SITE", "COUNTRY", "STATE", "DETAIL"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let (style, word) = self.state.word();
        vec![
            Item::of(&self.listed.site),
            Item::of(self.listed.country),
            Item::with(style, word),
            Item::of(&self.detail),
        ]
    }

    fn name(&self) -> String {
        self.listed.site.to_string()
    }

    fn json(&self) -> Value {
        json!({
            "site": self.listed.site.as_str(),
            "country": self.listed.country.as_str(),
            "state": self.state.word().1,
            "detail": self.detail,
        })
    }
}
