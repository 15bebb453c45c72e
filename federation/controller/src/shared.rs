//! The state that the parts of one controller share.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fabric_quic::env::Env;
use fabric_quic::identity::Identity;
use fabric_quic::pki::{Authority, Credentials};
use fabric_quic::pool::Pool;
use fabric_quic::trust::TrustStore;
use federation_core::{ChangeLog, Command, Leader, Reply, State, is_large_site};
use federation_raft::{Committed, ProposeError, RaftNode, SharedConfirmation, Urgency};
use parking_lot::Mutex;
use specs::fault::{Fault, FaultCode};
use specs::id::{ControllerId, KeyId, Revision, SiteId};
use specs::unit::{Instant, Millis};
use specs::version::UPGRADE_HINT;
use specs::wire::method::Method;
use tokio::sync::{Notify, watch};

use crate::access::list_holders::ListHolders;
use crate::access::pending_audit::PendingAudit;
use crate::backup::file::Backups;
use crate::certificate_renewal::CertificateExpiry;
use crate::data_dir::burn_in_details::BurnInDetails;
use crate::data_dir::config_file::AuditSettings;
use crate::data_dir::file_system::FreeSpaceHistory;
use crate::data_dir::key_ring::KeyRing;
use crate::data_dir::layout::Settings;
use crate::data_dir::task_outputs::TaskOutputs;
use crate::history::recorder::Recorder;
use crate::leader_lock::LeaderLock;
use crate::progress_watchdog::ProgressCounters;
use crate::reachability::agent_load::AgentLoad;
use crate::reachability::apps_addresses::AppsAddresses;
use crate::reachability::call_rates::CallRates;
use crate::reachability::connections::Connections;
use crate::reachability::elections::RecentElections;
use crate::reachability::listed_sites::ListedSiteObstacles;
use crate::reachability::peer_calls::PeerLink;
use crate::reachability::protocol_alarms::ProtocolAlarms;
use crate::reachability::wakeup_queue::WakeupQueue;
use crate::request::ClientRequest;
use crate::timings::Timings;
use crate::usage::reader::UsageReader;

/// How long a newly elected leader may take to confirm its leadership.
const ACTIVATION_TIMEOUT: Millis = Millis(2_000);
/// A pass over more jobs takes milliseconds, also at a site with few nodes.
const MANY_JOBS: usize = 20_000;

/// One term in which this controller leads, with the leader's in-memory state.
pub(crate) struct LeaderTerm {
    pub(crate) since: Instant,
    pub(crate) leader: Leader,
    pub(crate) changes: ChangeLog,
    pub(crate) apps: AppsAddresses,
}

specs::collections!(LeaderTerm: leader, changes);

/// One controller's parts.
pub(crate) struct Shared {
    pub(crate) env: Env,
    pub(crate) site: SiteId,
    pub(crate) id: ControllerId,
    pub(crate) keys: watch::Sender<Arc<KeyRing>>,
    /// Yields the keys of network checks, which end with their leader's reign.
    pub(crate) pair_secret: [u8; 32],
    /// Wakes the task that updates `keys`.
    pub(crate) authority_changed: Notify,
    pub(crate) trust: Arc<TrustStore>,
    pub(crate) pool: Pool,
    pub(crate) group: RaftNode,
    pub(crate) confirmation: SharedConfirmation,
    /// Present while this controller leads.
    pub(crate) leading: LeaderLock<Option<LeaderTerm>>,
    /// The agents and peers that are connected to this controller.
    pub(crate) connected: Arc<Connections>,
    /// The agents that have new orders.
    pub(crate) wakeups: WakeupQueue,
    pub(crate) agent_load: AgentLoad,
    pub(crate) call_rates: Mutex<CallRates>,
    /// Wakes the leader's loop.
    pub(crate) plan: Notify,
    /// Wakes the reconciliation of the group's members.
    pub(crate) members: Notify,
    /// The term in which this controller is the active leader; zero while it does not lead.
    pub(crate) active_term: watch::Sender<u64>,
    pub(crate) peers: Mutex<BTreeMap<SiteId, Arc<PeerLink>>>,
    /// The revision that was last applied here.
    pub(crate) applied: watch::Sender<Revision>,
    pub(crate) settings: Mutex<Settings>,
    pub(crate) progress: ProgressCounters,
    pub(crate) free_space: FreeSpaceHistory,
    pub(crate) local: LocalInfo,
    pub(crate) alarms: ProtocolAlarms,
    pub(crate) listed_sites: ListedSiteObstacles,
    pub(crate) elections: RecentElections,
    /// The states that are held for backups in progress.
    pub(crate) backups: Backups,
    pub(crate) timings: Timings,
    pub(crate) outputs: TaskOutputs,
    pub(crate) burn_in_details: Mutex<BurnInDetails>,
    pub(crate) history: Recorder,
    /// True until the commands that found the site are applied.
    pub(crate) is_founding: AtomicBool,
    /// Wakes the task that closes the connections of revoked keys.
    pub(crate) revoked: Notify,
    pub(crate) list_holders: ListHolders,
    pub(crate) pending_audit: PendingAudit,
    pub(crate) audit_settings: Mutex<AuditSettings>,
    /// Why the audit log cannot be copied; empty if it can.
    pub(crate) audit_copy_error: Mutex<String>,
    pub(crate) usage_reader: UsageReader,
}

