//! Parameter sweeps: one setting is varied, and each result is checked against a goal.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::Serialize;
use specs::id::SiteId;
use specs::unit::Millis;

use crate::read::Progress;
use crate::simulate::error::SimulateError;
use crate::simulate::report::{Report, SiteReport};
use crate::simulate::scenario::{Scenario, SiteSetting};
use crate::simulate::simulate;
use crate::simulate::site_setup::Amount;

/// Most values of one sweep.
pub const VALUES_MAX: usize = 1_000;

/// The setting that is varied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Knob {
    Gpus(SiteId),
    Lend(SiteId),
    Busy(SiteId),
    /// The load of one site, or of all.
    Load(Option<SiteId>),
    SpillAfter,
}

/// A value of a [`Knob`].
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Value {
    Gpus(u32),
    Factor(f64),
    /// `None` disables spilling.
    Span(Option<Millis>),
}

/// The values that a sweep tries.
#[derive(Debug, Clone, PartialEq)]
pub enum Values {
    /// Each, in this order.
    Each(Vec<Value>),
    /// Both ends, and then a bisection for the smallest value that meets the goal.
    Between(u32, u32),
}

/// `gigafactory=0,64,128`, `lend(gigafactory)=0..512`, `load=1,1.2`, `spill-after=never,0s,1h`.
#[derive(Debug, Clone, PartialEq)]
pub struct Sweep {
    pub knob: Knob,
    pub values: Values,
}

/// The figure of a site that a goal constrains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Measure {
    MeanWait,
    P50Wait,
    P95Wait,
    MaxWait,
    Utilisation,
    Goodput,
    SpilledGpuHours,
    NeverStarted,
}

impl Measure {
    fn is_wait(self) -> bool {
        match self {
            Self::MeanWait | Self::P50Wait | Self::P95Wait | Self::MaxWait => true,
            Self::Utilisation | Self::Goodput | Self::SpilledGpuHours | Self::NeverStarted => false,
        }
    }
}

/// `p95_wait(berlin)<10m`.
#[derive(Debug, Clone, PartialEq)]
pub struct Goal {
    measure: Measure,
    site: SiteId,
    order: Order,
    bound: f64,
    text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    Less,
    AtMost,
    More,
    AtLeast,
}

/// One value that was tried.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Trial {
    pub value: String,
    /// The figure that the goal constrains. `None` without a goal, or for an infinite wait.
    pub measured: Option<f64>,
    /// True if the goal is met.
    pub met: Option<bool>,
    #[serde(flatten)]
    pub report: Report,
}

/// The results of a sweep.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct SweepReport {
    pub varied: String,
    pub goal: Option<String>,
    /// The bound of the goal, if that constrains a wait.
    pub bound_s: Option<f64>,
    /// The first value that meets the goal. In a range it is the smallest, provided that all larger
    /// values meet the goal too.
    pub answer: Option<String>,
    /// True if a range was bisected.
    pub searched: bool,
    pub trials: Vec<Trial>,
}

impl fmt::Display for Knob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gpus(site) => write!(f, "gpus({site})"),
            Self::Lend(site) => write!(f, "lend({site})"),
            Self::Busy(site) => write!(f, "busy({site})"),
            Self::Load(Some(site)) => write!(f, "load({site})"),
            Self::Load(None) => f.write_str("load"),
            Self::SpillAfter => f.write_str("spill-after"),
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gpus(gpus) => write!(f, "{gpus}"),
            Self::Factor(factor) => write!(f, "{factor}"),
            Self::Span(None) => f.write_str("never"),
            Self::Span(Some(span)) => write!(f, "{}s", span.0 / 1_000),
        }
    }
}

impl FromStr for Knob {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match split_call(text) {
            Some(("gpus", name)) => site(name).map(Self::Gpus),
            Some(("lend", name)) => site(name).map(Self::Lend),
            Some(("busy", name)) => site(name).map(Self::Busy),
            Some(("load", name)) => site(name).map(Some).map(Self::Load),
            Some((other, _)) => Err(format!(
                "`{other}` cannot be varied: there are gpus(SITE), lend(SITE), busy(SITE), \
                 load(SITE), load and spill-after"
            )),
            None if text == "load" => Ok(Self::Load(None)),
            None if text == "spill-after" => Ok(Self::SpillAfter),
            None => site(text).map(Self::Gpus),
        }
    }
}

fn site(name: &str) -> Result<SiteId, String> {
    name.parse::<SiteId>().map_err(|error| error.to_string())
}

/// Splits `f(x)` into `f` and `x`.
fn split_call(text: &str) -> Option<(&str, &str)> {
    text.strip_suffix(')')?.split_once('(')
}

