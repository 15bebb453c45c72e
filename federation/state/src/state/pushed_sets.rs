//! The data sets that users have pushed. All of this is absent below `ClusterVersion::DATA`.

use alloc::vec::Vec;

use specs::id::AccountId;
use specs::job::data_sets::DataVersion;
use specs::job::files::{Folder, FolderId};
use specs::signals::DataSet;
use specs::unit::Timestamp;

specs::message! {
    /// A removed data set keeps its record while it has residency rules, because they also bind
    /// the results of its jobs.
    pub struct PushedSet {
        /// Invariant: it is the data set's name without the last part.
        1 => owner: AccountId,
        /// The owner's residency rules, and the size of the current version.
        2 => rules: DataSet,
        /// Invariant: sorted, without duplicates.
        3 => readers: Vec<AccountId>,
        /// The current version is the last one. The folders of the others may have been evicted.
        4 => versions: Vec<DataVersion>,
        5 => last_number: u32,
        6 => pushed_at: Timestamp,
        /// The folders of a push that has begun.
        7 => incoming: Vec<Folder>,
        /// They are not evicted before this time.
        8 => incoming_until: Timestamp,
        /// A job outside the owner's account has named it.
        9 => has_foreign_jobs: bool,
        /// Its owner was purged. Its rules still bind those jobs, and only operators change them.
        10 => is_purged: bool,
    }
}

impl PushedSet {
    pub(crate) fn new(owner: AccountId) -> Self {
        let account = Some(owner.clone());
        Self {
            owner,
            rules: DataSet {
                bytes: 0,
                held: true,
                countries: Vec::new(),
                sites: Vec::new(),
                account,
            },
            readers: Vec::new(),
            versions: Vec::new(),
            last_number: 0,
            pushed_at: Timestamp::ZERO,
            incoming: Vec::new(),
            incoming_until: Timestamp::ZERO,
            has_foreign_jobs: false,
            is_purged: false,
        }
    }

    /// The folders of its current version.
    pub fn current(&self) -> &[Folder] {
        self.versions.last().map_or(&[], |version| &version.folders)
    }

    /// The folders of all its versions, and the incoming ones.
    pub(crate) fn folders(&self) -> impl Iterator<Item = &Folder> {
        self.versions.iter().flat_map(|version| &version.folders).chain(&self.incoming)
    }

    /// True if one of its versions has the folder.
    pub(crate) fn contains(&self, id: &FolderId) -> bool {
        self.versions.iter().flat_map(|version| &version.folders).any(|folder| folder.id == *id)
    }

    /// Its owner and its readers.
    pub(crate) fn accounts(&self) -> impl Iterator<Item = &AccountId> {
        [&self.owner].into_iter().chain(&self.readers).filter(|_| !self.is_purged)
    }

    pub(crate) fn is_readable_by(&self, account: &AccountId) -> bool {
        self.accounts().any(|it| account.is_within(it) || it.is_within(account))
    }

    pub(crate) fn is_restricted(&self) -> bool {
        !self.rules.countries.is_empty() || !self.rules.sites.is_empty()
    }

    /// Leaves only its rules.
    pub(crate) fn clear(&mut self) {
        self.versions.clear();
        self.incoming.clear();
        self.readers.clear();
        self.rules.bytes = 0;
    }

    pub fn is_removed(&self) -> bool {
        self.versions.is_empty() && self.incoming.is_empty()
    }
}