specs::collections! {
    Shared: connected, wakeups, peers.lock(), alarms, burn_in_details.lock(), list_holders,
    pending_audit
}

/// Facts about this controller that do not come from the log.
pub(crate) struct LocalInfo {
    pub(crate) dir: PathBuf,
    /// The advertised address.
    pub(crate) address: String,
    pub(crate) certificate_until: CertificateExpiry,
    /// The key in this controller's certificate.
    pub(crate) key: KeyId,
    /// As at its start. Only their key is used, which a renewal keeps.
    pub(crate) credentials: Credentials,
    /// It has a built-in store whose first enrolment is not over.
    pub(crate) awaits_store: AtomicBool,
}

impl Shared {
    /// The current signing key. Two calls may differ, so an answer is built from one.
    pub(crate) fn authority(&self) -> Arc<Authority> {
        self.keys.borrow().current().clone()
    }

    pub(crate) fn key_ring(&self) -> Arc<KeyRing> {
        self.keys.borrow().clone()
    }

    pub(crate) fn settings(&self) -> Settings {
        *self.settings.lock()
    }

    /// Refuses requests until the site is completely founded.
    pub(crate) fn check_founded(&self, state: &State) -> Result<(), Fault> {
        if state.site.is_none() || self.is_founding.load(Ordering::Relaxed) {
            return Err(Fault::new(FaultCode::Busy, "the site is being created"));
        }
        Ok(())
    }

    /// A request of this controller to its leader.
    pub(crate) fn own_request(&self, method: Method, body: Vec<u8>) -> ClientRequest {
        let identity = Identity::Controller { site: self.site.clone(), id: self.id };
        ClientRequest::own(identity, self.local.key, method, body)
    }

    /// Applies new settings.
    pub(crate) fn set(&self, settings: Settings) {
        *self.settings.lock() = settings;
        self.group.keep_archive_to(settings.archive_bytes);
        // A follower applies them when it next becomes the leader.
        let _ = self.with_leader(|leader, _| leader.keep_ended(settings.retention));
    }

    /// Calls `f` with the leader's in-memory state. The clock is read under the lock.
    ///
    /// # Errors
    /// This controller does not lead.
    pub(crate) fn with_leader<T>(
        &self,
        f: impl FnOnce(&mut Leader, Instant) -> T,
    ) -> Result<T, Fault> {
        self.leading.with(|leading| {
            let leading = leading.as_mut().ok_or_else(|| self.not_leader())?;
            Ok(f(&mut leading.leader, self.env.clock.now()))
        })
    }

    /// Records the changes up to `state`, and calls `f` with all that are known.
    pub(crate) fn with_changes<T>(
        &self,
        state: &State,
        f: impl FnOnce(&ChangeLog) -> T,
    ) -> Result<T, Fault> {
        self.leading.with(|leading| {
            let changes = &mut leading.as_mut().ok_or_else(|| self.not_leader())?.changes;
            changes.follow(state);
            Ok(f(changes))
        })
    }

    /// Calls `f` with the leader's in-memory state and the time, or with `None` on a follower.
    pub(crate) fn with_view<T>(&self, f: impl FnOnce(Option<(&Leader, Instant)>) -> T) -> T {
        self.leading
            .with(|leading| f(leading.as_ref().map(|it| (&it.leader, self.env.clock.now()))))
    }

    /// Refuses a request unless this controller is the active leader. It takes no lock.
    pub(crate) fn check_leads(&self) -> Result<(), Fault> {
        if *self.active_term.borrow() == 0 {
            return Err(self.not_leader());
        }
        Ok(())
    }

    /// True if this controller has been in contact with a majority within that span.
    pub(crate) fn has_majority_within(&self, span: Millis) -> bool {
        self.group.heard().is_some_and(|silence| silence < span)
            || self.group.members().iter().filter(|it| it.voter).count() <= 1
    }

    /// Runs work whose duration grows with the site. At a large site, Raft continues on another
    /// thread meanwhile.
    pub(crate) fn run_long<T>(&self, work: impl FnOnce() -> T) -> T {
        let is_long = self.group.inspect(|it| is_large_site(it) || it.jobs.len() > MANY_JOBS);
        if is_long { self.env.block_in_place(work) } else { work() }
    }

