//! Requests and views for the data sets that users push. Since `ClusterVersion::DATA`.

use alloc::vec::Vec;

use crate::id::{AccountId, Country, DataName, Revision, SiteId};
use crate::job::data_sets::DataVersion;
use crate::job::files::Folder;
use crate::unit::Timestamp;
use crate::wire::parts::StoreAddress;

crate::enumeration! {
    pub enum DataState {
        1 => Ready = "ready",
        /// Its first push has not finished.
        2 => Incomplete = "incomplete",
        /// The stores have lost a folder of its current version.
        3 => Lost = "lost",
        /// Only its residency rules are left.
        4 => Removed = "removed",
    }
}

crate::message! {
    /// Where a data set may be stored and used. An empty list allows all.
    #[derive(Default)]
    pub struct DataResidency {
        1 => countries: Vec<Country>,
        2 => sites: Vec<SiteId>,
    }

    /// The next version of a data set.
    pub struct DataPush {
        1 => name: DataName,
        /// Uploads of the owner. Without any, `data.prepare` only checks the other fields.
        2 => folders: Vec<Folder>,
        /// None keeps the rules.
        3 => residency: Option<DataResidency>,
    }

    pub struct DataChange {
        1 => name: DataName,
        /// None keeps the rules.
        2 => residency: Option<DataResidency>,
        3 => added_readers: Vec<AccountId>,
        4 => removed_readers: Vec<AccountId>,
    }

    pub struct DataDelete {
        1 => name: DataName,
        /// Deletes it although active jobs mount it.
        2 => force: bool,
    }

    #[derive(Default)]
    pub struct DataQuery {
        /// Selects one data set, which has to exist.
        1 => name: Option<DataName>,
        /// The `cursor` of the previous page.
        2 => cursor: Option<DataName>,
    }

    pub struct PushedSetView {
        1 => name: DataName,
        2 => account: AccountId,
        3 => state: DataState,
        4 => current: Option<DataVersion>,
        5 => pushed_at: Timestamp,
        /// The owner's rules.
        6 => residency: DataResidency,
        /// The rules of an operator's entry of that name, which apply too.
        7 => site_residency: Option<DataResidency>,
        /// A reader sees only its own accounts here.
        8 => readers: Vec<AccountId>,
    }

    pub struct PushedSetViews {
        1 => revision: Revision,
        2 => sets: Vec<PushedSetView>,
        /// The stores that are up.
        3 => stores: Vec<StoreAddress>,
        /// Present if there may be another page.
        4 => cursor: Option<DataName>,
    }
}
