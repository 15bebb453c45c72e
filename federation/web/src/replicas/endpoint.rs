//! The replicas of one endpoint, and the choice between them.

use std::collections::BTreeMap;
use std::sync::Arc;

use federation_client::{ClientError, ClientResult};
use parking_lot::Mutex;
use specs::fault::FaultCode;
use specs::id::{EndpointLabel, Epoch, JobId, UserId};
use specs::unit::{Instant, Millis};
use specs::wire::endpoint::{AbsenceKind, EndpointReplicas};
use tokio::sync::Notify;

use super::replica::{Replica, ReplicaSlot};
use super::site_client::SiteClient;

const LOOKUP_INTERVAL: Millis = Millis(2_000);
/// The shortest pause between two lookups, while requests wait for one.
const LOOKUP_PAUSE: Millis = Millis(200);
/// How long a listing is used while no leader answers. Stores close their sessions then.
const LISTING_AGE_MAX: Millis = Millis(300_000);
/// How long a request waits for a lookup, a session and a probe.
const HOLD_SPAN: Millis = Millis(20_000);
/// How long it waits for the replica of its session, while another one is ready.
const PREFERENCE_SPAN: Millis = Millis(5_000);
/// How long sessions stay open without a request.
const UNUSED_SPAN: Millis = Millis(600_000);
const NO_JOB: &str = "no job of yours has this address; a key reaches the jobs of its creator, and the key of an admin reaches all";

/// Selects the jobs that a request may reach, or learn about.
pub(crate) trait ReplicaFilter: Sync {
    fn admits(&self, job: JobId, submitter: Option<&UserId>) -> bool;

    /// False if it learns only the state of a job. The reason may name nodes, peers and budgets.
    fn sees_reasons(&self) -> bool;

    /// The job that gets the request if it can, because it has the state of the visitor's session.
    fn preferred(&self) -> Option<JobId> {
        None
    }
}

pub(super) struct ServedEndpoint {
    site: SiteClient,
    label: EndpointLabel,
    origin: String,
    state: Mutex<EndpointState>,
    changed: Arc<Notify>,
    lookup_wanted: Notify,
}

#[derive(Default)]
struct EndpointState {
    listing: EndpointReplicas,
    listed_at: Instant,
    /// The beginning of the last lookup, or its end if it has failed.
    looked_up_at: Option<Instant>,
    /// Its message would show the addresses of controllers to the holder of a key.
    lookup_error: Option<FaultCode>,
    /// The listed replicas that a request was allowed to reach.
    replicas: BTreeMap<(JobId, Epoch), Arc<Replica>>,
    used_at: Instant,
    turns: u64,
}

/// The reason why no replica takes a request.
struct Unavailability {
    reason: String,
    /// A lookup or a probe is under way that may find one.
    is_provisional: bool,
}

impl ServedEndpoint {
    pub(super) fn new(site: &SiteClient, label: &EndpointLabel, origin: String) -> Self {
        Self {
            site: site.clone(),
            label: label.clone(),
            origin,
            state: Mutex::default(),
            changed: Arc::default(),
            lookup_wanted: Notify::new(),
        }
    }

    /// A refusal rests on a lookup and on probes that are newer than the request. So a successor
    /// is found, however soon after its start the old job was cancelled.
    pub(super) async fn choose(&self, filter: &dyn ReplicaFilter) -> Result<ReplicaSlot, String> {
        let env = &self.site.env;
        let begun = env.clock.now();
        loop {
            let changed = self.changed.notified();
            let missing = match self.try_choose(filter, begun) {
                Ok(slot) => return Ok(slot),
                Err(missing) => missing,
            };
            let left = begun.after(HOLD_SPAN).since(env.clock.now());
            if !missing.is_provisional || env.timeout(left, changed).await.is_err() {
                return Err(missing.reason);
            }
        }
    }

    fn try_choose(
        &self,
        filter: &dyn ReplicaFilter,
        begun: Instant,
    ) -> Result<ReplicaSlot, Unavailability> {
        let mut state = self.state.lock();
        let candidates = self.candidates(&mut state, filter);
        if !candidates.is_empty() {
            state.used_at = begun;
        }
        state.turns += 1;
        if let Some(replica) = candidates.iter().find(|it| Some(it.job()) == filter.preferred()) {
            // After a restart of the gateway, another replica may pass its first check earlier.
            let is_being_checked = replica.request_check(begun);
            if let Some(slot) = replica.reserve(state.turns) {
                return Ok(slot);
            }
            let is_patient = self.site.env.clock.now().since(begun) < PREFERENCE_SPAN;
            if is_being_checked && is_patient {
                let reason = replica.obstacle().unwrap_or_default();
                return Err(Unavailability { reason, is_provisional: true });
            }
        }
        if let Some(slot) = reserve_least_loaded(&candidates, state.turns) {
            return Ok(slot);
        }
        let mut is_provisional = false;
        for replica in &candidates {
            is_provisional |= replica.request_check(begun);
        }
        // A replica may have passed its check since the first try.
        if let Some(slot) = reserve_least_loaded(&candidates, state.turns) {
            return Ok(slot);
        }
        if state.looked_up_at < Some(begun) {
            self.lookup_wanted.notify_one();
            is_provisional = true;
        }
        let obstacle = candidates.iter().find_map(|replica| replica.obstacle());
        let reason = obstacle.unwrap_or_else(|| state.absence(filter));
        Err(Unavailability { reason, is_provisional })
    }

