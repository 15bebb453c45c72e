//! The leader's tasks: planning, monitoring, reporting to peers and reconciling the Raft
//! membership. The in-memory state of a leader lasts for one term.

use std::collections::BTreeMap;
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;

use federation_core::{
    Alarm, ChangeLog, Command, Effect, JobProgress, Leader, RemoveController, Standby, State,
};
use federation_raft::{Applied, MembersWithout};
use specs::codec::Message;
use specs::fault::Fault;
use specs::id::{Revision, SiteId};
use specs::unit::{Instant, Millis};
use specs::wire::method::Method;
use specs::wire::peer::{PeerOrders, PeerWakeup};
use tokio::sync::mpsc;

use crate::access::{list_exchange, peer_keys, removals, sealing};
use crate::backup::recovery;
use crate::reachability::agent_tasks;
use crate::reachability::apps_addresses::AppsAddresses;
use crate::reachability::peer_calls::{call_peer, keep_linked};
use crate::reachability::peer_reports::ReportSender;
use crate::reachability::protocol_alarms::{Counterpart, lasts};
use crate::reachability::suspicion_log::SuspicionLog;
use crate::service::listed_sites;
use crate::shared::{LeaderTerm, Shared};
use crate::usage::{batches, signatures};

/// A reader of events that is further behind has to list again.
const CHANGES_MAX: usize = 100_000;
/// The leader polls the state at least this often.
const TICK: Millis = Millis(250);
/// The pause between two plans equals the duration of the last plan, within these bounds. A burst
/// of changes then results in one plan, and a single change is planned at once.
const PLAN_GAP_MIN: Millis = Millis(2);
const PLAN_GAP_MAX: Millis = Millis(20);
/// Reports need the leader's lock too, and a large site has many.
const LARGE_SITE_PLAN_GAP_MAX: Millis = Millis(200);
/// A host reports to a home at least this often.
const REPORT_INTERVAL: Millis = Millis(1_000);
/// A host reports to a home at most this often.
const REPORT_GAP: Millis = Millis(20);
/// At a large site, the pause between two reports equals the duration of the last one, up to this. A
/// report about thousands of guests holds the leader's lock.
const LARGE_SITE_REPORT_GAP_MAX: Millis = Millis(500);
/// A follower updates its standby indexes this often.
const STANDBY_INTERVAL: Millis = Millis(1_000);
/// The Raft membership is reconciled with the committed list of controllers this often.
const RECONCILE_INTERVAL: Millis = Millis(1_000);
/// The delay after a failed confirmation of leadership.
const CONFIRM_RETRY_DELAY: Millis = Millis(50);
/// Alarms of one kind are logged at most this often.
const ALARM_GAP: Millis = Millis(30_000);

/// Runs the leader's tasks whenever this controller leads.
pub(crate) async fn run(shared: Arc<Shared>) {
    let mut leadership = shared.group.leadership();
    let mut standby = Standby::default();
    loop {
        let now = leadership.borrow_and_update().clone();
        if now.leader.is_some() {
            shared.elections.note(shared.env.clock.now(), now.term);
        }
        if now.own {
            standby = Box::pin(lead(&shared, now.term, standby)).await;
        }
        loop {
            if shared.group.heard().is_some_and(|silence| silence <= STANDBY_INTERVAL) {
                // A time before the state was read could be earlier than its suspicions.
                let state = shared.group.state();
                shared.run_long(|| standby.note_suspicions(shared.env.clock.now(), &state));
            }
            match shared.env.timeout(STANDBY_INTERVAL, leadership.changed()).await {
                Ok(Ok(())) => break,
                Ok(Err(_closed)) => return,
                Err(_elapsed) => shared.run_long(|| standby.follow(&shared.group.state())),
            }
        }
    }
}

