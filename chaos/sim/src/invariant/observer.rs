//! Records real events in the oracle and checks the invariants after each.

use federation_core::{Command, JobPhase, Reply, State};
use gpu_agent_core::KnownAttempt;
use specs::id::{JobId, LeaseId};
use specs::job::OnPartition;
use specs::version::ClusterVersion;
use specs::wire::agent::{AttemptReport, Cause, Ending, Outcome};
use specs::wire::client::{JobState, JobSubmit, JobSubmitted};

use super::{
    BrokenProperties, agreed_state, burn_ins, elastic_sizes, engines, enrolment, evictions, images,
    l3_cancel, monotonic_counters, no_unrequested_stop, node_constraints, preemption,
    reserved_nodes, s1_one_copy, s2_nothing_lost, s3_finished_kept, s4_one_owner, s5_escrow,
    s6_quota, s7_residency, time_limit,
};
use crate::machine::log::Entry;
use crate::world::coverage::Mark;
use crate::world::oracle::Executing;
use crate::world::process::{Next, Process};
use crate::world::{Event, NodeRef, World};

impl World {
    /// Processes start executing, or resume after their machine was suspended.
    pub(crate) fn begin_executing(&mut self, at: NodeRef, lease: LeaseId, is_new: bool) {
        let Some(process) = self.node(at).processes.get(&lease).cloned() else { return };
        let known = process.known.clone();
        let part = Executing { at, lease, epoch: known.epoch };
        if is_new {
            self.first_start(at, lease, &process);
        }
        let found = [
            s1_one_copy::on_start(self, &part, &known, is_new),
            s4_one_owner::on_start(self, &part, &process),
            s5_escrow::on_start(self, &part, &process),
            s7_residency::on_start(self, &part, &process),
            node_constraints::on_start(self, &part, &process),
            images::on_start(self, &part, &process),
            engines::on_start(self, at, &known),
        ];
        self.violate_all(found.concat());
        self.script_begins(at, lease, &known, &process.gpus);
        self.oracle.started.insert((at, lease));
        self.oracle.executing.entry(known.job).or_default().push(part);
        for gpu in process.gpus.iter().filter(|_| process.spec.needs.gpu_milli == 0) {
            self.oracle.gpus.insert((at, *gpu), (lease, known.clone()));
        }
        let found = s6_quota::on_start(self, &known);
        self.violate_all(found);
    }

    fn first_start(&mut self, at: NodeRef, lease: LeaseId, process: &Process) {
        let known = &process.known;
        self.mix(lease.0);
        let reads = s7_residency::reads_data(self, process);
        self.coverage.add(Mark::DataRead, u64::from(reads));
        self.note(|world| {
            let node = world.node_name(at);
            let job = known.job;
            let epoch = known.epoch;
            format!("{node} runs {lease}: {job} epoch {epoch} of {}", known.home)
        });
        let node = self.node(at).id.clone();
        let state = self.sites[at.site].log.latest();
        let suspected = state.nodes.get(&node).is_some_and(|node| node.suspicion.is_some());
        let is_guest = known.home != self.sites[at.site].name;
        let marks = [
            (Mark::ProcessesStarted, true),
            (Mark::GuestsStarted, is_guest),
            (Mark::FractionsStarted, process.spec.needs.gpu_milli > 0),
            (Mark::StartedOnTemporaryNodes, self.node(at).role.is_temporary()),
            (Mark::GuestsOnTemporaryNodes, is_guest && self.node(at).role.is_temporary()),
            (Mark::NeedyGuestsStarted, is_guest && !process.spec.needs.fit_a_loan()),
            (Mark::BesideGuestsStarted, is_guest && process.spec.needs.ask_beside_gpus()),
            (Mark::LoneGuestsStarted, is_guest && process.spec.needs.exclusive),
            (Mark::DependentsStarted, !process.spec.after.all.is_empty()),
            (Mark::CpuJobsStarted, process.spec.is_cpu_only()),
            (Mark::ContainersStarted, process.spec.container.is_some()),
            (Mark::GangsStarted, process.spec.nodes > 1),
            (Mark::DriversStarted, process.spec.ends_with_first() && process.node_rank == 0),
            (Mark::AttemptsRepeated, known.epoch.0 > 1),
            (Mark::WaitedOut, suspected && process.spec.on_partition == OnPartition::Wait),
        ];
        for (mark, count) in marks {
            self.coverage.add(mark, u64::from(count));
        }
        self.oracle.leases.insert((at.site, lease), known.clone());
        let truth = self.oracle.truth.entry((known.job, known.epoch)).or_default();
        truth.nodes = process.spec.nodes;
        truth.has_driver = process.spec.ends_with_first();
        truth.has_master = super::pods::has_master(&process.spec);
        if process.node_rank == 0 {
            truth.first_node = Some(at);
        }
    }