    fn candidates(
        &self,
        state: &mut EndpointState,
        filter: &dyn ReplicaFilter,
    ) -> Vec<Arc<Replica>> {
        let Some(endpoint) = &state.listing.endpoint else { return Vec::new() };
        let mut candidates = Vec::new();
        for listed in &state.listing.replicas {
            if !listed.is_stopping && filter.admits(listed.job, listed.submitter.as_ref()) {
                let entry = state.replicas.entry((listed.job, listed.epoch));
                let replica = entry.or_insert_with(|| {
                    Replica::start(
                        &self.site,
                        &endpoint.account,
                        &self.origin,
                        listed,
                        &self.changed,
                    )
                });
                candidates.push(replica.clone());
            }
        }
        candidates
    }

    /// Looks the replicas up, and waits until the next lookup is due.
    pub(super) async fn refresh(&self) {
        let env = &self.site.env;
        let begun = env.clock.now();
        let answer = self.site.look_up(&self.label).await;
        self.state.lock().handle_lookup(answer, begun, env.clock.now());
        self.changed.notify_waiters();
        env.sleep(LOOKUP_PAUSE).await;
        let _ = env.timeout(LOOKUP_INTERVAL, self.lookup_wanted.notified()).await;
    }

    pub(super) fn is_unused(&self) -> bool {
        let state = self.state.lock();
        state.replicas.is_empty() || self.site.env.clock.now().since(state.used_at) >= UNUSED_SPAN
    }
}

impl Drop for ServedEndpoint {
    fn drop(&mut self) {
        self.state.get_mut().replace_listing(EndpointReplicas::default());
    }
}

impl EndpointState {
    fn handle_lookup(
        &mut self,
        answer: ClientResult<EndpointReplicas>,
        begun: Instant,
        now: Instant,
    ) {
        self.looked_up_at = Some(if answer.is_ok() { begun } else { now });
        self.lookup_error = answer.as_ref().err().map(ClientError::code);
        let is_recent = now.since(self.listed_at) < LISTING_AGE_MAX;
        match answer {
            Ok(listing) => {
                self.listed_at = begun;
                self.replace_listing(listing);
            }
            Err(error) if error.code().is_retryable() && is_recent => {}
            Err(_) => self.replace_listing(EndpointReplicas::default()),
        }
    }

    fn replace_listing(&mut self, listing: EndpointReplicas) {
        let mut previous = std::mem::take(&mut self.replicas);
        for listed in listing.replicas.iter().filter(|it| !it.is_stopping) {
            self.replicas.extend(previous.remove_entry(&(listed.job, listed.epoch)));
        }
        previous.values().for_each(|replica| replica.unlist());
        self.listing = listing;
    }

    /// The reason if all admitted replicas are stopping, or there is none.
    fn absence(&self, filter: &dyn ReplicaFilter) -> String {
        if let Some(code) = self.lookup_error {
            return format!(
                "the lookup of this address at the site fails with `{}`",
                code.as_str()
            );
        }
        let EndpointReplicas { replicas, absences, .. } = &self.listing;
        let stopping = replicas.iter().find(|it| filter.admits(it.job, it.submitter.as_ref()));
        let absent = absences.iter().find(|it| filter.admits(it.job, it.submitter.as_ref()));
        match (absent, stopping) {
            (Some(absent), _) if filter.sees_reasons() => absent.message.clone(),
            (Some(absent), _) => {
                let verb = if absent.kind == AbsenceKind::Ended { "has" } else { "is" };
                format!(
                    "the job {verb} {}; see `federation job why {}`",
                    absent.kind.as_str(),
                    absent.job
                )
            }
            (None, Some(replica)) => format!("{} is stopping", replica.job),
            (None, None) => NO_JOB.into(),
        }
    }
}

fn reserve_least_loaded(replicas: &[Arc<Replica>], turn: u64) -> Option<ReplicaSlot> {
    let usable = replicas.iter().filter_map(|replica| Some((replica.load()?, replica)));
    let (_, least) = usable.min_by(|left, right| left.0.cmp(&right.0))?;
    least.reserve(turn)
}

#[cfg(test)]
mod tests {
    use specs::wire::endpoint::EndpointReplica;

    use super::*;

    fn is_listed_after(code: FaultCode, age: Millis) -> bool {
        let replica = EndpointReplica {
            job: JobId(1),
            epoch: Epoch(1),
            submitter: None,
            ready: String::new(),
            is_stopping: false,
            wants_local_host: false,
            has_own_login: false,
        };
        let listing = EndpointReplicas { replicas: vec![replica], ..EndpointReplicas::default() };
        let mut state = EndpointState::default();
        state.handle_lookup(Ok(listing), Instant(0), Instant(0));
        state.handle_lookup(Err(ClientError::new(code, "")), Instant(0), Instant(age.0));
        !state.listing.replicas.is_empty()
    }

    #[test]
    fn a_listing_outlasts_the_leader_for_a_limited_time() {
        assert!(is_listed_after(FaultCode::Unreachable, Millis(60_000)));
        assert!(!is_listed_after(FaultCode::Unreachable, LISTING_AGE_MAX));
        assert!(!is_listed_after(FaultCode::Forbidden, Millis(1)));
    }
}
