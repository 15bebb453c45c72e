//! Dispatches the ticks and the answers of the world with data sets.

use specs::fault::Fault;

use super::World;
use super::data::DataCall;
use crate::machine::clock::Time;

impl World {
    pub(super) fn tick_data(&mut self) {
        if !self.data.is_enabled() {
            return;
        }
        for site in self.data.sites.clone() {
            self.manage_data(site);
        }
        self.send_pushes();
        for store in 0..self.files.stores.len() {
            self.run_tries(store);
            self.check_guest_copies(store);
        }
        for at in Vec::from_iter(self.data.caches.keys().copied()) {
            if self.is_agent_running(at) {
                self.fill_cache(at);
                self.check_cache(at);
            }
        }
        for ((at, lease), setup) in self.data.setups.clone() {
            self.advance_setup(at, lease, setup);
        }
    }

    pub(super) fn finish_data_call(
        &mut self,
        call: DataCall,
        sent_at: Time,
        answer: Result<&[u8], Fault>,
    ) {
        match (call, answer) {
            (DataCall::HomeCheck { check, home }, answer) => {
                self.handle_home_answer(check, &home, answer.ok());
            }
            (_, Err(_)) => {}
            (DataCall::Push(id), Ok(_)) => {
                for push in &mut self.data.pushes {
                    push.unsent.retain(|folder| folder.id != id);
                }
            }
            (DataCall::Import { store, folder }, Ok(_)) => {
                for running in self.data.tries.entry(store).or_default().values_mut() {
                    running.unsent.retain(|it| it.id != folder);
                }
            }
            (DataCall::Prefetch { at, folder }, Ok(_)) => self.finish_prefetch(at, &folder),
            (DataCall::NodeCheck(at), Ok(body)) => self.remove_from_cache(at, body),
            (DataCall::StoreCheck(store), Ok(body)) => {
                self.remove_guest_copies(store, sent_at, body)
            }
        }
    }
}
