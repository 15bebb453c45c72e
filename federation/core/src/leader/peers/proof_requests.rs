//! As a home: requests the proofs of borrowed GPUs from their host, and retries with backoff.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use federation_state::rules::peer_proofs;
use federation_state::state::table::Table;
use federation_state::state::{BorrowedGrant, BorrowedGrantKey, State};
use specs::backoff::Backoff;
use specs::id::SiteId;
use specs::unit::{Instant, Millis};
use specs::wire::peer::{PROOFS_SHOWN_MAX, PeerReport, ProofKey, ShownProof};

/// The delay before a missing proof is requested again. A refused proof gets the longest one.
const BACKOFF: Backoff = Backoff { base: Millis(1_000), cap: Millis(60_000) };
/// A proof that was requested at most this often is still expected to arrive.
const TRIES_AWAITED: u32 = 3;
/// The count that is stored for a refused proof.
const TRIES_REFUSED: u32 = 64;

/// The proofs that were requested from one host.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProofRequests {
    /// Invariant: only proofs that were missing when the host was last answered.
    requested: BTreeMap<ProofKey, ProofRetry>,
    /// The borrowed grants at a time when no proof was missing. Held only to be compared.
    complete: Option<Table<BorrowedGrantKey, BorrowedGrant>>,
}

specs::collections!(ProofRequests: requested);

/// How often a proof was requested, and when it may be requested again.
#[derive(Debug, Clone, Copy)]
struct ProofRetry {
    tries: u32,
    next: Instant,
}

impl ProofRequests {
    /// The proofs to request from the host now.
    pub(super) fn poll(&mut self, now: Instant, state: &State, host: &SiteId) -> Vec<ProofKey> {
        if !peer_proofs::are_shown(state, host)
            || self.complete.as_ref().is_some_and(|held| held.is_same(&state.held))
        {
            return Vec::new();
        }
        let missing = peer_proofs::lacking(state, host);
        self.complete = missing.is_empty().then(|| state.held.clone());
        if !self.requested.is_empty() {
            let missing: BTreeSet<&ProofKey> = missing.iter().collect();
            self.requested.retain(|key, _| missing.contains(key));
        }
        let due: Vec<ProofKey> = missing
            .into_iter()
            .filter(|key| self.requested.get(key).is_none_or(|retry| retry.next <= now))
            .take(PROOFS_SHOWN_MAX)
            .collect();
        for key in &due {
            let first = ProofRetry { tries: 0, next: now };
            let retry = self.requested.entry(key.clone()).or_insert(first);
            retry.next = now.after(BACKOFF.pause(retry.tries));
            retry.tries = retry.tries.saturating_add(1);
        }
        due
    }

    /// Records that the host sent an invalid proof.
    pub(super) fn refuse(&mut self, now: Instant, key: &ProofKey) {
        if let Some(retry) = self.requested.get_mut(key) {
            *retry = ProofRetry { tries: TRIES_REFUSED, next: now.after(BACKOFF.cap) };
        }
    }

    /// True if proofs of the grant's GPUs are expected to arrive, which explains why it is unused.
    pub(super) fn awaits(&self, grant: &BorrowedGrant) -> bool {
        !self.requested.is_empty()
            && peer_proofs::lacking_of(grant)
                .any(|key| self.requested.get(&key).is_some_and(|it| it.tries <= TRIES_AWAITED))
    }

    /// The proofs in a report that were requested and are still missing.
    pub(crate) fn answered_by(&self, state: &State, report: &PeerReport) -> Vec<ShownProof> {
        if report.proofs.is_empty() {
            return Vec::new();
        }
        let missing: BTreeSet<ProofKey> =
            peer_proofs::lacking(state, &report.host).into_iter().collect();
        let proofs = report.proofs.iter().take(PROOFS_SHOWN_MAX);
        proofs
            .filter(|proof| self.requested.contains_key(&proof.key) && missing.contains(&proof.key))
            .cloned()
            .collect()
    }
}
