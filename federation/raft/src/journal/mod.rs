//! The files of the audit log and of the usage journal. The state machine writes them, and the
//! controller reads them.

pub mod segment;
pub mod store;
