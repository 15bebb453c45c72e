//! One value of every message, with every field set and no two fields alike.

use std::collections::BTreeMap;
use std::sync::Arc;

use specs::codec::{Blob, OrDefault};
use specs::fault::{Fault, FaultCode, Redirect, RefusedCall};
use specs::gpu::{
    BurnInTier, GpuClass, GpuInfo, GpuState, InventorySource, ProofNeed, ProofSummary,
};
use specs::id::{
    AccountId, ControllerId, Country, Epoch, GpuIndex, GrantId, HeartbeatSeq, Incarnation, JobId,
    LeaseId, LegacyJobName, NodeId, RequestId, ReservationName, Revision, SiteId,
};
use specs::job::{
    Colocation, JobClass, JobDeadline, JobSpec, LaunchOptions, LimitSignal, NodeRequirements,
    OnPartition, PlacementSpec, TopologyLevel,
};
use specs::quota::{Limit, Quota};
use specs::site::{LendRule, SiteSpec, Terms, Trust};
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::wire::agent::{
    self, AttemptPhase, Cause, DesiredState, Ending, LogStream, Outcome, ValidityKind,
};
use specs::wire::client::{self, JobState, NodeState};
use specs::wire::peer;

use super::health::{
    burn_in_permit, burn_in_result, earlier_results, gpu_health, gpu_report, health_limits,
    health_proof, signed_proof,
};
use super::{
    Sample, controllers, engines, enrolment, files, images, isolation, joins, lending, listing,
    measures, output, peers, sample, settings, signals,
};

const PRICE: specs::unit::MicroEuro = specs::unit::MicroEuro(2_500_000);
const START: client::ExpectedStart =
    client::ExpectedStart { after: Millis(5_000), price: Some(PRICE) };

pub(crate) fn all() -> Vec<Sample> {
    let mut all = vocabulary();
    all.extend(agents());
    all.extend(client_jobs());
    all.extend(client_nodes_and_sites());
    all.extend(engines::all());
    all.extend(super::failures::all());
    all.extend(super::sessions::all());
    all.extend(super::notebooks::all());
    all.extend(super::script_jobs::all());
    all.extend(super::usage::all());
    all.extend(super::backups::all());
    all.extend(enrolment::all());
    all.extend(super::nodes::all());
    all.extend(settings::all());
    all.extend(output::all());
    all.extend(super::job_calls::all());
    all.extend(images::all());
    all.extend(super::data_sets::all());
    all.extend(super::secrets::all());
    all.extend(super::notifications::all());
    all.extend(super::endpoints::all());
    all.extend(super::prefetch::all());
    all.extend(super::network_checks::all());
    all.extend(lending::all());
    all.extend(files::all());
    all.extend(controllers::all());
    all.extend(controllers::authority());
    all.extend(super::reservations::all());
    all.extend(isolation::all());
    all.extend(super::network::all());
    all.extend(joins::all());
    all.extend(listing::all());
    all.extend(measures::all());
    all.extend(peers::all());
    all.extend(signals::all());
    all.extend(crate::golden::workflows::all());
    all.extend(crate::golden::access::all());
    all.extend(crate::golden::page::all());
    all
}

pub(crate) fn site(name: &str) -> SiteId {
    name.parse().unwrap()
}

pub(crate) fn node(name: &str) -> NodeId {
    name.parse().unwrap()
}

pub(crate) fn class(name: &str) -> GpuClass {
    name.parse().unwrap()
}

pub(crate) fn country(name: &str) -> Country {
    name.parse().unwrap()
}

pub(crate) fn job() -> JobId {
    JobId(0x0197_f3a1_2b4c_7d8e_9f01_2345_6789_abcd)
}

pub(crate) fn request() -> RequestId {
    "submit-7f3a".parse().unwrap()
}

pub(crate) fn map(name: &str, value: &str) -> BTreeMap<String, String> {
    BTreeMap::from([(name.to_owned(), value.to_owned())])
}

