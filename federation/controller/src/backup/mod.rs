//! Backups of a site's state, the restore from one, and the recovery that follows it.

pub(crate) mod file;
pub(crate) mod folder;
pub(crate) mod recovery;
pub(crate) mod recovery_notice;
pub(crate) mod restore;
pub(crate) mod segments;