    pub(crate) fn stop_executing(&mut self, at: NodeRef, lease: LeaseId, process: &Process) {
        self.script_stops(at, lease, process.next == Next::Exit && process.frozen.is_none());
        if let Some(parts) = self.oracle.executing.get_mut(&process.known.job) {
            parts.retain(|part| part.at != at || part.lease != lease);
            if parts.is_empty() {
                self.oracle.executing.remove(&process.known.job);
            }
        }
        for gpu in &process.gpus {
            self.oracle.gpus.remove(&(at, *gpu));
        }
    }

    pub(crate) fn process_ended(&mut self, at: NodeRef, known: &KnownAttempt, outcome: &Outcome) {
        if outcome.ending != Ending::Exited {
            return;
        }
        let node = self.node(at).id.clone();
        let state = self.sites[at.site].log.latest();
        if state.nodes.get(&node).is_some_and(|node| node.suspicion.is_some()) {
            self.mark(Mark::FinishedDuringCut);
        }
        let truth = self.oracle.truth.entry((known.job, known.epoch)).or_default();
        truth.exits.insert(at, outcome.exit_code);
        truth.has_failed_setup |= outcome.cause() == Some(Cause::Setup);
    }

    pub(crate) fn acknowledged(
        &mut self,
        site: usize,
        submit: &JobSubmit,
        submitted: JobSubmitted,
    ) {
        self.note(|world| {
            let site = &world.sites[site].name;
            let spec = &submit.spec;
            format!(
                "{site} acknowledged {}: {} x {} GPUs, {}",
                submit.request, spec.nodes, spec.gpus_per_node, spec.on_partition
            )
        });
        if submitted.jobs.len() as u64 != u64::from(submit.spec.array) {
            let detail = format!("{} jobs of {}", submitted.jobs.len(), submit.spec.array);
            self.violate("S2: nothing acknowledged is lost", detail);
        }
        self.script_acknowledged(site, submit, &submitted.jobs);
        for job in submitted.jobs {
            self.oracle.acknowledged.insert(job, site);
        }
    }

