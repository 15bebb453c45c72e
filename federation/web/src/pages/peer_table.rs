//! The overview's table: one row for each peer, and their totals.

use askama::Template;
use askama::filters::HtmlSafe;
use specs::usage::TimeSpan;
use specs::wire::client::{LoanCounts, PeerOverview};

use super::attention::peer_badge;
use super::request::PageRequest;
use super::usage_sums;
use crate::widgets::state::Badge;
use crate::widgets::text::{euros, number};

#[derive(Template)]
#[template(path = "widgets/peer_table.html")]
pub(super) struct PeerTable {
    rows: Vec<PeerRow>,
    total: PeerSums,
    has_earnings: bool,
}

impl HtmlSafe for PeerTable {}

struct PeerRow {
    name: String,
    /// Its own page, or this site's rules for it.
    link: Option<String>,
    badge: Badge,
    sums: PeerSums,
}

#[derive(Clone, Copy, Default)]
struct PeerSums {
    free: u32,
    fit: u32,
    borrowed: LoanCounts,
    lent: LoanCounts,
    earned: f64,
}

impl PeerTable {
    pub(super) async fn read(request: &mut PageRequest, peers: &[PeerOverview]) -> Self {
        let has_earnings = request.user.sees_all_accounts && !peers.is_empty();
        let month = TimeSpan::month_of(request.now);
        let lent = if has_earnings { usage_sums::lent(request, month).await } else { Vec::new() };
        let mut table = Self { rows: Vec::new(), total: PeerSums::default(), has_earnings };
        for peer in peers {
            let view = &peer.site;
            let earned = lent.iter().find(|row| row.name == view.site.as_str());
            let sums = PeerSums {
                free: view.capacity.iter().map(|class| class.free.0).sum(),
                fit: view.capacity.iter().map(|class| class.total.0).sum(),
                borrowed: peer.borrowed,
                lent: peer.lent,
                earned: earned.and_then(usage_sums::earned).unwrap_or(0.0),
            };
            table.total.add(sums);
            let rules = has_earnings.then(|| "/lending".to_owned());
            let link = request.peer_page(&view.site, "/").or(rules);
            table.rows.push(PeerRow {
                name: view.site.to_string(),
                link,
                badge: peer_badge(peer),
                sums,
            });
        }
        table
    }

    /// True if the plots would not fit on one screen below the table.
    pub(super) fn is_long(&self) -> bool {
        self.rows.len() > 6
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }
}

impl PeerSums {
    fn add(&mut self, other: Self) {
        self.free += other.free;
        self.fit += other.fit;
        self.earned += other.earned;
        for (sum, loans) in [(&mut self.borrowed, other.borrowed), (&mut self.lent, other.lent)] {
            sum.gpus += loans.gpus;
            sum.recalled += loans.recalled;
        }
    }

    fn gpus_text(&self) -> String {
        format!("{} of {}", number(self.free), number(self.fit))
    }

    /// The borrowed and the lent GPUs, each with its colour and its label.
    fn loans(&self) -> [(&'static str, &'static str, LoanCounts); 2] {
        [("borrowed", "Borrowed", self.borrowed), ("lent", "Lent", self.lent)]
    }

    fn earned_text(&self) -> String {
        euros(Some(self.earned))
    }
}
