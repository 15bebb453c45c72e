//! The names under which a person's groups may be mapped.

use std::collections::BTreeSet;

/// A longer value is ignored. Its ancestors would take quadratic space.
const GROUP_BYTES_MAX: usize = 1_024;
const GROUP_MARKER: &str = ":group:";

#[derive(Debug, Default)]
pub struct Memberships {
    direct: BTreeSet<String>,
    ancestors: BTreeSet<String>,
}

impl Memberships {
    #[must_use]
    pub fn new(groups: &[String]) -> Self {
        let mut memberships = Self::default();
        for group in groups.iter().filter(|it| it.len() <= GROUP_BYTES_MAX) {
            memberships.direct.insert(group.clone());
            if is_entitlement(group) {
                memberships.add_entitlement(group);
            } else {
                memberships.add_path(group);
            }
        }
        memberships
    }

    #[must_use]
    pub fn contains(&self, group: &str, includes_subgroups: bool) -> bool {
        self.direct.contains(group) || (includes_subgroups && self.ancestors.contains(group))
    }

    /// A mapping may leave out the first slash of `/ml/vision`.
    fn add_path(&mut self, path: &str) {
        let relative = path.strip_prefix('/').unwrap_or(path);
        self.direct.insert(relative.to_owned());
        for spelling in [path, relative] {
            let parents = spelling.match_indices('/').map(|(end, _)| spelling[..end].to_owned());
            self.ancestors.extend(parents);
        }
    }

    /// A mapping may leave out the role and the authority. A role holds only in its own group.
    fn add_entitlement(&mut self, entitlement: &str) {
        let end = entitlement.find('#').unwrap_or(entitlement.len());
        let (with_role, authority) = entitlement.split_at(end);
        let group = with_role.split_once(":role=").map_or(with_role, |(group, _)| group);
        self.direct.extend([with_role.to_owned(), group.to_owned(), format!("{group}{authority}")]);
        let parents = group.match_indices(':').map(|(end, _)| &group[..end]);
        for parent in parents.filter(|it| it.contains(GROUP_MARKER)) {
            self.ancestors.extend([parent.to_owned(), format!("{parent}{authority}")]);
        }
    }
}

/// True for the form of AARC-G002: `urn:NAMESPACE:group:GROUP[:SUBGROUP…][:role=ROLE][#AUTHORITY]`.
#[must_use]
pub fn is_entitlement(group: &str) -> bool {
    group.starts_with("urn:") && group.contains(GROUP_MARKER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_matches(group: &str, direct: &[&str], ancestors: &[&str], others: &[&str]) {
        let memberships = Memberships::new(&[group.to_owned()]);
        for mapped in [direct, ancestors, others].concat() {
            assert_eq!(memberships.contains(mapped, false), direct.contains(&mapped), "{mapped}");
            assert_eq!(memberships.contains(mapped, true), !others.contains(&mapped), "{mapped}");
        }
    }

    #[test]
    fn a_path_matches_from_its_root() {
        assert_matches(
            "/ml/ops",
            &["/ml/ops", "ml/ops"],
            &["/ml", "ml"],
            &["ops", "/ops", "m", "/"],
        );
        assert_matches("ml", &["ml"], &[], &["/ml", "ML", "ml/ops"]);
        assert_matches("ml:role=a#b", &["ml:role=a#b"], &[], &["ml", "ml:role=a"]);
    }

    #[test]
    fn an_entitlement_matches_without_its_role_and_authority() {
        assert_matches(
            "urn:x:group:ab:c:role=r#id",
            &["urn:x:group:ab:c", "urn:x:group:ab:c#id", "urn:x:group:ab:c:role=r"],
            &["urn:x:group:ab", "urn:x:group:ab#id"],
            &[
                "urn:x:group",
                "urn:x:group:a",
                "urn:x:group:c",
                "urn:y:group:ab",
                "urn:x:group:ab:role=r",
                "urn:x:group:ab:c:role=s",
                "urn:x:group:ab:c#other",
            ],
        );
    }
}
