//! Settings that must be equal on all controllers of a site. It enters the log once, at `federation
//! init`.

mod isolation;
mod lending;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::codec::OrDefault;
use crate::id::{Country, GpuClass, SiteId};
use crate::unit::{GpuCount, Millis};

pub use isolation::{GuestPolicy, IsolationChange, IsolationPolicy, IsolationSettings, UidRange};
pub use lending::{LendTerms, NOTICE_MAX, Notice, PeeringStage};

/// The clock rates of any two machines may differ by this many parts per thousand. The promise
/// *never two copies* rests on this assumption alone. Commodity oscillators stay within 0.1; the
/// margin is for virtual machines whose clocks are being slewed.
pub const CLOCK_DRIFT_PERMILLE_MAX: u64 = 5;

/// The shortest and longest configurable terms. Agents report once a second, and one or two
/// responses may be lost.
const LEASE_MIN: Millis = Millis(5_000);
const SILENCE_MIN: Millis = Millis(1_000);
const SPAN_MAX: Millis = Millis(7 * 86_400_000);

/// How long processes may take to be gone after they were killed.
pub const KILL_BUDGET: Millis = Millis(1_000);

crate::enumeration! {
    /// Which GPUs a site lets jobs run on.
    pub enum Trust {
        /// GPUs with a proof of their health.
        1 => Proven = "proven",
        /// Also those that an operator declared and nothing has proven.
        2 => Declared = "declared",
    }
}

crate::message! {
    /// Spans that agents, controllers and peers count on their own clocks.
    pub struct Terms {
        /// An agent stops its attempts this long after it sent the report for which it last applied
        /// orders.
        1 => node_lease: Millis,
        /// A host stops a loan's attempt this long after it sent the last report whose orders named
        /// the loan.
        2 => loan_term: Millis,
        /// Silence after which a node is suspected.
        3 => suspect_node_after: Millis,
        /// Silence after which a peer is suspected.
        4 => suspect_peer_after: Millis,
        /// A grant without a loan is returned after this long.
        5 => grant_idle: Millis,
        /// A host reclaims a grant without guests when its home has been unresponsive for this
        /// long.
        6 => grant_term: Millis,
        /// No node is reclaimed while a smaller share of the nodes reports, because the leader
        /// itself may be cut off.
        7 => heard_percent_min: u32,
        /// A queued job may be offered to a peer after waiting this long.
        8 => spill_after: Millis,
    }

    /// New values of some terms.
    #[derive(Default)]
    pub struct TermsChange {
        1 => node_lease: Option<Millis>,
        2 => loan_term: Option<Millis>,
        3 => suspect_node_after: Option<Millis>,
        4 => suspect_peer_after: Option<Millis>,
        5 => grant_idle: Option<Millis>,
        6 => grant_term: Option<Millis>,
        7 => heard_percent_min: Option<u32>,
        8 => spill_after: Option<Millis>,
    }

    /// A rule that lends GPUs to peers.
    pub struct LendRule {
        /// The peer; none for every peer.
        1 => to: Option<SiteId>,
        /// The class that it is about; none for every class.
        2 => class: Option<GpuClass>,
        /// Most GPUs granted under this rule at once, to all peers together.
        3 => gpus_max: GpuCount,
        /// GPUs of the class kept for the site's own jobs.
        4 => keep_free: GpuCount,
        /// None for the site's default notice, as `site set --lend` leaves it. Absent below
        /// [`ClusterVersion::RECALLS`](crate::version::ClusterVersion::RECALLS).
        5 => terms: Option<LendTerms>,
    }

    /// Changes the settings of the site and returns them. Absent fields are unchanged.
    #[derive(Default)]
    pub struct SiteSetRequest {
        1 => terms: TermsChange,
        /// In place of all rules.
        2 => lend: Option<LendRules>,
        /// Controllers of earlier releases ignore this.
        100 => isolation: OrDefault<IsolationChange>,
        /// Whether a repair may preempt jobs of its own priority.
        230 => repair_preemption: Option<bool>,
        /// See [`SiteSettings::network_check_nodes`].
        1160 => network_check_nodes: Option<u32>,
        /// See [`SiteSettings::token_ttl_max`].
        1350 => token_ttl_max: Option<Millis>,
        2000 => country: Option<Country>,
    }

    pub struct LendRules {
        1 => rules: Vec<LendRule>,
    }

    /// How the site is set up.
    pub struct SiteSettings {
        1 => terms: Terms,
        2 => lend: Vec<LendRule>,
        /// Earlier, longer terms that may still be in effect on some nodes. Reclaims use them until
        /// they have expired.
        3 => before: Option<Terms>,
        /// Absent from controllers of earlier releases.
        100 => isolation: Option<IsolationSettings>,
        /// The notice of rules without terms.
        110 => default_notice: Option<Millis>,
        /// A repair may preempt jobs of its own priority.
        230 => repair_preemption: bool,
        /// The nodes of the largest running gang that would wait a node lease for a dead node. Zero
        /// if the site has fenced the last one.
        231 => unfenced_gang_nodes: u32,
        /// The smallest gang whose network is checked before it starts. Zero turns the automatic
        /// checks off.
        1160 => network_check_nodes: u32,
        /// The longest lifetime of the tokens that users create. Zero if they may create none.
        1350 => token_ttl_max: Millis,
        /// Absent from controllers of earlier releases.
        2000 => country: Option<Country>,
        /// After a change of the country: what has not followed it.
        2001 => remarks: Vec<String>,
    }

    /// A site as its operator set it up.
    pub struct SiteSpec {
        1 => site: SiteId,
        2 => country: Country,
        3 => terms: Terms,
        /// The first rule that fits a peer and a class decides; none lends nothing.
        4 => lend: Vec<LendRule>,
        /// Absent below [`ClusterVersion::HEALTH`](crate::version::ClusterVersion::HEALTH), and
        /// then every GPU is trusted.
        5 => trust: Option<Trust>,
        /// Absent below [`ClusterVersion::ISOLATION`](crate::version::ClusterVersion::ISOLATION),
        /// and until an operator sets it.
        100 => isolation: Option<IsolationPolicy>,
        /// An operator has named the country. False below
        /// [`ClusterVersion::V35`](crate::version::ClusterVersion::V35).
        2000 => is_country_stated: bool,
    }
}

