//! Commands for the data sets that users push.

use specs::unit::Timestamp;
use specs::wire::client::DataPush;

specs::message! {
    /// Announces the folders of the next version before they are written.
    pub struct BeginDataPush {
        1 => push: DataPush,
        2 => at: Timestamp,
    }

    /// Makes stored folders the current version.
    pub struct CommitDataPush {
        1 => push: DataPush,
        2 => at: Timestamp,
    }
}
