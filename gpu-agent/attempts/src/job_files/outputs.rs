//! The outputs of an attempt: which files they are, how they follow its checkpoints, and how the
//! next attempt gets them.

pub(super) mod listing;
pub(super) mod restore;
pub(super) mod sender;
