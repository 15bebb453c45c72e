//! A member's side of divergence detection: answers the leader's comparison, and quarantines itself
//! if it differs.

use std::io;
use std::sync::Arc;

use federation_wal::Disk;
use specs::fault::{Fault, FaultCode};

use crate::divergence::verify::{Windows, name_of};
use crate::log::marker;
use crate::snapshot::Snapshots;
use crate::types::OnFatal;
use crate::wire::{VerifyRequest, WireComparison};

/// One member's side of the comparison.
pub(crate) struct Audit {
    pub(crate) windows: Windows,
    /// The log's directory.
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) on_fatal: OnFatal,
}

impl Audit {
    /// Answers a leader.
    pub(crate) async fn answer(&self, request: VerifyRequest) -> Result<WireComparison, Fault> {
        match request {
            VerifyRequest::Compare(theirs) => Ok(self.windows.compare(&theirs)),
            VerifyRequest::Condemn(window) => {
                let condemned = self.condemn(window.number).await;
                condemned.map_err(|error| Fault::new(FaultCode::Internal, error.to_string()))?;
                Ok(WireComparison { same: Vec::new(), differs: Vec::new() })
            }
        }
    }

    /// Quarantines this member because it differs from the others. It stops and never starts again.
    pub(crate) async fn condemn(&self, window: u64) -> io::Result<()> {
        let why = format!("{} does not match the majority", name_of(window));
        let disk = self.disk.clone();
        let text = why.clone();
        self.snapshots
            .off_thread(move || marker::set(disk.as_ref(), marker::QUARANTINE, &text))
            .await??;
        (self.on_fatal)(&format!(
            "this controller differs from its group and is quarantined: {why}"
        ));
        Ok(())
    }
}
