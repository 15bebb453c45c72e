//! Checks the GPU classes that operators name against those of the site's nodes.

use std::collections::BTreeSet;

use federation_client::{Client, pages};
use federation_terminal::error::Outcome;
use federation_terminal::output::note;
use specs::gpu::usual_class;
use specs::id::GpuClass;
use specs::site::LendRule;
use specs::wire::client::Empty;
use specs::wire::method::rpc;

/// The GPU classes that exist.
pub(crate) struct SiteClasses(BTreeSet<GpuClass>);

/// The sites whose classes count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClassScope {
    OwnSite,
    WithPeers,
}

impl SiteClasses {
    pub(crate) async fn read(client: &mut Client, scope: ClassScope) -> Outcome<Self> {
        let views = client.call(rpc::Capacity, &Empty {}).await?;
        let sites = views.sites.into_iter().filter(|it| it.own || scope == ClassScope::WithPeers);
        let mut classes: BTreeSet<GpuClass> =
            sites.flat_map(|site| site.capacity).map(|capacity| capacity.class).collect();
        // The capacity leaves out nodes that are out of service.
        let nodes = pages::nodes(client).await?.nodes;
        classes.extend(nodes.into_iter().filter_map(|node| node.class));
        Ok(Self(classes))
    }

    /// The site's name for the GPUs that a job would receive for `name`. Prints a note if it
    /// differs.
    pub(crate) fn resolve(&self, name: &GpuClass) -> GpuClass {
        let resolved = self.find(name).unwrap_or_else(|| name.clone());
        if resolved != *name {
            note(&format!("note: {name} is the class {resolved} here"));
        }
        resolved
    }

    /// Like [`Self::resolve`], with a warning if no node has the class. `effect` is the
    /// consequence.
    pub(crate) fn resolve_or_warn(&self, name: &GpuClass, effect: &str) -> GpuClass {
        if self.find(name).is_none() {
            let classes: Vec<&str> = self.0.iter().map(GpuClass::as_str).collect();
            let existing = if classes.is_empty() { "none yet".into() } else { classes.join(", ") };
            note(&format!(
                "warning: no node has GPUs of the class {name}, so {effect}; this site's classes: {existing}"
            ));
        }
        self.resolve(name)
    }

    /// The warning for a name in a file, which is stored as it is written.
    pub(crate) fn warning(&self, name: &GpuClass) -> Option<String> {
        match self.find(name) {
            Some(found) if found == *name => None,
            Some(found) => Some(format!("the GPU model {name} matches nothing; write {found}")),
            None => Some(format!("no node here or at a peer has the GPU model {name}")),
        }
    }

    fn find(&self, name: &GpuClass) -> Option<GpuClass> {
        if self.0.contains(name) {
            return Some(name.clone());
        }
        let usual = usual_class(name.as_str()).unwrap_or_else(|| name.clone());
        if self.0.iter().any(|class| usual.covers(class)) {
            return Some(usual);
        }
        // GPUs of unknown size count as the model's smallest.
        let model = usual.model().filter(|model| usual.with_enough_memory().contains(model));
        model.filter(|model| self.0.contains(model))
    }
}

/// Warns about lend rules of a new site that match no class that a driver reports. The site has no
/// nodes yet.
pub(crate) fn warn_of_unknown(rules: &[LendRule]) {
    for name in rules.iter().filter_map(|rule| rule.class.as_ref()) {
        let hint = match usual_class(name.as_str()) {
            Some(usual) if name.covers(&usual) => continue,
            Some(usual) => format!("did you mean `{usual}`?"),
            None => format!("known classes: {}", specs::gpu::known_names()),
        };
        note(&format!(
            "warning: no node has GPUs of the class {name} unless its agent declares them so; {hint}"
        ));
    }
}

/// Warns about lend rules that never apply, because the first rule that matches a class decides.
pub(crate) fn warn_of_shadowed(rules: &[LendRule]) {
    for (nth, rule) in rules.iter().enumerate() {
        let Some(class) = &rule.class else { continue };
        let mut earlier = rules.iter().take(nth).map(|it| it.class.as_ref());
        let Some(first) = earlier.find(|it| it.is_none_or(|name| name.covers(class))) else {
            continue;
        };
        let first = first.map_or("all", GpuClass::as_str);
        note(&format!(
            "warning: the rule for {class} has no effect, because the rule for {first} comes first and covers it"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(classes: &[&str], name: &str) -> Option<String> {
        let classes = SiteClasses(classes.iter().map(|it| it.parse().unwrap()).collect());
        classes.find(&name.parse().unwrap()).map(|it| it.to_string())
    }

    #[test]
    fn a_name_resolves_to_the_class_that_the_site_has() {
        assert_eq!(find(&["b200"], "nvidia-b200").unwrap(), "b200");
        assert_eq!(find(&["b200", "nvidia-b200"], "nvidia-b200").unwrap(), "nvidia-b200");
        assert_eq!(find(&["a100-40gb", "a100-80gb"], "a100").unwrap(), "a100");
        assert_eq!(find(&["a100-80gb"], "nvidia-a100-sxm4-80gb").unwrap(), "a100-80gb");
        assert_eq!(find(&["h100"], "NVIDIA H100 80GB HBM3").unwrap(), "h100");
        assert_eq!(find(&["a100"], "A100-80GB"), None);
        assert_eq!(find(&["a100-80gb"], "A100-40GB"), None);
        assert_eq!(find(&["b200"], "b20"), None);
    }
}
