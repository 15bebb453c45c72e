//! The data sets that a job sees in its work folder.

use alloc::string::String;
use alloc::vec::Vec;

use super::files::Folder;
use crate::id::DataName;

/// Most folders of one version.
pub const VERSION_FOLDERS_MAX: usize = 64;

crate::message! {
    /// The content of a data set after one push.
    pub struct DataVersion {
        /// The first push has number 1.
        1 => number: u32,
        /// Uploads of the owner's account. No two have the same file.
        2 => folders: Vec<Folder>,
    }

    /// An entry of `spec.data` with `to`. The job also has a [`DataNeed`](super::DataNeed) of that name.
    pub struct DataMount {
        1 => name: DataName,
        /// The path in the work folder.
        2 => to: String,
        /// The home resolves it once, at admission.
        3 => version: Option<DataVersion>,
    }
}

impl DataVersion {
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.folders.iter().fold(0, |sum, folder| sum.saturating_add(folder.bytes))
    }

    #[must_use]
    pub fn files(&self) -> u64 {
        self.folders.iter().fold(0, |sum, folder| sum.saturating_add(folder.files))
    }
}

impl DataMount {
    /// Empty until the version is resolved.
    pub fn folders(&self) -> impl Iterator<Item = &Folder> {
        self.version.iter().flat_map(|version| &version.folders)
    }
}
