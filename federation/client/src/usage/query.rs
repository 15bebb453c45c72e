//! Reads all pages of a usage query.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use specs::fault::FaultCode;
use specs::id::SiteId;
use specs::unit::Millis;
use specs::usage::{Efficiency, Goodput, TimeSpan};
use specs::version::ClusterVersion;
use specs::wire::client::{UsagePage, UsageQuery, UsageRow, UsageView};
use specs::wire::method::rpc;

use crate::documents::usage::JobUsageDocument;
use crate::{Client, ClientError, ClientResult};

pub struct UsagePages {
    /// None after the last page.
    query: Option<UsageQuery>,
    pub missing: MissingUsage,
}

pub struct UsageRows {
    /// Ordered by name.
    pub rows: Vec<UsageRow>,
    pub missing: MissingUsage,
    /// Present for a job that has started. The largest loss comes first.
    pub goodput: Option<Goodput>,
}

/// What the leader lacks.
#[derive(Default)]
pub struct MissingUsage {
    entries: u64,
    /// The peers whose batches it has yet to fetch.
    peers: Vec<String>,
    /// The peers among them that are no longer joined.
    departed: Vec<String>,
}

pub fn unfiltered(period: TimeSpan, view: UsageView) -> UsageQuery {
    UsageQuery {
        period,
        view,
        label: String::new(),
        account: None,
        user: None,
        job: None,
        cursor: None,
    }
}

/// The query for all attempts of a job or an array.
pub fn of_job(text: &str) -> UsageQuery {
    UsageQuery { job: Some(text.into()), ..unfiltered(TimeSpan::ALWAYS, UsageView::ByJob) }
}

impl UsagePages {
    pub fn new(query: UsageQuery) -> Self {
        Self { query: Some(query), missing: MissingUsage::default() }
    }

    /// The next page; `None` after the last.
    pub async fn read(&mut self, client: &mut Client) -> ClientResult<Option<UsagePage>> {
        let Some(query) = self.query.take() else { return Ok(None) };
        let page = client.call(rpc::UsageReport, &query).await?;
        self.missing.add_page(page.missing, &page.awaited_peers);
        self.missing.add_departed(&page.departed_peers);
        self.query = page.cursor.map(|cursor| UsageQuery { cursor: Some(cursor), ..query });
        Ok(Some(page))
    }
}

impl UsageRows {
    pub async fn read(client: &mut Client, query: UsageQuery) -> ClientResult<Self> {
        let mut pages = UsagePages::new(query);
        let mut rows = BTreeMap::new();
        let mut unknown = None;
        let mut goodput: Option<Goodput> = None;
        while let Some(page) = pages.read(client).await? {
            unknown = unknown.or(page.unknown);
            goodput = goodput.or(page.goodput).filter(|it| it.elapsed() > Millis::ZERO);
            for row in page.rows {
                rows.entry((row.name.clone(), row.is_lent))
                    .and_modify(|sum: &mut UsageRow| sum.add(&row))
                    .or_insert(row);
            }
        }
        if let Some(unknown) = unknown.filter(|_| rows.is_empty()) {
            let error = ClientError::new(FaultCode::NotFound, format!("there is no {unknown}"));
            return Err(error.with_hint(
                "`federation usage report --by account` and `--by user` list the names with usage",
            ));
        }
        if let Some(goodput) = &mut goodput {
            goodput.losses.sort_by_key(|loss| Reverse(loss.total()));
        }
        Ok(Self { rows: rows.into_values().collect(), missing: pages.missing, goodput })
    }

    pub fn total(&self) -> UsageRow {
        let mut sum = UsageRow::default();
        self.rows.iter().for_each(|row| sum.add(row));
        let efficiencies = self.rows.iter().map(|row| row.efficiency);
        UsageRow { efficiency: efficiencies.fold(Efficiency::default(), Efficiency::plus), ..sum }
    }

    /// The document for the query of [`of_job`].
    pub fn job_document(&self, text: &str) -> JobUsageDocument {
        let name = if let [only] = self.rows.as_slice() { only.name.as_str() } else { text };
        let total = UsageRow { name: name.into(), ..self.total() };
        let goodput = self.goodput.as_ref().map(Into::into);
        JobUsageDocument { goodput, ..JobUsageDocument::from(&total) }
    }
}

impl MissingUsage {
    pub fn add_page(&mut self, missing: u64, awaited_peers: &[SiteId]) {
        self.entries += missing.saturating_sub(awaited_peers.len() as u64);
        self.peers.extend(awaited_peers.iter().map(ToString::to_string));
    }

    pub fn add_departed(&mut self, peers: &[SiteId]) {
        self.departed.extend(peers.iter().map(ToString::to_string));
    }

    /// Fails if anything is missing, so that no program takes the output for complete.
    pub fn check(&self) -> ClientResult<()> {
        let Self { entries, peers, departed } = self;
        if *entries > 0 {
            let message = format!(
                "the output may be incomplete: the leader lacks {entries} of the journal's entries"
            );
            return Err(ClientError::internal(message).with_hint(
                "a new controller fetches them by itself; if a restored backup lacked them, copy \
                 the old `usage/*.log`; after damage, stop the controller, move its folder `usage` \
                 aside and start it",
            ));
        }
        if !departed.is_empty() {
            let message = format!(
                "the output may lack signed hours: this site was restored, and its peering with {} \
                 ended before it had fetched their records",
                departed.join(", ")
            );
            return Err(ClientError::internal(message).with_hint(
                "join that site again with a token, which fetches the records, and then leave it; or \
                 ask its owner for `federation usage statement`",
            ));
        }
        if peers.is_empty() {
            return Ok(());
        }
        let message = format!(
            "the output may be incomplete: this site was restored, and has not fetched the records \
             that it has signed with {}, or is still recovering",
            peers.join(", ")
        );
        Err(ClientError::internal(message).with_hint(format!(
            "it fetches them by itself from site version {} on, if the peer is reachable and its \
             release supports that version; `federation doctor` names a peer that is not",
            ClusterVersion::COPIES
        )))
    }
}