    /// After each entry of a site's log.
    pub(crate) fn check_commit(&mut self, site: usize) {
        let log = &self.sites[site].log;
        let index = log.committed();
        let entry = log.entries[index - 1].clone();
        let before = log.state(index - 1).clone();
        let after = log.latest().clone();
        self.mix(after.revision.0 << 8 | site as u64);
        self.mark(Mark::Entries);
        self.count_command(&entry.command, &entry.reply, &before, &after);
        self.note(|world| {
            let name = &world.sites[site].name;
            format!("{name} {} {}: {:?}", after.revision, summary(&entry.command), entry.reply)
        });
        self.admitted(site, &entry.command, &entry.reply, &after);
        self.on_removed(site, &entry.command);
        self.answer_enrolment(site, &entry.command, &entry.reply);
        self.on_guest_admitted(site, &before, &after);
        self.check_reboots(site, &entry.command, &before, &after);
        super::usage::note_ends(self, site, &entry.command, &before);
        super::gpu_faults::note_ends(self, site, &entry.command, &before);
        s3_finished_kept::note_losses(self, site, &entry.command);
        let mut found = s1_one_copy::on_commit(self, site, &after);
        found.extend(monotonic_counters::on_commit(&before, &after));
        found.extend(enrolment::on_commit(&before, &after));
        found.extend(engines::on_commit(&entry.command, &entry.reply, &after));
        found.extend(s2_nothing_lost::on_commit(self, site, &after));
        found.extend(s3_finished_kept::on_commit(self, site, &entry.command, &before, &after));
        found.extend(super::gpu_faults::on_commit(self, &after));
        found.extend(s6_quota::on_commit(&entry.command, &before, &after));
        found.extend(super::cpu_jobs::on_commit(&entry.command, &before, &after));
        found.extend(super::host_networks::on_commit(self, &before, &after));
        found.extend(super::pods::on_commit(self, &before, &after));
        found.extend(time_limit::on_commit(&entry.command, &before, &after));
        found.extend(reserved_nodes::on_commit(&entry.command, &before, &after));
        found.extend(super::dependencies::on_commit(self, site, &after));
        found.extend(super::restarts::on_commit(&entry.command, &before, &after));
        found.extend(super::job_calls::on_commit(self, &entry.command, &before, &after));
        found.extend(evictions::on_commit(&entry.command, &before, &after));
        found.extend(super::recalls::on_commit(&entry.command, &before, &after));
        if after.version >= ClusterVersion::ELASTIC {
            found.extend(self.check_gangs(site, &entry, &before, &after));
        }
        if after.version >= ClusterVersion::BILLING {
            found.extend(self.check_billing(site, &entry.command, &before, &after));
        }
        found.extend(super::files::on_commit(self, site, &entry, &before));
        found.extend(super::data::on_commit(self, site, &entry, &before));
        found.extend(s7_residency::on_commit(&after));
        self.count_recalls(site, &before, &after);
        let beside = reserved_nodes::starts(&entry.command, &before, &after);
        self.coverage.add(Mark::StartedOnReserved, beside);
        let guests = reserved_nodes::admitted_guests(&entry.command, &before, &after);
        self.coverage.add(Mark::GuestsOnReservedNodes, guests.len() as u64);
        found.extend(preemption::on_commit(self, &entry.command, &before, &after));
        found.extend(super::yielding::on_commit(self, &entry.command, &before, &after));
        if entry.reply == Reply::Done || matches!(entry.reply, Reply::Placed { .. }) {
            found.extend(burn_ins::on_commit(self, site, &entry.command, &before, &after));
        }
        if index.is_multiple_of(self.knobs.check_every) {
            found.extend(agreed_state::check(&after));
        }
        self.violate_all(found);
        self.note_ends(site, &after);
        self.note_cancels(site, &entry.command, &before, &after);
    }

    fn check_gangs(
        &mut self,
        site: usize,
        entry: &Entry,
        before: &State,
        after: &State,
    ) -> BrokenProperties {
        let mut found = elastic_sizes::on_commit(self, before, after);
        if let Command::GrowJob(growth) = &*entry.command
            && entry.reply == Reply::Done
            && let Some(job) = before.jobs.get(&growth.job)
        {
            found.extend(elastic_sizes::on_growth(self, job, growth.at));
        }
        found.extend(super::network_checks::on_commit(self, site, entry, before));
        found.extend(super::free_stops::on_commit(self, before, after));
        found.extend(super::node_blame::on_commit(self, site, before, after));
        found
    }

    fn check_billing(
        &mut self,
        site: usize,
        command: &Command,
        before: &State,
        after: &State,
    ) -> BrokenProperties {
        self.count_unused(site);
        if let Command::CloseMonths(_) = command {
            let books = super::usage::books(&self.sites);
            let closed = super::closed_months::note(&mut self.oracle.billing.month, &books);
            self.coverage.add(Mark::MonthsClosed, closed);
            self.coverage.add(Mark::MonthsClosedDuringFaults, closed * u64::from(!self.healing));
        }
        let mut found = super::held_gpus::on_commit(self, site, before, after);
        found.extend(super::held_gpus::on_count(command, after));
        found.extend(super::hard_budgets::on_commit(self, before, after));
        found.extend(s6_quota::with_reservations(self, command, before, after));
        found
    }

    fn note_cancels(&mut self, site: usize, command: &Command, before: &State, after: &State) {
        let cancelled = if let Command::CancelJobs(it) = command {
            it.jobs.as_slice()
        } else if let Command::CancelJob(it) = command {
            std::slice::from_ref(&it.job)
        } else {
            &[]
        };
        for &job in cancelled {
            let open = before.jobs.get(&job).is_some_and(|job| !job.has_ended());
            if open && self.oracle.cancelled.insert(job) {
                if self.oracle.executing.contains_key(&job) {
                    self.mark(Mark::CancelsWhileRunning);
                }
                let due = l3_cancel::due(after, job);
                self.schedule_in(due.0, Event::CancelDue { site, job });
            }
        }
    }