pub(crate) fn spec() -> Arc<JobSpec> {
    Arc::new(JobSpec {
        legacy_name: LegacyJobName::new("llama-ft").unwrap(),
        excluded_nodes: vec![node("n07")],
        price_max: Some(PRICE),
        has_auto_nodes: true,
        class: JobClass::Simulation,
        priority: 60,
        nodes: 2,
        tasks_per_node: 8,
        gpus_per_node: GpuCount(4),
        gpu_classes: vec![class("b200"), class("h100")],
        array: 6,
        command: vec!["/bin/sh".to_owned(), "-c".to_owned(), "echo $RANK".to_owned()],
        env: map("STEPS", "5"),
        workdir: "/scratch".to_owned(),
        grace: Millis(10_000),
        retries: 3,
        on_partition: OnPartition::Wait,
        placement: placement(),
        time_limit: Millis(43_200_000),
        labels: map("team", "speech"),
        needs: OrDefault(needs()),
        account: Some(account()),
        preemptible: Some(true),
        array_running_max: 4,
        data: vec![signals::data_need()],
        deadline: Some(JobDeadline { within: Millis(21_600_000), by: Timestamp(0) }),
        retry_on: 0x82,
        secrets: OrDefault(super::secrets::of_job()),
        repeats: Some(JobId(7)),
        notify: 12,
        expose: Some(Box::new(super::endpoints::expose())),
        config_maps: vec![super::pod_objects::config_map()],
        elastic: Some(specs::job::elastic::ElasticSize { max: 16, min: 8, step: 4 }),
        setup: Some(Box::new(super::failures::setup_step())),
        is_priority_default: true,
        signal: Some(LimitSignal { number: 10, before: Millis(300_000) }),
        restart_after: Some(Millis(30_000)),
        progress: Some(super::failures::POLICY),
        launch: OrDefault(launch_options()),
        full_name: Some("Llama_FT".parse().unwrap()),
        after: OrDefault(crate::golden::workflows::dependencies()),
        output_files: OrDefault(crate::golden::workflows::output_files()),
        reservation: Some("demo".parse().unwrap()),
        resume: Some(crate::golden::workflows::resume()),
        disk_mib: 204_800,
        container: Some(Box::new(images::container())),
        files: Some(Box::new(files::file_spec())),
        cluster: Some(Box::new(engines::options())),
        script: Some(Box::new(engines::script())),
        pod: Some(Box::new(engines::pod())),
        shell_credentials: vec!["HF_TOKEN".into()],
    })
}

pub(crate) fn launch_options() -> LaunchOptions {
    LaunchOptions {
        starts_on_first: true,
        ends_with_first: true,
        shows_all_gpus: true,
        spawns_ranks: true,
        is_interactive: true,
        has_host_network: true,
    }
}

pub(crate) fn together() -> Colocation {
    Colocation { level: TopologyLevel::Rack, required: true, group_nodes: 8 }
}

pub(crate) fn needs() -> NodeRequirements {
    NodeRequirements {
        platform: Some(Box::new(peers::platform_need())),
        cpu_milli: 12_000,
        memory_mib: 131_072,
        gpu_milli: 250,
        attributes: map("fabric", "ndr"),
        exclusive: true,
        spread: true,
        together: Some(together()),
        proof: Some(proof_need()),
    }
}

pub(crate) fn proof_need() -> ProofNeed {
    ProofNeed { tier: BurnInTier::T3, age_max: Millis(86_400_000) }
}

pub(crate) fn passed() -> ProofSummary {
    ProofSummary { tier: BurnInTier::T2, at: Timestamp(1_780_000_000_009), ago: Millis(7_000) }
}

pub(crate) fn account() -> AccountId {
    "acme/vision/ada".parse().unwrap()
}

pub(crate) fn limit() -> Limit {
    let guaranteed = GpuCount(32);
    let max = Some(GpuCount(64));
    Limit { class: Some(class("b200")), guaranteed, max }
}

pub(crate) fn quota() -> Quota {
    Quota {
        price_max: Some(PRICE),
        limits: vec![limit()],
        weight: 3,
        priority_max: Some(60),
        priority_default: Some(40),
        cpus_max: Some(64),
    }
}

pub(crate) fn class_count() -> client::ClassCount {
    client::ClassCount { class: class("b200"), gpus: GpuCount(16) }
}

