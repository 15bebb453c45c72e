//! The controller's shell for the requests of stores.

use fabric_core::identity::Identity;
use federation_core::{
    Command, FolderCaller, Principal, RecordFolder, Reply, State, check_read, check_write,
};
use specs::codec::{DecodeError, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::StoreId;
use specs::job::files::FolderId;
use specs::wire::client::{Empty, UserRole};
use specs::wire::method::Method;
use specs::wire::store::{
    AccessQuery, CopyQuery, CopyState, FolderAccess, FolderCopies, StoreCaller, StoreRecord,
    StoreReport,
};

use crate::invariant::data::{buckets, sets};
use crate::invariant::files::{copies, results};
use crate::world::controller::StoreRequest;
use crate::world::network;
use crate::world::{CtlRef, Event, World};

/// Decodes the request of a store. None for another method.
pub(super) fn parse(method: Method, body: &[u8]) -> Option<Result<StoreRequest, DecodeError>> {
    if method == Method::StoreReport {
        Some(StoreReport::decode(body).map(StoreRequest::Report))
    } else if method == Method::StoreAccess {
        Some(AccessQuery::decode(body).map(StoreRequest::Access))
    } else if method == Method::StoreRecord {
        Some(StoreRecord::decode(body).map(StoreRequest::Record))
    } else if method == Method::StoreCopies {
        Some(CopyQuery::decode(body).map(StoreRequest::Copies))
    } else {
        None
    }
}

impl World {
    pub(super) fn store_commands(
        &mut self,
        at: CtlRef,
        store: &StoreId,
        request: &StoreRequest,
    ) -> Result<Vec<Command>, Fault> {
        let state = self.state_at(at);
        let (caller, write) = match request {
            StoreRequest::Report(report) => return Ok(self.handle_store_report(at, store, report)),
            StoreRequest::Copies(_) => return Ok(Vec::new()),
            StoreRequest::Access(AccessQuery { caller, access, .. }) => match access {
                FolderAccess::Write(write) => (caller, &**write),
                FolderAccess::Read(id) => {
                    let caller = identify(&state, caller)?;
                    if !self.is_prefetch(at, &caller, id) {
                        check_read(&state, &caller, id)?;
                    }
                    return Ok(Vec::new());
                }
            },
            StoreRequest::Record(StoreRecord { caller, write }) => {
                (caller.as_ref().expect("no simulated site with stores is restored"), write)
            }
        };
        let caller = identify(&state, caller)?;
        let origin = check_write(&state, &caller, write)
            .inspect_err(|fault| results::note_refusal(self, &state, write, fault))?;
        let Some(origin) = origin.filter(|_| matches!(request, StoreRequest::Record(_))) else {
            return Ok(Vec::new());
        };
        let sender = match caller {
            FolderCaller::Store(site) => site,
            FolderCaller::User(_) | FolderCaller::Node(_) => self.sites[at.site].name.clone(),
        };
        Ok(vec![Command::RecordFolder(RecordFolder {
            store: store.clone(),
            origin,
            sender,
            write: write.clone(),
            at: self.wall(self.machine_of(at)),
        })])
    }

    fn is_prefetch(&self, at: CtlRef, caller: &FolderCaller, id: &FolderId) -> bool {
        let FolderCaller::Node(node) = caller else { return false };
        self.controller(at).leadership.as_ref().is_some_and(|it| it.leader.may_prefetch(node, id))
    }

    fn handle_store_report(
        &mut self,
        at: CtlRef,
        store: &StoreId,
        report: &StoreReport,
    ) -> Vec<Command> {
        let now = self.clock(self.machine_of(at));
        let state = self.state_at(at);
        let generation = self.controller(at).generation;
        let Some(leadership) = &mut self.controller_mut(at).leadership else { return Vec::new() };
        let news = leadership.leader.handle_store_report(now, &state, store, report);
        if news.needs_plan && self.knobs.prompt {
            self.schedule_in(3, Event::Poll { at, generation, periodic: false });
        }
        news.commands
    }

    pub(super) fn answer_store(
        &mut self,
        at: CtlRef,
        store: &StoreId,
        request: &StoreRequest,
        reply: Option<Reply>,
    ) -> Result<Vec<u8>, Fault> {
        if let StoreRequest::Copies(query) = request {
            return self.answer_copy_query(at, query);
        }
        let StoreRequest::Report(report) = request else {
            if let Some(Reply::Refused(fault)) = reply {
                return Err(fault);
            }
            return network::answer(Method::StoreRecord, &Empty {});
        };
        let now = self.clock(self.machine_of(at));
        let state = self.state_at(at);
        let leadership = self.controller_mut(at).leadership.as_mut();
        let orders = leadership.and_then(|it| it.leader.store_orders(now, &state, store, report));
        let orders = orders.ok_or_else(|| Fault::new(FaultCode::Busy, "there are no orders"))?;
        self.violate_all(sets::on_store_orders(self, &state, &orders));
        for order in &orders.buckets {
            self.violate_all(buckets::on_order(self, at.site, &state, order));
        }
        network::answer(Method::StoreReport, &orders)
    }

    fn answer_copy_query(&mut self, at: CtlRef, query: &CopyQuery) -> Result<Vec<u8>, Fault> {
        let now = self.clock(self.machine_of(at));
        let state = self.state_at(at);
        check_write(&state, &identify(&state, &query.caller)?, &query.write)?;
        let id = &query.write.folder.as_ref().expect("senders retain only folders").id;
        let leadership = self.controller_mut(at).leadership.as_mut();
        let leadership =
            leadership.ok_or_else(|| Fault::new(FaultCode::Busy, "it does not lead"))?;
        let answer = leadership.leader.handle_copy_query(now, &state, id);
        if answer == CopyState::Complete && state.is_own(&id.home) {
            copies::on_complete(self, &state, id);
        }
        network::answer(Method::StoreCopies, &FolderCopies { state: answer })
    }
}

/// Removed nodes and former peers are not accepted.
fn identify(state: &State, caller: &StoreCaller) -> Result<FolderCaller, Fault> {
    let found = match Identity::parse(&caller.identity).expect("a store has written it") {
        Identity::User { user, .. } => Some(FolderCaller::User(Principal {
            role: UserRole::Submitter,
            ..Principal::administrator(user)
        })),
        Identity::Agent { node, .. } => {
            state.nodes.contains(&node).then_some(FolderCaller::Node(node))
        }
        Identity::Store { site, .. } => (state.is_own(&site) || state.peers.contains(&site))
            .then_some(FolderCaller::Store(site)),
        Identity::Controller { .. } | Identity::Anonymous => None,
    };
    found.ok_or_else(|| Fault::new(FaultCode::TokenInvalid, "the site does not accept the key"))
}
