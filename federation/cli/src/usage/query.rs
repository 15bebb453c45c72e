//! Reads all pages of a usage query.

use std::collections::BTreeMap;

use federation_client::Client;
use specs::fault::FaultCode;
use specs::id::SiteId;
use specs::usage::{Goodput, TimeSpan};
use specs::version::ClusterVersion;
use specs::wire::client::{UsagePage, UsageQuery, UsageRow, UsageView};
use specs::wire::method::rpc;

use crate::app::App;
use crate::error::{Failure, Outcome};

pub(super) struct UsageRows {
    /// Ordered by name.
    pub(super) rows: Vec<UsageRow>,
    /// For [`check_complete`].
    pub(super) missing: MissingUsage,
    pub(super) goodput: Option<Goodput>,
}

/// What the leader lacks.
#[derive(Default)]
pub(super) struct MissingUsage {
    entries: u64,
    /// The peers whose batches it has yet to fetch.
    peers: Vec<String>,
}

impl MissingUsage {
    pub(super) fn add_page(&mut self, missing: u64, awaited_peers: &[SiteId]) {
        self.entries += missing.saturating_sub(awaited_peers.len() as u64);
        self.peers.extend(awaited_peers.iter().map(ToString::to_string));
    }
}

pub(super) fn unfiltered(period: TimeSpan, view: UsageView) -> UsageQuery {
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

pub(super) async fn connect(app: &App) -> Outcome<Client> {
    let mut client = app.client()?;
    match client
        .require_version(ClusterVersion::USAGE, "recording usage")
        .await
        .map_err(Failure::from)
    {
        // The refusal of the request itself names the right that the user lacks.
        Err(failure) if failure.code() != Some(FaultCode::Forbidden) => Err(failure),
        Ok(()) | Err(_) => Ok(client),
    }
}

pub(super) async fn each_page(
    app: &App,
    mut query: UsageQuery,
    mut visit: impl FnMut(UsagePage) -> Outcome<()>,
) -> Outcome<MissingUsage> {
    let mut client = connect(app).await?;
    let mut missing = MissingUsage::default();
    loop {
        let page = client.call(rpc::UsageReport, &query).await?;
        query.cursor = page.cursor;
        missing.add_page(page.missing, &page.awaited_peers);
        visit(page)?;
        if query.cursor.is_none() {
            client.close().await;
            return Ok(missing);
        }
    }
}

pub(super) async fn rows(app: &App, query: UsageQuery) -> Outcome<UsageRows> {
    let mut rows = BTreeMap::new();
    let mut unknown = None;
    let mut goodput = None;
    let missing = each_page(app, query, |page| {
        unknown = unknown.take().or(page.unknown);
        goodput = goodput.take().or(page.goodput);
        for row in page.rows {
            rows.entry((row.name.clone(), row.is_lent))
                .and_modify(|sum: &mut UsageRow| sum.add(&row))
                .or_insert(row);
        }
        Ok(())
    });
    let missing = missing.await?;
    if let Some(unknown) = unknown.filter(|_| rows.is_empty()) {
        return Err(Failure::new(FaultCode::NotFound, format!("there is no {unknown}")).with_hint(
            "`federation usage report --by account` and `--by user` list the names with usage",
        ));
    }
    Ok(UsageRows { rows: rows.into_values().collect(), missing, goodput })
}

/// Fails after the output was printed, so that no script takes it for complete.
pub(super) fn check_complete(MissingUsage { entries, peers }: MissingUsage) -> Outcome<()> {
    if entries > 0 {
        let message = format!(
            "the output may be incomplete: the leader lacks {entries} of the journal's entries"
        );
        return Err(Failure::internal(message).with_hint(
            "a new controller fetches them by itself; if a restored backup lacked them, copy the \
             old `usage/*.log`; after damage, stop the controller, move its folder `usage` aside \
             and start it",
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
    Err(Failure::internal(message).with_hint(format!(
        "it fetches them by itself from site version {} on, if the peer is reachable and its \
         release supports that version; the leader's log has the obstacle",
        ClusterVersion::COPIES
    )))
}
