//! The state that the parts of one controller share.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use fabric_quic::env::Env;
use fabric_quic::pki::Authority;
use fabric_quic::pool::Pool;
use fabric_quic::trust::TrustStore;
use federation_core::{Command, Leader, Reply, State};
use specs::fault::{Fault, FaultCode};
use specs::id::{ControllerId, Revision, SiteId};
use specs::unit::{Instant, Millis};
use tokio::sync::{Notify, watch};

use crate::backup::file::Backups;
use crate::certificate_renewal::Until;
use crate::data_dir::file_system::FreeSpaceHistory;
use crate::data_dir::layout::Settings;
use crate::data_dir::task_outputs::KeptOutputs;
use crate::locks::lock;
use crate::progress_watchdog::Pulse;
use crate::raft::{Committed, ProposeError, RaftNode};
use crate::reachability::connections::Connected;
use crate::reachability::peer_calls::PeerLine;
use crate::reachability::protocol_alarms::Troubles;
use crate::timings::Timings;

/// How long a leader that was just elected may take to confirm it.
const OFFICE_SPAN: Millis = Millis(2_000);

/// A reign of this controller, and what its leader remembers.
pub(crate) struct LeaderTerm {
    pub(crate) term: u64,
    pub(crate) since: Instant,
    pub(crate) leader: Leader,
}

/// One controller's parts.
pub(crate) struct Shared {
    pub(crate) env: Env,
    pub(crate) site: SiteId,
    pub(crate) id: ControllerId,
    pub(crate) authority: Authority,
    pub(crate) trust: Arc<TrustStore>,
    pub(crate) pool: Pool,
    pub(crate) group: RaftNode,
    /// Present while this controller leads.
    pub(crate) reign: Mutex<Option<LeaderTerm>>,
    /// The agents and peers that are connected to this controller.
    pub(crate) connected: Arc<Connected>,
    /// Wakes the leader's loop.
    pub(crate) plan: Notify,
    /// Wakes the reconciliation of the group's members.
    pub(crate) members: Notify,
    /// The term in which this controller has taken office; zero while it does not lead.
    pub(crate) office: watch::Sender<u64>,
    pub(crate) peers: Mutex<BTreeMap<SiteId, Arc<PeerLine>>>,
    /// The revision that was last applied here.
    pub(crate) applied: watch::Sender<Revision>,
    pub(crate) settings: Mutex<Settings>,
    pub(crate) pulse: Pulse,
    pub(crate) pace: FreeSpaceHistory,
    pub(crate) about: About,
    pub(crate) troubles: Troubles,
    /// States that are held still while they are read in pieces.
    pub(crate) backups: Backups,
    pub(crate) timings: Timings,
    pub(crate) outputs: KeptOutputs,
}

/// A controller's statement of itself.
pub(crate) struct About {
    pub(crate) dir: PathBuf,
    /// Where others reach it.
    pub(crate) address: String,
    pub(crate) certificate_until: Until,
}

impl Shared {
    pub(crate) fn settings(&self) -> Settings {
        *lock(&self.settings)
    }

    /// Heeds other settings from now on.
    pub(crate) fn set(&self, settings: Settings) {
        *lock(&self.settings) = settings;
        self.group.keep_archive_to(settings.archive_bytes);
        // Who does not lead takes them up with its next reign.
        let _ = self.with_leader(|leader, _| leader.keep_ended(settings.retention));
    }

    /// Reads or changes the leader's memory. The time is taken under the lock.
    ///
    /// # Errors
    /// This controller does not lead.
    pub(crate) fn with_leader<T>(
        &self,
        f: impl FnOnce(&mut Leader, Instant) -> T,
    ) -> Result<T, Fault> {
        let mut reign = lock(&self.reign);
        let reign = reign.as_mut().ok_or_else(|| self.not_leader())?;
        Ok(f(&mut reign.leader, self.env.clock.now()))
    }