pub(crate) fn quota_view() -> client::QuotaView {
    client::QuotaView {
        account: account(),
        quota: Some(quota()),
        used: vec![class_count()],
        reserved: vec![class_count()],
        lately: vec![class_count()],
        pool_uid: 70_001,
        used_cpu_milli: 12_000,
        lately_cpu_milli: 3_500,
        stored_bytes: 5_000_000_000,
        storage_max_bytes: files::STORAGE.max_bytes,
        budget: Some(super::usage::BUDGET),
    }
}

pub(crate) fn queue_why() -> client::QueueWhy {
    client::QueueWhy {
        constraint: "acme may hold 64 GPUs and holds 60".to_owned(),
        change: "4 more".to_owned(),
    }
}

pub(crate) fn placement() -> PlacementSpec {
    PlacementSpec {
        sites: vec![site("berlin"), site("giga")],
        residency: vec![country("DE"), country("NL")],
        spill: true,
    }
}

pub(crate) fn gpu() -> GpuInfo {
    GpuInfo {
        index: GpuIndex(3),
        class: class("rtx-pro-6000"),
        uuid: "GPU-1b2c".to_owned(),
        memory_mib: 97_887,
    }
}

pub(crate) fn terms() -> Terms {
    Terms {
        node_lease: Millis(15_000),
        loan_term: Millis(90_000),
        suspect_node_after: Millis(5_000),
        suspect_peer_after: Millis(8_000),
        grant_idle: Millis(30_000),
        grant_term: Millis(600_000),
        heard_percent_min: 51,
        spill_after: Millis(2_000),
    }
}

pub(crate) fn lend_rule() -> LendRule {
    LendRule {
        to: Some(site("giga")),
        class: Some(class("h200")),
        gpus_max: GpuCount(2_000),
        keep_free: GpuCount(16),
        terms: Some(lending::TERMS),
    }
}

pub(crate) fn vocabulary() -> Vec<Sample> {
    vec![
        sample(&Fault {
            code: FaultCode::Unplaceable,
            message: "no site has 8 b200".to_owned(),
            hint: "ask for fewer".to_owned(),
            encoded_detail: Some(Box::new(Blob(vec![0x10, 7]))),
        }),
        sample(&Redirect { id: Some(ControllerId(2)), addresses: "c2:7000".to_owned() }),
        sample(&RefusedCall { caller: "ada".to_owned(), method: "job.submit".to_owned() }),
        sample(&gpu()),
        sample(&placement()),
        sample(&together()),
        sample(&launch_options()),
        sample(&needs()),
        sample(&proof_need()),
        sample(&*spec()),
        sample(&terms()),
        sample(&lend_rule()),
        sample(&SiteSpec {
            site: site("berlin"),
            country: country("DE"),
            terms: terms(),
            lend: vec![lend_rule()],
            trust: Some(Trust::Declared),
            isolation: Some(isolation::policy()),
            is_country_stated: true,
        }),
        sample(&health_proof()),
        sample(&signed_proof()),
        sample(&gpu_health()),
        sample(&gpu_report()),
        sample(&passed()),
        sample(&burn_in_result()),
        sample(&earlier_results()),
        sample(&burn_in_permit()),
        sample(&health_limits().retests),
        sample(&health_limits()),
    ]
}

pub(crate) fn outcome() -> Outcome {
    Outcome {
        is_wrong_platform: true,
        ending: Ending::Exited,
        exit_code: -9,
        signal: 11,
        detail: "rank 3 of 16".to_owned(),
        cause_number: Cause::TimeLimit.number(),
        lacks_output: true,
        saved_at: Timestamp(79),
        failed_rank: Some(0),
        is_saved_after_stall: true,
        is_billed: true,
    }
}

pub(crate) fn trouble() -> agent::NodeTrouble {
    agent::NodeTrouble {
        cause_number: Cause::Disk.number(),
        why: "its disk is full".to_owned(),
        restarts: true,
        leaves: true,
    }
}

pub(crate) fn inventory() -> agent::Inventory {
    agent::Inventory {
        source: InventorySource::Declared,
        gpus: vec![gpu()],
        address: "10.0.0.7".to_owned(),
        version: "0.1.0".to_owned(),
        facts: OrDefault(facts()),
    }
}

pub(crate) fn facts() -> agent::NodeFacts {
    agent::NodeFacts {
        cpu_milli: 224_000,
        memory_mib: 2_097_152,
        hall: "h1".to_owned(),
        rack: "r07".to_owned(),
        domain: "nvl-3".to_owned(),
        attributes: map("zone", "cold"),
    }
}

