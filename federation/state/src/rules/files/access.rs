//! Access rules for folders. A store asks its leader before each transfer.

use alloc::format;

use specs::fault::{Fault, FaultCode};
use specs::id::{NodeId, SiteId};
use specs::job::PlacementSpec;
use specs::job::files::FolderId;
use specs::wire::method::Method;
use specs::wire::parts::Part;
use specs::wire::store::WriteRequest;

use super::{imports, mounts, notebooks, parts, recovered, space};
use crate::command::WriteOrigin;
use crate::rules::access::Principal;
use crate::rules::residency;
use crate::state::State;

/// An authenticated caller of a store.
#[derive(Debug, Clone)]
pub enum FolderCaller {
    User(Principal),
    /// A node of this site.
    Node(NodeId),
    /// A store of this site or of a peer.
    Store(SiteId),
}

/// Checks that the caller may read the folder. The site's own stores read to repair their blocks.
/// No peer reads: the sender decides what it gets.
///
/// # Errors
/// `forbidden`, also for a folder that does not exist.
pub fn check_read(state: &State, caller: &FolderCaller, id: &FolderId) -> Result<(), Fault> {
    if let FolderCaller::User(principal) = caller {
        let is_log = state.folders.get(id).is_some_and(|folder| folder.log.is_some());
        principal.authorize(if is_log { Method::JobLogs } else { Method::FilesSnapshot })?;
    }
    check_list(state, caller, id)
}

/// Checks that the caller may read the folder's list of files.
///
/// # Errors
/// As [`check_read`].
pub fn check_list(state: &State, caller: &FolderCaller, id: &FolderId) -> Result<(), Fault> {
    match caller {
        FolderCaller::User(principal) => {
            principal.authorize(Method::FilesList)?;
            let is_hidden = recovered::is_only_recovered(state, id)
                && principal.authorize(Method::RecoveredList).is_err();
            let is_visible =
                principal.sees_account(&id.account) || mounts::is_shared_with(state, principal, id);
            if is_visible && state.folders.contains(id) && !is_hidden {
                let is_log = state.folders.get(id).is_some_and(|folder| folder.log.is_some());
                let Some(job) = id.job.filter(|_| !is_log) else { return Ok(()) };
                return notebooks::check_notebook_access(state, principal, job);
            }
            Err(forbidden("the user's accounts have no such folder"))
        }
        FolderCaller::Node(node) => {
            let named = state.leases_of(node).filter_map(|lease| lease.files.as_deref());
            if named.flat_map(|files| files.folders()).any(|folder| folder.id == *id) {
                return Ok(());
            }
            Err(forbidden(&format!("no lease of {node} names the folder")))
        }
        FolderCaller::Store(site) if state.is_own(site) && state.folders.contains(id) => Ok(()),
        FolderCaller::Store(_) => Err(forbidden("a store reads only the folders of its own site")),
    }
}

