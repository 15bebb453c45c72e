//! Admits the segments of logs, and passes those of guests on to their homes. A segment never waits
//! here: its node has it until the home has recorded it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use fabric_files::send::Progress;
use parking_lot::Mutex;
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::unit::Millis;
use specs::wire::store::WriteRequest;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::sessions::WriteSession;
use crate::store::Store;
use crate::transfers::send_to_site;

/// Most bytes of segments in flight for one home. The other space and bandwidth are for checkpoints
/// and results.
const BYTES_IN_FLIGHT: usize = 64 << 20;
/// A smaller segment counts as this size.
const SEGMENT_BYTES_MIN: u32 = 1 << 20;

#[derive(Default)]
pub(crate) struct LogIntake {
    homes: Mutex<BTreeMap<SiteId, Weak<Semaphore>>>,
}

impl LogIntake {
    /// Returns none for a write that is not a segment.
    pub(crate) fn admit(
        &self,
        write: &WriteRequest,
    ) -> Result<Option<OwnedSemaphorePermit>, Fault> {
        let Some(folder) = write.log_part().and(write.folder.as_ref()) else { return Ok(None) };
        let mut homes = self.homes.lock();
        homes.retain(|_, window| window.strong_count() > 0);
        let known = homes.entry(folder.id.home.clone()).or_default();
        let window = known.upgrade().unwrap_or_else(|| Arc::new(Semaphore::new(BYTES_IN_FLIGHT)));
        *known = Arc::downgrade(&window);
        let bytes = u32::try_from(folder.bytes).unwrap_or(u32::MAX).max(SEGMENT_BYTES_MIN);
        let permit = window.try_acquire_many_owned(bytes);
        permit
            .map(Some)
            .map_err(|_| Fault::new(FaultCode::Busy, "the store is busy with other logs"))
    }
}

/// Sends a guest's segment to its home, and deletes it here.
pub(crate) async fn pass_on(store: &Arc<Store>, session: Arc<WriteSession>) -> Result<(), Fault> {
    let id = session.folder()?.id.clone();
    let sent = send_to_site(store, &id.home, &session.write, &Progress::default()).await;
    drop(session);
    store.catalog().delete(&id, store.now().after(Millis(1)));
    sent
}
