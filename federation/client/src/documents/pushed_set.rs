//! The data sets that users have pushed.

use serde_json::Value;
use specs::job::data_sets::DataVersion;
use specs::job::files::size_text;
use specs::unit::Timestamp;
use specs::wire::client::{DataResidency, PushedSetView};

use super::{Item, Listed, to_json};
use crate::display::{age, joined, moment_ms, texts};

document! {
    /// Where a data set may be stored and used. An empty list allows all.
    pub struct ResidencyDocument(residency: &DataResidency) {
        countries: Vec<String> = texts(&residency.countries),
        sites: Vec<String> = texts(&residency.sites),
    }
}

document! {
    /// A data set in the stores of this site.
    pub struct PushedSetDocument(view: &PushedSetView) {
        name: String = view.name.to_string(),
        /// Its owner.
        account: String = view.account.to_string(),
        /// `ready`, `incomplete`, `lost` or `removed`.
        state: String = view.state.to_string(),
        /// The number of its current version.
        version: Option<u32> = view.current.as_ref().map(|version| version.number),
        bytes: u64 = view.current.as_ref().map_or(0, DataVersion::bytes),
        files: u64 = view.current.as_ref().map_or(0, DataVersion::files),
        /// When the last version was pushed, in milliseconds since 1970.
        pushed_ms: Option<u64> = moment_ms(view.pushed_at),
        /// The owner's rules.
        residency: ResidencyDocument = (&view.residency).into(),
        /// The rules from `site residency add`, which apply too.
        site_residency: Option<ResidencyDocument> = view.site_residency.as_ref().map(Into::into),
        /// The other accounts that may read it. A reader sees only its own.
        shared_with: Vec<String> = texts(&view.readers),
    }
}

impl Listed for PushedSetView {
    const KIND: &'static str = "PushedDataSet";
    const HEADERS: &'static [&'static str] =
        &["DATA SET", "STATE", "VERSION", "FILES", "SIZE", "ONLY", "SHARED WITH", "AGE"];

    fn row(&self, now: Timestamp) -> Vec<Item> {
        let current = self.current.as_ref();
        vec![
            Item::of(&self.name),
            Item::of(self.state),
            Item::maybe(current.map(|version| version.number)),
            Item::maybe(current.map(DataVersion::files)),
            Item::maybe(current.map(|version| size_text(version.bytes()))),
            Item::maybe(restrictions(self)),
            Item::maybe(Some(joined(&self.readers)).filter(|readers| !readers.is_empty())),
            Item::maybe(current.map(|_| age(self.pushed_at, now))),
        ]
    }

    fn name(&self) -> String {
        self.name.to_string()
    }

    fn json(&self) -> Value {
        to_json(PushedSetDocument::from(self))
    }
}

/// The rules of the owner and the operator, such as `in DE, FR and at berlin`.
pub fn restrictions(view: &PushedSetView) -> Option<String> {
    let mut rules = Vec::new();
    for DataResidency { countries, sites } in view.site_residency.iter().chain([&view.residency]) {
        rules.extend((!countries.is_empty()).then(|| format!("in {}", joined(countries))));
        rules.extend((!sites.is_empty()).then(|| format!("at {}", joined(sites))));
    }
    rules.dedup();
    (!rules.is_empty()).then(|| rules.join(" and "))
}
