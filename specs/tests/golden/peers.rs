//! One value of every message between sites.

use specs::codec::Blob;
use specs::id::{Epoch, GpuIndex, GrantId, HeartbeatSeq, Revision};
use specs::job::packed::PackedSpec;
use specs::job::platform::{Platform, PlatformNeed, VersionNumber};
use specs::site::PeeringStage;
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::wire::agent::{DesiredState, LogStream};
use specs::wire::client;
use specs::wire::peer::{self, GuestPhase};
use specs::wire::rotation::FormerRevisions;

use super::health::signed_proof;
use super::values::{
    capacity, class, country, endpoint, facts, job, link_error, needs, node, outcome, site, spec,
    telling_capacity,
};
use super::{Sample, files, images, lending, sample, signals};

fn slot() -> peer::Slot {
    peer::Slot {
        stay_max: Some(Millis(3_600_000)),
        node: node("g04"),
        class: class("h200"),
        gpus: GpuCount(6),
        facts: None,
        cpu_milli: 0,
        memory_mib: 0,
        node_gpus: GpuCount::ZERO,
        which: vec![],
        notice: lending::SPAN,
        separates_networks: false,
        is_network_taken: false,
    }
}

fn carrying_slot() -> peer::Slot {
    let facts = Some(Box::new(facts()));
    let node_gpus = GpuCount(8);
    let which = vec![slot_gpu()];
    peer::Slot {
        facts,
        cpu_milli: 168_000,
        memory_mib: 1_572_864,
        node_gpus,
        which,
        separates_networks: true,
        is_network_taken: true,
        ..slot()
    }
}

fn slot_gpu() -> peer::SlotGpu {
    peer::SlotGpu { index: GpuIndex(5), proof: Revision(88) }
}

fn proof_key() -> peer::ProofKey {
    peer::ProofKey { node: node("g04"), index: GpuIndex(5), number: Revision(88) }
}

fn shown_proof() -> peer::ShownProof {
    peer::ShownProof { key: proof_key(), age: Millis(3_600_000), proof: signed_proof() }
}

fn loan_slot() -> peer::LoanSlot {
    peer::LoanSlot {
        grant: GrantId(13),
        node: node("g05"),
        class: class("h200"),
        gpus: GpuCount(7),
        which: vec![GpuIndex(5), GpuIndex(6)],
    }
}

fn needy_demand() -> peer::Demand {
    peer::Demand {
        needs: Some(Box::new(needs())),
        attempts: vec![super::engines::demanded_attempt()],
        repair: Some(Box::new(repair_demand())),
        elastic: Some(Box::new(elastic_demand())),
        knows_networks: true,
        has_fixed_ports: true,
        inputs: vec![super::prefetch::input().key()],
        network_account: "acme".parse().ok(),
        ..demand()
    }
}

fn repair_demand() -> peer::RepairDemand {
    peer::RepairDemand { nodes: vec![slot().node], missing: vec![0], avoided: vec![slot().node] }
}

fn elastic_demand() -> peer::ElasticDemand {
    let sizes = specs::job::elastic::ElasticSize { max: 4, min: 2, step: 1 };
    peer::ElasticDemand { sizes, running: vec![slot().node] }
}

pub(crate) fn lend_offer() -> peer::LendOffer {
    let detail = Some(offer_detail());
    peer::LendOffer { class: class("b200"), idle: GpuCount(8), lendable: GpuCount(16), detail }
}

fn offer_detail() -> peer::OfferDetail {
    let stay_max = Some(Millis(3_600_000));
    let nodes =
        peer::OfferedNodes { nodes: 4, gpus: GpuCount(6), gpus_soon: GpuCount(8), stay_max };
    peer::OfferDetail {
        limit: GpuCount(64),
        lendable_soon: GpuCount(24),
        nodes: vec![nodes],
        saved: GpuCount(2),
    }
}

fn grant_report() -> peer::GrantReport {
    peer::GrantReport { grant: GrantId(14), slots: vec![slot()], recalled: true }
}

fn guest_report() -> peer::GuestReport {
    peer::GuestReport {
        job: job(),
        epoch: Epoch(5),
        phase: GuestPhase::Ended,
        outcome: Some(outcome()),
        started_at: Timestamp(1_780_000_000_007),
        ended_at: Timestamp(1_780_000_000_008),
        nodes: vec![node("g06")],
        endpoint: Some(endpoint()),
        image: Some(images::resolved()),
        pull: Some(images::PROGRESS),
        is_recalled: true,
        has_fixed_work_folder: true,
        has_gpu_fault: true,
        saved_at: Some(Timestamp(1_780_000_000_008)),
        condition: Some(super::failures::condition().into()),
    }
}

fn loan_body() -> peer::LoanBody {
    peer::LoanBody {
        alias: Some(70_001),
        slots: vec![loan_slot()],
        spec: PackedSpec::from(&*spec()),
        array_index: 4,
        submitter: "ada@berlin".to_owned(),
        account_generation: Revision(58),
        credential: Some(images::credential()),
        secrets: vec![super::secrets::of_attempt()],
        notice: Some(lending::NOTICE),
        files: Some(Box::new(files::start_files())),
        billing: Some(super::usage::BILLING),
    }
}

fn loan_order() -> peer::LoanOrder {
    peer::LoanOrder {
        signals: vec![super::script_jobs::signal_order()],
        job: job(),
        epoch: Epoch(6),
        want: DesiredState::Run,
        body: Some(loan_body()),
        time_limit: Some(Millis(172_800_000)),
        is_restart: true,
    }
}