impl Knob {
    fn value(&self, text: &str) -> Result<Value, String> {
        match self {
            Self::Gpus(_) | Self::Lend(_) | Self::Busy(_) => {
                let gpus = text.parse().map_err(|_| format!("`{text}` is not a number of GPUs"))?;
                Ok(Value::Gpus(gpus))
            }
            Self::Load(_) => {
                let factor = text.parse().ok().filter(|x: &f64| x.is_finite() && *x >= 0.0);
                factor.map(Value::Factor).ok_or_else(|| format!("`{text}` is not a factor"))
            }
            Self::SpillAfter if text == "never" => Ok(Value::Span(None)),
            Self::SpillAfter => parse_span(text).map(|span| Value::Span(Some(span))),
        }
    }

    /// Like [`Self::set`], for a value that is given as text.
    pub(super) fn set_text(&self, scenario: &Scenario, text: &str) -> Result<Scenario, String> {
        let value = self.value(text)?;
        self.set(scenario, value).map_err(|error| error.to_string())
    }

    /// A copy of the scenario with this value.
    fn set(&self, scenario: &Scenario, value: Value) -> Result<Scenario, SimulateError> {
        let mut scenario = scenario.clone();
        match (self, value) {
            (Self::Gpus(site), Value::Gpus(gpus)) => {
                let nth = scenario.site(site)?;
                let setup = &mut scenario.sites[nth];
                let per_node = setup.gpus_per_node;
                if !gpus.is_multiple_of(per_node) {
                    let name = site.to_string();
                    return Err(SimulateError::Nodes { name, gpus, per_node });
                }
                setup.nodes = gpus / per_node;
            }
            (Self::Lend(site), Value::Gpus(gpus)) => {
                let nth = scenario.site(site)?;
                scenario.sites[nth].lend_only(Amount::Gpus(gpus));
            }
            (Self::Busy(site), Value::Gpus(gpus)) => {
                let nth = scenario.site(site)?;
                scenario.sites[nth].busy = Amount::Gpus(gpus);
            }
            (Self::Load(site), Value::Factor(value)) => {
                scenario.load.push(SiteSetting { site: site.clone(), value });
            }
            (Self::SpillAfter, Value::Span(span)) => scenario.policy.spill_after = span,
            (
                Self::Gpus(_) | Self::Lend(_) | Self::Busy(_) | Self::Load(_) | Self::SpillAfter,
                Value::Gpus(_) | Value::Factor(_) | Value::Span(_),
            ) => return Err(SimulateError::Internal("a value of another kind")),
        }
        Ok(scenario)
    }

    /// The distance between the values of a range.
    fn step(&self, scenario: &Scenario) -> Result<u32, SimulateError> {
        match self {
            Self::Gpus(site) | Self::Lend(site) | Self::Busy(site) => {
                let nth = scenario.site(site)?;
                Ok(scenario.sites[nth].gpus_per_node)
            }
            Self::Load(_) | Self::SpillAfter => Ok(1),
        }
    }
}

impl FromStr for Sweep {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let form = "write it as `gigafactory=0,64,128` or `gigafactory=0..512`";
        let (knob, values) = text.split_once('=').ok_or_else(|| form.to_owned())?;
        let knob: Knob = knob.parse()?;
        if let Some((from, to)) = values.split_once("..") {
            let from = knob.value(from)?;
            let to = knob.value(to)?;
            return match (from, to) {
                (Value::Gpus(from), Value::Gpus(to)) if from < to => {
                    Ok(Self { knob, values: Values::Between(from, to) })
                }
                (Value::Gpus(_), Value::Gpus(_)) => {
                    Err("the range ends before it begins".to_owned())
                }
                (Value::Gpus(_) | Value::Factor(_) | Value::Span(_), _) => {
                    Err("only numbers of GPUs have a range; name the values".to_owned())
                }
            };
        }
        let values: Result<Vec<Value>, String> =
            values.split(',').map(|text| knob.value(text)).collect();
        let values = values.map_err(|error| format!("{error}; {form}"))?;
        if values.len() > VALUES_MAX {
            return Err(format!("{} values are more than {VALUES_MAX}", values.len()));
        }
        Ok(Self { knob, values: Values::Each(values) })
    }
}

/// Parses `30s`, `10m`, `1h` or `2d`.
fn parse_span(text: &str) -> Result<Millis, String> {
    for (unit, millis) in [('s', 1_000), ('m', 60_000), ('h', 3_600_000), ('d', 86_400_000)] {
        if let Some(digits) = text.strip_suffix(unit)
            && let Ok(number) = digits.parse::<u64>()
            && let Some(span) = number.checked_mul(millis)
        {
            return Ok(Millis(span));
        }
    }
    Err(format!("`{text}` is not a duration: write it as `30s`, `10m`, `1h` or `2d`"))
}