    /// A view with the leader's memory beside it, if this controller leads.
    pub(crate) fn with_view<T>(&self, f: impl FnOnce(Option<(&Leader, Instant)>) -> T) -> T {
        let reign = lock(&self.reign);
        f(reign.as_ref().map(|reign| (&reign.leader, self.env.clock.now())))
    }

    /// The refusal of one who does not lead, with the leader's address if it is known.
    pub(crate) fn not_leader(&self) -> Fault {
        let leader = self.group.leadership().borrow().leader.clone();
        let fault = Fault::new(FaultCode::NotLeader, "this controller does not lead its site");
        match leader {
            // An earlier release reads the first address alone.
            Some((id, address)) if id != self.id => {
                fault.with_hint(format!("leader={address} controller={id}"))
            }
            _ => fault,
        }
    }

    /// Agrees on a command.
    pub(crate) async fn propose(&self, command: Command) -> Result<Reply, Fault> {
        match self.agree(&[command]).await?.pop() {
            Some(Committed { reply: Reply::Refused(fault), .. }) => Err(fault),
            Some(committed) => Ok(committed.reply),
            None => Err(Fault::new(FaultCode::OutcomeUnknown, "the answer is lost")),
        }
    }

    /// Agrees on commands, in their order. Fails with the first that is refused; the others have
    /// taken effect all the same.
    pub(crate) async fn propose_all(&self, commands: &[Command]) -> Result<(), Fault> {
        for committed in self.agree(commands).await? {
            if let Reply::Refused(fault) = committed.reply {
                return Err(fault);
            }
        }
        Ok(())
    }

    /// Agrees on commands, in their order. As many outcomes as commands.
    pub(crate) async fn agree(&self, commands: &[Command]) -> Result<Vec<Committed>, Fault> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let begun = self.env.clock.now();
        let committed = self.group.propose_all(commands).await;
        if committed.is_ok() {
            self.timings.committed(self.env.clock.now().since(begun));
        }
        committed.map_err(|error| self.propose_fault(error))
    }

    /// The agreed state, confirmed by this leader after the call.
    pub(crate) async fn confirm(&self) -> Result<State, Fault> {
        self.group.confirm().await.map_err(|error| self.propose_fault(error))
    }

    pub(crate) fn propose_fault(&self, error: ProposeError) -> Fault {
        match error {
            ProposeError::NotLeader { .. } => self.not_leader(),
            ProposeError::DiskFull => {
                Fault::new(FaultCode::DiskFull, "the disk of the site's log is full")
                    .with_hint("make room on the leader's disk; nothing acknowledged is lost")
            }
            error @ ProposeError::TooNew { .. } => {
                Fault::new(FaultCode::Conflict, error.to_string())
                    .with_hint("once all controllers know it: `federation upgrade finalize`")
            }
            ProposeError::Unknown(why) => Fault::new(
                FaultCode::OutcomeUnknown,
                format!("the site could not say in time whether it agreed: {why}"),
            ),
            ProposeError::Stopped(why) => {
                Fault::new(FaultCode::Unreachable, format!("this controller is stopping: {why}"))
            }
        }
    }

    /// Waits until this controller, if it was just elected, has taken office: until then it would refuse
    /// requests although no other controller can answer them. Returns at once if it does not lead.
    pub(crate) async fn in_office(&self) {
        let mut leadership = self.group.leadership();
        let mut office = self.office.subscribe();
        let taken = async {
            loop {
                let now = leadership.borrow_and_update().clone();
                if !now.own || *office.borrow_and_update() == now.term {
                    return;
                }
                let changed = tokio::select! {
                    changed = leadership.changed() => changed,
                    changed = office.changed() => changed,
                };
                if changed.is_err() {
                    return;
                }
            }
        };
        let _ = self.env.timeout(OFFICE_SPAN, taken).await;
    }

    /// This controller's memory of a peer.
    pub(crate) fn peer_line(&self, peer: &SiteId) -> Arc<PeerLine> {
        lock(&self.peers).entry(peer.clone()).or_default().clone()
    }
}