    fn admitted(&mut self, site: usize, command: &Command, reply: &Reply, after: &State) {
        if let Reply::Jobs { jobs, repeated: false } = reply {
            self.oracle.open.extend(jobs.iter().map(|job| (site, *job)));
        }
        if let (Command::AdmitFolderSync(sync), Reply::Done) = (command, reply)
            && after.jobs.contains(&sync.job)
        {
            self.oracle.open.insert((site, sync.job));
            self.mark(Mark::FolderSyncs);
        }
    }

    /// Records the jobs that have ended.
    fn note_ends(&mut self, site: usize, after: &State) {
        let open = self.oracle.open.range((site, JobId(0))..=(site, JobId(u128::MAX)));
        let open: Vec<JobId> = open.map(|(_, id)| *id).collect();
        for id in open {
            let Some(JobPhase::Ended(end)) = after.jobs.get(&id).map(|job| &job.phase) else {
                continue;
            };
            self.oracle.open.remove(&(site, id));
            self.oracle.ends.insert(id, (site, end.outcome.clone()));
            let mark = match end.state {
                JobState::Finished => Mark::JobsFinished,
                JobState::Cancelled => Mark::JobsCancelled,
                JobState::Lost => Mark::JobsLost,
                JobState::Refused => Mark::JobsRefused,
                JobState::Queued | JobState::Starting | JobState::Running | JobState::Stopping => {
                    continue;
                }
            };
            self.mark(mark);
        }
    }

    /// An agent deletes a result from its disk.
    pub(crate) fn check_forgotten(&mut self, at: NodeRef, report: &AttemptReport) {
        let found = s3_finished_kept::on_forget(self, at, report);
        self.violate_all(found);
    }

    /// An agent stops an attempt on orders.
    pub(crate) fn check_stopped(&mut self, at: NodeRef, lease: LeaseId) {
        let found = no_unrequested_stop::on_stop(self, at, lease);
        self.violate_all(found);
    }

    pub(crate) fn check_cancelled(&mut self, site: usize, job: JobId) {
        let found = l3_cancel::on_due(self, site, job);
        self.violate_all(found);
    }

    /// Returns the number of loans that a plan drew, and counts the jobs that quota still blocks.
    fn loans_drawn(&mut self, before: &State, after: &State) -> u64 {
        self.coverage.add(Mark::QuotaBinds, s6_quota::bound(after));
        loans(after).saturating_sub(loans(before)) as u64
    }

