//! The result of one check.

use specs::wire::node::{NodeCheck, NodeFinding};

/// How a check has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CheckLevel {
    Ok,
    /// It does not apply, or another problem prevents it.
    Skipped,
    /// Jobs run, but some feature or protection is missing.
    Warn,
    /// Jobs would fail.
    Bad,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CheckResult {
    pub(crate) check: NodeCheck,
    pub(crate) level: CheckLevel,
    pub(crate) detail: String,
    /// The remedy; empty if there is no problem.
    pub(crate) advice: String,
}

impl CheckLevel {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Skipped => "skipped",
            Self::Warn => "warn",
            Self::Bad => "bad",
        }
    }
}

impl CheckResult {
    pub(super) fn ok(check: NodeCheck, detail: impl Into<String>) -> Self {
        Self { check, level: CheckLevel::Ok, detail: detail.into(), advice: String::new() }
    }

    pub(super) fn skipped(check: NodeCheck, why: &str) -> Self {
        Self { level: CheckLevel::Skipped, ..Self::ok(check, why) }
    }

    pub(super) fn warn(check: NodeCheck, detail: impl Into<String>, advice: &str) -> Self {
        Self { level: CheckLevel::Warn, advice: advice.into(), ..Self::ok(check, detail) }
    }

    pub(super) fn bad(check: NodeCheck, detail: impl Into<String>, advice: &str) -> Self {
        Self { level: CheckLevel::Bad, ..Self::warn(check, detail, advice) }
    }

    /// What the site is told; none if there is no problem.
    pub(crate) fn finding(&self) -> Option<NodeFinding> {
        let finding = NodeFinding {
            check_number: self.check.number(),
            fails_jobs: self.level == CheckLevel::Bad,
            detail: self.detail.clone(),
            advice: self.advice.clone(),
        };
        matches!(self.level, CheckLevel::Warn | CheckLevel::Bad).then(|| finding.truncated())
    }
}
