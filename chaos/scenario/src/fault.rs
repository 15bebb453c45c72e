//! Faults, and the machines that they hit.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use specs::jobfile::{number_or_text, span_or_hint};
use specs::unit::Millis;

#[cfg(test)]
use schemars::JsonSchema;

/// One fault, for a time.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Fault {
    /// After the first submission.
    pub at: Span,
    /// The fault is undone after this time.
    #[serde(rename = "for")]
    pub lasts: Span,
    /// How often it comes; once if absent.
    #[serde(default = "once")]
    pub times: u32,
    /// From one time to the next.
    #[serde(default)]
    pub every: Span,
    /// Ends processes without a word, and starts them again.
    #[serde(default)]
    pub kill: Option<Target>,
    /// Ends processes in good order, as `systemctl stop` does, and starts them again.
    #[serde(default)]
    pub stop: Option<Target>,
    /// Stops processes, as a bug or a debugger would, and lets them go on.
    #[serde(default)]
    pub pause: Option<Target>,
    /// Stops whole machines with all that runs on them, as a hypervisor does.
    #[serde(default)]
    pub freeze: Option<Target>,
    /// Machines lose power, and with it all that was not synced to disk.
    #[serde(default)]
    pub power_off: Option<Target>,
    /// The machine is installed anew and enrolled under its old name.
    #[serde(default)]
    pub reinstall: Option<Target>,
    /// One controller after the other is lost with its disk and replaced. So is the node with the same number.
    #[serde(default)]
    pub replace: Option<Target>,
    /// A second machine runs from a copy of the first one's disk.
    #[serde(default)]
    pub copy: Option<Target>,
    /// A second machine is enrolled under the first one's name.
    #[serde(default)]
    pub twin: Option<Target>,
    /// At the end, the machine's disk is put back to what it was at the beginning.
    #[serde(default)]
    pub roll_back: Option<Target>,
    /// Processes are stopped and started one after the other, with the programs of `--next` if given.
    #[serde(default)]
    pub upgrade: Option<Target>,
    /// Loses what one side sends to the other.
    #[serde(default)]
    pub cut: Option<Cut>,
    /// Loses, delays, copies or reorders packets.
    #[serde(default)]
    pub link: Option<LinkFault>,
    #[serde(default)]
    pub disk: Option<DiskFault>,
    #[serde(default)]
    pub clock: Option<ClockFault>,
    #[serde(default)]
    pub gpu: Option<GpuFault>,
    /// Many new nodes are switched on at once.
    #[serde(default)]
    pub new_nodes: Option<NewNodes>,
    /// True if no file names it: it may well hit nothing.
    #[serde(skip)]
    pub by_chance: bool,
}

fn once() -> u32 {
    1
}

/// A fault whose only parameter is the machines that it targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MachineFault {
    Kill,
    Stop,
    Pause,
    Freeze,
    PowerOff,
    Reinstall,
    Replace,
    Copy,
    Twin,
    RollBack,
    Upgrade,
}

