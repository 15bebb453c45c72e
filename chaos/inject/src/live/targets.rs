//! Selects the machines that a fault hits on live sites, and enforces the scenario's limits.

use std::collections::BTreeSet;

use chaos_scenario::fault::{Fault, FaultAction, MachineFault, Side, Target, Which};
use chaos_scenario::live::LiveLimits;

use super::sites::{LiveController, LiveNode, LiveSites};
use crate::hold::{HeldKind, HeldProgram, Way};

/// A site's current machines.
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

/// A fault resolved to concrete machines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LiveFault {
    pub(super) kind: HeldKind,
    pub(super) victims: Vec<Victim>,
    pub(super) far: Vec<String>,
    pub(super) loss: u32,
    pub(super) way: Way,
    /// True for a link between sites: the machines still work within their own site.
    pub(super) is_between_sites: bool,
}

/// None for a fault that cannot be undone at any time.
const fn kind_of(fault: MachineFault) -> Option<HeldKind> {
    match fault {
        MachineFault::Kill => Some(HeldKind::Kill),
        MachineFault::Stop => Some(HeldKind::Stop),
        MachineFault::Pause => Some(HeldKind::Pause),
        MachineFault::Freeze
        | MachineFault::PowerOff
        | MachineFault::Reinstall
        | MachineFault::Replace
        | MachineFault::Copy
        | MachineFault::Twin
        | MachineFault::RollBack
        | MachineFault::Upgrade => None,
    }
}

/// Why a fault cannot be injected on a live site, if it cannot.
pub(super) fn refusal(fault: &Fault) -> Option<String> {
    let why = match fault.action()? {
        FaultAction::Machine(kind, _) if kind_of(kind).is_some() => return None,
        FaultAction::Cut(_) => return None,
        FaultAction::Link(link) => {
            let is_only_loss = link.duplicate == 0 && link.reorder == 0 && link.delay.0.0 == 0;
            if is_only_loss && link.jitter.0.0 == 0 {
                return None;
            }
            "a live link only loses packets: leave `duplicate`, `reorder`, `delay` and `jitter` out"
        }
        FaultAction::Machine(..)
        | FaultAction::Disk(_)
        | FaultAction::Clock(_)
        | FaultAction::Gpu(_)
        | FaultAction::NewNodes(_) => {
            "live sites have `kill`, `stop`, `pause`, `cut` and `link`, which can be undone at any time"
        }
    };
    Some(format!("`{fault}`: {why}"))
}

impl Victim {
    fn controller(site: &str, controller: &LiveController) -> Self {
        Self {
            site: site.to_owned(),
            machine: controller.host.clone(),
            host: controller.host.clone(),
            program: HeldProgram::Controller,
        }
    }

    fn node(site: &str, node: &LiveNode) -> Self {
        Self {
            site: site.to_owned(),
            machine: node.name.clone(),
            host: node.host.clone(),
            program: HeldProgram::Agent,
        }
    }
}

impl LiveSite {
    pub(super) fn query(sites: &LiveSites, site: &str) -> Self {
        Self { controllers: sites.controllers(site), nodes: sites.live_nodes(site) }
    }

    /// The machines that a target selects. `own` holds the jobs of this run.
    fn select(&self, target: &Target, own: &BTreeSet<String>) -> Vec<Victim> {
        let mut controllers: Vec<&LiveController> = Vec::new();
        let mut nodes: Vec<&LiveNode> = Vec::new();
        let ready = self.nodes.iter().filter(|node| node.is_ready);
        let has_leader = self.controllers.iter().any(|it| it.is_leader);
        match target.which {
            Which::Leader => controllers.extend(self.controllers.iter().filter(|it| it.is_leader)),
            Which::Follower if !has_leader => {}
            Which::Follower => controllers.extend(self.controllers.iter().find(|it| !it.is_leader)),
            Which::Controllers => controllers.extend(&self.controllers),
            // Of the nodes with a job of this run, the one that disturbs the fewest other jobs.
            Which::Node => {
                let used = ready.filter(|node| node.jobs.iter().any(|job| own.contains(job)));
                nodes.extend(used.min_by_key(|node| node.jobs.len()));
            }
            Which::Nodes => nodes.extend(ready),
            Which::All => {
                controllers.extend(&self.controllers);
                nodes.extend(ready);
            }
        }
        let controllers = controllers.into_iter().map(|it| Victim::controller(&target.site, it));
        controllers.chain(nodes.into_iter().map(|it| Victim::node(&target.site, it))).collect()
    }

