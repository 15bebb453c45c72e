//! Proposes the commands of a request together with its audit entry.

use federation_core::{Audited, Command, Committed, Reply};
use federation_raft::Urgency;
use specs::fault::{Fault, FaultCode};
use specs::version::ClusterVersion;
use specs::wire::method::Method;

use crate::request::ClientRequest;
use crate::shared::Shared;

/// Most jobs in one envelope of submissions, and most bytes of their specs. Both keep it far below
/// the size of a command.
const ENVELOPE_JOBS_MAX: usize = 50_000;
const ENVELOPE_BYTES_MAX: usize = 2 << 20;

/// Commits a command on behalf of the request's sender, and returns its reply.
pub(crate) async fn propose(
    shared: &Shared,
    request: &ClientRequest,
    command: Command,
) -> Result<Reply, Fault> {
    match agree(shared, request, vec![command]).await?.pop() {
        Some(Committed { reply: Reply::Refused(fault), .. }) => Err(fault),
        Some(committed) => Ok(committed.reply),
        None => Err(Fault::new(FaultCode::OutcomeUnknown, "the answer is lost")),
    }
}

/// Commits commands in order, and returns one outcome for each.
pub(crate) async fn agree(
    shared: &Shared,
    request: &ClientRequest,
    commands: Vec<Command>,
) -> Result<Vec<Committed>, Fault> {
    if shared.group.version() < ClusterVersion::USERS {
        return shared.agree(&commands).await;
    }
    let at = shared.env.clock.wall();
    let batches = batches(commands);
    let sizes: Vec<usize> = batches.iter().map(Vec::len).collect();
    let envelopes = batches.into_iter().map(|batch| Command::Audited(request.envelope(at, batch)));
    let envelopes: Vec<Command> = envelopes.collect();
    let is_enrolment = request.method == Method::EnrolRedeem;
    let urgency = if is_enrolment { shared.agent_urgency() } else { Urgency::Immediate };
    let mut outcomes = Vec::with_capacity(sizes.iter().sum());
    for (committed, size) in shared.agree_with(&envelopes, urgency).await?.into_iter().zip(sizes) {
        if let Reply::Each(each) = committed.reply {
            outcomes.extend(each);
        } else {
            outcomes.extend(std::iter::repeat_n(committed, size));
        }
    }
    Ok(outcomes)
}

fn batches(commands: Vec<Command>) -> Vec<Vec<Command>> {
    let mut batches: Vec<Vec<Command>> = Vec::new();
    let mut jobs = 0;
    let mut bytes = 0;
    for command in commands {
        if let Command::AdmitJobs(admit) = &command {
            jobs += admit.jobs.len();
            bytes += admit.spec.size();
        } else if let Command::AdmitDependentJobs(_) = &command {
            bytes += ENVELOPE_BYTES_MAX;
        }
        match batches.last_mut() {
            Some(batch) if jobs <= ENVELOPE_JOBS_MAX && bytes <= ENVELOPE_BYTES_MAX => {
                batch.push(command);
            }
            Some(_) => {
                batches.push(vec![command]);
                jobs = 0;
                bytes = 0;
            }
            None => batches.push(vec![command]),
        }
    }
    batches
}

/// Records a request that changes nothing in the state, such as a read of secrets. It returns once
/// the entry is committed, and fails if the sender has lost its right by then.
pub(crate) async fn record(
    shared: &Shared,
    request: &ClientRequest,
    objects: Vec<String>,
) -> Result<(), Fault> {
    if shared.group.version() < ClusterVersion::USERS {
        return Ok(());
    }
    let envelope = Audited { objects, ..request.envelope(shared.env.clock.wall(), Vec::new()) };
    shared.propose(Command::Audited(envelope)).await.map(drop)
}

/// Queues an audit entry for a refused request.
pub(crate) fn note_refusal(
    shared: &Shared,
    request: &ClientRequest,
    object: &str,
    code: FaultCode,
) {
    if shared.group.version() >= ClusterVersion::USERS {
        shared.pending_audit.add_refusal(request, object, "", code, shared.env.clock.wall());
    }
}

/// Queues an audit entry for a refused sign-in, with the claims that have arrived.
pub(crate) fn note_refused_sign_in(
    shared: &Shared,
    request: &ClientRequest,
    object: &str,
    claims: &str,
    code: FaultCode,
) {
    shared.pending_audit.add_refusal(request, object, claims, code, shared.env.clock.wall());
}
