//! Signs and verifies the batches in the reports of hosts and the orders of homes. The core sees
//! only those with valid signatures.

use fabric_quic::trust::site_key::SiteKey;
use federation_client::statement::SignedBatch;
use federation_core::{Command, State, current_batch};
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::usage::{UsageBatch, UsageEntry};
use specs::wire::peer::{PeerOrders, PeerReport};

use crate::shared::Shared;

/// The certificate of the authority of this site, of a peer or of a former peer.
pub(crate) fn authority_of(shared: &Shared, state: &State, site: &SiteId) -> Option<Vec<u8>> {
    if *site == shared.site {
        return Some(shared.authority().certificate().to_vec());
    }
    let former = state.former_peers.iter().rfind(|it| it.site == *site).map(|it| &it.ca);
    Some(state.peers.get(site).map(|peer| &peer.ca).or(former)?.0.clone())
}

/// At the host.
pub(crate) fn sign_report(shared: &Shared, report: &mut PeerReport) -> Result<(), Fault> {
    if let Some(batch) = report.usage.as_mut().and_then(|usage| usage.batch.as_mut()) {
        batch.receipt.host_signature = sign(shared, batch, SignedBatch::host_text)?;
    }
    Ok(())
}

/// At the home: removes a batch that its host has not signed.
pub(crate) fn check_report(shared: &Shared, state: &State, report: &mut PeerReport) {
    let Some(usage) = &mut report.usage else { return };
    let crypto = &shared.env.crypto;
    let refused = usage.batch.take_if(|batch| {
        let signed = SignedBatch::new(crypto, &batch.receipt, &batch.records);
        !signed.is_some_and(|it| it.is_signed_by_host(crypto, &keys(shared, state, &report.host)))
    });
    if refused.is_some() {
        tracing::warn!(
            host = %report.host,
            "a batch of usage records has an invalid signature; ignoring the batch, so its records \
             stay unsigned"
        );
    }
}

/// At the home.
pub(crate) fn countersign(shared: &Shared, commands: &mut [Command]) -> Result<(), Fault> {
    for command in commands {
        if let Command::AnswerBatch(answer) = command {
            answer.batch.receipt.home_signature =
                sign(shared, &answer.batch, SignedBatch::home_text)?;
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

fn keys(shared: &Shared, state: &State, peer: &SiteId) -> Vec<SiteKey> {
    let sites = [&shared.site, peer].into_iter();
    sites.filter_map(|site| SiteKey::of_authority(&authority_of(shared, state, site)?)).collect()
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