    fn count_command(&mut self, command: &Command, reply: &Reply, before: &State, after: &State) {
        let dropped = dropped(reply);
        self.coverage.add(Mark::PlansDropped, dropped);
        if *reply != Reply::Done && dropped == 0 && !matches!(reply, Reply::Placed { .. }) {
            return;
        }
        #[expect(clippy::wildcard_enum_match_arm, reason = "the other commands have no mark")]
        let counted = match command {
            Command::SuspectNode(_) => (Mark::NodesSuspected, 1),
            Command::ClearNodeSuspicion(_) => (Mark::NodesRestored, 1),
            Command::ReclaimNode(_) | Command::ReclaimJobs(_) => (Mark::NodesReleased, 1),
            Command::SuspectPeer(_) => (Mark::PeersSuspected, 1),
            Command::ClearPeerSuspicion(_) => (Mark::PeersRestored, 1),
            Command::ReclaimLoans(_) => (Mark::PeersReleased, 1),
            Command::CreateGrant(_) => (Mark::GrantsMade, 1),
            Command::RecallGrant(_) => (Mark::GrantsRecalled, 1),
            Command::ReclaimGpus(it) => (Mark::GpusReclaimed, reclaimed(it)),
            Command::WithdrawLoans(_) => (Mark::LoansWithdrawn, withdrawn(before, after)),
            Command::ReturnGrant(_) => (Mark::GrantsReturned, 1),
            Command::ExpireGrant(_) => (Mark::GrantsExpired, 1),
            Command::CommitPlan(_) => (Mark::LoansDrawn, self.loans_drawn(before, after)),
            Command::ApplyPeerOrders(it) => {
                self.coverage.add(Mark::GuestsForgotten, it.forget.len() as u64);
                (Mark::GuestsRefused, guests_refused(before, after))
            }
            Command::ArchiveJobs(_) => (Mark::JobsArchived, after.archived - before.archived),
            Command::RecordParts(_) | Command::RecordPeer(_) => {
                (Mark::LateResultsKept, kept(before, after))
            }
            Command::SetQuota(_) | Command::SetCpuQuota(_) | Command::RemoveQuota(_) => {
                (Mark::QuotasSet, 1)
            }
            Command::SetCosts(_) => (Mark::SignalsSet, 1),
            Command::CreateReservation(_) => (Mark::ReservationsMade, 1),
            Command::PreemptJobs(_) | Command::PreemptLoans(_) => (Mark::Preemptions, 1),
            Command::PermitBurnIns(_) => (Mark::RetestsPermitted, permitted(before, after)),
            Command::EndPermits(_) => (Mark::PermitsEnded, 1),
            Command::RequestBurnIns(_) => (Mark::BurnInsWanted, 1),
            Command::RecordHealth(_) => (Mark::GpusSpared, spared(before, after)),
            Command::RecordProofs(it) => (Mark::ProofsVerified, it.proofs.len() as u64),
            Command::RestartJob(_) | Command::RequeueJob(_) => (Mark::JobsRestarted, 1),
            Command::SetTimeLimit(_) => (Mark::LimitsChanged, 1),
            Command::SetSite(_) | Command::EndOldTerms(_) => (Mark::TermsChanged, 1),
            Command::ReshapeJobs(it) => (Mark::JobsReshaped, it.jobs.len() as u64),
            Command::RemoveNode(_) | Command::FenceNode(_) => (Mark::NodesRemoved, 1),
            Command::EndReboot(_) => (Mark::RebootsEnded, 1),
            Command::EnrolNode(_) => (Mark::SharedTokensUsed, 1),
            Command::EvictJobs(_) => (Mark::Evictions, 1),
            Command::MoveController(_) | Command::MovePeer(_) => (Mark::AddressesAgreed, 1),
            Command::CreateRequests(_) => (Mark::RequestsCreated, 1),
            Command::EnrolTemporaryNode(_) => (Mark::TemporaryNodesEnrolled, 1),
            Command::RecordStartup(it) if it.failure.is_some() => (Mark::StartupsFailed, 1),
            Command::RecordStartup(_) => (Mark::StartupsMetered, 1),
            Command::CloseRequest(_) => (Mark::RequestsClosed, 1),
            Command::DeleteRequest(_) => (Mark::RequestsDeleted, 1),
            _ => return,
        };
        self.coverage.add(counted.0, counted.1);
    }
}

/// The number of reclaimed GPUs.
fn reclaimed(it: &federation_core::ReclaimGpus) -> u64 {
    it.parts.iter().map(|part| part.gpus.len() as u64).sum()
}

/// The number of new guests without a lease.
fn guests_refused(before: &State, after: &State) -> u64 {
    let new = after.guests.len().saturating_sub(before.guests.len()) as u64;
    new.saturating_sub(after.leases.len().saturating_sub(before.leases.len()) as u64)
}

/// The decrease in the number of loans.
fn withdrawn(before: &State, after: &State) -> u64 {
    loans(before).saturating_sub(loans(after)) as u64
}

/// The number of a plan's assignments that the log dropped.
fn dropped(reply: &Reply) -> u64 {
    match reply {
        Reply::Placed { dropped, .. } => u64::from(*dropped),
        Reply::Done
        | Reply::NoOp(_)
        | Reply::Jobs { .. }
        | Reply::Controller(_)
        | Reply::Refused(_)
        | Reply::Each(_) => 0,
    }
}

/// The increase in the number of stored late results.
fn kept(before: &State, after: &State) -> u64 {
    late_results(after).saturating_sub(late_results(before)) as u64
}

fn late_results(state: &State) -> usize {
    state.jobs.values().filter(|job| job.kept.is_some()).count()
}

/// The increase in the number of permitted retests.
fn permitted(before: &State, after: &State) -> u64 {
    let (retests_before, _) = federation_core::permitted(before);
    let (retests, _) = federation_core::permitted(after);
    u64::from(retests.saturating_sub(retests_before))
}

/// The increase in the number of bad GPUs whose jobs continue to run.
fn spared(before: &State, after: &State) -> u64 {
    let spared_before = federation_core::limits_view(before).spared;
    u64::from(federation_core::limits_view(after).spared.saturating_sub(spared_before))
}

/// The command's debug output, truncated.
fn summary(command: &Command) -> String {
    let text = format!("{command:?}");
    text.chars().take(2_000).collect()
}

/// Jobs on loan at all peers.
fn loans(state: &State) -> usize {
    state.peers.keys().map(|peer| state.loans_to(peer).count()).sum()
}