pub(crate) fn attempt_report() -> agent::AttemptReport {
    agent::AttemptReport {
        lease: LeaseId(41),
        phase: AttemptPhase::Ended,
        outcome: Some(outcome()),
        started_at: Timestamp(1_780_000_000_000),
        ended_at: Timestamp(1_780_000_060_000),
    }
}

pub(crate) fn validity() -> agent::LeaseValidity {
    agent::LeaseValidity { kind: ValidityKind::Until, remaining: Millis(80_000) }
}

pub(crate) fn launch() -> agent::Launch {
    agent::Launch {
        submitter: "ada".into(),
        spec: spec(),
        array_index: 5,
        gpus: vec![GpuIndex(0), GpuIndex(1)],
        node_rank: 1,
        master_address: "n01.berlin".to_owned(),
        master_port: 29_500,
        host: site("giga"),
        ports: 16,
        hosts: vec!["n[01-16].berlin".to_owned()],
        session_wait: Millis(300_000),
        gang_key: Blob(vec![7, 8, 9]),
        run_as: "pool".to_owned(),
        network: Some(super::network::lease().into()),
        pool_uid: 2_100_000_007,
        credential: Some(images::credential()),
        step_logins: vec![images::step_login()],
        imex_channel: 17,
        secrets: vec![super::secrets::of_attempt()],
        files: Some(Box::new(files::start_files())),
        node_names: vec!["dgx[1-2]".into()],
    }
}

pub(crate) fn endpoint() -> agent::JobEndpoint {
    agent::JobEndpoint { address: "n01.berlin".to_owned(), first_port: 16_000, ports: 16 }
}

pub(crate) fn lease_order() -> agent::LeaseOrder {
    agent::LeaseOrder {
        is_set_up: true,
        signals: vec![super::script_jobs::signal_order()],
        lease: LeaseId(42),
        home: site("berlin"),
        job: job(),
        epoch: Epoch(3),
        want: DesiredState::Stop,
        validity: validity(),
        launch: Some(launch()),
        time_limit: Some(Millis(259_200_000)),
        image: Some(images::order()),
    }
}

pub(crate) fn checkpoint() -> agent::Checkpoint {
    agent::Checkpoint { lease: LeaseId(42), at: Timestamp(1_780_000_000_007) }
}

fn node_orders() -> agent::NodeOrders {
    agent::NodeOrders {
        node: node("n02"),
        incarnation: Incarnation(5),
        question: HeartbeatSeq(901),
        revision: Revision(78),
        lease_term: Millis(15_000),
        leases: vec![lease_order()],
        hold: true,
        prove: true,
        withheld: vec![GpuIndex(4)],
        released: vec![GpuIndex(5)],
        permits_only: true,
        permits: vec![burn_in_permit()],
        send_history: true,
        known_results: vec![Revision(77)],
        defers_results: true,
        network: Some(super::network::orders()),
        postpones_dials: true,
        controllers: vec!["c1.berlin:7000".to_owned()],
        report_after: Millis(2_000),
        spread: Millis(20_000),
        reboot: Some(super::nodes::reboot_order()),
        files: Some(files::file_orders()),
        engine: Some(engines::orders()),
        is_released: true,
        pair: Some(super::network_checks::order()),
    }
}

