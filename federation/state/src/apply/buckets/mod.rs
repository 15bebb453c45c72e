//! Endpoints, imports and exports. See decision 0094.
//!
//! ```text
//!   waiting ─▶ running ─┬─▶ done
//!     ▲ ▲               ├─▶ failed ──┐
//!     │ └── back-off ───┘            │
//!     └───── a user repeats an export┘
//! ```

pub(super) mod endpoints;
pub(super) mod tasks;
pub(super) mod tries;
