//! `federation gpu limits`: how many GPUs may be tested or quarantined at once.

use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use specs::gpu::{BoundUnit, GpuBound, HealthLimits};
use specs::unit::Timestamp;
use specs::wire::client::{Empty, HealthLimitsView};
use specs::wire::method::Method;

use crate::access::refusal::name_method;
use crate::app::App;
use crate::error::Outcome;
use crate::options::FormatArgs;
use crate::output::{Item, Listed, note};

pub(crate) async fn run(app: &App, args: GpuLimitsArgs) -> Outcome<()> {
    let GpuLimitsArgs { retests, admissions, quarantined, quarantines, outliers, format } = args;
    let mut client = app.client()?;
    let view: Outcome<HealthLimitsView> = client.read(Method::HealthLimitsShow, &Empty {}).await;
    let bounds = [&retests, &admissions, &quarantined].into_iter().any(Option::is_some);
    if bounds || quarantines.is_some() || outliers.is_some() {
        let before = view.map_err(|it| name_method(it, Method::HealthLimitsSet))?.limits;
        let limits = HealthLimits {
            retests: retests.unwrap_or(before.retests),
            admissions: admissions.unwrap_or(before.admissions),
            quarantined: quarantined.unwrap_or(before.quarantined),
            quarantines: quarantines.unwrap_or(before.quarantines),
            withholds_outliers: outliers
                .map_or(before.withholds_outliers, |it| it == OutlierPolicy::Withhold),
        };
        let Empty {} = client.change(Method::HealthLimitsSet, &limits).await?;
        client.close().await;
        note("the new limits apply now; burn-ins that already run continue");
        return Ok(());
    }
    let stale = client.close().await;
    let view = Limits(view?);
    app.output(format).as_of(stale).one(&view, Some(view.0.revision), || view.details())
}

struct Limits(HealthLimitsView);

impl Limits {
    fn details(&self) -> Vec<(&'static str, String)> {
        let Self(view) = self;
        vec![
            ("GPUs", view.gpus.to_string()),
            ("Retests at once", self.usage(view.retests, &view.limits.retests)),
            ("Admissions at once", self.usage(view.admissions, &view.limits.admissions)),
            ("Quarantined per class", bound_text(&view.limits.quarantined)),
            ("Quarantines in 10 min", view.limits.quarantines.to_string()),
            ("Faulty but in use", view.spared.to_string()),
            ("Outliers", outliers(&view.limits).into()),
        ]
    }

    fn usage(&self, used: u32, bound: &GpuBound) -> String {
        format!("{used} of {} ({})", bound.of(self.0.gpus.0), bound_text(bound))
    }
}

impl Listed for Limits {
    const KIND: &'static str = "GpuLimits";
    const HEADERS: &'static [&'static str] = &["WHAT", "LIMIT"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        vec![Item::of("retests"), Item::of(bound_text(&self.0.limits.retests))]
    }

    fn name(&self) -> String {
        "limits".to_owned()
    }

    fn json(&self) -> Value {
        let Self(view) = self;
        json!({
            "gpus": view.gpus.0,
            "retests": bound_text(&view.limits.retests),
            "retests_permitted": view.retests,
            "admissions": bound_text(&view.limits.admissions),
            "admissions_permitted": view.admissions,
            "quarantined": bound_text(&view.limits.quarantined),
            "quarantines": view.limits.quarantines,
            "spared": view.spared,
            "outliers": outliers(&view.limits),
        })
    }
}

/// The policy for GPUs that are far slower than their comparison group.
fn outliers(limits: &HealthLimits) -> &'static str {
    if limits.withholds_outliers { "withhold" } else { "report" }
}

fn bound_text(bound: &GpuBound) -> String {
    match bound.unit {
        BoundUnit::Gpus => bound.value.to_string(),
        BoundUnit::Percent => format!("{}%", bound.value),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutlierPolicy {
    /// Report them, and keep using them
    Report,
    /// Start no new jobs on them, within the quarantine limits
    Withhold,
}

#[derive(Debug, Args)]
pub(crate) struct GpuLimitsArgs {
    /// Most concurrent burn-ins of GPUs that could otherwise run jobs: a number, or a percentage
    /// such as `2%`
    #[arg(long, value_parser = parse_bound, value_name = "N")]
    pub(crate) retests: Option<GpuBound>,
    /// Most concurrent burn-ins of GPUs that cannot run jobs until they pass
    #[arg(long, value_parser = parse_bound, value_name = "N")]
    pub(crate) admissions: Option<GpuBound>,
    /// Most GPUs of one class that may be quarantined automatically
    #[arg(long, value_parser = parse_bound, value_name = "N")]
    pub(crate) quarantined: Option<GpuBound>,
    /// Most GPUs that may be quarantined automatically within ten minutes
    #[arg(long, value_name = "N")]
    pub(crate) quarantines: Option<u32>,
    /// What to do with GPUs that are much slower than others of their model, or compute different
    /// results
    #[arg(long, value_enum, value_name = "ACTION")]
    pub(crate) outliers: Option<OutlierPolicy>,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
}

/// A number of GPUs, or a share: `12`, `2%`.
fn parse_bound(text: &str) -> Result<GpuBound, String> {
    let (unit, number) = match text.strip_suffix('%') {
        Some(number) => (BoundUnit::Percent, number),
        None => (BoundUnit::Gpus, text),
    };
    let value: u32 = number.parse().map_err(|_| {
        format!("`{text}` is neither a number of GPUs nor a percentage such as `2%`")
    })?;
    if unit == BoundUnit::Percent && value > 100 {
        return Err(format!("`{text}` is more than 100%"));
    }
    Ok(GpuBound { unit, value })
}