pub(crate) fn agents() -> Vec<Sample> {
    vec![
        sample(&checkpoint()),
        sample(&outcome()),
        sample(&facts()),
        sample(&inventory()),
        sample(&attempt_report()),
        sample(&trouble()),
        sample(&agent::NodeReport {
            node: node("n01"),
            incarnation: Incarnation(4),
            question: HeartbeatSeq(900),
            obeyed: Revision(77),
            former_obeyed: Revision(76),
            answered: HeartbeatSeq(899),
            inventory: inventory(),
            attempts: vec![attempt_report()],
            health: vec![gpu_report()],
            supports_permits: true,
            checkpoints: vec![checkpoint()],
            trouble: Some(trouble()),
            supports_limits: true,
            supports_signals: true,
            process: 77,
            machine: 78,
            features: vec!["starts-on-first".to_owned()],
            reboot: Some(super::nodes::reboot_report()),
            follows_renames: true,
            isolation: Some(isolation::report()),
            containers: Some(images::support()),
            findings: vec![super::nodes::finding()],
            cleared_through: Some(LeaseId(7)),
            ports: vec![super::nodes::port()],
            port_fault: "the port mlx5_0:1 is down".into(),
            images: vec![images::status()],
            awaiting_output: vec![site("berlin")],
            pending_files: vec![files::pending()],
            retains_files: true,
            input_cache: Some(super::prefetch::cache()),
            engine: Some(Box::new(engines::report())),
            has_left: true,
            is_delivery: true,
            network_check: Some(super::network_checks::report()),
            gpu_faults: vec![super::failures::gpu_fault()],
            activity: vec![super::failures::ACTIVITY],
            readings: vec![super::usage::READING],
            gpu_loads: [(super::usage::READING.lease, super::usage::LOAD)].into(),
        }),
        sample(&validity()),
        sample(&launch()),
        sample(&endpoint()),
        sample(&lease_order()),
        sample(&node_orders()),
        sample(&unreached()),
        sample(&agent::NodeRelay { report: Blob(vec![1, 2, 3]), unreached: vec![unreached()] }),
        sample(&agent::Wakeup {}),
        sample(&agent::NodeLogs {
            home: site("berlin"),
            task: 7,
            stream: LogStream::Stderr,
            offset: 65_536,
            max_bytes: 4_096,
            wait: Millis(30_000),
            tail_lines: 20,
            job: job(),
            epoch: Epoch(4),
        }),
        sample(&agent::LogChunk { offset: 65_537, data: Blob(b"step 5\n".to_vec()), end: true }),
    ]
}

pub(crate) fn attempt_view() -> client::AttemptView {
    client::AttemptView {
        epoch: Epoch(2),
        host: site("giga"),
        nodes: vec![node("g01"), node("g02")],
        started_at: Timestamp(1_780_000_000_001),
        ended_at: Timestamp(1_780_000_000_002),
        outcome: "exited with 0".to_owned(),
        preempted_by: Some(JobId(77)),
        preempted_at: Timestamp(1_780_000_000_006),
        cause_number: Cause::Disk.number(),
        image: Some(images::resolved()),
        has_own_work_folder: true,
    }
}

fn mentioned_job() -> client::MentionedJob {
    client::MentionedJob { id: JobId(77), number: 100_000_030, array_index: Some(2) }
}

pub(crate) fn job_view() -> client::JobView {
    client::JobView {
        gaps: vec![files::file_gap()],
        number: 100_000_031,
        mentioned: vec![mentioned_job()],
        id: job(),
        spec: spec(),
        array_index: 2,
        home: site("berlin"),
        host: Some(site("giga")),
        state: JobState::Finished,
        reason: "ran at giga".to_owned(),
        epoch: Epoch(2),
        exit_code: Some(0),
        signal: 15,
        submitter: "ada@berlin".to_owned(),
        submitted_at: Timestamp(1_780_000_000_003),
        started_at: Timestamp(1_780_000_000_004),
        finished_at: Timestamp(1_780_000_000_005),
        nodes: vec![node("g01")],
        attempts: vec![attempt_view()],
        cancel_requested: true,
        remote_age: Millis(12_000),
        archived: true,
        preemptions: 2,
        preempted: vec![JobId(78)],
        due: Some(Timestamp(1_780_000_000_006)),
        saved_at: Some(Timestamp(1_780_000_000_008)),
        silence: Some(Millis(5_000)),
        further: 7,
        cause_number: Cause::Lease.number(),
        next: "it is tried again in 4 s".to_owned(),
        endpoint: Some(endpoint()),
        pull: Some(images::PROGRESS),
        session_obstacle: "refused".into(),
        url: super::endpoints::URL.into(),
    }
}

pub(crate) fn site_why() -> client::SiteWhy {
    client::SiteWhy {
        site: site("berlin"),
        constraint: "0 of 32 h100 free".to_owned(),
        change: "8 more".to_owned(),
        cost: Some(signals::site_cost()),
        rank: 2,
        start: Some(START),
        is_excluded: true,
    }
}

