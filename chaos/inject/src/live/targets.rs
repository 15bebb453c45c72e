//! The machines that a fault hits on live sites, and whether that is allowed.

use std::collections::BTreeSet;

use chaos_scenario::fault::{Deed, Fault, MachineFault, Side, Target, Which};
use chaos_scenario::live::LiveLimits;

use super::sites::{LiveController, LiveNode, LiveSites};
use crate::hold::{HeldKind, HeldProgram, Way};

/// A site as it is now.
#[derive(Debug, Clone, Default)]
pub(super) struct LiveSite {
    pub(super) controllers: Vec<LiveController>,
    pub(super) nodes: Vec<LiveNode>,
}

/// A machine that is hit, and the program on it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Victim {
    pub(super) site: String,
    /// A node's name, or a controller's host.
    pub(super) machine: String,
    pub(super) host: String,
    pub(super) program: HeldProgram,
}

/// What is done to each of some machines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Blow {
    pub(super) kind: HeldKind,
    pub(super) victims: Vec<Victim>,
    pub(super) far: Vec<String>,
    pub(super) loss: u32,
    pub(super) way: Way,
    /// Whether the machines themselves go on in their own site.
    pub(super) is_between_sites: bool,
}

/// None if nobody could undo it at any time.
const fn kind_of(fault: MachineFault) -> Option<HeldKind> {
    match fault {
        MachineFault::Kill => Some(HeldKind::Kill),
        MachineFault::Stop => Some(HeldKind::Stop),
        MachineFault::Pause => Some(HeldKind::Pause),
        MachineFault::Freeze
        | MachineFault::PowerOff
        | MachineFault::Reinstall
        | MachineFault::Copy
        | MachineFault::Twin
        | MachineFault::RollBack
        | MachineFault::Upgrade => None,
    }
}

/// Says why a fault cannot be made on a site that others use.
pub(super) fn refusal(fault: &Fault) -> Option<String> {
    let why = match fault.deed()? {
        Deed::Machine(kind, _) if kind_of(kind).is_some() => return None,
        Deed::Cut(_) => return None,
        Deed::Link(link) => {
            let is_only_loss = link.duplicate == 0 && link.reorder == 0 && link.delay.0.0 == 0;
            if is_only_loss && link.jitter.0.0 == 0 {
                return None;
            }
            "a live link only loses packets: leave `duplicate`, `reorder`, `delay` and `jitter` out"
        }
        Deed::Machine(..) | Deed::Disk(_) | Deed::Clock(_) | Deed::Gpu(_) | Deed::NewNodes(_) => {
            "live sites have `kill`, `stop`, `pause`, `cut` and `link`, which can be undone at any time"
        }
    };
    Some(format!("`{fault}`: {why}"))
}

impl LiveSite {
    fn is_own(node: &LiveNode, own: &BTreeSet<String>) -> bool {
        node.jobs.iter().any(|job| own.contains(job))
    }

    /// Machines of a site; `own` are the jobs of this run.
    fn select(&self, target: &Target, own: &BTreeSet<String>) -> Vec<Victim> {
        let site = &target.site;
        let controller = |it: &LiveController| Victim {
            site: site.clone(),
            machine: it.host.clone(),
            host: it.host.clone(),
            program: HeldProgram::Controller,
        };
        let node = |it: &LiveNode| Victim {
            site: site.clone(),
            machine: it.name.clone(),
            host: it.host.clone(),
            program: HeldProgram::Agent,
        };
        let controllers = self.controllers.iter();
        let nodes = self.nodes.iter().filter(|it| it.is_ready);
        let has_leader = self.controllers.iter().any(|it| it.is_leader);
        match target.which {
            Which::Leader => controllers.filter(|it| it.is_leader).map(controller).collect(),
            Which::Follower if !has_leader => Vec::new(),
            Which::Follower => {
                controllers.filter(|it| !it.is_leader).take(1).map(controller).collect()
            }
            Which::Controllers => controllers.map(controller).collect(),
            // The one that costs others the least.
            Which::Node => {
                let own = nodes.filter(|it| Self::is_own(it, own));
                own.min_by_key(|it| it.jobs.len()).map(node).into_iter().collect()
            }
            Which::Nodes => nodes.map(node).collect(),
            Which::All => controllers.map(controller).chain(nodes.map(node)).collect(),
        }
    }

    /// Percentage of the jobs of others that run on nodes of these.
    fn share(&self, victims: &[Victim], own: &BTreeSet<String>) -> usize {
        let jobs = |nodes: &mut dyn Iterator<Item = &LiveNode>| {
            let jobs = nodes.flat_map(|node| &node.jobs).filter(|job| !own.contains(*job));
            jobs.collect::<BTreeSet<_>>().len()
        };
        let is_hit = |node: &&LiveNode| {
            victims.iter().any(|it| it.program == HeldProgram::Agent && it.machine == node.name)
        };
        let hit = jobs(&mut self.nodes.iter().filter(is_hit));
        // Rounded up: one of many is more than nothing.
        (hit * 100).div_ceil(jobs(&mut self.nodes.iter()).max(1))
    }
}