impl FromStr for Goal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let form = "write it as `p95_wait(berlin)<10m`";
        let plain: String = text.chars().filter(|c| !c.is_whitespace()).collect();
        let at = plain.find(['<', '>']).ok_or_else(|| form.to_owned())?;
        let (left, right) = plain.split_at(at);
        let (order, bound) = match (right.strip_prefix("<="), right.strip_prefix(">=")) {
            (Some(bound), _) => (Order::AtMost, bound),
            (_, Some(bound)) => (Order::AtLeast, bound),
            (None, None) if right.starts_with('<') => (Order::Less, &right[1..]),
            (None, None) => (Order::More, &right[1..]),
        };
        let (measure, site) = split_call(left).ok_or_else(|| form.to_owned())?;
        let measure = match measure {
            "mean_wait" => Measure::MeanWait,
            "p50_wait" => Measure::P50Wait,
            "p95_wait" => Measure::P95Wait,
            "max_wait" => Measure::MaxWait,
            "utilisation" => Measure::Utilisation,
            "goodput" => Measure::Goodput,
            "spilled_gpu_hours" => Measure::SpilledGpuHours,
            "never_started" => Measure::NeverStarted,
            other => {
                return Err(format!(
                    "`{other}` is not measured: there are mean_wait, p50_wait, p95_wait, \
                     max_wait, utilisation, goodput, spilled_gpu_hours and never_started"
                ));
            }
        };
        let bound = if measure.is_wait() {
            parse_span(bound)?.0 as f64 / 1_000.0
        } else {
            let number = bound.parse().ok().filter(|number: &f64| number.is_finite());
            number.ok_or_else(|| format!("`{bound}` is not a number"))?
        };
        let site = site.parse().map_err(|error| format!("{error}"))?;
        Ok(Self { measure, site, order, bound, text: plain })
    }
}

impl Goal {
    /// Returns the measured figure, and whether it meets the goal.
    fn evaluate(&self, report: &Report) -> Result<(Option<f64>, bool), SimulateError> {
        let found = report.sites.iter().find(|site| site.site == self.site.as_str());
        let Some(site) = found else {
            let has: Vec<&str> = report.sites.iter().map(|site| site.site.as_str()).collect();
            return Err(SimulateError::NoSite { name: self.site.to_string(), has: has.join(", ") });
        };
        let measured = self.measured(site);
        let value = measured.unwrap_or(f64::INFINITY);
        let met = match self.order {
            Order::Less => value < self.bound,
            Order::AtMost => value <= self.bound,
            Order::More => value > self.bound,
            Order::AtLeast => value >= self.bound,
        };
        Ok((measured, met))
    }

    fn measured(&self, site: &SiteReport) -> Option<f64> {
        match self.measure {
            Measure::MeanWait => site.mean_wait_s,
            Measure::P50Wait => site.p50_wait_s.map(|wait| wait as f64),
            Measure::P95Wait => site.p95_wait_s.map(|wait| wait as f64),
            Measure::MaxWait => site.max_wait_s.map(|wait| wait as f64),
            Measure::Utilisation => Some(site.utilisation),
            Measure::Goodput => Some(site.goodput.map_or(0.0, |shares| shares.kept)),
            Measure::SpilledGpuHours => Some(site.spilled_gpu_hours_out),
            Measure::NeverStarted => Some(site.never_started as f64),
        }
    }
}

impl SweepReport {
    /// A sentence without a full stop that states when the goal is met. `None` without a goal.
    #[must_use]
    pub fn conclusion(&self) -> Option<String> {
        let goal = self.goal.as_ref()?;
        let varied = &self.varied;
        let met = self.trials.iter().filter(|trial| trial.met == Some(true));
        let met: Vec<&str> = met.map(|trial| trial.value.as_str()).collect();
        Some(match &self.answer {
            None => format!("{goal} with no value of {varied} that was tried"),
            Some(answer) if self.searched => format!("{goal} from {varied} = {answer} on"),
            Some(_) => format!("{goal} with {varied} = {}", met.join(", ")),
        })
    }
}

