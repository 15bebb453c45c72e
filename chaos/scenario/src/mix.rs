//! Randomly drawn faults.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde::Deserialize;
use specs::unit::Millis;

#[cfg(test)]
use schemars::JsonSchema;

use crate::chance::Chance;
use crate::check::FAULTS_MAX;
use crate::fault::{
    ClockFault, Cut, DiskFault, DiskTrouble, Fault, Jump, LinkFault, Side, Span, Target, Which,
    named,
};
use crate::scenario::SiteShape;

/// The number of a mix's first random stream. Lower numbers belong to the faults in the file.
const FIRST_STREAM: u64 = 1 << 32;
const LONGEST: Millis = Millis(8_000);
const SHORTEST_MILLIS: u64 = 200;

/// Faults of several kinds, drawn from the seed of a run.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct FaultMix {
    /// How many.
    pub faults: u32,
    /// From one to the next, on average.
    pub every: Span,
    /// The longest time of one; `8s` if absent.
    #[serde(default = "longest")]
    pub longest: Span,
    /// All of them if absent.
    #[serde(default = "all_kinds")]
    pub kinds: Vec<MixKind>,
}

fn longest() -> Span {
    Span(LONGEST)
}

fn all_kinds() -> Vec<MixKind> {
    MixKind::ALL.to_vec()
}

named! {
    /// A kind of fault that chance may choose.
    MixKind: "kind of fault that chance may choose" {
        Kill = "kill",
        Stop = "stop",
        Pause = "pause",
        Freeze = "freeze",
        PowerOff = "powerOff",
        Cut = "cut",
        Link = "link",
        Disk = "disk",
        Clock = "clock",
    }
}

impl FaultMix {
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.kinds.is_empty() {
            return Err("`kinds` names none; leave it out for all of them".to_string());
        }
        if self.faults == 0 || self.faults > FAULTS_MAX {
            return Err(format!("`faults` is 1 to {FAULTS_MAX}"));
        }
        Ok(())
    }

    /// Each fault has its own random stream, so omitting one does not change the others.
    pub(crate) fn draw(&self, seed: u64, sites: &BTreeMap<String, SiteShape>) -> Vec<Fault> {
        let sites: Vec<(&String, &SiteShape)> = sites.iter().collect();
        (0..self.faults).filter_map(|nth| self.draw_one(seed, nth, &sites)).collect()
    }

    fn draw_one(&self, seed: u64, nth: u32, sites: &[(&String, &SiteShape)]) -> Option<Fault> {
        let mut chance = Chance::of(seed, FIRST_STREAM + u64::from(nth));
        let every = self.every.0.0;
        let at = every.saturating_mul(u64::from(nth) + 1) + chance.below(every / 2 + 1);
        let longest = self.longest.0.0;
        // Half of the faults are short: many bugs appear in the first second.
        let most = if chance.percent(50) { longest / 4 } else { longest };
        let lasts = chance.between(SHORTEST_MILLIS, most.max(SHORTEST_MILLIS));
        let mut fault = Fault::nothing(Millis(at), Millis(lasts));
        let kind = chance.pick(&self.kinds).copied()?;
        let (site, shape) = *chance.pick(sites)?;
        let other = sites.iter().map(|(name, _)| *name).find(|name| *name != site);
        fill(&mut fault, kind, &mut chance, site, shape, other);
        Some(fault)
    }
}

/// Draws machines of a site, with a bias towards the leader and busy nodes.
fn some_machines(chance: &mut Chance, site: &str, shape: &SiteShape) -> Target {
    let mut which = Vec::from([Which::Leader, Which::Leader, Which::Controllers]);
    if shape.controllers > 1 {
        which.push(Which::Follower);
    }
    if shape.nodes > 0 {
        which.extend([Which::Node, Which::Node, Which::Nodes, Which::All]);
    }
    let which = chance.pick(&which).copied().unwrap_or(Which::Leader);
    Target { site: site.to_string(), which }
}

fn some_sides(
    chance: &mut Chance,
    site: &str,
    shape: &SiteShape,
    other: Option<&String>,
) -> (Side, Side) {
    match other {
        Some(other) if shape.nodes == 0 || chance.percent(50) => {
            (side(site, Which::All), side(other, Which::All))
        }
        _ if shape.nodes > 0 && chance.percent(50) => {
            (side(site, Which::Node), side(site, Which::Controllers))
        }
        _ => (side(site, Which::Leader), side(site, Which::All)),
    }
}

fn side(site: &str, which: Which) -> Side {
    Side(Target { site: site.to_string(), which })
}

fn fill(
    fault: &mut Fault,
    kind: MixKind,
    chance: &mut Chance,
    site: &str,
    shape: &SiteShape,
    other: Option<&String>,
) {
    let target = some_machines(chance, site, shape);
    // Disk faults hit only the leader: failing all controllers' disks at once is a different test.
    let one = Target { site: site.to_string(), which: Which::Leader };
    match kind {
        MixKind::Kill => fault.kill = Some(target),
        MixKind::Stop => fault.stop = Some(target),
        MixKind::Pause => fault.pause = Some(target),
        MixKind::Freeze => fault.freeze = Some(target),
        MixKind::PowerOff => fault.power_off = Some(target),
        MixKind::Cut => {
            let (from, to) = some_sides(chance, site, shape, other);
            fault.cut = Some(Cut { from, to, one_way: chance.percent(40) });
        }
        MixKind::Link => {
            let (from, to) = some_sides(chance, site, shape, other);
            fault.link = Some(LinkFault {
                from,
                to,
                one_way: chance.percent(20),
                loss: u32::try_from(chance.below(31)).unwrap_or_default(),
                duplicate: u32::try_from(chance.below(11)).unwrap_or_default(),
                reorder: u32::try_from(chance.below(11)).unwrap_or_default(),
                delay: Span(Millis(chance.below(100))),
                jitter: Span(Millis(chance.below(100))),
            });
        }
        MixKind::Disk => {
            let troubles = [DiskTrouble::Full, DiskTrouble::Failing, DiskTrouble::Slow];
            let trouble = chance.pick(&troubles).copied().unwrap_or(DiskTrouble::Full);
            fault.disk = Some(DiskFault { target: one, fault: trouble });
        }
        MixKind::Clock => {
            let by = Millis(chance.between(1_000, 7_200_000));
            let jump = Jump { is_back: chance.percent(50), by };
            fault.clock = Some(ClockFault { target, jump });
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    fn describe(faults: &[Fault]) -> Vec<String> {
        faults.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_mix_is_deterministic_and_each_fault_has_an_action() {
        let mix: FaultMix = serde_json::from_str(r#"{"faults": 200, "every": "2s"}"#).unwrap();
        mix.check().unwrap();
        let site = r#"{"controllers": 3, "nodes": 2, "gpus": 2}"#;
        let site: SiteShape = serde_json::from_str(site).unwrap();
        let sites = BTreeMap::from([("a".to_string(), site), ("b".to_string(), site)]);
        let all = mix.draw(1, &sites);
        assert_eq!(describe(&all), describe(&mix.draw(1, &sites)));
        assert_ne!(describe(&all), describe(&mix.draw(2, &sites)));
        assert!(all.iter().all(|fault| fault.action().is_some()));
        assert!(all.windows(2).all(|pair| pair[0].at < pair[1].at));
        for kind in ["kill", "powerOff", "cut", "link", "disk", "clock", "freeze"] {
            assert!(describe(&all).iter().any(|it| it.starts_with(kind)), "{kind}");
        }
    }
}
