//! Requests and views for the site version.

use alloc::string::String;
use alloc::vec::Vec;

use crate::id::ControllerId;
use crate::version::ClusterVersion;

crate::message! {
    /// The site versions that a controller supports, as it reported them to the leader.
    pub struct ControllerVersions {
        1 => id: ControllerId,
        2 => address: String,
        3 => leader: bool,
        /// Empty if it was not reported.
        4 => build: String,
        5 => oldest: ClusterVersion,
        6 => newest: ClusterVersion,
        /// False if the controller did not respond, in which case its versions are unknown.
        7 => heard: bool,
        /// Why this controller prevents a higher site version; empty if it does not.
        8 => hinders: String,
    }

    pub struct UpgradeStatus {
        /// The site's.
        1 => version: ClusterVersion,
        2 => controllers: Vec<ControllerVersions>,
        /// The number of notes that upgrade rehearsals have written.
        3 => notes: u64,
    }

    pub struct UpgradeFinalize {
        1 => to: ClusterVersion,
    }

    pub struct UpgradeFinalized {
        1 => version: ClusterVersion,
        /// The site already had this version.
        2 => repeated: bool,
    }

    /// Commits a command that only a build with the `next` feature supports.
    pub struct UpgradeRehearse {
        1 => text: String,
    }
}