    /// The percentage of other users' jobs that run on the victims' nodes.
    fn share(&self, victims: &[Victim], own: &BTreeSet<String>) -> usize {
        let hit = self.nodes.iter().filter(|node| {
            victims.iter().any(|it| it.program == HeldProgram::Agent && it.machine == node.name)
        });
        // Rounded up, so that one job of many does not count as zero.
        (other_jobs(hit, own) * 100).div_ceil(other_jobs(self.nodes.iter(), own).max(1))
    }
}

/// The number of distinct jobs on the nodes that do not belong to this run.
fn other_jobs<'a>(nodes: impl Iterator<Item = &'a LiveNode>, own: &BTreeSet<String>) -> usize {
    let jobs = nodes.flat_map(|node| &node.jobs).filter(|job| !own.contains(*job));
    jobs.collect::<BTreeSet<_>>().len()
}

/// Resolves a fault to the machines that it would hit now.
pub(super) fn choose<'a>(
    fault: &Fault,
    own: &BTreeSet<String>,
    site: impl Fn(&str) -> &'a LiveSite,
) -> Option<LiveFault> {
    match fault.action()? {
        FaultAction::Machine(kind, target) => Some(LiveFault {
            kind: kind_of(kind)?,
            victims: site(&target.site).select(target, own),
            far: Vec::new(),
            loss: 100,
            way: Way::Both,
            is_between_sites: false,
        }),
        FaultAction::Cut(cut) => Some(cut_link(site, own, &cut.from, &cut.to, cut.one_way, 100)),
        FaultAction::Link(link) => {
            Some(cut_link(site, own, &link.from, &link.to, link.one_way, link.loss))
        }
        FaultAction::Disk(_)
        | FaultAction::Clock(_)
        | FaultAction::Gpu(_)
        | FaultAction::NewNodes(_) => None,
    }
}

