//! A members file. The doc comments of its fields are the descriptions in `schemas/members.json`.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::json;
use specs::address;
use specs::codec::Blob;
use specs::id::{Country, SiteId};
use specs::jobfile::{JobFileError, Path};
use specs::wire::client::SiteView;
use specs::wire::join::{ADDRESSES_MAX, LISTED_SITES_MAX, ListedSite};

use crate::site_file::values::Written;

pub(super) const KIND: &str = "Members";
const KEY_PREFIX: &str = "sha256:";

/// The sites of a federation, for `federation join --members`. It has no secret.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct MembersFile {
    /// `spillway/v1`.
    #[serde(rename = "apiVersion")]
    _api_version: String,
    /// `Members`.
    #[serde(rename = "kind")]
    _kind: String,
    /// One entry for each site, as `federation export --member` prints it there.
    sites: Vec<MemberEntry>,
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct MemberEntry {
    name: Written<SiteId>,
    /// Two capital letters, such as `DE`.
    country: Written<Country>,
    /// Its controllers, each as `HOST:PORT`. Empty for a site that cannot be dialed.
    addresses: Vec<String>,
    /// The hash of its authority's current key: `sha256:` and 64 hexadecimal digits.
    key: String,
}

pub(super) fn listed_sites(file: MembersFile) -> Result<Vec<ListedSite>, JobFileError> {
    let mut names = BTreeSet::new();
    let mut keys = BTreeSet::new();
    let mut sites = Vec::new();
    for (position, entry) in file.sites.into_iter().enumerate() {
        let path = Path::of("sites").index(position);
        if position >= LISTED_SITES_MAX {
            return Err(JobFileError::new(
                path,
                format!("a file has at most {LISTED_SITES_MAX} sites"),
            ));
        }
        let listed = listed_site(entry, &path)?;
        if !names.insert(listed.site.clone()) {
            return Err(JobFileError::new(
                path.key("name"),
                format!("{} is listed twice", listed.site),
            ));
        }
        if !keys.insert(listed.key_hash.0.clone()) {
            return Err(JobFileError::new(path.key("key"), "an earlier site has the same key"));
        }
        sites.push(listed);
    }
    Ok(sites)
}

fn listed_site(entry: MemberEntry, path: &Path) -> Result<ListedSite, JobFileError> {
    let addresses = path.clone().key("addresses");
    if entry.addresses.len() > ADDRESSES_MAX {
        return Err(JobFileError::new(addresses, format!("are more than {ADDRESSES_MAX}")));
    }
    for (position, text) in entry.addresses.iter().enumerate() {
        address::check(text).map_err(|error| {
            JobFileError::new(addresses.clone().index(position), error.to_string())
                .with_hint(address::HINT)
        })?;
    }
    let hash = entry.key.strip_prefix(KEY_PREFIX).and_then(|digits| hex::decode(digits).ok());
    let Some(hash) = hash.filter(|hash| hash.len() == 32) else {
        let reason = format!("is not `{KEY_PREFIX}` with 64 hexadecimal digits");
        return Err(JobFileError::new(path.clone().key("key"), reason)
            .with_hint("`federation export --member` prints the entry at that site"));
    };
    Ok(ListedSite {
        site: entry.name.0,
        country: entry.country.0,
        addresses: entry.addresses,
        key_hash: Blob(hash),
    })
}

/// The other sites would refuse this one, if its entry is wrong.
pub(super) fn check_own(sites: &[ListedSite], own: &SiteView) -> Result<(), JobFileError> {
    let name = &own.site;
    let Some((position, listed)) = sites.iter().enumerate().find(|(_, it)| it.site == *name) else {
        return Err(JobFileError::new(Path::of("sites"), format!("lacks this site, {name}"))
            .with_hint("append the output of `federation export --member`"));
    };
    let path = Path::of("sites").index(position);
    if key_text(listed) != own.key_fingerprint {
        let reason = format!(
            "is {}, but the current key of {name} is {}",
            key_text(listed),
            own.key_fingerprint
        );
        return Err(JobFileError::new(path.key("key"), reason)
            .with_hint("replace the entry with the output of `federation export --member`"));
    }
    let Some(country) = own.country.filter(|country| *country != listed.country) else {
        return Ok(());
    };
    let reason = format!("is {}, but {name} is set to {country}", listed.country);
    let hint =
        format!("correct the file, or run `federation site set --country {}`", listed.country);
    Err(JobFileError::new(path.key("country"), reason).with_hint(hint))
}

pub(super) fn key_text(listed: &ListedSite) -> String {
    format!("{KEY_PREFIX}{}", hex::encode(&listed.key_hash.0))
}

/// An item of the list `sites`. The values are quoted, because older YAML takes `NO` for false.
pub(super) fn entry_text(own: &SiteView) -> String {
    let country = own.country.map(|country| country.to_string());
    format!(
        "- name: {}\n  country: {}\n  addresses: {}\n  key: {}\n",
        json!(own.site.as_str()),
        json!(country),
        json!(own.addresses),
        json!(own.key_fingerprint)
    )
}

#[cfg(test)]
mod tests {
    use specs::jobfile::{Format, read_large_as};

    use super::*;

    fn entry(name: &str, digit: &str) -> String {
        let key = digit.repeat(64);
        format!("- name: {name}\n  country: NO\n  addresses: [{name}:7101]\n  key: sha256:{key}\n")
    }

    fn read(entries: &str) -> Result<Vec<ListedSite>, JobFileError> {
        let text = format!("apiVersion: spillway/v1\nkind: Members\nsites:\n{entries}");
        read_large_as(&text, Format::Yaml, "members.yaml", KIND, listed_sites)
    }

    #[test]
    fn the_schema_of_members_is_the_one_checked_in() {
        crate::site_file::tests::check_schema::<MembersFile>("members.json");
    }

    #[test]
    fn wrong_entry_is_refused_with_its_line() {
        let oslo = entry("oslo", "a");
        assert_eq!(read(&(oslo.clone() + &entry("bergen", "B"))).unwrap().len(), 2);
        for (second, line) in [
            (entry("oslo", "b"), 8),
            (entry("bergen", "a"), 11),
            (entry("bergen", "g"), 11),
            (entry("bergen", "b").replace(":7101", ""), 10),
            (entry("bergen", "b").replace("NO", "Norway"), 9),
            (entry("bergen", "b").replace("country", "contry"), 9),
        ] {
            let error = read(&(oslo.clone() + &second)).unwrap_err();
            assert_eq!(error.place().unwrap().line, line, "{error}");
        }
    }
}
