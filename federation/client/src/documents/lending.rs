//! Lending rules, grants and loans.

use serde_json::{Value, json};
use specs::id::{GpuClass, SiteId};
use specs::site::{LendRule, LendTerms};
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{GrantView, LoanView, RecallView};

use super::{Item, Listed, to_json};
use crate::display::{joined, moment, moment_ms, span, texts};

/// A rule with the terms that apply under it.
pub struct LendRuleRow {
    pub rule: LendRule,
    pub terms: LendTerms,
}

fn notice_text(notice: Option<Millis>) -> String {
    notice.map_or_else(|| "none".into(), span)
}

impl LendRuleRow {
    pub fn peer(&self) -> &str {
        self.rule.to.as_ref().map_or("all", SiteId::as_str)
    }

    pub fn class(&self) -> &str {
        self.rule.class.as_ref().map_or("all", GpuClass::as_str)
    }
}

impl Listed for LendRuleRow {
    const KIND: &'static str = "LendRule";
    const HEADERS: &'static [&'static str] =
        &["PEER", "CLASS", "GPUS", "KEEP", "NOTICE", "MIN RUN", "WEIGHT"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        vec![
            Item::of(self.peer()),
            Item::of(self.class()),
            Item::of(self.rule.gpus_max),
            Item::of(self.rule.keep_free),
            Item::of(notice_text(self.terms.notice)),
            Item::maybe((self.terms.min_run > Millis::ZERO).then(|| span(self.terms.min_run))),
            Item::of(self.terms.weight),
        ]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.peer(), self.class())
    }

    fn json(&self) -> Value {
        json!({
            "peer": self.peer(),
            "class": self.class(),
            "gpus": self.rule.gpus_max.0,
            "keep": self.rule.keep_free.0,
            "notice_ms": self.terms.notice.map(|notice| notice.0),
            "min_run_ms": self.terms.min_run.0,
            "weight": self.terms.weight,
        })
    }
}

document! {
    /// GPUs that one site has set aside for another.
    pub struct GrantDocument(view: &GrantView) {
        grant: String = view.grant.to_string(),
        /// The site that owns the GPUs.
        host: String = view.host.to_string(),
        /// The site that may use them.
        home: String = view.home.to_string(),
        class: Option<String> = view.class.as_ref().map(ToString::to_string),
        gpus: u32 = view.gpus.0,
        gpus_used: u32 = view.gpus_used.0,
        /// GPUs whose proofs this site has verified; null at the host, or if it sends none.
        gpus_verified: Option<u32> = view.gpus_verified.map(|proven| proven.0),
        /// `made` or `recalled` at the host; `held`, `recalled` or `returned` at the home.
        state: String = view.state.clone(),
        nodes: Vec<String> = texts(&view.nodes),
    }
}

impl Listed for GrantView {
    const KIND: &'static str = "Grant";
    const HEADERS: &'static [&'static str] =
        &["GRANT", "HOST", "HOME", "CLASS", "GPUS", "USED", "VERIFIED", "STATE", "NODES"];
    const WIDE_HEADERS: &'static [&'static str] = &["NODES", "VERIFIED"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        vec![
            Item::of(self.grant),
            Item::of(&self.host),
            Item::of(&self.home),
            Item::maybe(self.class.as_ref()),
            Item::of(self.gpus),
            Item::of(self.gpus_used),
            Item::maybe(self.gpus_verified.map(|proven| format!("{proven}/{}", self.gpus))),
            Item::of(&self.state),
            Item::of(joined(&self.nodes)),
        ]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.host, self.grant)
    }

    fn json(&self) -> Value {
        to_json(GrantDocument::from(self))
    }
}

document! {
    /// A job that runs at another site than its home.
    pub struct LoanDocument(view: &LoanView) {
        /// The job's id.
        job: String = view.job.to_string(),
        /// The job's name.
        name: String = view.name.clone(),
        /// The number of the attempt.
        epoch: u32 = view.epoch.0,
        /// The site to which the job was submitted.
        home: String = view.home.to_string(),
        /// The site that runs it.
        host: String = view.host.to_string(),
        gpus: u32 = view.gpus.0,
        /// The phase of the attempt, such as `running`, `stopping` or `recalled`.
        state: String = view.state.clone(),
        grants: Vec<String> = texts(&view.grants),
        /// The notice before a recall stops it; null if the host's own jobs do not recall it.
        notice_ms: Option<u64> = view.notice.map(|notice| notice.0),
        recall: Option<RecallDocument> = view.recall.as_ref().map(Into::into),
    }
}

document! {
    /// The recall of a guest.
    pub struct RecallDocument(recall: &RecallView) {
        reason: String = recall.reason.clone(),
        /// When it receives SIGTERM, in milliseconds since 1970; null if it runs to its end.
        stops_at_ms: Option<u64> = recall.stops_at.and_then(moment_ms),
        /// The end of its grace period, in milliseconds since 1970.
        ends_by_ms: Option<u64> = recall.ends_by.and_then(moment_ms),
        /// The GPUs on which an elastic guest restarts; null if all are recalled.
        kept_gpus: Option<u32> = recall.kept_gpus.map(|gpus| gpus.0),
    }
}

impl Listed for LoanView {
    const KIND: &'static str = "Loan";
    const HEADERS: &'static [&'static str] =
        &["JOB", "NAME", "EPOCH", "HOME", "HOST", "GPUS", "STATE", "GRANTS", "NOTICE"];
    const WIDE_HEADERS: &'static [&'static str] = &["GRANTS", "EPOCH", "JOB"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        vec![
            Item::of(self.job),
            Item::of(&self.name),
            Item::of(self.epoch),
            Item::of(&self.home),
            Item::of(&self.host),
            Item::of(self.gpus),
            Item::of(&self.state),
            Item::of(joined(&self.grants)),
            Item::of(notice_text(self.notice)),
        ]
    }

    fn name(&self) -> String {
        self.job.to_string()
    }

    fn json(&self) -> Value {
        to_json(LoanDocument::from(self))
    }
}

/// A guest with the times at which it leaves.
pub struct RecalledGuest(pub LoanView);

impl Listed for RecalledGuest {
    const KIND: &'static str = LoanView::KIND;
    const HEADERS: &'static [&'static str] = &["JOB", "NAME", "HOME", "GPUS", "STOPS", "ENDS BY"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let LoanView { job, name, home, gpus, recall, .. } = &self.0;
        let stops_at = recall.as_ref().and_then(|recall| recall.stops_at);
        vec![
            Item::of(job),
            Item::of(name),
            Item::of(home),
            match recall.as_ref().and_then(|recall| recall.kept_gpus) {
                Some(kept) => Item::of(format!("{} of {gpus}", gpus.minus(kept))),
                None => Item::of(gpus),
            },
            Item::of(stops_at.map_or_else(|| "never: it has no notice".into(), moment)),
            Item::maybe(recall.as_ref().and_then(|recall| recall.ends_by).map(moment)),
        ]
    }

    fn name(&self) -> String {
        self.0.name()
    }

    fn json(&self) -> Value {
        self.0.json()
    }
}
