//! The results of a network check.

use serde_json::{Value, json};
use specs::unit::Timestamp;
use specs::wire::network_check::{CheckedNode, NetworkVerdict, rate_text};

use super::{CellStyle, Item, Listed};

impl Listed for CheckedNode {
    const KIND: &'static str = "NetworkCheck";
    const HEADERS: &'static [&'static str] =
        &["NODE", "RESULT", "TEST", "PARTNER", "RATE", "DETAIL"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let cell_style = match self.verdict {
            NetworkVerdict::Passed => CellStyle::Good,
            NetworkVerdict::Failed | NetworkVerdict::Slow => CellStyle::Bad,
            NetworkVerdict::Undecided | NetworkVerdict::Skipped => CellStyle::Busy,
        };
        vec![
            Item::of(&self.node),
            Item::with(cell_style, self.verdict),
            Item::maybe(test(self)),
            Item::maybe(self.partner.as_ref()),
            Item::maybe(rate(self).map(rate_text)),
            Item::of(&self.detail),
        ]
    }

    fn name(&self) -> String {
        self.node.to_string()
    }

    fn json(&self) -> Value {
        json!({
            "node": self.node.as_str(),
            "result": self.verdict.as_str(),
            "test": test(self),
            "partner": self.partner.as_ref().map(ToString::to_string),
            "bytes_per_second": rate(self),
            "detail": self.detail,
            "withdrawn": self.is_withdrawn,
        })
    }
}

fn test(row: &CheckedNode) -> Option<&'static str> {
    row.partner.as_ref().map(|_| if row.used_command { "command" } else { "tcp" })
}

fn rate(row: &CheckedNode) -> Option<u64> {
    Some(row.bytes_per_second).filter(|rate| *rate > 0)
}
