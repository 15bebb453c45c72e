//! The entries of the lists that name what is wrong: GPUs, nodes, links, stores and waits.

use askama::Template;
use askama::filters::HtmlSafe;
use federation_client::documents::{CellStyle, gpu, job, site};
use specs::job::files::size_text;
use specs::unit::Timestamp;
use specs::wire::client::{
    FailedCheck, GpuFitness, GpuView, JobView, PeerOverview, QuotaView, SiteOverview, StoreView,
};

use super::accounts::is_at_quota;
use crate::widgets::job_table::{last_outcome, waiting_since};
use crate::widgets::prose::{Prose, prose};
use crate::widgets::state::{Badge, badge, gpu_badge, node_badge};
use crate::widgets::text::{counted, duration, link};

#[derive(Template, Default)]
#[template(path = "widgets/attention.html")]
pub(super) struct AttentionList {
    entries: Vec<AttentionEntry>,
}

impl HtmlSafe for AttentionList {}

struct AttentionEntry {
    /// Absent for the number of further entries.
    badge: Option<Badge>,
    name: String,
    /// Empty if the object has no page.
    link: String,
    reason: Prose,
}

impl AttentionList {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn add(&mut self, badge: Badge, name: String, link: String, reason: &str) {
        self.entries.push(AttentionEntry { badge: Some(badge), name, link, reason: prose(reason) });
    }

    /// `link` leads to a longer list, and may be empty.
    fn add_rest(&mut self, total: u32, listed: usize, noun: &str, link: &str) {
        let rest = total.saturating_sub(u32::try_from(listed).unwrap_or(u32::MAX));
        if rest > 0 {
            let name = counted(rest, &format!("further {noun}"));
            self.entries.push(AttentionEntry {
                badge: None,
                name,
                link: link.into(),
                reason: prose(""),
            });
        }
    }

    fn add_gpus(&mut self, gpus: &[GpuView], fitness: GpuFitness) {
        for view in gpus {
            let link = format!("/nodes/{}#gpu-{}", view.node, view.index);
            let name = format!("{}/{}", view.node, view.index);
            self.add(gpu_badge(view, fitness), name, link, &gpu::why(view));
        }
    }

    /// Adds at most `limit` faulty GPUs, and as many nodes that are out of service.
    pub(super) fn add_faults(
        &mut self,
        site: &SiteOverview,
        limit: usize,
        link: &str,
        now: Timestamp,
    ) {
        let gpus = &site.faulty_gpus[..site.faulty_gpus.len().min(limit)];
        self.add_gpus(gpus, GpuFitness::Faulty);
        self.add_rest(site.faulty_gpu_count, gpus.len(), "faulty GPU", link);
        let nodes = &site.unfit_nodes[..site.unfit_nodes.len().min(limit)];
        for unfit in nodes {
            let mut reason = unfit.outage.reason.clone();
            if unfit.outage.since != Timestamp::ZERO {
                reason += &format!(", for {}", duration(now.since(unfit.outage.since)));
            }
            let badge = node_badge(unfit.state, unfit.is_drained);
            self.add(badge, unfit.node.to_string(), format!("/nodes/{}", unfit.node), &reason);
        }
        self.add_rest(site.unfit_node_count, nodes.len(), "unfit node", link);
    }

    pub(super) fn add_failed_check(&mut self, check: &FailedCheck) {
        let FailedCheck { first_node, finding, node_count } = check;
        let name = format!("{} on {}", finding.check(), counted(*node_count, "node"));
        let reason = format!("{}; {}", finding.detail, finding.advice);
        self.add(badge("faulty", "check failed"), name, format!("/nodes/{first_node}"), &reason);
    }

    pub(super) fn add_testing(&mut self, site: &SiteOverview, limit: usize) {
        let gpus = &site.testing_gpus[..site.testing_gpus.len().min(limit)];
        self.add_gpus(gpus, GpuFitness::Testing);
        self.add_rest(site.testing_gpu_count, gpus.len(), "untested GPU", "");
    }