/// Runs the scenario with each value.
///
/// # Errors
/// As for [`simulate`], or a value is invalid for the site.
pub fn sweep(
    scenario: &Scenario,
    sweep: &Sweep,
    goal: Option<&Goal>,
    progress: &mut dyn Progress,
) -> Result<SweepReport, SimulateError> {
    let mut trials: Vec<Trial> = Vec::new();
    let mut answer = None;
    match &sweep.values {
        Values::Each(values) => {
            for &value in values {
                let trial = run_trial(scenario, &sweep.knob, value, goal, progress)?;
                if trial.met == Some(true) {
                    answer.get_or_insert(value);
                }
                trials.push(trial);
            }
        }
        &Values::Between(from, to) => {
            let step = sweep.knob.step(scenario)?;
            if from.div_ceil(step) > to / step {
                return Err(SimulateError::Range { from, to, per_node: step });
            }
            let mut by_steps = BTreeMap::new();
            let smallest = bisect(from.div_ceil(step), to / step, |steps| {
                let value = Value::Gpus(steps * step);
                let trial = run_trial(scenario, &sweep.knob, value, goal, progress)?;
                let is_met = trial.met == Some(true);
                by_steps.insert(steps, trial);
                Ok(is_met)
            })?;
            answer = smallest.map(|steps| Value::Gpus(steps * step));
            trials.extend(by_steps.into_values());
        }
    }
    Ok(SweepReport {
        varied: sweep.knob.to_string(),
        goal: goal.map(|goal| goal.text.clone()),
        bound_s: goal.filter(|goal| goal.measure.is_wait()).map(|goal| goal.bound),
        answer: answer.map(|value| value.to_string()),
        searched: matches!(sweep.values, Values::Between(..)),
        trials,
    })
}

fn run_trial(
    scenario: &Scenario,
    knob: &Knob,
    value: Value,
    goal: Option<&Goal>,
    progress: &mut dyn Progress,
) -> Result<Trial, SimulateError> {
    let report = simulate(&knob.set(scenario, value)?, progress)?;
    let result = goal.map(|goal| goal.evaluate(&report)).transpose()?;
    let (measured, met) = result.map_or((None, None), |(value, met)| (value, Some(met)));
    Ok(Trial { value: value.to_string(), measured, met, report })
}

/// The smallest number from `low` to `high` that passes, provided that all larger numbers pass too.
fn bisect(
    mut low: u32,
    mut high: u32,
    mut passes: impl FnMut(u32) -> Result<bool, SimulateError>,
) -> Result<Option<u32>, SimulateError> {
    if passes(low)? {
        return Ok(Some(low));
    }
    if high <= low || !passes(high)? {
        return Ok(None);
    }
    while high - low > 1 {
        let middle = low + (high - low) / 2;
        if passes(middle)? {
            high = middle;
        } else {
            low = middle;
        }
    }
    Ok(Some(high))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bisection_finds_the_smallest_value_in_few_trials() {
        for wanted in 0..=40 {
            let mut trials = 0;
            let found = bisect(0, 32, |value| {
                trials += 1;
                Ok(value >= wanted)
            });
            assert_eq!(found.unwrap(), (wanted <= 32).then_some(wanted));
            assert!(trials <= 7, "{trials} for {wanted}");
        }
    }

    #[test]
    fn a_goal_is_read_with_its_unit() {
        let goal: Goal = "p95_wait(berlin) < 10m".parse().unwrap();
        assert_eq!((goal.bound, goal.order), (600.0, Order::Less));
        let goal: Goal = "utilisation(berlin)>=0.9".parse().unwrap();
        assert_eq!((goal.bound, goal.order), (0.9, Order::AtLeast));
        for wrong in ["", "p95_wait<10m", "p95_wait(berlin)=10m", "p95_wait(berlin)<10"] {
            assert!(wrong.parse::<Goal>().is_err(), "{wrong}");
        }
        assert!("p99(berlin)<1s".parse::<Goal>().unwrap_err().contains("is not measured"));
    }

    fn values_of(sweep: &str) -> Vec<String> {
        match sweep.parse::<Sweep>().unwrap().values {
            Values::Each(values) => values.iter().map(Value::to_string).collect(),
            Values::Between(..) => Vec::new(),
        }
    }

    #[test]
    fn a_sweep_is_parsed_into_a_knob_and_values() {
        let sweep: Sweep = "giga=0..512".parse().unwrap();
        assert_eq!(sweep.knob.to_string(), "gpus(giga)");
        assert_eq!(sweep.values, Values::Between(0, 512));
        assert_eq!(values_of("spill-after=never,0s,1h"), ["never", "0s", "3600s"]);
        assert_eq!(values_of("load(giga)=1,1.25"), ["1", "1.25"]);
        for wrong in ["giga", "giga=", "giga=1,x", "giga=9..1", "load=1..2", "size(giga)=1"] {
            assert!(wrong.parse::<Sweep>().is_err(), "{wrong}");
        }
    }
}