pub(crate) fn client_jobs() -> Vec<Sample> {
    vec![
        sample(&client::JobSubmit { request: request(), spec: spec() }),
        sample(&client::JobSet {
            text: "train".to_owned(),
            time_limit: Millis(259_200_000),
            keeps_time_limit: true,
            priority: Some(70),
        }),
        sample(&client::JobAttempt { job: job(), epoch: Epoch(2) }),
        sample(&client::JobRestart {
            from_checkpoint: 4,
            attempts: vec![client::JobAttempt { job: job(), epoch: Epoch(2) }],
        }),
        sample(&client::JobsRestarted { jobs: vec![job_view()] }),
        sample(&client::JobsSet { jobs: vec![job_view()], remarks: vec!["b1".to_owned()] }),
        sample(&super::script_jobs::submitted()),
        sample(&client::SubmitFrame {
            number: 7,
            submit: client::JobSubmit { request: request(), spec: spec() },
        }),
        sample(&client::SubmitAnswer {
            number: 7,
            submitted: Some(super::script_jobs::submitted()),
            fault: Some(Fault::new(FaultCode::Busy, "later")),
        }),
        sample(&client::JobSelector { text: "llama".to_owned() }),
        sample(&client::JobCancelled {
            jobs: vec![job_view()],
            ended_before: 3,
            states: vec![listing::count()],
        }),
        sample(&client::JobList {
            active_only: true,
            limit: 100,
            archived: true,
            page: OrDefault(listing::page()),
            filter: OrDefault(listing::filter()),
            folded: true,
        }),
        sample(&client::JobViews {
            revision: Revision(80),
            jobs: vec![job_view()],
            cut: true,
            next: Blob(vec![8, 7]),
            is_filtered: true,
            states: vec![listing::count()],
            spec: Some(spec()),
        }),
        sample(&client::JobWait {
            job: job(),
            state: Some(JobState::Queued),
            wait: Millis(20_000),
            epoch: Epoch(1),
        }),
        sample(&attempt_view()),
        sample(&job_view()),
        sample(&mentioned_job()),
        sample(&site_why()),
        sample(&client::JobWhy {
            job: job_view(),
            sites: vec![site_why()],
            queue: vec![queue_why()],
            failure: Some(super::failures::job_failure()),
        }),
    ]
}

fn claim_view() -> client::ClaimView {
    client::ClaimView { job: Some(job()), reason: "backfill".to_owned(), ends_at: Timestamp(7) }
}

pub(crate) fn node_view() -> client::NodeView {
    client::NodeView {
        hidden_jobs: 0,
        claims: vec![claim_view()],
        domain: "nvl-3".into(),
        attributes: [("arch".into(), "arm64".into())].into(),
        node: node("n03"),
        state: NodeState::Draining,
        incarnation: Incarnation(6),
        class: Some(class("b200")),
        gpus: GpuCount(8),
        gpus_leased: GpuCount(5),
        gpus_granted: GpuCount(2),
        source: "nvml".to_owned(),
        address: "10.0.0.8".to_owned(),
        version: "0.1.1".to_owned(),
        jobs: vec![job()],
        heard: Some(Millis(250)),
        draining: true,
        reservations: vec![reservation_name()],
        unsound: "its disk is full".to_owned(),
        trouble: "its orders are refused".to_owned(),
        drained: "by ada".to_owned(),
        evicts_at: Timestamp(1_790_000_000_000),
        restarts: true,
        outage: Some(super::nodes::outage()),
        reboot: Some(super::nodes::reboot_view()),
        rebooted_at: Timestamp(1_790_000_000_001),
        cpu_milli: 0,
        cpu_milli_free: 0,
        memory_mib: 0,
        memory_mib_free: 0,
        isolation: None,
        containers: None,
        findings: Vec::new(),
        ports: Vec::new(),
        failures: Vec::new(),
        is_offender: false,
        pending_files: 0,
        engine: None,
        requested_by: None,
    }
}

pub(crate) fn telling_node_view() -> client::NodeView {
    client::NodeView {
        cpu_milli: 224_000,
        cpu_milli_free: 84_000,
        memory_mib: 2_097_152,
        memory_mib_free: 786_432,
        hidden_jobs: 2,
        isolation: Some(isolation::node_view()),
        containers: Some(images::support()),
        findings: vec![super::nodes::finding()],
        ports: vec![super::nodes::port()],
        failures: vec![super::failures::node_failure()],
        is_offender: true,
        pending_files: 3,
        engine: Some(engines::view()),
        requested_by: Some(node("hpc")),
        ..node_view()
    }
}