/// Leads for one term, from the first confirmation to the loss of leadership. Returns the indexes
/// for the next term.
async fn lead(shared: &Arc<Shared>, term: u64, standby: Standby) -> Standby {
    let mut leadership = shared.group.leadership();
    while let Err(fault) = shared.confirm().await {
        tracing::debug!(%fault, term, "the reign has not begun yet");
        let now = leadership.borrow_and_update().clone();
        if !now.own || now.term != term {
            return standby;
        }
        let _ = shared.env.timeout(CONFIRM_RETRY_DELAY, leadership.changed()).await;
    }
    let state = shared.group.state();
    let reign = federation_core::reign(&state, term);
    let leader = Leader::new(shared.env.clock.now(), reign)
        .prepared(standby)
        .watching_for_rollback(&state)
        .archiving(shared.settings().retention);
    let changes = ChangeLog::new(&state, CHANGES_MAX);
    drop(state);
    shared.alarms.clear();
    shared.agent_load.begin_term();
    let begun = LeaderTerm {
        since: shared.env.clock.now(),
        leader,
        changes,
        apps: AppsAddresses::default(),
    };
    shared.leading.with(|leading| *leading = Some(begun));
    shared.active_term.send_replace(term);
    tracing::info!(term, "leading");
    let lost = async {
        loop {
            let now = leadership.borrow_and_update().clone();
            if !now.own || now.term != term || leadership.changed().await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = lost => {}
        () = plan_loop(shared) => {}
        () = report_loops(shared, term) => {}
        () = member_loop(shared) => {}
        () = Box::pin(listed_sites::dial_loop(shared)) => {}
        () = agent_tasks::run(shared) => {}
        () = removals::complete(shared) => {}
        () = Box::pin(sealing::reseal_loop(shared)) => {}
    }
    shared.active_term.send_replace(0);
    tracing::info!(term, "this controller is no longer the leader");
    shared.run_long(|| {
        let ended = shared.leading.with(Option::take);
        shared.connected.channels.clear();
        ended.map(|leading| leading.leader.into_standby()).unwrap_or_default()
    })
}

async fn plan_loop(shared: &Arc<Shared>) {
    let mut alarmed: Vec<(Discriminant<Alarm>, Instant)> = Vec::new();
    let mut suspicions = SuspicionLog::default();
    let mut progress = shared.run_long(|| JobProgress::new(&shared.group.state()));
    loop {
        shared.progress.beat();
        let begun = shared.env.clock.now();
        let state = shared.group.state();
        let polled = shared.run_long(|| poll_commands(shared, &state, &mut progress));
        let Ok((commands, alarms)) = polled else { return };
        let planned_at = shared.env.clock.now();
        for alarm in alarms {
            let now = shared.env.clock.now();
            let kind = discriminant(&alarm);
            alarmed.retain(|(_, last)| now.since(*last) < ALARM_GAP);
            if alarmed.iter().all(|(known, _)| *known != kind) {
                alarmed.push((kind, now));
                log_alarm(&alarm);
            }
        }
        // A command that the site's version does not allow would block all others.
        let (commands, early): (Vec<Command>, Vec<Command>) =
            commands.into_iter().partition(|it| it.since() <= state.version);
        if !early.is_empty() {
            tracing::warn!(
                count = early.len(), version = %state.version,
                "the scheduler planned commands that need a later site version; dropping them"
            );
        }
        record_suspicions(shared, &commands, &mut suspicions);
        if let Err(fault) = shared.propose_all(&commands).await {
            tracing::debug!(%fault, "a proposal of the leader was not agreed on");
        }
        if shared.with_leader(|leader, _| leader.take_new_demand()) == Ok(true) {
            for peer in state.peers.keys() {
                wake_peer(shared, peer.clone());
            }
        }
        let woken = shared.with_leader(|leader, _| leader.take_wakeups());
        for node in woken.unwrap_or_default() {
            // These orders are not in the log, so no revision shows that the node has them.
            shared.wakeups.push(node, Revision(u64::MAX));
        }
        let gap_max = if shared.is_large_site() { LARGE_SITE_PLAN_GAP_MAX } else { PLAN_GAP_MAX };
        let gap = planned_at.since(begun).clamp(PLAN_GAP_MIN, gap_max);
        // The commit counts as a pause, except at a large site, whose reports need more time.
        let now = shared.env.clock.now();
        let pause = if shared.is_large_site() { gap } else { planned_at.after(gap).since(now) };
        if pause > Millis::ZERO {
            shared.env.sleep(pause).await;
        }
        if shared.with_leader(|leader, _| leader.is_behind()) != Ok(true) {
            let _ = shared.env.timeout(TICK, shared.plan.notified()).await;
        }
    }
}

fn record_suspicions(shared: &Shared, commands: &[Command], log: &mut SuspicionLog) {
    for command in commands {
        if let Command::SuspectNode(suspicion) = command {
            shared.timings.count_suspicions(1);
            log.add(&suspicion.node);
        }
    }
    log.log_if_due(shared.env.clock.now());
}

/// Follows the changes up to that state, and polls the leader.
fn poll_commands(
    shared: &Shared,
    state: &State,
    progress: &mut JobProgress,
) -> Result<(Vec<Command>, Vec<Alarm>), Fault> {
    let at = shared.env.clock.wall();
    for event in progress.follow(state, at) {
        shared.timings.count(&event);
    }
    // This is also done without readers, so that the log holds no old version of the state.
    shared.with_changes(state, |_| ())?;
    shared.with_leader(|leader, now| {
        if shared.agent_load.is_overloaded(now) {
            leader.handle_overload(now);
        }
        leader.poll_commands(now, at, state)
    })
}

fn log_alarm(alarm: &Alarm) {
    match alarm {
        Alarm::ReclaimsHeld { heard, nodes } => tracing::warn!(
            heard,
            nodes,
            "too few nodes are reachable, so the fault may be the controllers' load or their \
             network; the jobs of silent nodes are not restarted until more nodes report"
        ),
        Alarm::GpusBehind { gpus } => tracing::warn!(
            gpus,
            "cannot take all slow or miscomputing GPUs out of service: the quarantine limit is \
             reached; jobs keep running on the rest until an operator acts"
        ),
        Alarm::DigestsDiffer { gpus } => tracing::warn!(
            gpus,
            "GPUs of one kind compute different results, and no clear majority tells which are wrong: all stay in \
             service; see `federation gpu ls -o json`"
        ),
        Alarm::GpusSpared { gpus } => tracing::warn!(
            gpus,
            "cannot quarantine all failed GPUs: the quarantine limit is reached; jobs keep running \
             on the rest until an operator acts"
        ),
        Alarm::RolledBack { sender, known } => tracing::warn!(
            sender,
            known,
            "this controller was rolled back to an earlier state: the site stops its jobs and \
             recovers as after a restore"
        ),
        Alarm::RevisionAhead { sender, known } => tracing::warn!(
            sender,
            known,
            "a node or a peer claims a revision that this site has not issued, so it may ignore \
             this site's orders; it is faulty, or the controllers were rolled back"
        ),
    }
}

/// Runs one report loop for each peer.
async fn report_loops(shared: &Arc<Shared>, term: u64) {
    let mut loops: BTreeMap<SiteId, tokio::sync::oneshot::Sender<()>> = BTreeMap::new();
    loop {
        let state = shared.group.state();
        loops.retain(|peer, _| state.peers.contains(peer));
        for peer in state
            .peers
            .keys()
            .filter(|peer| !loops.contains_key(*peer))
            .cloned()
            .collect::<Vec<_>>()
        {
            let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
            loops.insert(peer.clone(), stop);
            let shared = shared.clone();
            let env = shared.env.clone();
            env.spawn(async move {
                tokio::select! {
                    // The sender is dropped when the term or the peering ends.
                    _ = stopped => {}
                    () = report_loop(&shared, term, &peer) => {}
                    () = Box::pin(batches::fetch_loop(&shared, &peer)) => {}
                }
            });
        }
        shared.env.sleep(REPORT_INTERVAL).await;
    }
}

/// Reports to a home repeatedly, as its host, and applies its orders.
async fn report_loop(shared: &Arc<Shared>, term: u64, peer: &SiteId) {
    let link = shared.peer_link(peer);
    let mut sender = ReportSender::default();
    loop {
        // A peer with the same suspicion timeout receives two reports before it expires.
        let suspected = shared.group.state().terms().suspect_peer_after;
        let span = REPORT_INTERVAL.min(Millis(suspected.0 * 2 / 5));
        let begun = shared.env.clock.now();
        let outcome = report_once(shared, term, peer, &mut sender).await;
        let spent = shared.env.clock.now().since(begun);
        match outcome {
            Ok(true) => {}
            Ok(false) => {
                let _ = shared.env.timeout(span, link.wakeup.notified()).await;
            }
            Err(fault) => {
                tracing::debug!(%peer, %fault, "the peer did not answer");
                shared.env.sleep(span).await;
            }
        }
        let gap_max = if shared.is_large_site() { LARGE_SITE_REPORT_GAP_MAX } else { REPORT_GAP };
        shared.env.sleep(spent.clamp(REPORT_GAP, gap_max)).await;
    }
}

/// Sends one report to a home. Returns true if the next report is due at once, because the orders
/// changed something.
async fn report_once(
    shared: &Arc<Shared>,
    term: u64,
    peer: &SiteId,
    sender: &mut ReportSender,
) -> Result<bool, Fault> {
    keep_linked(shared, peer);
    peer_keys::follow(shared, peer, Some(&shared.trust.chain(peer))).await?;
    let state = shared.confirm().await?;
    if !leads_in(shared, term) {
        return Err(shared.not_leader());
    }
    let report =
        shared.run_long(|| shared.with_leader(|leader, now| leader.ask_peer(now, &state, peer)));
    let Some(mut report) = report? else {
        recovery::announce(shared, &state, peer).await?;
        return Ok(false);
    };
    let reported = report.revision;
    let mut report = shared.run_long(move || {
        signatures::sign_report(shared, &mut report)?;
        Ok::<_, Fault>(report.encode())
    })?;
    list_exchange::append_to_report(&state, peer, &mut report);
    peer_keys::append_to_report(shared, &state, peer, &mut report);
    let answer = sender.send(shared, peer, report).await;
    if let Ok(orders) = &answer {
        list_exchange::handle_orders(shared, peer, orders).await?;
    }
    if peer_keys::has_changed(shared, &state, peer) {
        return Ok(true);
    }
    let orders = answer.and_then(|answer| {
        peer_keys::check_answer(&answer)?;
        shared.run_long(|| PeerOrders::decode(&answer)).map_err(|error| {
            let message = format!("its orders cannot be read: {error}");
            Fault::new(specs::fault::FaultCode::InvalidArgument, message)
        })
    });
    let now = shared.env.clock.now();
    let home = Counterpart::Home(peer.clone());
    match &orders {
        Ok(_) => shared.alarms.end(&home),
        Err(fault) if lasts(fault) => {
            let what = format!("{peer} answered this site's poll with an error: {fault}");
            shared.alarms.raise(now, home, what);
        }
        Err(_) => {}
    }
    if let Err(fault) = &orders {
        let at = shared.env.clock.wall();
        shared
            .with_leader(|leader, _| leader.handle_peer_fault(at, &state, peer, reported, fault))?;
    }
    let mut orders = orders?;
    if orders.home != *peer || !leads_in(shared, term) {
        return Err(shared.not_leader());
    }
    sealing::seal_from_home(shared, &mut orders);
    let state = shared.group.state();
    signatures::check_orders(shared, &state, &mut orders);
    let at = shared.env.clock.wall();
    let commands = shared.run_long(|| {
        shared.with_leader(|leader, now| leader.handle_peer_orders(now, at, &state, &orders))
    })?;
    // Proofs that the home has requested are sent at once.
    let is_to_show = shared.with_leader(|leader, _| leader.is_to_show(peer))?;
    let changed = !commands.is_empty() || is_to_show;
    shared.propose_all(&commands).await?;
    shared.plan.notify_one();
    Ok(changed)
}

fn leads_in(shared: &Shared, term: u64) -> bool {
    *shared.active_term.borrow() == term
}

/// Removes each replaced controller as soon as its replacement is a voter.
async fn remove_replaced(shared: &Arc<Shared>, state: &State) {
    let members = shared.group.members();
    for new in state.controllers.values() {
        let Some(old) = new.replaces.filter(|old| state.controllers.contains(old)) else {
            continue;
        };
        let is_voting = members.iter().any(|it| it.id == new.id && it.voter && it.is_reachable());
        if !is_voting || !MembersWithout::of(&members, old).can_agree() {
            continue;
        }
        tracing::info!(%old, new = %new.id, "a controller is replaced");
        let command = Command::RemoveController(RemoveController { id: old });
        if let Err(fault) = shared.propose(command).await {
            tracing::debug!(%fault, "the replaced controller is not removed yet");
        }
    }
}

async fn member_loop(shared: &Arc<Shared>) {
    loop {
        let state = shared.group.state();
        remove_replaced(shared, &state).await;
        let wanted: BTreeMap<_, _> =
            state.controllers.values().map(|it| (it.id, it.address.clone())).collect();
        if !wanted.is_empty()
            && let Err(error) = shared.group.reconcile_members(wanted).await
        {
            tracing::debug!(%error, "the group's members could not be changed");
        }
        let _ = shared.env.timeout(RECONCILE_INTERVAL, shared.members.notified()).await;
    }
}

/// Executes effects, on every controller. An effect is only a key, so a lost one only causes a
/// delay.
pub(crate) async fn effects(shared: Arc<Shared>, mut applied: mpsc::UnboundedReceiver<Applied>) {
    while let Some(batch) = applied.recv().await {
        shared.applied.send_replace(batch.revision);
        let leads = *shared.active_term.borrow() != 0;
        for effect in batch.effects {
            match effect {
                Effect::SyncTrust => trust_peers(&shared),
                Effect::Plan if leads => shared.plan.notify_one(),
                Effect::SyncMembers if leads => shared.members.notify_one(),
                Effect::SyncNode(node) if leads => shared.wakeups.push(node, batch.revision),
                Effect::SyncPeer(peer) if leads => {
                    shared.peer_link(&peer).wakeup.notify_one();
                    wake_peer(&shared, peer);
                }
                Effect::Plan | Effect::SyncMembers | Effect::SyncNode(_) | Effect::SyncPeer(_) => {}
            }
        }
    }
}

fn wake_peer(shared: &Arc<Shared>, peer: SiteId) {
    let task = shared.clone();
    shared.env.spawn(async move {
        let body = PeerWakeup { recovers_for: None }.encode();
        let _ = call_peer(&task, &peer, Method::PeerNudge, body, Millis::ZERO).await;
    });
}

/// Makes the trust store contain exactly the authorities in the committed state, and enforces the
/// revocation lists.
pub(crate) fn trust_peers(shared: &Shared) {
    let state = shared.group.state();
    for peer in state.peers.values() {
        shared.trust.trust_chain(&peer.site, &peer.keys.chain);
        if let Err(refusal) = shared.trust.trust(&peer.site, &peer.ca.0) {
            tracing::error!(
                peer = %peer.site, %refusal,
                "cannot load a peer's CA certificate; connections with that peer may fail"
            );
        }
    }
    for site in shared.trust.sites() {
        if site != shared.site && !state.peers.contains(&site) {
            shared.trust.distrust(&site);
        }
    }
    removals::trust_peer_lists(shared, &state);
    shared.revoked.notify_one();
    shared.authority_changed.notify_one();
}
