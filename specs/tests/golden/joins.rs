//! Messages with which sites join, nodes enrol and certificates are renewed.

use specs::codec::Blob;
use specs::id::{Incarnation, TokenId};
use specs::wire::rotation::{KeyChain, ReportKeys, RotationRecord};
use specs::wire::{client, join};

use super::values::{node, site};
use super::{Sample, sample};

pub(crate) fn all() -> Vec<Sample> {
    let token = TokenId(0x00ff_0000_0000_0000_0000_0000_0000_0001);
    vec![
        sample(&ReportKeys { host: Some(Blob(vec![1; 32])), home: Some(Blob(vec![2; 32])) }),
        sample(&key_chain()),
        sample(&key_chain().records[0]),
        sample(&join::SiteBundle {
            site: site("giga"),
            ca: Blob(vec![0x30, 5]),
            addresses: vec!["giga.example:7000".to_owned()],
            country: "NL".to_owned(),
            version: 1,
            chain: Some(key_chain()),
            former: vec![Blob(vec![13; 32])],
        }),
        sample(&listed_site()),
        sample(&signed_bundle()),
        sample(&awaited_site()),
        sample(&unknown_caller()),
        sample(&join::ListedJoin { caller: signed_bundle(), expected: listed_site() }),
        sample(&client::ListedSites { sites: vec![listed_site()] }),
        sample(&client::AcceptPeerCountry {
            peer: listed_site().site,
            country: listed_site().country,
        }),
        sample(&join::JoinRequest {
            token,
            bundle: Blob(vec![0x0a, 4]),
            proof: Blob(vec![6; 32]),
            signature: Blob(vec![7; 64]),
        }),
        sample(&join::JoinAccept { bundle: Blob(vec![0x0a, 5]), proof: Blob(vec![8; 32]) }),
        sample(&join::RenewRequest {
            accepts_short: true,
            certificate: Blob(vec![0x30, 6]),
            signature: Blob(vec![7; 4]),
        }),
        sample(&join::RenewAccept { certificate: Blob(vec![0x30, 7]) }),
        sample(&join::EnrolRequest {
            token,
            node: node("n06"),
            csr: Blob(vec![0x30, 6]),
            proof: Blob(vec![9; 32]),
        }),
        sample(&join::EnrolAccept {
            spread: specs::unit::Millis(20_000),
            certificate: Blob(vec![0x30, 7]),
            ca: Blob(vec![0x30, 8]),
            controllers: vec!["c1.berlin:7000".to_owned(), "c2.berlin:7000".to_owned()],
            proof: Blob(vec![10; 32]),
            incarnation: Incarnation(3),
        }),
    ]
}

pub(crate) fn key_chain() -> KeyChain {
    let record = RotationRecord {
        number: 1,
        ca: Blob(vec![0x30, 9]),
        next: Blob(vec![11; 32]),
        signature: Blob(vec![12; 4]),
    };
    KeyChain { records: vec![record] }
}

fn listed_site() -> join::ListedSite {
    join::ListedSite {
        site: "giga".parse().unwrap(),
        country: "FR".parse().unwrap(),
        addresses: vec!["giga.example:7000".into()],
        key_hash: Blob(vec![1]),
    }
}

fn signed_bundle() -> join::SignedBundle {
    join::SignedBundle { bundle: Blob(vec![2]), signature: Blob(vec![3]) }
}

pub(crate) fn awaited_site() -> client::AwaitedSite {
    client::AwaitedSite { listed: listed_site(), obstacle: "no answer".into(), is_mismatch: true }
}

pub(crate) fn unknown_caller() -> client::UnknownCaller {
    client::UnknownCaller { kind: client::CallerKind::Store, name: "s2".into() }
}