/// Checks that the caller may write. Returns how this site's log records the write; none for the
/// files of another home.
///
/// # Errors
/// Why it may not. A `busy` fault may pass.
pub fn check_write(
    state: &State,
    caller: &FolderCaller,
    write: &WriteRequest,
) -> Result<Option<WriteOrigin>, Fault> {
    if write.part.as_ref().is_some_and(|it| it.folder != write.folder || !it.is_well_formed()) {
        return Err(Fault::new(FaultCode::InvalidArgument, "the part does not match its folder"));
    }
    if let Some(import) = write.import {
        if !matches!(caller, FolderCaller::Store(site) if state.is_own(site)) {
            return Err(forbidden("only a store of this site imports"));
        }
        return imports::check_write(state, import, write).map(|()| Some(WriteOrigin::Upload));
    }
    let id = write.folder.as_ref().map(|folder| &folder.id);
    match (caller, &write.part, id) {
        (FolderCaller::User(principal), None, Some(id)) => {
            check_upload(state, principal, id, write.placement.as_ref())?;
            Ok(Some(WriteOrigin::Upload))
        }
        (FolderCaller::Node(node), Some(part), _) if part.node == *node => {
            check_node_part(state, part)
        }
        (FolderCaller::Store(site), _, Some(id)) if state.is_own(site) => {
            let is_known = state.folders.contains(id);
            is_known
                .then_some(Some(WriteOrigin::Copy))
                .ok_or_else(|| forbidden("the folder is gone"))
        }
        (FolderCaller::Store(peer), Some(part), _) if !state.is_own(peer) => {
            check_part(state, peer, part)?;
            Ok(Some(WriteOrigin::Attempt))
        }
        (FolderCaller::Store(peer), None, Some(id)) if id.home == *peer => {
            check_inputs_of_peer(state, peer, write.placement.as_ref())?;
            Ok(None)
        }
        (FolderCaller::User(_) | FolderCaller::Node(_) | FolderCaller::Store(_), _, _) => {
            Err(forbidden("the caller may not write this"))
        }
    }
}

fn check_upload(
    state: &State,
    principal: &Principal,
    id: &FolderId,
    placement: Option<&PlacementSpec>,
) -> Result<(), Fault> {
    principal.authorize(Method::UploadPrepare)?;
    if !state.is_own(&id.home) || id.job.is_some() || !principal.sees_account(&id.account) {
        return Err(forbidden("a user uploads only for its own accounts at this site"));
    }
    check_country(state, placement)
}

fn check_node_part(state: &State, part: &Part) -> Result<Option<WriteOrigin>, Fault> {
    let request = state.nodes.get(&part.node).and_then(|node| state.request_of(node));
    if request.is_some_and(|it| !it.spec.attempt.is(&part.home, part.job, part.epoch)) {
        return Err(forbidden("a temporary node writes only the files of its attempt"));
    }
    if state.is_own(&part.home) {
        check_part(state, &part.home, part)?;
        return Ok(Some(WriteOrigin::Attempt));
    }
    // The home checks the attempt. This site may have forgotten a guest whose node was cut off.
    let is_peer = state.peers.contains(&part.home);
    is_peer.then_some(None).ok_or_else(|| forbidden(&format!("{} is not a peer", part.home)))
}

fn check_part(state: &State, host: &SiteId, part: &Part) -> Result<(), Fault> {
    let checked = parts::check(state, host, part);
    if checked.is_ok() || !recovered::was_in_transit(state, host, part) {
        return checked;
    }
    // The site cannot verify the sender, so it evicts none of the account's files for the result.
    let new = part.folder.as_ref().filter(|folder| !state.folders.contains(&folder.id));
    new.and_then(|folder| space::excess(state, folder)).map_or(Ok(()), |excess| Err(excess.fault()))
}

fn check_inputs_of_peer(
    state: &State,
    peer: &SiteId,
    placement: Option<&PlacementSpec>,
) -> Result<(), Fault> {
    check_country(state, placement)?;
    let sites = placement.map_or(&[][..], |placement| &placement.sites);
    if !sites.is_empty() && !sites.iter().any(|site| state.is_own(site)) {
        return Err(forbidden("the job's policy forbids this site"));
    }
    let has_guests = state.guest_leases_of(peer).next().is_some();
    if state.peering(peer).is_paused() && !has_guests {
        return Err(forbidden("the peering is paused"));
    }
    Ok(())
}

fn check_country(state: &State, placement: Option<&PlacementSpec>) -> Result<(), Fault> {
    let (Some(site), Some(placement)) = (&state.site, placement) else {
        return Err(forbidden("the sender names no policy"));
    };
    if residency::allows(&placement.residency, site.country) {
        return Ok(());
    }
    Err(forbidden(&format!("the job's data residency forbids {}", site.country)))
}

fn forbidden(why: &str) -> Fault {
    Fault::new(FaultCode::Forbidden, why)
}
