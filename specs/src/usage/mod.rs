//! What attempts consume: the readings of agents, the records of sites, and the budgets of
//! accounts. All figures are whole numbers, so that every controller and both sites compute the
//! same ones. See `specs/decisions/usage.md`.

mod batch;
mod budget;
mod calendar;
mod close;
mod goodput;
mod price;
mod reading;
mod record;

pub use batch::*;
pub use budget::*;
pub use calendar::*;
pub use close::*;
pub use goodput::*;
pub use price::*;
pub use reading::*;
pub use record::*;
