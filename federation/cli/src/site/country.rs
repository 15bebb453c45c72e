//! The countries of sites: notes on this site's, and `federation site accept` for a peer's.

use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::output::note;
use specs::id::{Country, SiteId};
use specs::version::ClusterVersion;
use specs::wire::client::{AcceptPeerCountry, SiteView};
use specs::wire::method::rpc;

pub(crate) const STATE_ADVICE: &str =
    "data residency depends on it; state it with `federation site set --country COUNTRY`";

pub(super) async fn accept(app: &App, peer: SiteId, country: Country) -> Outcome<()> {
    let mut client = app.client()?;
    client.require_version(ClusterVersion::V35, "accepting a country").await?;
    client.call(rpc::SiteAccept, &AcceptPeerCountry { peer: peer.clone(), country }).await?;
    client.close().await;
    note(&format!("{peer} is in {country}, and takes the jobs that allow {country}"));
    Ok(())
}

pub(super) fn note_own(own: &SiteView) {
    if let Some(country) = own.country.filter(|_| !own.is_country_assumed) {
        note(&format!("this site, {}, is in {country}", own.site));
    }
    note_if_assumed(own);
}

pub(super) fn note_if_assumed(own: &SiteView) {
    if own.is_country_assumed {
        let country = Country::assumed();
        note(&format!("warning: {} is assumed to be in {country}; {STATE_ADVICE}", own.site));
    }
}

pub(crate) fn warn(warning: Option<String>) {
    if let Some(warning) = warning {
        note(&format!("warning: {warning}"));
    }
}

/// Warns of the codes in a residency rule that do not exist.
pub(crate) fn warn_of_unassigned(countries: &[Country]) {
    countries.iter().for_each(|country| warn(country.warning()));
}
