//! Reads usage reports, and writes them as CSV.

mod csv_text;
pub mod focus;
pub mod period;
mod query;
pub mod report;

pub use query::{MissingUsage, UsagePages, UsageRows, of_job, unfiltered};
