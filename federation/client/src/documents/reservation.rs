//! Reservations.

use serde_json::Value;
use specs::unit::Timestamp;
use specs::wire::client::ReservationView;

use super::{CellStyle, Item, Listed, to_json};
use crate::display::{self, texts};

pub fn state(view: &ReservationView) -> &'static str {
    if view.is_on { "on" } else { "to come" }
}

document! {
    /// Nodes that are reserved for an account.
    pub struct ReservationDocument(view: &ReservationView) {
        reservation: String = view.name.to_string(),
        account: String = view.account.to_string(),
        class: Option<String> = view.class.as_ref().map(ToString::to_string),
        /// The requested number of GPUs; zero if nodes were named.
        asked: u32 = view.asked.0,
        /// The number of GPUs of the class on the reserved nodes.
        gpus: u32 = view.gpus.0,
        /// The number of these GPUs in use by the account.
        used: u32 = view.used.0,
        nodes: Vec<String> = texts(&view.nodes),
        /// Milliseconds since 1970.
        start: Option<u64> = display::moment_ms(view.start),
        /// Milliseconds since 1970.
        end: Option<u64> = display::moment_ms(view.end),
        /// It has begun.
        on: bool = view.is_on,
        /// The ids of other accounts' jobs that still run on its nodes.
        others: Vec<String> = texts(&view.others),
        /// The number of further such jobs, which the caller may not see.
        hidden_others: u32 = view.hidden_others,
        /// The user who made it.
        by: String = view.by.clone(),
        /// Milliseconds since 1970.
        made_at: Option<u64> = display::moment_ms(view.made_at),
        /// The jobs of other accounts are evicted when it begins.
        stops_jobs: bool = view.evicts,
        /// Its account is not charged for unused GPUs.
        maintenance: bool = view.is_maintenance,
        /// Thousandths of GPUs for which the account pays now, although no job holds them.
        charged_gpu_milli: u64 = view.charged_milli,
        /// The number of occurrences after this one.
        times_left: u32 = view.times_left,
        /// The end of the last occurrence, in milliseconds since 1970.
        last_end: Option<u64> = display::moment_ms(view.last_end),
    }
}

impl Listed for ReservationView {
    const KIND: &'static str = "Reservation";
    const HEADERS: &'static [&'static str] = &[
        "NAME",
        "ACCOUNT",
        "CLASS",
        "GPUS",
        "USED",
        "NODES",
        "STATE",
        "START",
        "END",
        "OTHER JOBS",
        "REPEATS LEFT",
    ];
    const WIDE_HEADERS: &'static [&'static str] =
        &["REPEATS LEFT", "OTHER JOBS", "NODES", "CLASS", "USED"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let cell_style = if self.is_on { CellStyle::Good } else { CellStyle::Busy };
        vec![
            Item::of(&self.name),
            Item::of(&self.account),
            Item::maybe(self.class.as_ref()),
            Item::of(self.gpus),
            Item::of(self.used),
            Item::of(self.nodes.len()),
            Item::with(cell_style, state(self)),
            Item::of(display::moment(self.start)),
            Item::of(display::moment(self.end)),
            Item::of(self.others.len() + self.hidden_others as usize),
            Item::of(self.times_left),
        ]
    }

    fn name(&self) -> String {
        self.name.to_string()
    }

    fn json(&self) -> Value {
        to_json(ReservationDocument::from(self))
    }
}
