//! The description of a simulated site: its nodes, its lend rules and its background load.

use std::str::FromStr;

use specs::gpu::usual_class;
use specs::id::{GpuClass, SiteId};
use specs::job::GPUS_PER_NODE_MAX;
use specs::site::LendRule;
use specs::unit::GpuCount;
use specs::wire::agent::NodeFacts;

/// Most nodes of one site.
pub const SITE_NODES_MAX: u32 = 200_000;
/// The class of a site that declares none.
const ANY_CLASS: &str = "gpu";
const FORM_HINT: &str = "write it as `berlin=32x8` or `gigafactory=400x8:lend=50%`";

/// A part of the GPUs of a site.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Amount {
    Gpus(u32),
    Percent(u32),
}

impl Amount {
    fn of(self, gpus: u32) -> u32 {
        match self {
            Self::Gpus(count) => count.min(gpus),
            Self::Percent(percent) => {
                let part = u64::from(gpus) * u64::from(percent) / 100;
                u32::try_from(part).unwrap_or(gpus)
            }
        }
    }

    /// Like [`Amount::of`], but rounds up to whole GPUs.
    fn rounded_up(self, gpus: u32) -> u32 {
        match self {
            Self::Gpus(count) => count.min(gpus),
            Self::Percent(percent) => {
                let part = (u64::from(gpus) * u64::from(percent)).div_ceil(100);
                u32::try_from(part).unwrap_or(gpus)
            }
        }
    }
}

impl FromStr for Amount {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (digits, is_percent) = match text.strip_suffix('%') {
            Some(digits) => (digits, true),
            None => (text, false),
        };
        let number: u32 = digits
            .parse()
            .map_err(|_| format!("`{text}` is neither a number of GPUs nor a percentage"))?;
        match (is_percent, number) {
            (true, 0..=100) => Ok(Self::Percent(number)),
            (true, _) => Err(format!("`{text}` is more than 100%")),
            (false, _) => Ok(Self::Gpus(number)),
        }
    }
}

/// A lend rule of a simulated site.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lending {
    /// `None` for every other site.
    pub to: Option<SiteId>,
    /// Most GPUs that are granted under this rule at once.
    pub gpus: Amount,
    /// GPUs that a grant must leave free for the site's own jobs.
    pub keep_free: u32,
}

/// The topology: how many consecutive nodes form each unit. Zero if the site has no such units.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeLayout {
    pub nodes_per_domain: u32,
    pub nodes_per_rack: u32,
    pub nodes_per_hall: u32,
}

impl NodeLayout {
    /// The location that a node reports.
    pub(super) fn facts(self, node: u32) -> NodeFacts {
        NodeFacts {
            hall: unit_name('h', node, self.nodes_per_hall),
            rack: unit_name('r', node, self.nodes_per_rack),
            domain: unit_name('d', node, self.nodes_per_domain),
            ..NodeFacts::default()
        }
    }
}

fn unit_name(prefix: char, node: u32, unit_size: u32) -> String {
    node.checked_div(unit_size).map_or(String::new(), |nth| format!("{prefix}{nth:04}"))
}

/// A simulated site. Its text form is `NAME=NODESxGPUS[:lend=50%,busy=10%,keep=8,class=b200]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SiteSetup {
    pub name: SiteId,
    pub nodes: u32,
    pub gpus_per_node: u32,
    /// The first rule that matches a home applies. Without rules the site lends nothing.
    pub lend: Vec<Lending>,
    /// True if guests are stopped for the site's own jobs.
    pub recalls: bool,
    pub layout: NodeLayout,
    /// GPUs that the site's own jobs occupy permanently.
    pub busy: Amount,
    pub class: GpuClass,
    /// True if the class was declared. Only then are the classes that jobs request checked.
    pub has_class: bool,
}

impl SiteSetup {
    #[must_use]
    pub fn gpus(&self) -> u32 {
        self.nodes.saturating_mul(self.gpus_per_node)
    }

    /// A site that lends all of its GPUs to all other sites.
    #[must_use]
    pub fn new(name: SiteId, nodes: u32, gpus_per_node: u32, class: Option<GpuClass>) -> Self {
        let has_class = class.is_some();
        Self {
            name,
            nodes,
            gpus_per_node: gpus_per_node.max(1),
            lend: vec![Lending { to: None, gpus: Amount::Percent(100), keep_free: 0 }],
            recalls: false,
            layout: NodeLayout::default(),
            busy: Amount::Percent(0),
            class: class.unwrap_or_else(|| ANY_CLASS.parse().expect("the name of a class")),
            has_class,
        }
    }

