//! Warnings about parts of a scenario that are valid but have no effect, or an unexpected one.

use std::collections::BTreeSet;

use crate::simulate::scenario::{Scenario, Source, tenant_of};
use crate::simulate::site_setup::SiteSetup;

/// Most names that a note lists.
const NAMES_MAX: usize = 20;

impl Scenario {
    /// One sentence for each such part.
    #[must_use]
    pub fn notes(&self) -> Vec<String> {
        let mut notes = self.unmatched_filters();
        notes.extend(self.tenant_notes());
        notes.extend(self.sources.iter().filter_map(|source| self.unused_elasticity(source)));
        for site in &self.sites {
            notes.extend(unused_lend_rules(site));
            notes.extend(self.unrequested_class(site));
        }
        if let Some(prices) = &self.prices {
            notes.extend(prices.coverage_notes(self.job_period()));
        }
        notes
    }

    fn unmatched_filters(&self) -> Vec<String> {
        let mut notes = Vec::new();
        for source in self.sources.iter().filter(|source| !source.filter.of.is_empty()) {
            let known: BTreeSet<&str> =
                source.rows.iter().map(|row| tenant_of(row).as_str()).collect();
            for name in source.filter.of.iter().filter(|name| !known.contains(name.as_str())) {
                notes.push(format!(
                    "no job of {} belongs to `{name}`{}",
                    source.path,
                    listing(&known)
                ));
            }
        }
        notes
    }

    fn unused_elasticity(&self, source: &Source) -> Option<String> {
        let elastic = source.options.elastic?;
        let node_size = self.sites[self.site(&source.home).ok()?].gpus_per_node;
        let nodes = source.selected_rows().map(|row| row.gpus.div_ceil(node_size)).max()?;
        let path = &source.path;
        (nodes < elastic.min.saturating_add(elastic.step)).then(|| {
            format!("no gang of {path} can shrink: `elastic` counts nodes, and the most is {nodes}")
        })
    }

    fn tenant_notes(&self) -> Vec<String> {
        let tenants = self.tenants();
        let mut notes: Vec<String> = tenants.notes().iter().take(NAMES_MAX).cloned().collect();
        for (name, _) in &self.policy.quotas {
            if tenants.find(name).is_none() {
                let known = listing(&tenants.labels().collect());
                notes.push(format!("a quota names `{name}`, but no job belongs to it{known}"));
            }
        }
        notes
    }

    /// Notes a site that lends GPUs which no job of another site accepts.
    fn unrequested_class(&self, site: &SiteSetup) -> Option<String> {
        if site.lent_gpus() == 0 || self.policy.spill_after.is_none() {
            return None;
        }
        let mut requested = BTreeSet::new();
        for source in self.sources.iter().filter(|source| source.home != site.name) {
            for row in source.selected_rows() {
                let classes = self.classes_of(source, row).ok()?;
                if site.has_one_of(&classes) {
                    return None;
                }
                requested.extend(classes);
            }
        }
        let requested: Vec<&str> = requested.iter().map(|class| class.as_str()).collect();
        if requested.is_empty() {
            return None;
        }
        let class =
            if site.has_class { format!("class `{}`", site.class) } else { "no class".into() };
        Some(format!(
            "site {} lends GPUs of {class}, which no job of another site accepts; they ask for: {}",
            site.name,
            requested.join(", ")
        ))
    }
}

/// The first rule that matches a peer applies, so a rule below a wider one never does.
fn unused_lend_rules(site: &SiteSetup) -> Vec<String> {
    let mut notes = Vec::new();
    for (index, rule) in site.lend.iter().enumerate() {
        let earlier =
            site.lend[..index].iter().position(|other| other.to.is_none() || other.to == rule.to);
        let reason = match earlier {
            Some(earlier) => format!("`lend[{earlier}]` comes first and fits the same sites"),
            None if rule.to.as_ref() == Some(&site.name) => "it names the site itself".to_owned(),
            None => continue,
        };
        notes.push(format!("`lend[{index}]` of site {} never applies: {reason}", site.name));
    }
    notes
}

fn listing(names: &BTreeSet<&str>) -> String {
    if names.is_empty() {
        return String::new();
    }
    let names: Vec<&str> = names.iter().copied().take(NAMES_MAX).collect();
    format!("; there are: {}", names.join(", "))
}