/// What a fault does now, to which machines.
pub(super) fn choose<'a>(
    fault: &Fault,
    own: &BTreeSet<String>,
    site: impl Fn(&str) -> &'a LiveSite,
) -> Option<Blow> {
    let select = |target: &Target| site(&target.site).select(target, own);
    let (kind, victims) = match fault.deed()? {
        Deed::Machine(kind, target) => {
            let kind = kind_of(kind)?;
            (kind, select(target))
        }
        Deed::Cut(cut) => return Some(cut_link(select, (&cut.from, &cut.to), cut.one_way, 100)),
        Deed::Link(link) => {
            return Some(cut_link(select, (&link.from, &link.to), link.one_way, link.loss));
        }
        Deed::Disk(_) | Deed::Clock(_) | Deed::Gpu(_) | Deed::NewNodes(_) => return None,
    };
    let far = Vec::new();
    Some(Blow { kind, victims, far, loss: 100, way: Way::Both, is_between_sites: false })
}

/// A link is cut at the end that has fewer machines.
fn cut_link(
    select: impl Fn(&Target) -> Vec<Victim>,
    (from, to): (&Side, &Side),
    one_way: bool,
    loss: u32,
) -> Blow {
    let is_between_sites = from.0.site != to.0.site;
    let mut near = select(&from.0);
    let mut far = select(&to.0);
    if is_between_sites {
        // Only controllers speak with other sites.
        near.retain(|it| it.program == HeldProgram::Controller);
        far.retain(|it| it.program == HeldProgram::Controller);
    } else if from.0.which == Which::All {
        near.retain(|it| !far.contains(it));
    } else {
        far.retain(|it| !near.contains(it));
    }
    let mut way = if one_way { Way::Out } else { Way::Both };
    if far.len() < near.len() {
        (near, far) = (far, near);
        way = if one_way { Way::In } else { Way::Both };
    }
    let far: BTreeSet<String> = far.into_iter().map(|it| it.host).collect();
    let (victims, far) =
        if far.is_empty() { (Vec::new(), Vec::new()) } else { (near, far.into_iter().collect()) };
    Blow { kind: HeldKind::Cut, victims, far, loss, way, is_between_sites }
}

/// All machines that a site knows.
pub(super) fn machines(site: &str, sites: &LiveSites) -> Vec<Victim> {
    let here = LiveSite { controllers: sites.controllers(site), nodes: sites.live_nodes(site) };
    here.select(&Target { site: site.to_owned(), which: Which::All }, &BTreeSet::new())
}

/// Controllers that are hit themselves, or that share the machine of a node that is cut off.
fn controllers_hit(site: &LiveSite, held: &[Blow], name: &str) -> usize {
    let is_hit = |controller: &&LiveController| {
        held.iter().filter(|blow| !blow.is_between_sites).any(|blow| {
            let is_cut = blow.kind == HeldKind::Cut;
            blow.victims.iter().filter(|it| it.site == name).any(|it| {
                let is_there = [&it.machine, &it.host].contains(&&controller.host);
                is_there && (is_cut || it.program == HeldProgram::Controller)
            })
        })
    };
    site.controllers.iter().filter(is_hit).count()
}