    /// The rule for all other sites. It is added if there is none.
    fn lend_to_all(&mut self) -> &mut Lending {
        let nth = self.lend.iter().position(|rule| rule.to.is_none()).unwrap_or_else(|| {
            self.lend.push(Lending { to: None, gpus: Amount::Percent(100), keep_free: 0 });
            self.lend.len() - 1
        });
        &mut self.lend[nth]
    }

    /// Replaces all rules by one that lends `gpus` to any site.
    pub(super) fn lend_only(&mut self, gpus: Amount) {
        let keep_free = self.lend_to_all().keep_free;
        self.lend = vec![Lending { to: None, gpus, keep_free }];
    }

    /// The most GPUs that any one rule lends.
    pub(super) fn lent_gpus(&self) -> u32 {
        self.lend.iter().map(|rule| rule.gpus.of(self.gpus())).max().unwrap_or(0)
    }

    /// The most GPUs that the site lends to `home`.
    pub(super) fn lent_to(&self, home: &SiteId) -> u32 {
        let rule = self.lend.iter().find(|rule| rule.to.as_ref().is_none_or(|to| to == home));
        rule.map_or(0, |rule| rule.gpus.of(self.gpus()))
    }

    pub(super) fn lend_rules(&self) -> Vec<LendRule> {
        if self.lent_gpus() == 0 {
            return Vec::new();
        }
        // A rule for zero GPUs is needed too: it excludes its site from the rules below it.
        let rules = self.lend.iter().map(|rule| LendRule {
            to: rule.to.clone(),
            class: None,
            gpus_max: GpuCount(rule.gpus.of(self.gpus())),
            keep_free: GpuCount(rule.keep_free),
            terms: None,
        });
        rules.collect()
    }

    /// True if a job that requests these classes accepts the site's GPUs.
    pub(super) fn has_one_of(&self, classes: &[GpuClass]) -> bool {
        classes.is_empty() || classes.iter().any(|name| name.covers(&self.class))
    }

    pub(super) fn busy_gpus(&self) -> u32 {
        self.busy.rounded_up(self.gpus())
    }

    /// The nodes that are permanently full, and the occupied GPUs of one more node.
    pub(super) fn busy_nodes(&self) -> (u32, u32) {
        let busy = self.busy_gpus();
        (busy / self.gpus_per_node, busy % self.gpus_per_node)
    }

    /// How many nodes can ever have that many GPUs free.
    pub(super) fn nodes_with(&self, gpus: u32) -> u32 {
        let (whole, rest) = self.busy_nodes();
        let is_one_more = rest > 0 && rest + gpus > self.gpus_per_node;
        let free = self.nodes.saturating_sub(whole + u32::from(is_one_more));
        if gpus > self.gpus_per_node { 0 } else { free }
    }

    fn set(&mut self, option: &str) -> Result<(), String> {
        let (name, value) = option
            .split_once('=')
            .ok_or_else(|| format!("`{option}` is not an option: write it as `lend=50%`"))?;
        match name {
            "lend" => self.lend_to_all().gpus = value.parse()?,
            "busy" => self.busy = value.parse()?,
            "keep" => {
                self.lend_to_all().keep_free =
                    value.parse().map_err(|_| format!("`{value}` is not a number of GPUs"))?;
            }
            "class" => {
                self.class = class(value)?;
                self.has_class = true;
            }
            _ => {
                return Err(format!(
                    "`{name}` is not an option of a site: there are lend, busy, keep and class"
                ));
            }
        }
        Ok(())
    }
}

impl FromStr for SiteSetup {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, rest) = text.split_once('=').ok_or(FORM_HINT)?;
        let (size, options) = rest.split_once(':').unwrap_or((rest, ""));
        let (nodes, gpus) = size.split_once('x').ok_or(FORM_HINT)?;
        let name = name.parse().map_err(|error| format!("{error}"))?;
        let nodes = parse_count(nodes, "nodes", SITE_NODES_MAX)?;
        let gpus = parse_count(gpus, "GPUs of a node", GPUS_PER_NODE_MAX)?;
        let mut site = Self::new(name, nodes, gpus, None);
        for option in options.split(',').filter(|option| !option.is_empty()) {
            site.set(option)?;
        }
        Ok(site)
    }
}

fn parse_count(text: &str, unit: &str, max: u32) -> Result<u32, String> {
    let count = text.parse().ok().filter(|count| *count <= max);
    count.ok_or_else(|| format!("`{text}` {unit} are not between 0 and {max}; {FORM_HINT}"))
}

/// Parses the class of a site, and normalizes it to the name that jobs request.
pub(super) fn class(text: &str) -> Result<GpuClass, String> {
    usual_class(text).map_or_else(|| text.parse().map_err(|error| format!("{error}")), Ok)
}
