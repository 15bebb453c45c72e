//! Endpoints, imports and exports. See decision 0094.
//!
//! ```text
//!   waiting ─▶ running ─┬─▶ done
//!     ▲ ▲               ├─▶ failed ──┐
//!     │ └── back-off ───┘            │
//!     └───── a user repeats an export┘
//! ```

pub(crate) mod endpoints;
pub(crate) mod tasks;
pub(crate) mod tries;
