//! Decides which copies in the caches of nodes, and in the stores of a host, are obsolete. See
//! `specs/decisions/inputs.md`.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use specs::id::{Country, NodeId, SiteId};
use specs::job::files::FolderId;
use specs::unit::Millis;
use specs::wire::cached_copies::{
    CHECK_INTERVAL, CachedCopies, HostedAccount, HostedCopies, ObsoleteCopies,
};

use crate::rules::data_sets::pushed_within;
use crate::rules::{pushed_sets, residency};
use crate::state::{Node, State};

/// The nodes of a site together ask at most once in this time.
const PAUSE_PER_NODE: Millis = Millis(50);

/// The check of one holder's copies, at the holder's site.
#[derive(Debug, Default)]
pub struct CacheCheck {
    obsolete: ObsoleteCopies,
    questions: BTreeMap<SiteId, HostedCopies>,
}

impl CacheCheck {
    /// Decides about the copies of this site and of former peers.
    #[must_use]
    pub fn new(state: &State, copies: CachedCopies) -> Self {
        let mut check = Self::default();
        let Some(own) = &state.site else { return check };
        check.obsolete.answered.push(own.site.clone());
        let mut folders = copies.folders;
        for id in folders.extract_if(.., |id| state.peers.contains(&id.home)) {
            check.questions.entry(id.home.clone()).or_default().folders.push(id);
        }
        check.obsolete.folders = obsolete_at(state, &folders, &own.site, own.country);
        if !copies.pool_uids.is_empty() {
            check.add_accounts(state, copies.pool_uids.into_iter().collect());
        }
        check
    }

    /// A tenant runs the agent of a temporary node, so the answer has only its account's folders.
    #[must_use]
    pub fn of_node(state: &State, node: &NodeId, mut copies: CachedCopies) -> Self {
        if !state.nodes.get(node).is_some_and(Node::is_permanent) {
            copies.pool_uids.clear();
            copies.folders.retain(|id| {
                let leases = state.leases_of(node).filter(|lease| lease.home == id.home);
                leases.filter_map(|lease| lease.files.as_deref()).any(|it| it.account == id.account)
            });
        }
        Self::new(state, copies)
    }

    /// No id is allocated twice, so one without an account belongs to a removed one.
    fn add_accounts(&mut self, state: &State, mut unknown: BTreeSet<u32>) {
        for identity in state.identities.values() {
            unknown.remove(&identity.uid);
        }
        // A former peer keeps its ids, but answers no check.
        let guests = state.guest_uids.iter().filter(|(guest, _)| state.peers.contains(&guest.home));
        for (guest, uid) in guests.filter(|(_, uid)| unknown.remove(*uid)) {
            self.questions.entry(guest.home.clone()).or_default().accounts.push(HostedAccount {
                account: guest.account.clone(),
                generation: guest.generation,
                pool_uid: *uid,
            });
        }
        self.obsolete.pool_uids.extend(unknown);
    }

    /// What each other home has to decide, with [`check_hosted_copies`].
    #[must_use]
    pub fn questions(&self) -> &BTreeMap<SiteId, HostedCopies> {
        &self.questions
    }

    /// A home decides only about the copies that it was asked about.
    pub fn handle_answer(&mut self, home: &SiteId, answer: ObsoleteCopies) {
        let Some(asked) = self.questions.remove(home) else { return };
        let folders = BTreeSet::from_iter(answer.folders);
        let uids = BTreeSet::from_iter(answer.pool_uids);
        let asked_uids = asked.accounts.iter().map(|account| account.pool_uid);
        self.obsolete.pool_uids.extend(asked_uids.filter(|uid| uids.contains(uid)));
        self.obsolete.folders.extend(asked.folders.into_iter().filter(|id| folders.contains(id)));
        self.obsolete.answered.push(home.clone());
    }

    /// The answer to the holder. Folders stay while a lease of this site names them.
    #[must_use]
    pub fn finish(self, state: &State) -> ObsoleteCopies {
        let pause = CHECK_INTERVAL.max(PAUSE_PER_NODE.times(state.nodes.len() as u64));
        let mut obsolete = ObsoleteCopies { pause, ..self.obsolete };
        if obsolete.folders.is_empty() {
            return obsolete;
        }
        let files = state.leases.values().filter_map(|lease| lease.files.as_deref());
        let named = BTreeSet::from_iter(&obsolete.folders);
        let leased = files.flat_map(|files| files.folders()).map(|folder| &folder.id);
        let leased: BTreeSet<_> = leased.filter(|id| named.contains(id)).collect();
        obsolete.folders.retain(|id| !leased.contains(id));
        obsolete
    }
}

/// As a home: the copies that a host has to delete.
#[must_use]
pub fn check_hosted_copies(state: &State, host: &SiteId, copies: &HostedCopies) -> ObsoleteCopies {
    let Some(peer) = state.peers.get(host) else { return ObsoleteCopies::default() };
    let purged = copies.accounts.iter().filter(|hosted| {
        state.identities.get(&hosted.account).is_none_or(|it| it.generation != hosted.generation)
    });
    let mut folders = obsolete_at(state, &copies.folders, host, peer.country);
    if let Some(announced) = peer.announced_country {
        folders.extend(obsolete_at(state, &copies.folders, host, announced));
        folders.sort();
        folders.dedup();
    }
    ObsoleteCopies {
        folders,
        pool_uids: purged.map(|hosted| hosted.pool_uid).collect(),
        ..ObsoleteCopies::default()
    }
}

/// True if this site has the folder, or has evicted it from the previous version of a data set. A
/// quota often has room for only one version, and the current one may still have to travel.
pub fn is_reusable(state: &State, id: &FolderId) -> bool {
    if state.folders.contains(id) {
        return true;
    }
    let previous =
        pushed_within(state, &id.account).filter_map(|(_, set)| set.versions.iter().nth_back(1));
    previous.flat_map(|version| &version.folders).any(|folder| folder.id == *id)
}

fn obsolete_at(state: &State, ids: &[FolderId], site: &SiteId, country: Country) -> Vec<FolderId> {
    // `may_be_at` reads all data sets of an account, so it gets only the folders that one forbids.
    let accounts: BTreeSet<_> = ids.iter().map(|id| &id.account).collect();
    let sets = accounts.into_iter().flat_map(|account| pushed_within(state, account));
    let bound = sets.filter(|(name, _)| {
        residency::rules_of(state, name).any(|rules| !residency::may_be_used(rules, site, country))
    });
    let bound: BTreeSet<_> = bound.flat_map(|(_, set)| set.folders()).map(|it| &it.id).collect();
    let obsolete = ids.iter().filter(|id| {
        !is_reusable(state, id)
            || (bound.contains(id) && !pushed_sets::may_be_at(state, id, site, country))
            || is_forbidden_output(state, id, site, country)
    });
    obsolete.cloned().collect()
}

/// The checkpoints and results of a job follow the rules of its data sets.
fn is_forbidden_output(state: &State, id: &FolderId, site: &SiteId, country: Country) -> bool {
    let writer = id.job.and_then(|job| state.jobs.get(&job));
    writer.is_some_and(|job| residency::forbidden(state, &job.spec(), site, country).is_some())
}
