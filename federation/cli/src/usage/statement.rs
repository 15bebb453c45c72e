//! `federation usage statement` and `federation usage verify`.

use std::path::Path;

use clap::Args;
use fabric_quic::trust::site_key::SiteKey;
use federation_client::documents::to_json;
use federation_client::documents::usage::six_decimals;
use federation_client::statement::{self, StatementTotals, fingerprint};
use serde_json::{Value, json};
use specs::id::SiteId;
use specs::usage::TimeSpan;
use specs::wire::client::StatementQuery;
use specs::wire::method::rpc;

use super::period::parse_month;
use super::query;
use crate::app::App;
use crate::error::{Failure, Outcome};
use crate::input_file;
use crate::options::Format;
use crate::output::{self, Output, note};

/// About 30 million records.
const STATEMENT_BYTES_MAX: u64 = 16 << 30;

#[derive(Debug, Args)]
pub(crate) struct StatementArgs {
    /// A peer, or a former one
    #[arg(long)]
    peer: SiteId,
    /// A month in UTC, such as `2026-12`
    #[arg(long, value_parser = parse_month, value_name = "YYYY-MM")]
    month: TimeSpan,
}

pub(super) async fn print(app: &App, args: StatementArgs) -> Outcome<()> {
    let mut client = query::connect(app).await?;
    let mut query = StatementQuery { peer: args.peer, month: args.month, cursor: None };
    let mut batches = Vec::new();
    let mut missing = query::MissingUsage::default();
    let authorities = loop {
        let page = client.call(rpc::UsageStatement, &query).await?;
        batches.extend(page.batches);
        missing.add_page(page.missing, &page.awaited_peers);
        query.cursor = page.cursor;
        if query.cursor.is_none() {
            break page.authorities;
        }
    };
    client.close().await;
    let keys: Vec<_> = authorities.iter().filter_map(|ca| SiteKey::of_authority(&ca.0)).collect();
    let keys = keys.try_into().map_err(|_| Failure::internal("the answer lacks a site's key"))?;
    let written = statement::write(&app.env().crypto, keys, args.month, batches);
    if written.foreign_batches > 0 {
        note(&format!("note: the records of an earlier site named {} are left out", query.peer));
    }
    output::bytes(written.text.as_bytes())?;
    query::check_complete(missing)?;
    if written.gaps > 0 {
        return Err(Failure::internal("the statement is incomplete: an earlier batch is missing")
            .with_hint(format!("ask the owner of {} for its statement", query.peer)));
    }
    Ok(())
}

pub(super) fn check(app: &App, file: &Path, output: Output) -> Outcome<()> {
    let crypto = &app.env().crypto;
    let verified = input_file::read_text(file, STATEMENT_BYTES_MAX)
        .map_err(|failure| failure.message().to_owned())
        .and_then(|text| statement::verify(crypto, &text))
        .map_err(|why| {
            note(&format!("{} does not verify: {why}", input_file::name(file)));
            Failure::Exit(1)
        })?;
    let mut details = vec![("Month", verified.month.clone())];
    let mut sites = Vec::new();
    for (key, lent) in verified.keys.iter().zip(&verified.lent) {
        let fingerprint = fingerprint(crypto, key);
        sites.push(json!({"site": key.site.as_str(), "key_fingerprint": fingerprint, "lent": rounded(lent)}));
        details.extend([
            ("Site", key.site.to_string()),
            ("  Key fingerprint", fingerprint),
            ("  Lent", describe(lent)),
        ]);
    }
    if output.format() == Format::Json {
        let body = json!({"month": verified.month, "sites": sites, "sha256": verified.sha256});
        return output.document("VerifiedStatement", body);
    }
    details.push(("Digest", verified.sha256));
    output::pairs(&details)?;
    note(
        "the signatures are valid; compare the fingerprints with `federation site show SITE`, \
         and the digest with that of the other owner",
    );
    Ok(())
}

fn rounded(totals: &StatementTotals) -> Value {
    let mut json = to_json(totals);
    for value in
        json.as_object_mut().into_iter().flat_map(|it| it.values_mut()).filter(|it| it.is_f64())
    {
        *value = value.as_f64().map(six_decimals).into();
    }
    json
}

fn describe(totals: &StatementTotals) -> String {
    let mut text =
        format!("{} {}", totals.records, if totals.records == 1 { "record" } else { "records" });
    for (value, unit) in [
        (Some(totals.gpu_hours), "GPU-hours"),
        (Some(totals.energy_kwh), "kWh"),
        (totals.co2_kg, "kg CO2"),
        (totals.water_litres, "l water"),
        (totals.cost_eur, "EUR"),
    ] {
        text.extend(value.map(|value| format!(", {} {unit}", six_decimals(value))));
    }
    text
}
