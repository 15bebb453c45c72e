//! Subcommands that run scenarios repeatedly: `chaos compare`, `chaos mutants` and `chaos soak`.

pub(crate) mod compare;
pub(crate) mod mutants;
pub(crate) mod soak;