fn demand() -> peer::Demand {
    let class = Some(class("b200"));
    peer::Demand {
        stay: Some(Millis(600_000)),
        class,
        nodes: 4,
        gpus_per_node: GpuCount(8),
        count: 3,
        needs: None,
        attempts: Vec::new(),
        repair: None,
        elastic: None,
        knows_networks: false,
        has_fixed_ports: false,
        inputs: Vec::new(),
        network_account: None,
    }
}

pub(crate) fn dialled() -> peer::DialResult {
    let error = "no answer in 3 s".to_owned();
    peer::DialResult { address: "g1.giga:7000".to_owned(), error, span: Millis(3_000) }
}

const FORMER: FormerRevisions = FormerRevisions { obeyed: Revision(83), seen: Revision(84) };

fn peer_report() -> peer::PeerReport {
    peer::PeerReport {
        follows_countries: true,
        host: site("giga"),
        revision: Revision(85),
        question: HeartbeatSeq(902),
        obeyed: Revision(86),
        former: Some(FORMER),
        answered: HeartbeatSeq(903),
        guests: vec![guest_report()],
        grants: vec![grant_report()],
        capacity: vec![capacity()],
        country: country("NL"),
        signals: Some(signals::signals()),
        data: vec![signals::corpus()],
        outlook: vec![signals::outlook()],
        shows: true,
        proofs: vec![shown_proof()],
        reads_shared: true,
        supports_limits: true,
        supports_signals: true,
        offers: vec![lend_offer()],
        addresses: vec!["g1.giga:7000".to_owned()],
        sized: Some(sized_classes()),
        runs_images: true,
        allows_sessions: Some(true),
        stage: Some(PeeringStage::Paused),
        files: Some(files::peer_files()),
        lending_pauses: vec![signals::lending_pause()],
        failing: vec![job()],
        private_data: vec![7],
        engine_capacity: vec![capacity()],
        obstacles: vec![super::engines::guest_obstacle()],
        unlent_classes: vec![capacity().class],
        requests: vec![super::engines::guest_request()],
        usage: Some(super::usage::of_host()),
    }
}

pub(crate) fn all() -> Vec<Sample> {
    vec![
        sample(&FORMER),
        sample(&slot_gpu()),
        sample(&proof_key()),
        sample(&shown_proof()),
        sample(&carrying_slot()),
        sample(&loan_slot()),
        sample(&grant_report()),
        sample(&guest_report()),
        sample(&telling_capacity()),
        sample(&peer_report()),
        sample(&sized_classes()),
        sample(&loan_body()),
        sample(&loan_order()),
        sample(&needy_demand()),
        sample(&repair_demand()),
        sample(&elastic_demand()),
        sample(&lend_offer()),
        sample(&CUDA),
        sample(&platform()),
        sample(&platform_need()),
        sample(&offer_detail()),
        sample(&offer_detail().nodes[0]),
        sample(&peer::PeerOrders {
            home: site("berlin"),
            question: HeartbeatSeq(904),
            revision: Revision(87),
            loan_term: Millis(90_000),
            loans: vec![loan_order()].into(),
            returned: vec![GrantId(15)],
            demand: vec![demand()],
            hold: true,
            show: vec![proof_key()],
            addresses: vec!["c1.berlin:7000".to_owned()],
            snapshots: vec![files::snapshot_order()],
            receipt: Some(super::usage::receipt()),
            prefetch: vec![super::prefetch::order()],
        }),
        sample(&peer::PeerProbe { load: Blob(vec![1, 2]), answer_bytes: 4_096, dial: true }),
        sample(&peer::PeerProbed {
            at: Timestamp(1_780_000_000_009),
            load: Blob(vec![3]),
            dials: vec![dialled()],
        }),
        sample(&dialled()),
        sample(&link_error()),
        sample(&client::SiteProbe { site: site("giga") }),
        sample(&site_probed()),
        sample(&peer::PeerWakeup { recovers_for: Some(Millis(90_000)) }),
        sample(&peer::PeerLogs {
            job: job(),
            epoch: Epoch(7),
            node: node("g03"),
            task: 5,
            stream: LogStream::Stderr,
            offset: 256,
            max_bytes: 16_384,
            wait: Millis(2_500),
            tail_lines: 20,
        }),
    ]
}

fn sized_classes() -> peer::SizedClasses {
    peer::SizedClasses {
        capacity: vec![capacity()],
        outlook: vec![signals::outlook()],
        slots: vec![capacity().class],
    }
}

const CUDA: VersionNumber = VersionNumber { major: 12, minor: 8 };

pub(crate) fn platform() -> Platform {
    let compute = Some(VersionNumber { major: 10, minor: 3 });
    Platform { architecture: "arm64".into(), cuda: Some(CUDA), compute }
}

pub(crate) fn platform_need() -> PlatformNeed {
    PlatformNeed {
        architectures: vec!["amd64".into()],
        cuda_min: Some(CUDA),
        inferred: vec!["amd64".into()],
        inferred_from: "the file bin/train".into(),
        failed: vec!["arm64".into()],
        failure: "`./train` is built for amd64".into(),
    }
}

fn site_probed() -> client::SiteProbed {
    client::SiteProbed {
        site: site("giga"),
        to: vec![dialled()],
        from: vec![dialled()],
        is_linked: true,
        round_trip_micros: 30_400,
        packet_bytes: 1_452,
        lost_permille: 2,
        rate_to: 90_000_000,
        rate_from: 80_000_000,
        clock_ahead: Some(Millis(12)),
        clock_behind: Some(Millis(13)),
        error: "it is of an earlier release".to_owned(),
        unfinished: true,
    }
}
