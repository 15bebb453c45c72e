//! `federation usage statement` and `federation usage verify`.

use std::path::Path;

use clap::Args;
use fabric_quic::crypto::Crypto;
use fabric_quic::trust::site_key::SiteKey;
use federation_client::documents::to_json;
use federation_client::documents::usage::six_decimals;
use federation_client::statement::{self, CloseStatus, StatementTotals, fingerprint};
use federation_client::usage::MissingUsage;
use federation_client::usage::period::parse_month;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::input_file;
use federation_terminal::options::Format;
use federation_terminal::output::{self, Output, note};
use serde_json::{Value, json};
use specs::codec::Blob;
use specs::fault::FaultCode;
use specs::id::SiteId;
use specs::usage::TimeSpan;
use specs::wire::client::{StatementPage, StatementQuery};
use specs::wire::method::rpc;

use super::query;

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
    /// Select an earlier site of the peer's name by one of its keys
    #[arg(long, value_name = "FINGERPRINT")]
    peer_key: Option<String>,
}

pub(super) async fn print(app: &App, args: StatementArgs) -> Outcome<()> {
    let mut client = query::connect(app).await?;
    let mut query = StatementQuery { peer: args.peer, month: args.month, cursor: None };
    let mut batches = Vec::new();
    let mut closes = Vec::new();
    let mut open_reason = None;
    let mut missing = MissingUsage::default();
    let signers = loop {
        let mut page = client.call(rpc::UsageStatement, &query).await?;
        batches.append(&mut page.batches);
        closes.append(&mut page.closes);
        open_reason = open_reason.or(page.open_reason.take());
        missing.add_page(page.missing, &page.awaited_peers);
        missing.add_departed(&page.departed_peers);
        query.cursor = page.cursor;
        if query.cursor.is_none() {
            break signers_of(&page);
        }
    };
    client.close().await;
    let crypto = &app.env().crypto;
    let Some((own, namesakes)) = signers.split_first().filter(|(_, rest)| !rest.is_empty()) else {
        return Err(Failure::internal("the answer lacks a site's key"));
    };
    let peer = select_peer(crypto, namesakes, args.peer_key.as_deref())?;
    let written =
        statement::write(crypto, [own.as_slice(), peer].concat(), args.month, batches, &closes);
    if written.foreign_batches > 0 {
        note(&format!("note: the records of another site named {} are left out", query.peer));
        for key in namesakes.iter().filter_map(|keys| keys.last()).filter(|it| !peer.contains(it)) {
            note(&format!("  for its statement, add --peer-key {}", fingerprint(crypto, key)));
        }
    }
    output::bytes(written.text.as_bytes())?;
    missing.check()?;
    if written.gaps > 0 {
        return Err(Failure::internal("the statement is incomplete: an earlier batch is missing")
            .with_hint(format!("ask the owner of {} for its statement", query.peer)));
    }
    match written.close {
        CloseStatus::Closed => {}
        CloseStatus::Open => {
            // The reason concerns the latest site of the peer's name.
            let reason = open_reason.filter(|_| namesakes[0] == peer);
            let reason = reason.map(|it| format!(": {it}")).unwrap_or_default();
            note(&format!("note: the month is not closed{reason}"));
        }
        CloseStatus::Mismatched => {
            let message =
                "the month's close is left out, because it covers other batches than this site has";
            return Err(Failure::internal(message)
                .with_hint(format!("ask the owner of {} for its statement", query.peer)));
        }
    }
    Ok(())
}

/// The keys of this site, of the peer, and of earlier sites of the peer's name.
fn signers_of(page: &StatementPage) -> Vec<Vec<SiteKey>> {
    let mut sites: Vec<&[Blob]> =
        page.signers.iter().map(|it| it.certificates.as_slice()).collect();
    if sites.is_empty() {
        sites.extend(page.authorities.chunks(1));
    }
    sites
        .iter()
        .map(|site| site.iter().filter_map(|ca| SiteKey::of_authority(&ca.0)).collect())
        .collect()
}

fn select_peer<'a>(
    crypto: &Crypto,
    namesakes: &'a [Vec<SiteKey>],
    wanted: Option<&str>,
) -> Outcome<&'a [SiteKey]> {
    let mut known = Vec::new();
    for keys in namesakes {
        known.extend(keys.iter().map(|key| fingerprint(crypto, key)));
        if wanted.is_none_or(|wanted| known.iter().any(|it| it == wanted)) {
            return Ok(keys);
        }
    }
    Err(Failure::new(FaultCode::NotFound, "no peer of that name has had the key of --peer-key")
        .with_hint(format!("the known keys are {}", known.join(", "))))
}

pub(super) fn check(app: &App, file: &Path, needs_close: bool, output: Output) -> Outcome<()> {
    let crypto = &app.env().crypto;
    let verified = input_file::read_text(file, STATEMENT_BYTES_MAX)
        .map_err(|failure| failure.message().to_owned())
        .and_then(|text| statement::verify(crypto, &text))
        .and_then(|verified| {
            if needs_close && !verified.is_closed {
                return Err("it has no close, so it may lack records".to_owned());
            }
            Ok(verified)
        })
        .map_err(|why| {
            note(&format!("{} does not verify: {why}", input_file::name(file)));
            Failure::Exit(1)
        })?;
    let closed = match &verified.departed_at {
        Some(at) => format!("yes, the statement is complete up to the end of the peering, {at}"),
        None if verified.is_closed => "yes, the statement is complete".into(),
        None => "no, the statement may lack records".into(),
    };
    let mut details = vec![("Month", verified.month.clone()), ("Closed", closed)];
    let mut sites = Vec::new();
    for (site, lent) in verified.sites.iter().zip(&verified.lent) {
        let keys = verified.keys.iter().filter(|key| key.site == *site);
        let fingerprints: Vec<String> = keys.map(|key| fingerprint(crypto, key)).collect();
        // A script that compares one fingerprint must not accept the signatures of a second key.
        let only = fingerprints.first().filter(|_| fingerprints.len() == 1);
        sites.push(json!({
            "site": site.as_str(),
            "key_fingerprint": only,
            "key_fingerprints": fingerprints,
            "lent": rounded(lent),
        }));
        details.push(("Site", site.to_string()));
        details.extend(fingerprints.into_iter().map(|it| ("  Key fingerprint", it)));
        details.push(("  Lent", describe(lent)));
    }
    if output.format() == Format::Json {
        let body = json!({
            "month": verified.month,
            "closed": verified.is_closed,
            "departed_at": verified.departed_at,
            "sites": sites,
            "sha256": verified.sha256,
        });
        return output.document("VerifiedStatement", body);
    }
    details.push(("Digest", verified.sha256));
    output::pairs(&details)?;
    let advice = "the signatures are valid; compare the fingerprints with `federation site show SITE`, or for a \
         former peer with your own site's statement";
    let more =
        if verified.is_closed { "" } else { ", and the digest with that of the other owner" };
    note(&format!("{advice}{more}"));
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