impl SiteSpec {
    /// True if the country may be only the default of `federation init`.
    #[must_use]
    pub fn is_country_assumed(&self) -> bool {
        !self.is_country_stated && self.country == Country::assumed()
    }
}

impl Default for Terms {
    fn default() -> Self {
        Self {
            node_lease: Millis(15_000),
            loan_term: Millis(90_000),
            suspect_node_after: Millis(5_000),
            suspect_peer_after: Millis(8_000),
            grant_idle: Millis(30_000),
            grant_term: Millis(600_000),
            heard_percent_min: 50,
            spill_after: Millis(0),
        }
    }
}

impl TermsChange {
    /// Applies the change to the terms.
    #[must_use]
    pub fn onto(&self, before: &Terms) -> Terms {
        Terms {
            node_lease: self.node_lease.unwrap_or(before.node_lease),
            loan_term: self.loan_term.unwrap_or(before.loan_term),
            suspect_node_after: self.suspect_node_after.unwrap_or(before.suspect_node_after),
            suspect_peer_after: self.suspect_peer_after.unwrap_or(before.suspect_peer_after),
            grant_idle: self.grant_idle.unwrap_or(before.grant_idle),
            grant_term: self.grant_term.unwrap_or(before.grant_term),
            heard_percent_min: self.heard_percent_min.unwrap_or(before.heard_percent_min),
            spill_after: self.spill_after.unwrap_or(before.spill_after),
        }
    }
}

/// The addresses of one controller. One that is reached at several, for example from inside and from
/// outside, has them in one text, with commas between them.
pub fn each_address(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|address| !address.is_empty())
}

/// How long one side waits before it may assume that a term measured by the other side has expired:
/// the term, extended by the drift of both clocks and by the time to kill processes.
#[must_use]
pub fn surely_over(term: Millis) -> Millis {
    let stretch = term.0.saturating_mul(2 * CLOCK_DRIFT_PERMILLE_MAX).div_ceil(1_000);
    term.plus(Millis(stretch)).plus(KILL_BUDGET)
}

impl Terms {
    /// The terms of a new site. Jobs survive a controller outage of several minutes.
    #[must_use]
    pub fn of_new_site() -> Self {
        Self { node_lease: Millis(300_000), loan_term: Millis(900_000), ..Self::default() }
    }

    /// Checks terms that an operator has set.
    ///
    /// # Errors
    /// Names the invalid term.
    pub fn check(&self) -> Result<(), String> {
        let spans = [
            ("node-lease", self.node_lease, LEASE_MIN),
            ("loan-term", self.loan_term, LEASE_MIN),
            ("suspect-node-after", self.suspect_node_after, SILENCE_MIN),
            ("suspect-peer-after", self.suspect_peer_after, SILENCE_MIN),
        ];
        for (name, span, min) in spans {
            if !(min..=SPAN_MAX).contains(&span) {
                return Err(format!(
                    "`{name}` must be between {} seconds and 7 days",
                    min.0 / 1_000
                ));
            }
        }
        Ok(())
    }

    /// After this much silence since a suspicion was applied, a node's attempts have surely ended.
    #[must_use]
    pub fn release_node_after(&self) -> Millis {
        surely_over(self.node_lease)
    }

    /// After this much silence since a suspicion was applied, a peer's loans have surely ended.
    #[must_use]
    pub fn release_peer_after(&self) -> Millis {
        surely_over(self.loan_term)
    }
}