/// An enum whose values a scenario names.
macro_rules! named {
    ($(#[$about:meta])* $name:ident: $one:literal { $($(#[$doc:meta])* $value:ident = $text:literal,)* }) => {
        $(#[$about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
        #[cfg_attr(test, derive(JsonSchema), schemars(!try_from))]
        #[serde(try_from = "String")]
        pub enum $name {
            $($(#[$doc])* #[cfg_attr(test, schemars(rename = $text))] $value,)*
        }

        impl $name {
            pub(crate) const ALL: &[Self] = &[$(Self::$value),*];

            /// As in a scenario.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$value => $text,)*
                }
            }
        }

        impl TryFrom<String> for $name {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                let found = Self::ALL.iter().find(|it| it.as_str() == text);
                found.copied().ok_or_else(|| {
                    format!("`{text}` is no {}: write one of {}", $one, [$($text),*].join(", "))
                })
            }
        }
    };
}
pub(crate) use named;

impl Fault {
    /// The sites that the fault makes unreachable: a site that is down, or both sides of a cut.
    #[must_use]
    pub fn lost_sites(&self) -> Vec<String> {
        match self.action() {
            Some(FaultAction::Machine(kind, target)) if target.which == Which::All => match kind {
                MachineFault::Kill
                | MachineFault::Stop
                | MachineFault::Pause
                | MachineFault::Freeze
                | MachineFault::PowerOff => Vec::from([target.site.clone()]),
                MachineFault::Reinstall
                | MachineFault::Replace
                | MachineFault::Copy
                | MachineFault::Twin
                | MachineFault::RollBack
                | MachineFault::Upgrade => Vec::new(),
            },
            Some(FaultAction::Cut(Cut { from: Side(from), to: Side(to), .. }))
                if from.site != to.site && from.which == Which::All && to.which == Which::All =>
            {
                Vec::from([from.site.clone(), to.site.clone()])
            }
            _ => Vec::new(),
        }
    }
}

/// The single action of a fault.
#[derive(Debug, Clone, Copy)]
pub enum FaultAction<'a> {
    Machine(MachineFault, &'a Target),
    Cut(&'a Cut),
    Link(&'a LinkFault),
    Disk(&'a DiskFault),
    Clock(&'a ClockFault),
    Gpu(&'a GpuFault),
    NewNodes(&'a NewNodes),
}

impl MachineFault {
    /// As in a scenario.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Stop => "stop",
            Self::Pause => "pause",
            Self::Freeze => "freeze",
            Self::PowerOff => "powerOff",
            Self::Reinstall => "reinstall",
            Self::Replace => "replace",
            Self::Copy => "copy",
            Self::Twin => "twin",
            Self::RollBack => "rollBack",
            Self::Upgrade => "upgrade",
        }
    }
}

impl FaultAction<'_> {
    /// The action's key in a scenario file.
    #[must_use]
    pub const fn key(&self) -> &'static str {
        match self {
            Self::Machine(fault, _) => fault.as_str(),
            Self::Cut(_) => "cut",
            Self::Link(_) => "link",
            Self::Disk(_) => "disk",
            Self::Clock(_) => "clock",
            Self::Gpu(_) => "gpu",
            Self::NewNodes(_) => "newNodes",
        }
    }
}

impl Fault {
    /// A fault of a mix, without an action yet.
    #[must_use]
    pub(crate) fn nothing(at: Millis, lasts: Millis) -> Self {
        Self {
            at: Span(at),
            lasts: Span(lasts),
            times: 1,
            every: Span::default(),
            kill: None,
            stop: None,
            pause: None,
            freeze: None,
            power_off: None,
            reinstall: None,
            replace: None,
            copy: None,
            twin: None,
            roll_back: None,
            upgrade: None,
            cut: None,
            link: None,
            disk: None,
            clock: None,
            gpu: None,
            new_nodes: None,
            by_chance: true,
        }
    }

    /// The fault's action. None if it has none, or several.
    #[must_use]
    pub fn action(&self) -> Option<FaultAction<'_>> {
        let mut actions = self.actions();
        let action = actions.next()?;
        actions.next().is_none().then_some(action)
    }

    pub(crate) fn actions(&self) -> impl Iterator<Item = FaultAction<'_>> {
        let machines = [
            (MachineFault::Kill, &self.kill),
            (MachineFault::Stop, &self.stop),
            (MachineFault::Pause, &self.pause),
            (MachineFault::Freeze, &self.freeze),
            (MachineFault::PowerOff, &self.power_off),
            (MachineFault::Reinstall, &self.reinstall),
            (MachineFault::Replace, &self.replace),
            (MachineFault::Copy, &self.copy),
            (MachineFault::Twin, &self.twin),
            (MachineFault::RollBack, &self.roll_back),
            (MachineFault::Upgrade, &self.upgrade),
        ];
        machines
            .into_iter()
            .filter_map(|(fault, target)| Some(FaultAction::Machine(fault, target.as_ref()?)))
            .chain(self.cut.as_ref().map(FaultAction::Cut))
            .chain(self.link.as_ref().map(FaultAction::Link))
            .chain(self.disk.as_ref().map(FaultAction::Disk))
            .chain(self.clock.as_ref().map(FaultAction::Clock))
            .chain(self.gpu.as_ref().map(FaultAction::Gpu))
            .chain(self.new_nodes.as_ref().map(FaultAction::NewNodes))
    }

    /// All targets that the fault names.
    #[must_use]
    pub fn targets(&self) -> Vec<&Target> {
        let Some(action) = self.action() else { return Vec::new() };
        match action {
            FaultAction::Machine(_, target) => Vec::from([target]),
            FaultAction::Cut(cut) => Vec::from([&cut.from.0, &cut.to.0]),
            FaultAction::Link(link) => Vec::from([&link.from.0, &link.to.0]),
            FaultAction::Disk(disk) => Vec::from([&disk.target]),
            FaultAction::Clock(clock) => Vec::from([&clock.target]),
            FaultAction::Gpu(gpu) => Vec::from([&gpu.target]),
            FaultAction::NewNodes(_) => Vec::new(),
        }
    }

    /// The end of the fault, counted from the first submission.
    #[must_use]
    pub fn ends(&self) -> Millis {
        self.at.0.plus(self.lasts.0)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.action() {
            Some(FaultAction::Machine(fault, target)) => write!(f, "{} {target}", fault.as_str()),
            Some(FaultAction::Cut(cut)) => {
                write!(f, "cut {} {} {}", cut.from, arrow(cut.one_way), cut.to)
            }
            Some(FaultAction::Link(link)) => {
                write!(f, "link {} {} {}", link.from, arrow(link.one_way), link.to)
            }
            Some(FaultAction::Disk(disk)) => {
                write!(f, "disk {} {}", disk.target, disk.fault.as_str())
            }
            Some(FaultAction::Clock(clock)) => write!(f, "clock {} {}", clock.target, clock.jump),
            Some(FaultAction::Gpu(gpu)) => write!(f, "gpu {} {}", gpu.target, gpu.fault.as_str()),
            Some(FaultAction::NewNodes(new)) => {
                write!(f, "{} new nodes at {}", new.count, new.site)
            }
            None => f.write_str("nothing"),
        }
    }
}

const fn arrow(one_way: bool) -> &'static str {
    if one_way { "->" } else { "<->" }
}

