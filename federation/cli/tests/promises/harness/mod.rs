//! The harness of these tests: sites of real processes, the jobs that they run, and helpers.

pub(crate) mod cluster;
pub(crate) mod disk;
pub(crate) mod leaks;
pub(crate) mod process;
pub(crate) mod prometheus;
pub(crate) mod registry;
pub(crate) mod user;
pub(crate) mod work;
