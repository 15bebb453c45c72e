//! `federation gpu limits`: how many GPUs may be tested or quarantined at once.

use clap::{Args, ValueEnum};
use federation_client::documents::health_limits::Limits;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::FormatArgs;
use federation_terminal::output::note;
use specs::gpu::{BoundUnit, GpuBound, HealthLimits};
use specs::wire::client::Empty;
use specs::wire::method::{Method, rpc};

use crate::access::refusal::name_method;

pub(crate) async fn run(app: &App, args: GpuLimitsArgs) -> Outcome<()> {
    let GpuLimitsArgs { retests, admissions, quarantined, quarantines, outliers, format } = args;
    let mut client = app.client()?;
    let view = client.call(rpc::HealthLimitsShow, &Empty {}).await;
    let bounds = [&retests, &admissions, &quarantined].into_iter().any(Option::is_some);
    if bounds || quarantines.is_some() || outliers.is_some() {
        let before = view.map_err(|it| name_method(it.into(), Method::HealthLimitsSet))?.limits;
        let limits = HealthLimits {
            retests: retests.unwrap_or(before.retests),
            admissions: admissions.unwrap_or(before.admissions),
            quarantined: quarantined.unwrap_or(before.quarantined),
            quarantines: quarantines.unwrap_or(before.quarantines),
            withholds_outliers: outliers
                .map_or(before.withholds_outliers, |it| it == OutlierPolicy::Withhold),
        };
        client.call(rpc::HealthLimitsSet, &limits).await?;
        client.close().await;
        note("the new limits apply now; burn-ins that already run continue");
        return Ok(());
    }
    let stale = client.close().await;
    let view = Limits(view?);
    app.output(format).as_of(stale).one(&view, Some(view.0.revision), || view.details())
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