/// Two sides that do not reach each other.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Cut {
    pub from: Side,
    pub to: Side,
    /// Whether packets the other way still arrive.
    #[serde(default)]
    pub one_way: bool,
}

/// A bad link between two sides.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct LinkFault {
    pub from: Side,
    pub to: Side,
    /// Whether the other way is as it was.
    #[serde(default)]
    pub one_way: bool,
    /// Percentage of packets that are lost.
    #[serde(default)]
    pub loss: u32,
    /// Percentage of packets that arrive twice.
    #[serde(default)]
    pub duplicate: u32,
    /// Percentage of packets that overtake others, because they are not delayed.
    #[serde(default)]
    pub reorder: u32,
    /// Every packet takes so much longer.
    #[serde(default)]
    pub delay: Span,
    /// A packet may take up to so much longer still.
    #[serde(default)]
    pub jitter: Span,
}

/// Trouble with a machine's disk.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct DiskFault {
    pub target: Target,
    pub fault: DiskTrouble,
}

named! {
    /// The trouble of a disk.
    DiskTrouble: "trouble of a disk" {
        /// No file can grow.
        Full = "full",
        /// Writes and syncs end with an error.
        Failing = "failing",
        /// Each sync takes two seconds.
        Slow = "slow",
        /// Syncs are acknowledged and not done, and at the end the machine loses power.
        Lying = "lying",
    }
}

/// A wall clock that jumps, and jumps back at the end.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ClockFault {
    pub target: Target,
    /// How far: `+1h` or `-1h`.
    pub jump: Jump,
}

/// A GPU that turns bad, and is replaced at the end; or trouble that all GPUs of a machine have, and are not to
/// blame for.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct GpuFault {
    pub target: Target,
    pub fault: GpuTrouble,
}

named! {
    /// The trouble of a GPU.
    GpuTrouble: "trouble of a GPU" {
        /// It has fallen off the bus.
        Lost = "lost",
        /// Its memory had an error that could not be corrected.
        Memory = "memory",
        /// The driver's package is upgraded, and its library no longer fits the kernel's module.
        Upgraded = "upgraded",
        /// The driver is not ready: its fabric manager has not started.
        NotReady = "notReady",
        /// The machine's power supply holds the clocks down.
        Brake = "brake",
        /// The driver tells of a link that had errors, and works.
        Links = "links",
        /// Somebody's program crashes.
        Crashes = "crashes",
    }
}

