//! Messages about pushed data sets.

use specs::id::{DataName, Revision};
use specs::job::data_sets::{DataMount, DataVersion};
use specs::unit::Timestamp;
use specs::wire::client::{
    DataChange, DataDelete, DataPush, DataQuery, DataResidency, DataState, PushedSetView,
    PushedSetViews,
};

use super::files::{address, folder};
use super::values::{account, site};
use super::{Sample, sample};

pub(crate) fn all() -> Vec<Sample> {
    let view = PushedSetView {
        name: name(),
        account: account(),
        state: DataState::Lost,
        current: Some(version()),
        pushed_at: Timestamp(9),
        residency: residency(),
        site_residency: Some(residency()),
        readers: vec![account()],
    };
    vec![
        sample(&version()),
        sample(&mount()),
        sample(&residency()),
        sample(&DataPush { name: name(), folders: vec![folder(1)], residency: Some(residency()) }),
        sample(&DataChange {
            name: name(),
            residency: Some(residency()),
            added_readers: vec![account()],
            removed_readers: vec!["beta".parse().unwrap()],
        }),
        sample(&DataDelete { name: name(), force: true }),
        sample(&DataQuery { name: Some(name()), cursor: Some(name()) }),
        sample(&view),
        sample(&PushedSetViews {
            revision: Revision(91),
            sets: vec![view],
            stores: vec![address()],
            cursor: Some(name()),
        }),
    ]
}

pub(crate) fn mount() -> DataMount {
    DataMount { name: name(), to: "corpus".into(), version: Some(version()) }
}

fn version() -> DataVersion {
    DataVersion { number: 3, folders: vec![folder(1)] }
}

fn residency() -> DataResidency {
    DataResidency { countries: vec!["DE".parse().unwrap()], sites: vec![site("berlin")] }
}

fn name() -> DataName {
    super::signals::corpus()
}
