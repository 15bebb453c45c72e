//! The rows of a report as JSON and as CSV.

use serde_json::Value;
use specs::wire::client::{UsageRow, UsageView};

use super::csv_text::{self, text_cell};
use crate::documents::Listed;
use crate::documents::usage::PeerUsage;

const COLUMNS: &[&str] = &[
    "name",
    "gpu_hours",
    "energy_kwh",
    "estimated_kwh",
    "co2_kg",
    "water_litres",
    "cost_eur",
    "gpu_utilization",
];
const PEER_COLUMNS: &[&str] = &["direction", "unsigned", "disputed"];
/// These follow the others, whose positions scripts may rely on.
const LATER_COLUMNS: &[&str] =
    &["used_gpu_hours", "lost_gpu_hours", "lost_eur", "credit_eur", "revenue_eur", "margin_eur"];
const JOB_COLUMNS: &[&str] = &["resource_name"];

#[derive(Debug, Clone)]
pub struct UsageGrouping {
    pub view: UsageView,
    pub label: String,
}

pub fn parse_grouping(text: &str) -> Result<UsageGrouping, &'static str> {
    let label = text.strip_prefix("label:").unwrap_or_default().to_owned();
    let view = match text {
        "account" => UsageView::ByAccount,
        "user" => UsageView::ByUser,
        "job" => UsageView::ByJob,
        "peer" => UsageView::ByPeer,
        _ if !label.is_empty() => UsageView::ByLabel,
        _ => return Err("write `account`, `user`, `job`, `peer` or `label:NAME`"),
    };
    Ok(UsageGrouping { view, label })
}

impl UsageGrouping {
    pub fn json(&self, row: &UsageRow) -> Value {
        if self.view == UsageView::ByPeer { PeerUsage(row.clone()).json() } else { row.json() }
    }

    pub fn csv_header(&self) -> Vec<u8> {
        csv_text::write([self.columns()])
    }

    pub fn csv_rows(&self, rows: &[UsageRow]) -> Vec<u8> {
        let columns = self.columns();
        let rows = rows.iter().map(|row| self.json(row));
        csv_text::write(rows.map(|row| columns.iter().map(move |key| cell(&row[key]))))
    }

    fn columns(&self) -> Vec<&'static str> {
        let of_peers = if self.view == UsageView::ByPeer { PEER_COLUMNS } else { &[] };
        let of_jobs = if self.view == UsageView::ByJob { JOB_COLUMNS } else { &[] };
        [COLUMNS, of_peers, LATER_COLUMNS, of_jobs].concat()
    }
}

fn cell(value: &Value) -> String {
    let number = value.as_f64().map(|number| number.to_string());
    number.or_else(|| value.as_str().map(text_cell)).unwrap_or_default()
}