/// Says which limit some faults together would break. `held` are those that last, the new one among them.
pub(super) fn exceeded<'a>(
    limits: &LiveLimits,
    held: &[Blow],
    own: &BTreeSet<String>,
    site: impl Fn(&str) -> &'a LiveSite,
) -> Option<String> {
    let sites: BTreeSet<&String> =
        held.iter().flat_map(|it| &it.victims).map(|it| &it.site).collect();
    let over = |what: &str, count: usize, most: u32, key: &str| {
        (count > most as usize).then(|| {
            format!("{count} {what} would have a fault at a time, and `live.{key}` allows {most}")
        })
    };
    let mut found = over("sites", sites.len(), limits.sites, "sites");
    let alone: Vec<Victim> = held
        .iter()
        .filter(|it| !it.is_between_sites)
        .flat_map(|it| it.victims.clone())
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect();
    let agents = alone.iter().filter(|it| it.program == HeldProgram::Agent).count();
    found = found.or_else(|| over("nodes", agents, limits.nodes, "nodes"));
    for name in sites {
        let here: Vec<Victim> = alone.iter().filter(|it| it.site == *name).cloned().collect();
        let controllers = controllers_hit(site(name), held, name);
        let what = format!("controllers of {name}");
        found = found.or_else(|| over(&what, controllers, limits.controllers, "controllers"));
        let share = site(name).share(&here, own);
        let what = format!("percent of the jobs of {name}");
        found = found.or_else(|| over(&what, share, limits.jobs, "jobs"));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site(nodes: &[(&str, &[&str])]) -> LiveSite {
        let node = |(name, jobs): &(&str, &[&str])| LiveNode {
            name: (*name).into(),
            host: (*name).into(),
            is_ready: true,
            jobs: jobs.iter().map(|it| (*it).into()).collect(),
        };
        let controller = |nth: u32| LiveController { host: format!("c{nth}"), is_leader: nth == 2 };
        LiveSite {
            controllers: (1..=3).map(controller).collect(),
            nodes: nodes.iter().map(node).collect(),
        }
    }

    fn fault(what: &str) -> Fault {
        serde_json::from_str(&format!(r#"{{"at": "1s", "for": "2s", {what}}}"#)).unwrap()
    }

    fn names(blow: &Blow) -> Vec<&str> {
        blow.victims.iter().map(|it| it.machine.as_str()).collect()
    }

    #[test]
    fn the_machine_that_costs_others_the_least_is_hit() {
        let own = BTreeSet::from(["mine".to_owned()]);
        let here =
            site(&[("n1", &["x", "y"]), ("n2", &["mine", "x", "z"]), ("n3", &["mine", "y"])]);
        let chosen = |what: &str| choose(&fault(what), &own, |_| &here).unwrap();
        assert_eq!(names(&chosen(r#""pause": "a/node""#)), ["n3"]);
        assert_eq!(names(&chosen(r#""kill": "a/leader""#)), ["c2"]);
        assert_eq!(names(&chosen(r#""kill": "a/follower""#)), ["c1"]);
        let limits = LiveLimits::default();
        let says = |blow: &Blow| exceeded(&limits, std::slice::from_ref(blow), &own, |_| &here);
        assert_eq!(says(&chosen(r#""kill": "a/leader""#)), None);
        assert!(
            says(&chosen(r#""kill": "a/controllers""#))
                .unwrap()
                .contains("`live.controllers` allows 1")
        );
        assert!(says(&chosen(r#""pause": "a/nodes""#)).unwrap().contains("3 nodes"));
        // One of three other people's jobs is more than a tenth.
        assert!(says(&chosen(r#""pause": "a/node""#)).unwrap().contains("34 percent"));
    }

    #[test]
    fn a_link_is_cut_at_its_smaller_end() {
        let own = BTreeSet::new();
        let here = site(&[("n1", &[]), ("n2", &[])]);
        let chosen = |what: &str| choose(&fault(what), &own, |_| &here).unwrap();
        let sites = chosen(r#""cut": {"from": "a", "to": "b"}"#);
        assert_eq!(
            (names(&sites), sites.far.join(" ")),
            (vec!["c1", "c2", "c3"], "c1 c2 c3".into())
        );
        assert_eq!(exceeded(&LiveLimits::default(), &[sites], &own, |_| &here), None);
        let leader = chosen(r#""cut": {"from": "a/nodes", "to": "a/leader", "oneWay": true}"#);
        assert_eq!((names(&leader), leader.way), (vec!["c2"], Way::In));
        assert_eq!(leader.far, ["n1", "n2"]);
        let alone = chosen(r#""link": {"from": "a/leader", "to": "a", "loss": 30}"#);
        assert_eq!((names(&alone), alone.loss), (vec!["c2"], 30));
        assert_eq!(alone.far, ["c1", "c3", "n1", "n2"]);
    }

    #[test]
    fn a_controller_on_a_node_that_is_cut_off_counts() {
        let own = BTreeSet::new();
        let mut here = site(&[("n1", &[]), ("c3", &[])]);
        here.nodes.remove(0);
        let chosen = |what: &str| choose(&fault(what), &own, |_| &here).unwrap();
        let cut = chosen(r#""cut": {"from": "a/nodes", "to": "a/leader"}"#);
        let pause = chosen(r#""pause": "a/leader""#);
        let says = |held: &[Blow]| exceeded(&LiveLimits::default(), held, &own, |_| &here);
        assert_eq!(says(std::slice::from_ref(&cut)), None);
        assert!(says(&[cut, pause]).unwrap().contains("2 controllers of a"));
    }

    #[test]
    fn what_could_not_be_undone_is_refused_by_name() {
        assert_eq!(refusal(&fault(r#""kill": "a/leader""#)), None);
        assert!(refusal(&fault(r#""freeze": "a/node""#)).unwrap().contains("`freeze a/node`"));
        let slow = fault(r#""link": {"from": "a", "to": "b", "delay": "10ms"}"#);
        assert!(refusal(&slow).unwrap().contains("only loses"));
    }
}