pub(crate) fn gpu_view() -> client::GpuView {
    client::GpuView {
        node: node("n06"),
        index: GpuIndex(2),
        class: class("b200"),
        uuid: "GPU-1b2e".to_owned(),
        memory_mib: 183_359,
        state: Some(GpuState::Quarantined),
        why: "bit 3 is stuck".to_owned(),
        fit: true,
        withheld: Some("it is lent out".to_owned()),
        job: Some(job()),
        granted_to: Some(site("giga")),
        proof: Some(output::proof_view()),
        wanted: Some(BurnInTier::T2),
        permitted: Some(BurnInTier::T3),
        last: Some(burn_in_result()),
        spared: true,
        reservations: vec![reservation_name()],
        behind: vec![measures::behind()],
        differs: vec![measures::differs()],
        numbered_job: Some(mentioned_job()),
        sharing_jobs: vec![JobId(7)],
    }
}

fn node_drain() -> client::NodeDrain {
    let deadline = Some(Millis(7_200_000));
    client::NodeDrain { node: node("n04"), drain: true, why: "a new fan".to_owned(), deadline }
}

pub(crate) fn reservation_name() -> ReservationName {
    "acme-demo".parse().unwrap()
}

pub(crate) fn capacity() -> peer::ClassCapacity {
    peer::ClassCapacity {
        class: class("h200"),
        total: GpuCount(64),
        free: GpuCount(24),
        granted: GpuCount(16),
        node_gpus_max: GpuCount(8),
        nodes: 7,
        gpu_cpu_milli: 0,
        gpu_memory_mib: 0,
        proven: GpuCount::ZERO,
        cpu_milli: 0,
        cpu_milli_free: 0,
        memory_mib: 0,
        memory_mib_free: 0,
        node_cpu_milli_max: 0,
        node_memory_mib_max: 0,
        attributes: vec![],
        reports_attributes: false,
        notice: lending::SPAN,
        platforms: vec![],
    }
}

pub(crate) fn telling_capacity() -> peer::ClassCapacity {
    peer::ClassCapacity {
        platforms: vec![peers::platform()],
        cpu_milli: 1_792_000,
        cpu_milli_free: 672_000,
        memory_mib: 16_777_216,
        memory_mib_free: 6_291_456,
        node_cpu_milli_max: 224_000,
        node_memory_mib_max: 2_097_152,
        attributes: vec!["fabric=ndr".to_owned()],
        reports_attributes: true,
        proven: GpuCount(61),
        gpu_cpu_milli: 28_000,
        gpu_memory_mib: 262_144,
        ..capacity()
    }
}

pub(crate) fn site_view() -> client::SiteView {
    client::SiteView {
        offers: vec![peers::lend_offer()],
        site: site("giga"),
        country: Some(country("NL")),
        own: true,
        connected: true,
        suspected: true,
        heard: Some(Millis(0)),
        addresses: vec!["giga.example:7000".to_owned()],
        capacity: vec![capacity()],
        loans_out: 3,
        guests_in: 4,
        signals: Some(signals::signals()),
        data: vec![signals::data_view()],
        link: Some(signals::link()),
        weights: Some(signals::weights()),
        outlook: vec![signals::outlook()],
        trouble: "its report is refused".to_owned(),
        link_errors: vec![link_error()],
        recovers_until: Some(Timestamp(1_790_000_000_002)),
        peering: Some(lending::peering()),
        cpu_nodes: Some(capacity()),
        engines: vec![engines::engine_capacity()],
        lending_pauses: vec![signals::lending_pause()],
        disputes: vec![super::usage::dispute()],
        key_fingerprint: "sha256:01".into(),
        former_fingerprints: vec!["sha256:02".into()],
        announced_country: Some(country("CH")),
        is_country_assumed: true,
        is_older: true,
    }
}

fn site_views() -> client::SiteViews {
    client::SiteViews {
        revision: Revision(82),
        sites: vec![site_view()],
        awaited: vec![joins::awaited_site()],
        former_peers: vec![site("paris")],
        unknown_callers: vec![joins::unknown_caller()],
    }
}

