//! The node as a whole: its attributes, its self-test, rebooting it, and removing it from its site.

pub(crate) mod facts;
pub(crate) mod leave;
pub(crate) mod reboot;
pub(crate) mod self_test;
