//! Why the sites of a members file are not peers yet, as far as this controller has seen.

use std::collections::BTreeMap;

use federation_core::State;
use parking_lot::Mutex;
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::wire::client::AwaitedSite;
use tokio::sync::Notify;

#[derive(Default)]
pub(crate) struct ListedSiteObstacles {
    /// Starts a round of dials at once.
    pub(crate) wakeup: Notify,
    /// The fault of the last dial.
    dials: Mutex<BTreeMap<SiteId, Fault>>,
    /// Why the last call under a listed name was refused. Only this can explain a site that cannot
    /// be dialed.
    calls: Mutex<BTreeMap<SiteId, String>>,
}

impl ListedSiteObstacles {
    /// Forgets the obstacles of the previous list.
    pub(crate) fn restart(&self) {
        self.dials.lock().clear();
        self.calls.lock().clear();
        self.wakeup.notify_one();
    }

    pub(crate) fn note_dial(&self, site: &SiteId, fault: Fault) {
        let before = self.dials.lock().insert(site.clone(), fault.clone());
        if fault.code == FaultCode::Conflict && before.as_ref() != Some(&fault) {
            tracing::warn!(
                %site, why = fault.message,
                "a listed site does not match a members file; it cannot join until that is corrected"
            );
        }
    }

    pub(crate) fn note_call(&self, site: &SiteId, mismatch: String) {
        self.calls.lock().insert(site.clone(), mismatch);
    }

    pub(crate) fn views(&self, state: &State) -> Vec<AwaitedSite> {
        let dials = self.dials.lock();
        let calls = self.calls.lock();
        let mut views = Vec::new();
        for (site, listed) in state.listed_sites.iter() {
            let dial = dials.get(site);
            let mismatch = dial.filter(|it| it.code == FaultCode::Conflict).map(|it| &it.message);
            let mismatch = mismatch.or(calls.get(site));
            let obstacle = mismatch.or(dial.map(|fault| &fault.message));
            views.push(AwaitedSite {
                listed: listed.clone(),
                obstacle: obstacle.cloned().unwrap_or_default(),
                is_mismatch: mismatch.is_some(),
            });
        }
        views
    }
}
