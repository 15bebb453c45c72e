//! Which output a home keeps, and what it tells a node about it. See `specs/decisions/files.md`.

use alloc::format;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, SiteId};
use specs::job::files::{Digest, FolderId};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::output::{LogStatus, LogStatusQuery};
use specs::wire::parts::Part;
use specs::wire::store::CopyState;

use super::copies::wanted_copies;
use super::space::RESULT_KEPT;
use crate::rules::account::is_purged;
use crate::rules::residency::check_home;
use crate::state::{Job, LogKey, NodeLog, State, StoredFolder};

/// Most lost segments in one status.
const LOST_MAX: usize = 256;

/// A node that may send segments.
pub(crate) struct LogSender {
    pub(crate) key: LogKey,
    pub(crate) account: AccountId,
    pub(crate) host: SiteId,
}

/// Checks that this site may keep output of its job, in stores or on controllers.
///
/// # Errors
/// `forbidden`, with the reason.
pub fn check_keeps_output(state: &State, job: &Job) -> Result<(), Fault> {
    if state.deleted_logs.contains(&job.id) || is_purged(state, job) {
        return Err(Fault::new(FaultCode::Forbidden, "the job's output was deleted"));
    }
    if check_home(state, &job.spec()).is_err_and(|fault| fault.code == FaultCode::Forbidden) {
        let message = "the job's data residency forbids its home to keep its output";
        return Err(Fault::new(FaultCode::Forbidden, message));
    }
    Ok(())
}

/// What the stores have from a node of `host`. The node's site adds its stores. `copy_state` is
/// the leader's view of a folder.
///
/// # Errors
/// `forbidden` if the home keeps none of the output, `conflict` if it keeps only the tail, and
/// `busy` if it does not know the attempt's nodes yet.
pub fn log_status(
    state: &State,
    host: &SiteId,
    query: &LogStatusQuery,
    mut copy_state: impl FnMut(&FolderId) -> CopyState,
) -> Result<LogStatus, Fault> {
    let LogSender { key, account, .. } = find_sender(state, Some(host), query)?;
    let mut status = LogStatus {
        account,
        rank: key.rank,
        last_ranges: Vec::new(),
        lost: Vec::new(),
        awaits_copies: false,
        stores: Vec::new(),
    };
    let Some(log) = state.logs.get(&key) else { return Ok(status) };
    status.last_ranges.clone_from(&log.last_ranges);
    for stored in &log.segments {
        let Some(id) = id_of(state, key, log, stored.digest) else { continue };
        match state.folders.get(&id) {
            Some(folder) if status.awaits_copies || folder.stores.len() >= wanted_copies(state) => {
            }
            Some(_) => status.awaits_copies = copy_state(&id) != CopyState::Complete,
            None if status.lost.len() < LOST_MAX => status.lost.push(stored.segment.clone()),
            None => {}
        }
    }
    Ok(status)
}

/// Checks a segment. `host` is none if a store records it again after a restore.
pub(crate) fn check(state: &State, host: Option<&SiteId>, part: &Part) -> Result<LogSender, Fault> {
    let Some(folder) = part.folder.as_ref().filter(|_| part.is_well_formed()) else {
        return Err(Fault::new(FaultCode::InvalidArgument, "the part does not match its folder"));
    };
    let Part { job, epoch, .. } = *part;
    let query = LogStatusQuery { home: part.home.clone(), job, epoch, node: part.node.clone() };
    let sender = find_sender(state, host, &query)?;
    let is_other = state.folders.get(&folder.id).is_some_and(|it| it.log != Some(sender.key));
    if folder.id.account != sender.account || is_other {
        return Err(Fault::new(FaultCode::Forbidden, "the folder is not of this log"));
    }
    Ok(sender)
}

fn find_sender(
    state: &State,
    host: Option<&SiteId>,
    query: &LogStatusQuery,
) -> Result<LogSender, Fault> {
    let LogStatusQuery { home, job: id, epoch, node } = query;
    if !state.is_own(home) {
        return Err(unknown(query, FaultCode::Conflict));
    }
    let Some(job) = state.jobs.get(id) else {
        let mut logs = state.logs.range(LogKey::all_of(*id));
        let found = logs.find(|(key, it)| {
            key.epoch == *epoch && it.node == *node && host.is_none_or(|host| *host == it.host)
        });
        let (key, log) = found.ok_or_else(|| unknown(query, FaultCode::Conflict))?;
        return Ok(LogSender { key: *key, account: log.account.clone(), host: log.host.clone() });
    };
    let attempt = job.attempt(*epoch).filter(|it| host.is_none_or(|host| *host == it.host));
    let attempt = attempt.ok_or_else(|| unknown(query, FaultCode::Conflict))?;
    check_keeps_output(state, job)?;
    if state.version < ClusterVersion::COPIES || state.stores.is_empty() {
        return Err(Fault::new(FaultCode::Conflict, format!("{home} has no store for logs")));
    }
    let Some((rank, _)) = (0..).zip(&attempt.nodes).find(|(_, name)| *name == node) else {
        let is_early = host.is_some() && attempt.nodes.is_empty() && attempt.outcome.is_none();
        return Err(unknown(query, if is_early { FaultCode::Busy } else { FaultCode::Conflict }));
    };
    let key = LogKey { job: *id, epoch: *epoch, rank };
    Ok(LogSender { key, account: job.account(), host: attempt.host.clone() })
}

fn unknown(query: &LogStatusQuery, code: FaultCode) -> Fault {
    let LogStatusQuery { job, epoch, node, .. } = query;
    Fault::new(code, format!("attempt {epoch} of {job} is not known on {node}"))
}

pub fn id_of(state: &State, key: LogKey, log: &NodeLog, digest: Digest) -> Option<FolderId> {
    let home = state.own()?.clone();
    Some(FolderId { home, account: log.account.clone(), job: Some(key.job), digest })
}

/// None for a lost segment.
pub fn folder_of<'a>(
    state: &'a State,
    key: LogKey,
    log: &NodeLog,
    digest: Digest,
) -> Option<&'a StoredFolder> {
    state.folders.get(&id_of(state, key, log, digest)?)
}

/// True for a segment that needs its second copy as a protected folder does.
pub fn is_recent_log(state: &State, folder: &StoredFolder, at: Timestamp) -> bool {
    folder.log.is_some_and(|key| !is_expired(state, key, at))
}

/// True if the log's job has ended, and a result of the log's age would not be protected.
pub(super) fn is_expired(state: &State, key: LogKey, at: Timestamp) -> bool {
    state.jobs.get(&key.job).is_none_or(Job::has_ended)
        && state.logs.get(&key).is_none_or(|log| at.minus(log.written_at).0 >= RESULT_KEPT.0)
}