    pub(super) fn add_peer(&mut self, peer: &PeerOverview) {
        let view = &peer.site;
        if site::state(view).0 != CellStyle::Bad {
            return;
        }
        let silence = view.heard.map(|span| format!(" for {}", duration(span))).unwrap_or_default();
        let reason =
            if view.trouble.is_empty() { &format!("no contact{silence}") } else { &view.trouble };
        self.add(peer_badge(peer), view.site.to_string(), String::new(), reason);
    }

    pub(super) fn add_store(&mut self, view: &StoreView) {
        let name = format!("store {}", view.store.name);
        if !view.is_up {
            return self.add(
                badge("down", "down"),
                name,
                String::new(),
                "see `federation store ls`",
            );
        }
        if let Some(copies) = &view.single_copies {
            self.add(badge("faulty", "one copy"), name.clone(), String::new(), &copies.to_string());
        }
        if view.is_full {
            let reason =
                format!("{} used, little is free or evictable", size_text(view.used_bytes));
            self.add(badge("faulty", "full"), name, String::new(), &reason);
        }
    }

    /// Adds at most `limit` reasons for which the jobs or the files of accounts have to wait.
    pub(super) fn add_blocked(&mut self, views: &[QuotaView], limit: usize) {
        let before = self.entries.len();
        for view in views {
            let page = link("/accounts", &[("account", view.account.as_str())]);
            if view.budget.is_some_and(|budget| budget.is_spent()) {
                let name = format!("budget of {}", view.account);
                self.add(badge("faulty", "spent"), name, page.clone(), "none of its jobs starts");
            }
            self.add_storage(view);
        }
        for view in views.iter().filter(|view| is_at_quota(view)) {
            let page = link("/accounts", &[("account", view.account.as_str())]);
            let name = format!("quota of {}", view.account);
            self.add(badge("testing", "reached"), name, page, "its further jobs wait");
        }
        let count = u32::try_from(self.entries.len() - before).unwrap_or(u32::MAX);
        self.entries.truncate(before + limit);
        self.add_rest(count, limit, "account limit", "/accounts");
    }

    pub(super) fn add_refusals(&mut self, count: usize) {
        if count > 0 {
            let name = counted(count.try_into().unwrap_or(u32::MAX), "sign-in");
            self.add(badge("testing", "refused"), name, "/users".into(), "an admin can admit them");
        }
    }

    /// Adds an account whose storage is more than nine tenths full.
    pub(super) fn add_storage(&mut self, view: &QuotaView) {
        let stored = view.stored_bytes;
        let Some(max) = view.storage_max_bytes.filter(|max| stored > max - max / 10) else {
            return;
        };
        let state =
            if stored >= max { badge("faulty", "full") } else { badge("testing", "almost full") };
        let reason = format!(
            "{} of {} used. Files that do not fit are not saved; delete some, or ask an operator \
             for more space",
            size_text(stored),
            size_text(max)
        );
        let page = link("/storage", &[("account", view.account.as_str())]);
        self.add(state, format!("storage of {}", view.account), page, &reason);
    }

    pub(super) fn add_longest_wait(&mut self, view: &JobView, now: Timestamp) {
        let waited = duration(now.since(waiting_since(view)));
        let reason = format!("has waited {waited}, the longest{}", last_outcome(view));
        self.add(badge("queued", "queued"), job::name(view), format!("/jobs/{}", view.id), &reason);
    }
}

pub(super) fn peer_badge(peer: &PeerOverview) -> Badge {
    match site::state(&peer.site) {
        (CellStyle::Bad, _) if peer.site.trouble.is_empty() => badge("down", "link cut"),
        (CellStyle::Bad, word) => badge("down", word),
        (CellStyle::Good, word) => badge("fit", word),
        (CellStyle::Busy | CellStyle::Plain, word) => badge("testing", word),
    }
}
