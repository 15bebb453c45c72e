//! Endpoints, imports and exports. See `specs/decisions/inputs.md`.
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
