//! Requests and views for the controllers of a site.

use alloc::string::String;
use alloc::vec::Vec;

use super::files::SoleFiles;
use crate::codec::{Blob, OrDefault};
use crate::id::{ControllerId, RequestId, Revision, SiteId};
use crate::unit::{Millis, Timestamp};
use crate::version::ClusterVersion;

crate::message! {
    pub struct ControllerView {
        1 => id: ControllerId,
        2 => address: String,
        3 => leader: bool,
        4 => voter: bool,
        /// Last log index that the leader knows it to hold.
        5 => matched: u64,
        /// True for the controller that answered.
        6 => own: bool,
        /// The time since its last response to the leader; absent if there was none, and in the
        /// answer of a follower.
        7 => heard: Option<Millis>,
    }

    pub struct ControllerViews {
        1 => term: u64,
        2 => controllers: Vec<ControllerView>,
        /// The last log index of the controller that answered; zero from earlier releases.
        3 => last_log: u64,
        4 => revision: Revision,
    }

    /// The status of one controller. It answers without a quorum, so the status may be outdated.
    pub struct ControllerStatus {
        1 => id: ControllerId,
        2 => site: SiteId,
        /// Its advertised address.
        3 => address: String,
        4 => version: String,
        /// Its wall clock, for information only.
        5 => at: Timestamp,
        6 => term: u64,
        /// The leader, as far as this controller knows.
        7 => leader: Option<ControllerId>,
        8 => last_log: u64,
        9 => committed: u64,
        10 => applied: u64,
        /// Last index of its newest snapshot; zero without one.
        11 => snapshot: u64,
        12 => purged: u64,
        13 => snapshot_bytes: u64,
        14 => revision: Revision,
        /// The disk of its log is full.
        15 => is_full: bool,
        /// The time since it last confirmed a leader with a majority; absent if it never did.
        16 => heard: Option<Millis>,
        /// End of its certificate.
        17 => certificate_until: Timestamp,
        /// The members of the group, as it knows them.
        18 => members: Vec<ControllerView>,
        /// The controllers that the site has agreed on, as it knows them.
        19 => agreed: Vec<ControllerId>,
        /// The free bytes of its file system; absent if unknown.
        20 => disk_free: Option<u64>,
        /// The site was restored from a backup, and nothing is placed yet.
        21 => recovering: bool,
        /// Archived jobs that it lacks.
        22 => archive_missing: u64,
        /// When a whole backup was last read from it; zero if that is not known.
        23 => backup_at: Timestamp,
        /// The time until the disk is full at the rate of the last day; absent if usage does not
        /// grow or the rate is not known yet.
        24 => disk_lasts: Option<Millis>,
        /// How long its leader loop has made no progress; normally zero.
        25 => still_for: Millis,
        /// The disk of its archive is full.
        26 => archive_full: bool,
        /// Identifies the machine and the file system of its directory until the machine reboots.
        /// Empty if unknown.
        27 => disk: String,
        /// The same for the destination of the last backup that was read from it.
        28 => backup_disk: String,
        /// Problems with access control and the audit log. Empty from earlier releases.
        30 => access: OrDefault<AccessStatus>,
        /// The elections that it has seen in the last hour; zero from earlier releases.
        2000 => elections: u64,
    }

    /// The state of access control and of the audit log at one controller.
    #[derive(Default)]
    pub struct AccessStatus {
        /// Why its audit log or the copy of it cannot be written; empty if both can.
        1 => audit_error: String,
        /// Entries of the audit log that it lacks.
        2 => audit_missing: u64,
        /// The user `admin` is accepted with any key that the site's authority has certified.
        3 => accepts_unknown_keys: bool,
        /// Removed controllers. Each may still hold the site's signing key.
        4 => removed_controllers: Vec<ControllerId>,
        /// Like the first two fields, for the usage journal.
        5 => usage_error: String,
        6 => usage_missing: u64,
        /// The hash of the site's next key, as this controller has stored it.
        1370 => next_hash: Option<Blob>,
        /// The site's version supports a next key, and none is prepared.
        1371 => is_unprepared: bool,
    }

    /// The site's signing key, for a new controller.
    pub struct AuthorityKey {
        /// PKCS#8; a secret.
        1 => key: Blob,
        /// All keys of the site, as a controller stores them; a secret. Earlier releases omit it.
        1370 => ring: Blob,
    }

    /// Announces the new address of a controller.
    pub struct ControllerMove {
        1 => id: ControllerId,
        /// `host:port`; several with commas between them.
        2 => address: String,
    }

    pub struct ControllerTransfer {
        /// None selects the most suitable controller.
        1 => to: Option<ControllerId>,
    }

    pub struct ControllerTransferred {
        1 => leader: ControllerId,
        /// The controller was already the leader.
        2 => repeated: bool,
    }

    pub struct ControllerAdd {
        /// Where the new controller will listen.
        1 => address: String,
        /// A certificate request, DER.
        2 => csr: Blob,
        /// Repeating the same request gives the same controller.
        3 => request: RequestId,
        /// A controller that is removed as soon as the new one votes.
        4 => replaces: Option<ControllerId>,
        /// The range of site versions that the new controller's release supports.
        5 => oldest: ClusterVersion,
        6 => newest: ClusterVersion,
    }

    pub struct ControllerAdded {
        1 => id: ControllerId,
        2 => certificate: Blob,
        3 => ca: Blob,
        /// The site's signing key, PKCS#8; a secret. Empty since [`ClusterVersion::USERS`]: the new
        /// controller fetches it from another controller.
        4 => ca_key: Blob,
        5 => site: SiteId,
        6 => controllers: Vec<String>,
        /// The files in the built-in store of the controller that is replaced.
        7 => sole_files: Option<SoleFiles>,
        /// The leader's `controller.toml` without comments. Empty from earlier releases.
        8 => leader_config: String,
        /// The site has a built-in store and keeps two copies, so the new controller gets one too.
        300 => needs_store: bool,
    }

    pub struct ControllerRemove {
        1 => id: ControllerId,
        /// Gives up the files that only its built-in store has.
        2 => force: bool,
    }

    pub struct ControllerRemoved {
        /// The files that were given up.
        1 => lost: Option<SoleFiles>,
    }
}
