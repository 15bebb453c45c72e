//! Members of different releases in one group: the versions that each supports, and the gate that
//! stops a member before it applies an unsupported entry.
//!
//! ```text
//!   leader ── queries all ──▶ members support 1 to 2 ──▶ SetVersion 2 ──▶ log ──▶ each member
//!     │                                                                             │ unsupported
//!     └─ proposes only commands that the locally applied version allows             ▼
//!                                                                          stops with an error
//! ```
//!
//! A member writes a marker next to its log for each version that it has applied. An older release
//! then refuses to start in that directory before it has opened anything.

use std::io;
use std::sync::Arc;

use federation_state::apply::version::{KNOWN, raised_by};
use federation_state::command::Command;
use federation_state::state::State;
use federation_wal::Disk;
use specs::fault::{Fault, FaultCode};
use specs::version::{ClusterVersion, Versions};

use crate::log::marker;
use crate::types::{OnFatal, PayloadError};

/// The prefix of a version marker's name.
const NOTE: &str = "cluster-version-";

/// The name of this controller's build.
#[cfg(not(feature = "next"))]
pub const BUILD: &str = env!("CARGO_PKG_VERSION");
#[cfg(feature = "next")]
pub const BUILD: &str = concat!(env!("CARGO_PKG_VERSION"), "+next");

/// Checks that this member supports an entry or a snapshot.
#[derive(Clone)]
pub(crate) struct Gate {
    pub(crate) known: Versions,
    /// The log's directory. Without one, no markers are written.
    notes: Option<Arc<dyn Disk>>,
    on_fatal: OnFatal,
}

impl Default for Gate {
    fn default() -> Self {
        Self { known: KNOWN, notes: None, on_fatal: Arc::new(|_| ()) }
    }
}

impl Gate {
    pub(crate) fn new(known: Versions, disk: Arc<dyn Disk>, on_fatal: OnFatal) -> Self {
        Self { known, notes: Some(disk), on_fatal }
    }

    /// Checks that a committed command may be applied.
    pub(crate) fn admit(&self, state: &State, command: &Command) -> Result<(), PayloadError> {
        let raised = raised_by(state, command);
        let known = self.known;
        let needs = raised.unwrap_or_else(|| command.since());
        if needs > known.newest {
            return Err(PayloadError::Version { needs, known });
        }
        if let Some(version) = raised {
            self.note(version);
        }
        Ok(())
    }

    /// Records the version of a received snapshot, or stops this member if it is unsupported.
    pub(crate) fn admit_snapshot(&self, version: ClusterVersion) -> Result<(), Fault> {
        if version <= self.known.newest {
            if version > ClusterVersion::FIRST {
                self.note(version);
            }
            return Ok(());
        }
        let why = format!(
            "a snapshot of the leader's cannot be taken in: {}",
            PayloadError::Version { needs: version, known: self.known }
        );
        (self.on_fatal)(&format!("{why}; install a release that knows version {version}"));
        Err(Fault::new(FaultCode::VersionMismatch, why))
    }

    fn note(&self, version: ClusterVersion) {
        let Some(disk) = &self.notes else { return };
        if let Err(error) = marker::set(disk.as_ref(), &format!("{NOTE}{version}"), "") {
            // Without the marker, an older release fails slightly later, when it applies the log.
            tracing::warn!(
                %version, %error,
                "cannot write the site version marker; an older release would fail while it \
                 applies the Raft log, instead of refusing to start"
            );
        }
    }
}

/// The highest version marker next to a log. Changes nothing.
pub(crate) fn noted(disk: &dyn Disk) -> io::Result<ClusterVersion> {
    let names = disk.list()?;
    let versions = names.iter().filter_map(|name| name.strip_prefix(NOTE)?.parse().ok());
    Ok(versions.map(ClusterVersion).max().unwrap_or(ClusterVersion::FIRST))
}
