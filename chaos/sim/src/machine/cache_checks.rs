//! Nodes and stores list their cached copies. Their leader asks the homes, and answers with the
//! obsolete ones.

use std::collections::BTreeSet;

use federation_core::{CacheCheck, check_hosted_copies};
use specs::codec::{DecodeError, Message};
use specs::id::{CallId, SiteId};
use specs::wire::cached_copies::{CachedCopies, HostedCopies, ObsoleteCopies, StoredCopies};
use specs::wire::method::Method;

use super::clock::Time;
use crate::world::controller::{CacheRequest, Request};
use crate::world::coverage::Mark;
use crate::world::data::{DataCall, PendingCheck};
use crate::world::files::{Call, Purpose};
use crate::world::network::{self, MachineId};
use crate::world::{CtlRef, Duty, NodeRef, World};

/// The chance that a holder asks in one tick, in thousandths.
const CHECK_CHANCE: u64 = 50;

/// Decodes a check. None for another method.
pub(super) fn parse(method: Method, body: &[u8]) -> Option<Result<CacheRequest, DecodeError>> {
    if method == Method::NodeCacheCheck {
        Some(CachedCopies::decode(body).map(|it| CacheRequest::Holder(it.folders)))
    } else if method == Method::StoreCacheCheck {
        Some(StoredCopies::decode(body).map(|it| CacheRequest::Holder(it.folders)))
    } else if method == Method::PeerCacheCheck {
        Some(HostedCopies::decode(body).map(CacheRequest::Host))
    } else {
        None
    }
}

/// Holders.
impl World {
    pub(crate) fn check_cache(&mut self, at: NodeRef) {
        let cache = &self.data.caches[&at];
        if cache.folders.is_empty() || !self.data.rng.chance(CHECK_CHANCE) {
            return;
        }
        let folders = cache.folders.iter().cloned().collect();
        let copies = CachedCopies { folders, ..CachedCopies::default() };
        let from = self.node(at).machine;
        let to = self.machine_of(CtlRef { site: at.site, ctl: self.node(at).target });
        let purpose = Purpose::Data(DataCall::NodeCheck(at));
        self.call(Call { from, to, sent_at: self.now, purpose }, Method::NodeCacheCheck, &copies);
    }

    pub(crate) fn remove_from_cache(&mut self, at: NodeRef, answer: &[u8]) {
        let Some(cache) = self.data.caches.get_mut(&at) else { return };
        for id in obsolete_in(answer).folders {
            self.coverage.add(Mark::CachedCopiesRemoved, u64::from(cache.folders.remove(&id)));
        }
    }

    pub(crate) fn check_guest_copies(&mut self, index: usize) {
        let store = &self.files.stores[index];
        if !store.is_up
            || !self.data.sites.contains(&store.site)
            || !self.data.rng.chance(CHECK_CHANCE)
        {
            return;
        }
        let own = &self.sites[store.site].name;
        let foreign = store.folders.keys().filter(|id| id.home != *own && !store.is_sending(id));
        let copies = StoredCopies { folders: foreign.cloned().collect(), are_partial: false };
        if !copies.folders.is_empty() {
            let call = self.leader_call(index, Purpose::Data(DataCall::StoreCheck(index)));
            self.call(call, Method::StoreCacheCheck, &copies);
        }
    }

    pub(crate) fn remove_guest_copies(&mut self, store: usize, asked_at: Time, answer: &[u8]) {
        let before = self.files.stores[store].folders.len();
        for id in obsolete_in(answer).folders {
            self.delete_folder(store, &id, asked_at);
        }
        let removed = before - self.files.stores[store].folders.len();
        self.coverage.add(Mark::GuestCopiesRemoved, removed as u64);
    }
}

/// Leaders.
impl World {
    pub(super) fn answer_cache_request(
        &mut self,
        at: CtlRef,
        request: &Request,
        body: &CacheRequest,
    ) {
        match body {
            CacheRequest::Holder(folders) => {
                let copies = CachedCopies { folders: folders.clone(), ..CachedCopies::default() };
                self.ask_homes(at, request, copies);
            }
            CacheRequest::Host(copies) => self.answer_host(at, request, copies),
        }
    }

    fn answer_host(&mut self, at: CtlRef, request: &Request, copies: &HostedCopies) {
        let Some(host) = self.machines[request.from.0].identity.site().cloned() else { return };
        let now = self.clock(self.machine_of(at));
        let state = self.state_at(at);
        if let Some(term) =
            self.controller_mut(at).leadership.as_mut().filter(|_| copies.are_stored)
        {
            term.leader.handle_stored_copies(now, &state, &host, &copies.folders);
        }
        let obsolete = check_hosted_copies(&state, &host, copies);
        self.send_obsolete(at, request.from, request.call, &obsolete);
    }

    fn ask_homes(&mut self, at: CtlRef, request: &Request, copies: CachedCopies) {
        if self.data.checks.contains_key(&request.call) {
            return;
        }
        let state = self.state_at(at);
        let check = CacheCheck::new(&state, copies);
        let are_stored = matches!(self.machines[request.from.0].duty, Duty::Store(_));
        let mut awaited = BTreeSet::new();
        for (home, question) in check.questions() {
            let term = self.controller(at).leadership.as_ref();
            let is_asked = term.is_some_and(|it| it.leader.checks_copies(&state, home));
            let Some(to) = self.target_at(at, home).filter(|_| is_asked) else { continue };
            let purpose =
                Purpose::Data(DataCall::HomeCheck { check: request.call, home: home.clone() });
            let call = Call { from: self.machine_of(at), to, sent_at: self.now, purpose };
            self.call(
                call,
                Method::PeerCacheCheck,
                &HostedCopies { are_stored, ..question.clone() },
            );
            awaited.insert(home.clone());
        }
        let generation = self.controller(at).generation;
        let pending = PendingCheck { at, generation, holder: request.from, check, awaited };
        self.advance_cache_check(request.call, pending);
    }

    pub(crate) fn handle_home_answer(
        &mut self,
        call: CallId,
        home: &SiteId,
        answer: Option<&[u8]>,
    ) {
        let Some(mut pending) = self.data.checks.remove(&call) else { return };
        pending.awaited.remove(home);
        if let Some(answer) = answer {
            pending.check.handle_answer(home, obsolete_in(answer));
        }
        self.advance_cache_check(call, pending);
    }

    fn advance_cache_check(&mut self, call: CallId, pending: PendingCheck) {
        if !pending.awaited.is_empty() {
            self.data.checks.insert(call, pending);
        } else if self.controller(pending.at).generation == pending.generation {
            let obsolete = pending.check.finish(&self.state_at(pending.at));
            self.send_obsolete(pending.at, pending.holder, call, &obsolete);
        }
    }

    fn send_obsolete(&mut self, at: CtlRef, to: MachineId, call: CallId, copies: &ObsoleteCopies) {
        let bytes = network::answer(Method::NodeCacheCheck, copies);
        self.reply(at, to, call, bytes.unwrap_or_else(|fault| network::fault(&fault)));
    }
}

fn obsolete_in(answer: &[u8]) -> ObsoleteCopies {
    ObsoleteCopies::decode(answer).expect("the simulator has encoded it")
}