/// A link is cut at the end that has fewer machines.
fn cut_link<'a>(
    site: impl Fn(&str) -> &'a LiveSite,
    own: &BTreeSet<String>,
    from: &Side,
    to: &Side,
    one_way: bool,
    loss: u32,
) -> LiveFault {
    let is_between_sites = from.0.site != to.0.site;
    let mut near = site(&from.0.site).select(&from.0, own);
    let mut far = site(&to.0.site).select(&to.0, own);
    if is_between_sites {
        // Only controllers communicate with other sites.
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
    LiveFault { kind: HeldKind::Cut, victims, far, loss, way, is_between_sites }
}

/// All controllers and ready nodes of a site.
pub(super) fn machines(site: &str, sites: &LiveSites) -> Vec<Victim> {
    let here = LiveSite::query(sites, site);
    here.select(&Target { site: site.to_owned(), which: Which::All }, &BTreeSet::new())
}

/// Counts the controllers that are hit directly or share a machine with a node that is cut off.
fn controllers_hit(site: &LiveSite, held: &[LiveFault], name: &str) -> usize {
    let hit = site.controllers.iter().filter(|controller| {
        held.iter().filter(|planned| !planned.is_between_sites).any(|planned| {
            let is_cut = planned.kind == HeldKind::Cut;
            planned.victims.iter().filter(|it| it.site == name).any(|it| {
                let is_there = [&it.machine, &it.host].contains(&&controller.host);
                is_there && (is_cut || it.program == HeldProgram::Controller)
            })
        })
    });
    hit.count()
}

/// The first limit that the faults would exceed. `held` has the active faults and the new one.
pub(super) fn exceeded<'a>(
    limits: &LiveLimits,
    held: &[LiveFault],
    own: &BTreeSet<String>,
    site: impl Fn(&str) -> &'a LiveSite,
) -> Option<String> {
    let sites: BTreeSet<&String> =
        held.iter().flat_map(|it| &it.victims).map(|it| &it.site).collect();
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

fn over(what: &str, count: usize, most: u32, key: &str) -> Option<String> {
    (count > most as usize).then(|| {
        format!("{count} {what} would have a fault at a time, and `live.{key}` allows {most}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site(nodes: &[(&str, &[&str])]) -> LiveSite {
        let nodes = nodes.iter().map(|(name, jobs)| LiveNode {
            name: (*name).into(),
            host: (*name).into(),
            is_ready: true,
            jobs: jobs.iter().map(|it| (*it).into()).collect(),
        });
        let controllers =
            (1..=3).map(|nth| LiveController { host: format!("c{nth}"), is_leader: nth == 2 });
        LiveSite { controllers: controllers.collect(), nodes: nodes.collect() }
    }

    fn fault(what: &str) -> Fault {
        serde_json::from_str(&format!(r#"{{"at": "1s", "for": "2s", {what}}}"#)).unwrap()
    }

    fn names(planned: &LiveFault) -> Vec<&str> {
        planned.victims.iter().map(|it| it.machine.as_str()).collect()
    }

    /// The only job of the run is `mine`.
    fn own() -> BTreeSet<String> {
        BTreeSet::from(["mine".to_owned()])
    }

    fn chosen(here: &LiveSite, what: &str) -> LiveFault {
        choose(&fault(what), &own(), |_| here).unwrap()
    }

    fn limit(here: &LiveSite, held: &[LiveFault]) -> Option<String> {
        exceeded(&LiveLimits::default(), held, &own(), |_| here)
    }

    #[test]
    fn the_node_with_the_fewest_other_jobs_is_hit() {
        let here =
            site(&[("n1", &["x", "y"]), ("n2", &["mine", "x", "z"]), ("n3", &["mine", "y"])]);
        let node = chosen(&here, r#""pause": "a/node""#);
        let leader = chosen(&here, r#""kill": "a/leader""#);
        assert_eq!(names(&node), ["n3"]);
        assert_eq!(names(&leader), ["c2"]);
        assert_eq!(names(&chosen(&here, r#""kill": "a/follower""#)), ["c1"]);
        assert_eq!(limit(&here, &[leader]), None);
        let controllers = chosen(&here, r#""kill": "a/controllers""#);
        assert!(limit(&here, &[controllers]).unwrap().contains("`live.controllers` allows 1"));
        let nodes = chosen(&here, r#""pause": "a/nodes""#);
        assert!(limit(&here, &[nodes]).unwrap().contains("3 nodes"));
        // One of three other users' jobs is more than a tenth.
        assert!(limit(&here, &[node]).unwrap().contains("34 percent"));
    }

    #[test]
    fn a_link_is_cut_at_its_smaller_end() {
        let here = site(&[("n1", &[]), ("n2", &[])]);
        let sites = chosen(&here, r#""cut": {"from": "a", "to": "b"}"#);
        assert_eq!(
            (names(&sites), sites.far.join(" ")),
            (vec!["c1", "c2", "c3"], "c1 c2 c3".into())
        );
        assert_eq!(limit(&here, &[sites]), None);
        let leader =
            chosen(&here, r#""cut": {"from": "a/nodes", "to": "a/leader", "oneWay": true}"#);
        assert_eq!((names(&leader), leader.way), (vec!["c2"], Way::In));
        assert_eq!(leader.far, ["n1", "n2"]);
        let alone = chosen(&here, r#""link": {"from": "a/leader", "to": "a", "loss": 30}"#);
        assert_eq!((names(&alone), alone.loss), (vec!["c2"], 30));
        assert_eq!(alone.far, ["c1", "c3", "n1", "n2"]);
    }

    #[test]
    fn a_controller_on_a_node_that_is_cut_off_counts() {
        let here = site(&[("c3", &[])]);
        let cut = chosen(&here, r#""cut": {"from": "a/nodes", "to": "a/leader"}"#);
        let pause = chosen(&here, r#""pause": "a/leader""#);
        assert_eq!(limit(&here, std::slice::from_ref(&cut)), None);
        assert!(limit(&here, &[cut, pause]).unwrap().contains("2 controllers of a"));
    }

    #[test]
    fn an_irreversible_fault_is_refused_by_name() {
        assert_eq!(refusal(&fault(r#""kill": "a/leader""#)), None);
        assert!(refusal(&fault(r#""freeze": "a/node""#)).unwrap().contains("`freeze a/node`"));
        let slow = fault(r#""link": {"from": "a", "to": "b", "delay": "10ms"}"#);
        assert!(refusal(&slow).unwrap().contains("only loses"));
    }
}