    /// The `NotLeader` fault, with the leader's address if it is known.
    pub(crate) fn not_leader(&self) -> Fault {
        let leader = self.group.leadership().borrow().leader.clone();
        let fault = Fault::new(FaultCode::NotLeader, "this controller is not the leader");
        match leader {
            Some((id, address)) if id != self.id => fault.with_redirect(id, address),
            _ => fault,
        }
    }

    /// Commits a command and returns its reply.
    pub(crate) async fn propose(&self, command: Command) -> Result<Reply, Fault> {
        match self.agree(&[command]).await?.pop() {
            Some(Committed { reply: Reply::Refused(fault), .. }) => Err(fault),
            Some(committed) => Ok(committed.reply),
            None => Err(Fault::new(FaultCode::OutcomeUnknown, "the answer is lost")),
        }
    }

    /// Commits commands in order. Fails with the first refusal; the other commands still take
    /// effect.
    pub(crate) async fn propose_all(&self, commands: &[Command]) -> Result<(), Fault> {
        check_refusals(self.agree(commands).await?)
    }

    /// As [`Shared::propose_all`], for the commands of a node's report.
    pub(crate) async fn propose_for_agent(&self, commands: &[Command]) -> Result<(), Fault> {
        check_refusals(self.agree_with(commands, self.agent_urgency()).await?)
    }

    /// The urgency of the commands for reports and enrolments.
    pub(crate) fn agent_urgency(&self) -> Urgency {
        if self.is_large_site() { Urgency::Batched } else { Urgency::Immediate }
    }

    /// Commits commands in order, and returns one outcome for each.
    pub(crate) async fn agree(&self, commands: &[Command]) -> Result<Vec<Committed>, Fault> {
        self.agree_with(commands, Urgency::Immediate).await
    }

    pub(crate) async fn agree_with(
        &self,
        commands: &[Command],
        urgency: Urgency,
    ) -> Result<Vec<Committed>, Fault> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let begun = self.env.clock.now();
        let committed = self.group.propose_with(commands, urgency).await;
        if committed.is_ok() {
            self.timings.committed(self.env.clock.now().since(begun));
        }
        committed.map_err(|error| self.propose_fault(error))
    }

    /// Confirms the leadership, and returns a state that includes all commits before the call.
    pub(crate) async fn confirm(&self) -> Result<State, Fault> {
        self.group.confirm().await.map_err(|error| self.propose_fault(error))
    }

    /// As [`Shared::confirm`], for the requests that every node makes.
    pub(crate) async fn confirm_for_agent(&self) -> Result<State, Fault> {
        if !self.is_large_site() {
            return self.confirm().await;
        }
        self.confirmation.confirm(&self.group).await.map_err(|error| self.propose_fault(error))
    }

    /// True if throughput matters more than a few milliseconds of latency.
    pub(crate) fn is_large_site(&self) -> bool {
        self.group.inspect(is_large_site)
    }

    pub(crate) fn propose_fault(&self, error: ProposeError) -> Fault {
        match error {
            ProposeError::NotLeader { .. } => self.not_leader(),
            ProposeError::DiskFull => {
                Fault::new(FaultCode::DiskFull, "the disk of the site's log is full")
                    .with_hint("make room on the leader's disk; nothing acknowledged is lost")
            }
            error @ ProposeError::TooNew { .. } => {
                Fault::new(FaultCode::Conflict, error.to_string()).with_hint(UPGRADE_HINT)
            }
            ProposeError::Unknown(why) => Fault::new(
                FaultCode::OutcomeUnknown,
                format!("the site could not confirm the change in time: {why}"),
            ),
            ProposeError::Stopped(why) => {
                Fault::new(FaultCode::Unreachable, format!("this controller is stopping: {why}"))
            }
        }
    }

    /// Waits until a newly elected leader is active. Until then it would refuse requests that no
    /// other controller can answer. Returns at once on a follower.
    pub(crate) async fn wait_until_active(&self) {
        let mut leadership = self.group.leadership();
        let mut active_term = self.active_term.subscribe();
        let taken = async {
            loop {
                let now = leadership.borrow_and_update().clone();
                if !now.own || *active_term.borrow_and_update() == now.term {
                    return;
                }
                let changed = tokio::select! {
                    changed = leadership.changed() => changed,
                    changed = active_term.changed() => changed,
                };
                if changed.is_err() {
                    return;
                }
            }
        };
        let _ = self.env.timeout(ACTIVATION_TIMEOUT, taken).await;
    }

    /// This controller's in-memory record of a peer.
    pub(crate) fn peer_link(&self, peer: &SiteId) -> Arc<PeerLink> {
        self.peers.lock().entry(peer.clone()).or_default().clone()
    }
}

fn check_refusals(outcomes: Vec<Committed>) -> Result<(), Fault> {
    for committed in outcomes {
        if let Reply::Refused(fault) = committed.reply {
            return Err(fault);
        }
    }
    Ok(())
}