pub(crate) fn link_error() -> client::LinkError {
    client::LinkError {
        is_refusal: true,
        inbound: true,
        why: "no answer in 3 s".to_owned(),
        at: Timestamp(1_780_000_000_010),
        is_over: true,
        controller: ControllerId(3),
    }
}

fn unreached() -> agent::UnreachedController {
    let controller = Some(ControllerId(2));
    agent::UnreachedController { address: "c1:7000".into(), silence: Millis(700), controller }
}

pub(crate) fn grant_view() -> client::GrantView {
    client::GrantView {
        grant: GrantId(11),
        host: site("giga"),
        home: site("berlin"),
        class: Some(class("h100")),
        gpus: GpuCount(32),
        gpus_used: GpuCount(9),
        nodes: vec![node("g03")],
        state: "recalled".to_owned(),
        gpus_verified: Some(GpuCount(31)),
    }
}

fn health_limits_view() -> client::HealthLimitsView {
    client::HealthLimitsView {
        revision: Revision(83),
        limits: health_limits(),
        retests: 3,
        admissions: 4,
        gpus: GpuCount(4_096),
        spared: 5,
    }
}

fn set_quota_request() -> client::SetQuotaRequest {
    client::SetQuotaRequest {
        removes_priority_default: true,
        account: account(),
        limit: Some(limit()),
        weight: 3,
        priority_max: Some(60),
        priority_default: Some(40),
        cpus: Some(client::CpuLimit { max: Some(64) }),
        price: Some(client::PriceLimit { max: Some(PRICE) }),
        storage: Some(files::STORAGE),
        budget: Some(super::usage::CHANGE),
    }
}

pub(crate) fn client_nodes_and_sites() -> Vec<Sample> {
    vec![
        sample(&queue_why()),
        sample(&limit()),
        sample(&quota()),
        sample(&set_quota_request()),
        sample(&client::CpuLimit { max: Some(64) }),
        sample(&client::PriceLimit { max: Some(PRICE) }),
        sample(&START),
        sample(&client::QuotaChanged { remarks: vec!["b20".to_owned()], knows_priorities: true }),
        sample(&client::RemoveQuotaRequest { account: account() }),
        sample(&class_count()),
        sample(&quota_view()),
        sample(&client::QuotaViews {
            revision: Revision(85),
            quotas: vec![quota_view()],
            guests: vec![isolation::guest_uid()],
        }),
        sample(&telling_node_view()),
        sample(&claim_view()),
        sample(&client::NodeViews {
            revision: Revision(81),
            nodes: vec![node_view()],
            next: Blob(vec![8, 7]),
        }),
        sample(&client::NodeRemove { node: node("n05"), force: true }),
        sample(&client::NodeFence { node: node("n05"), incarnation: Incarnation(3) }),
        sample(&node_drain()),
        sample(&output::proof_view()),
        sample(&gpu_view()),
        sample(&client::GpuViews {
            revision: Revision(82),
            gpus: vec![gpu_view()],
            next: Blob(vec![8, 7]),
        }),
        sample(&client::CordonGpuRequest {
            node: node("n05"),
            index: GpuIndex(1),
            why: Some("its fan is loud".to_owned()),
        }),
        sample(&client::BurnInStart {
            node: node("n05"),
            index: Some(GpuIndex(3)),
            tier: BurnInTier::T3,
        }),
        sample(&health_limits_view()),
        sample(&site_view()),
        sample(&site_views()),
        sample(&client::SiteInvite { peer: Some(site("giga")), ttl: Millis(7_200_000) }),
        sample(&client::SiteJoin { token: "spw1.other".to_owned(), replaces_key: true }),
        sample(&client::SiteJoined {
            peer: site("berlin"),
            repeated: true,
            remark: "slow".to_owned(),
        }),
        sample(&grant_view()),
        sample(&client::GrantViews {
            revision: Revision(83),
            grants: vec![grant_view()],
            next: Blob(vec![8, 7]),
        }),
        sample(&lending::loan_view()),
        sample(&client::RecalledGuests { guests: vec![lending::loan_view()] }),
        sample(&client::LoanViews {
            revision: Revision(84),
            loans: vec![lending::loan_view()],
            next: Blob(vec![8, 7]),
        }),
    ]
}