impl GpuTrouble {
    /// True if the GPU itself is not at fault and must stay in service.
    #[must_use]
    pub const fn is_harmless(self) -> bool {
        match self {
            Self::Lost | Self::Memory => false,
            Self::Upgraded | Self::NotReady | Self::Brake | Self::Links | Self::Crashes => true,
        }
    }
}

/// New nodes that enrol and register within the same second, and are gone at the end.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct NewNodes {
    /// The site that they enrol at.
    pub site: String,
    /// Up to 1,000.
    pub count: u32,
}

/// Machines of a site, written `site/which`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema), schemars(with = "String", extend("pattern" = TARGET)))]
#[serde(try_from = "String")]
pub struct Target {
    pub site: String,
    pub which: Which,
}

#[cfg(test)]
const TARGET: &str = "^[a-z0-9-]+/(leader|follower|controllers|node|nodes|all)$";

/// Which of a site's machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Which {
    /// The controller that leads when the fault begins.
    Leader,
    /// A controller that does not lead.
    Follower,
    Controllers,
    /// A node that runs a job when the fault begins.
    Node,
    Nodes,
    All,
}

const NAMES: [(&str, Which); 6] = [
    ("leader", Which::Leader),
    ("follower", Which::Follower),
    ("controllers", Which::Controllers),
    ("node", Which::Node),
    ("nodes", Which::Nodes),
    ("all", Which::All),
];

impl TryFrom<String> for Target {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let (site, name) = text.split_once('/').unwrap_or((&text, ""));
        let is_part = NAMES.iter().any(|(known, _)| *known == site);
        let site = if is_part && name.is_empty() { "SITE" } else { site.trim() };
        match NAMES.iter().find(|(known, _)| *known == name) {
            Some((_, which)) => Ok(Self { site: site.to_string(), which: *which }),
            None => Err(format!(
                "`{text}` names no machines: write `{site}/leader`, or follower, controllers, node, nodes, all"
            )),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name =
            NAMES.iter().find(|(_, which)| *which == self.which).map_or("", |(name, _)| name);
        write!(f, "{}/{name}", self.site)
    }
}

/// One end of a link: a whole site, or machines of it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema), schemars(with = "String"))]
#[serde(try_from = "String")]
pub struct Side(pub Target);

impl TryFrom<String> for Side {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if text.contains('/') {
            return Target::try_from(text).map(Self);
        }
        Ok(Self(Target { site: text, which: Which::All }))
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.which == Which::All { f.write_str(&self.0.site) } else { self.0.fmt(f) }
    }
}

/// A time, written as in job files: `1m30s`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(test, derive(JsonSchema), schemars(with = "String", extend("pattern" = SPAN)))]
pub struct Span(pub Millis);

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // A bare number is read as text, so that the error can suggest a unit.
        let text = number_or_text(deserializer)?.unwrap_or_default();
        Self::try_from(text).map_err(D::Error::custom)
    }
}

#[cfg(test)]
const SPAN: &str = "^([0-9]+(ms|s|m|h|d))+$|^0$";

impl TryFrom<String> for Span {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        span_or_hint(&text).map(Self).map_err(|hint| format!("`{text}` is no time: {hint}"))
    }
}

/// A time with its sign: `+1h` is ahead of the right time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema), schemars(with = "String"))]
#[serde(try_from = "String")]
pub struct Jump {
    pub is_back: bool,
    pub by: Millis,
}

impl TryFrom<String> for Jump {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let is_back = text.starts_with('-');
        let by = span_or_hint(text.trim_start_matches(['+', '-']));
        by.map(|by| Self { is_back, by })
            .map_err(|_| format!("`{text}` is no jump: write it as `+1h` or `-30m`"))
    }
}

impl fmt::Display for Jump {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{} s", if self.is_back { '-' } else { '+' }, self.by.0 / 1_000)
    }
}
