//! Signs and verifies the batches and closes in the reports of hosts and the orders of homes. The
//! core sees only those with valid signatures.

use fabric_quic::trust::site_key::SiteKey;
use federation_client::statement::{SignedBatch, SignedClose};
use federation_core::{Command, State, current_batch};
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::usage::{ClosingReport, MonthClose, UsageBatch, UsageEntry};
use specs::wire::peer::{PeerOrders, PeerReport};

use crate::access::peer_keys::certificates_of;
use crate::shared::Shared;

/// The keys of this site, of a peer or of a former peer, the oldest first.
pub(crate) fn keys_of(shared: &Shared, state: &State, site: &SiteId) -> Vec<SiteKey> {
    certificates_of(shared, state, site)
        .iter()
        .filter_map(|ca| SiteKey::of_authority(&ca.0))
        .collect()
}

/// At the host.
pub(crate) fn sign_report(shared: &Shared, report: &mut PeerReport) -> Result<(), Fault> {
    if let Some(batch) = report.usage.as_mut().and_then(|usage| usage.batch.as_mut()) {
        batch.receipt.host_signature = sign(shared, batch, SignedBatch::host_text)?;
    }
    let closing = report.usage.as_mut().and_then(|usage| usage.closing.as_mut());
    if let Some(close) = closing.and_then(|closing| closing.proposal.as_mut()) {
        close.first_signature = sign_close(shared, close)?;
    }
    Ok(())
}

/// At the home: removes a batch that its host has not signed with its current key.
pub(crate) fn check_report(shared: &Shared, state: &State, report: &mut PeerReport) {
    let Some(usage) = &mut report.usage else { return };
    if let Some(closing) = &mut usage.closing {
        check_closing(shared, state, &report.host, closing);
    }
    let crypto = &shared.env.crypto;
    let refused = usage.batch.take_if(|batch| {
        let signed = SignedBatch::new(crypto, &batch.receipt, &batch.records);
        let current = keys_of(shared, state, &report.host).pop();
        !signed.is_some_and(|it| it.is_signed_by_host(crypto, current.as_slice()))
    });
    if refused.is_some() {
        tracing::warn!(
            host = %report.host,
            "a batch of usage records has an invalid signature; ignoring the batch, so its records \
             stay unsigned"
        );
    }
}

/// Removes a proposal without the signature of the peer's current key, and a close without both.
fn check_closing(shared: &Shared, state: &State, peer: &SiteId, closing: &mut ClosingReport) {
    let crypto = &shared.env.crypto;
    let proposal = closing.proposal.take_if(|close| {
        let current = keys_of(shared, state, peer).pop();
        !SignedClose::new(close).is_signed_by_first(crypto, current.as_slice())
    });
    let signed = closing.signed.take_if(|close| {
        SignedClose::new(close).signers(crypto, &keys(shared, state, peer)).is_none()
    });
    if proposal.or(signed).is_some() {
        tracing::warn!(%peer, "a month's close has an invalid signature; the month stays open");
    }
}

/// At the home.
pub(crate) fn countersign(shared: &Shared, commands: &mut [Command]) -> Result<(), Fault> {
    for command in commands {
        if let Command::AnswerBatch(answer) = command {
            answer.batch.receipt.home_signature =
                sign(shared, &answer.batch, SignedBatch::home_text)?;
        }
        if let Command::CloseMonths(command) = command
            && command.countersigned_at.is_some()
        {
            command.close.second_signature = sign_close(shared, &command.close)?;
        }
    }
    Ok(())
}

/// At the host: removes a receipt unless both sites have signed it for the current batch.
pub(crate) fn check_orders(shared: &Shared, state: &State, orders: &mut PeerOrders) {
    let Some(receipt) = orders.receipt.take() else { return };
    let batch = current_batch(state, &orders.home).filter(|it| it.receipt.number == receipt.number);
    let Some(batch) = batch else { return };
    let crypto = &shared.env.crypto;
    let signed = SignedBatch::new(crypto, &receipt, &batch.records);
    if signed.is_some_and(|it| it.is_signed_by_both(crypto, &keys(shared, state, &orders.home))) {
        orders.receipt = Some(receipt);
    } else {
        tracing::warn!(
            home = %orders.home,
            "a receipt for usage records has an invalid signature; ignoring it and sending the \
             batch again"
        );
    }
}

/// Removes the batches that do not have the signatures of this site and the peer.
pub(crate) fn check_fetched(
    shared: &Shared,
    state: &State,
    peer: &SiteId,
    batches: &mut Vec<UsageEntry>,
) {
    let crypto = &shared.env.crypto;
    let keys = keys(shared, state, peer);
    batches.retain(|entry| {
        let records = entry.records.iter().map(|it| &it.record);
        let signed = entry.receipt.as_ref().and_then(|it| SignedBatch::new(crypto, it, records));
        signed.is_some_and(|it| it.is_signed_by_both(crypto, &keys))
    });
}

/// Replaced keys count too, because a receipt is stored once and sent later.
fn keys(shared: &Shared, state: &State, peer: &SiteId) -> Vec<SiteKey> {
    [&shared.site, peer].map(|site| keys_of(shared, state, site)).concat()
}

fn sign(
    shared: &Shared,
    batch: &UsageBatch,
    text: fn(&SignedBatch) -> String,
) -> Result<Blob, Fault> {
    SignedBatch::new(&shared.env.crypto, &batch.receipt, &batch.records)
        .and_then(|signed| shared.authority().sign(text(&signed).as_bytes()).ok())
        .map(Blob)
        .ok_or_else(|| Fault::new(FaultCode::Internal, "cannot sign a batch of usage records"))
}

fn sign_close(shared: &Shared, close: &MonthClose) -> Result<Blob, Fault> {
    let signature = shared.authority().sign(SignedClose::new(close).text().as_bytes());
    signature.map(Blob).map_err(|error| {
        Fault::new(FaultCode::Internal, format!("cannot sign a month's close: {error}"))
    })
}
