//! The state of the world of access control. This file and those under `world/` import neither the
//! behaviour nor the properties.

pub(crate) mod agent;
pub(crate) mod backup;
pub(crate) mod model;
pub(crate) mod proposal;
pub(crate) mod rights;
pub(crate) mod rollback_truth;
pub(crate) mod rotation;
pub(crate) mod sign_on;
pub(crate) mod site;
pub(crate) mod transit;

use std::collections::BTreeMap;

use federation_core::{JournalRecord, KeyCheck, check_node_key};
use specs::id::{JobId, KeyId};
use specs::random::Rng;
use specs::unit::{Instant, Millis, Timestamp};
use specs::usage::UsageEntry;
use specs::wire::revocation::HeldList;

use crate::invariant::BrokenProperties;
use crate::world::Violation;
use crate::world::billing::WatchedMonth;
use crate::world::coverage::Coverage;
use crate::world::names::site_name;
use agent::Agent;
use backup::Backup;
use model::{AccessModel, KnownLosses, Loss};
use rollback_truth::RollbackTruth;
use rotation::{HeldKeys, RotationPlan, key_of};
use sign_on::SignOn;
use site::SingleSite;
use transit::{Holder, Transit};

/// The site that has the users and suffers the faults.
pub(crate) const MAIN: usize = 0;
/// Its peer. The two lend GPUs to each other.
pub(crate) const PEER: usize = 1;

/// Agents and hosts report at this interval.
pub(crate) const REPORT_INTERVAL: Millis = Millis(700);
pub(crate) const FAULTS_END: Instant = Instant(60_000);
const WALL_CLOCK_START: Timestamp = Timestamp(1_800_000_000_000);

pub(crate) struct AccessWorld {
    pub(crate) now: Instant,
    pub(crate) wall: Timestamp,
    pub(crate) rng: Rng,
    pub(crate) last_id: u64,
    pub(crate) sites: Vec<SingleSite>,
    /// Every machine that was ever enrolled. A removed one keeps running.
    pub(crate) agents: Vec<Agent>,
    pub(crate) transit: Transit,
    /// Every key that a user ever had, and every login token.
    pub(crate) user_keys: Vec<KeyId>,
    pub(crate) login_tokens: Vec<KeyId>,
    pub(crate) sign_on: SignOn,
    /// The key of the administrator that the controller's directory has created.
    pub(crate) admin_key: KeyId,
    /// The account of each job of the main site, as an index into [`rights::ACCOUNTS`].
    pub(crate) job_accounts: BTreeMap<JobId, usize>,
    /// The rights that the main site may grant. It is restored together with the site.
    pub(crate) model: AccessModel,
    /// Every loss of rights, in the order of real time. It is never restored.
    pub(crate) losses: Vec<Loss>,
    /// The losses that the peer has received with its list.
    pub(crate) peer_losses: KnownLosses,
    /// The main site's audit log.
    pub(crate) audit: Vec<JournalRecord>,
    /// The sites have the version with key rotations, and with rights and tokens that end.
    pub(crate) has_rotations: bool,
    pub(crate) rotation: RotationPlan,
    pub(crate) has_usage: bool,
    /// None unless the sites have the version that closes months.
    pub(crate) month: Option<WatchedMonth>,
    /// The usage journal of each site.
    pub(crate) usage: [Vec<UsageEntry>; 2],
    pub(crate) backups: Vec<Backup>,
    pub(crate) rollback: RollbackTruth,
    pub(crate) coverage: Coverage,
    pub(crate) violation: Option<Violation>,
    pub(crate) faults: u64,
    pub(crate) events: u64,
    pub(crate) hash: u64,
    pub(crate) trace: Option<Vec<String>>,
}

impl AccessWorld {
    pub(crate) fn new(seed: u64, with_trace: bool) -> Self {
        Self {
            now: Instant(0),
            wall: WALL_CLOCK_START,
            rng: Rng::of(seed, "access control"),
            last_id: 0,
            sites: Vec::new(),
            agents: Vec::new(),
            transit: Transit::default(),
            user_keys: Vec::new(),
            login_tokens: Vec::new(),
            sign_on: SignOn::new(seed),
            admin_key: KeyId(0),
            job_accounts: BTreeMap::new(),
            model: AccessModel::default(),
            losses: Vec::new(),
            peer_losses: KnownLosses::new(),
            audit: Vec::new(),
            has_rotations: false,
            rotation: RotationPlan::default(),
            has_usage: false,
            month: None,
            usage: Default::default(),
            backups: Vec::new(),
            rollback: RollbackTruth::default(),
            coverage: Coverage::default(),
            violation: None,
            faults: 0,
            events: 0,
            hash: 0,
            trace: with_trace.then(Vec::new),
        }
    }

    pub(crate) fn has_faults(&self) -> bool {
        self.now < FAULTS_END
    }

    /// A number that no key, job, token or incarnation has had. It grows with real time.
    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(crate) fn next_key(&mut self) -> KeyId {
        KeyId(self.next_id().into())
    }

    pub(crate) fn note(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!(
                "access {}.{:03}  {}",
                self.now.0 / 1_000,
                self.now.0 % 1_000,
                line()
            ));
        }
    }

    /// Records the violations. Only the first one of a run is reported.
    pub(crate) fn violate_all(&mut self, found: BrokenProperties) {
        for (property, detail) in found {
            self.note(|| format!("VIOLATION {property}: {detail}"));
            self.violation.get_or_insert(Violation { property, detail, at_millis: self.now.0 });
        }
    }

    /// The holders that the main site answers.
    pub(crate) fn holders(&self) -> Vec<Holder> {
        let agents = (0..self.agents.len()).filter(|index| self.is_member(&self.agents[*index]));
        agents.map(Holder::Agent).chain([Holder::Peer]).collect()
    }

    pub(crate) fn held_list(&self, holder: Holder) -> HeldList {
        match holder {
            Holder::Agent(index) => self.agents[index].list.clone(),
            Holder::Peer => {
                let lists = &self.sites[PEER].state.peer_revocations;
                lists.get(&site_name(MAIN)).cloned().unwrap_or_default()
            }
        }
    }

    /// The key with which the main site signs.
    pub(crate) fn site_key(&self) -> u8 {
        key_of(&HeldKeys::of_site(&self.sites[MAIN].state).ca)
    }

    pub(crate) fn held_keys(&self, holder: Holder) -> HeldKeys {
        match holder {
            Holder::Agent(index) => self.agents[index].keys.clone(),
            Holder::Peer => {
                let peer = self.sites[PEER].state.peers.get(&site_name(MAIN));
                let peer = peer.expect("the peering never ends");
                HeldKeys { ca: peer.ca.clone(), chain: peer.keys.chain.clone() }
            }
        }
    }

    pub(crate) fn trusted_key(&self, holder: Holder) -> u8 {
        key_of(&self.held_keys(holder).ca)
    }

    pub(crate) fn known_losses(&mut self, holder: Holder) -> &mut KnownLosses {
        match holder {
            Holder::Agent(index) => &mut self.agents[index].losses,
            Holder::Peer => &mut self.peer_losses,
        }
    }

    /// True if the main site accepts the agent's key, and knows no later machine of its name.
    fn is_member(&self, agent: &Agent) -> bool {
        let state = &self.sites[MAIN].state;
        let check = check_node_key(state, &agent.node, agent.key);
        agent.site == MAIN
            && matches!(check, KeyCheck::Known | KeyCheck::Unrecorded)
            && state.nodes.get(&agent.node).is_some_and(|it| it.incarnation <= agent.incarnation)
    }
}
