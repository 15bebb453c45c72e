//! Messages of the web page: overviews, the history and single sign-on.

use specs::codec::Blob;
use specs::id::{GpuIndex, KeyId};
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{
    ClassOverview, GpuCounts, GroupMapping, HistoryQuery, HistorySeries, HistoryView, JobCounts,
    JobGroup, JobOverview, JobOverviewQuery, JobSummary, LoanCounts, MapNode, NodeDetails, NodeJob,
    NodeQuery, NodeState, PeerOverview, SignInRequest, SignedIn, SiteOverview, SiteOverviewQuery,
    SsoChange, SsoChanged, SsoProvider, SsoSettings, TokenRegistered, UnfitNode, UserRole,
};

use super::values::{account, class, gpu_view, job, job_view, node, node_view, site, site_view};
use super::{Sample, nodes, sample};

pub(crate) fn all() -> Vec<Sample> {
    [job_overview(), site_overview(), node_details(), history(), sign_on()]
        .into_iter()
        .flatten()
        .collect()
}

fn job_overview() -> Vec<Sample> {
    let counts = JobCounts { queued: 1, running: 2, finished: 3, failed: 4, cancelled: 5 };
    let row = JobSummary { position: 6, job: job_view(), elements: counts };
    vec![
        sample(&JobOverviewQuery {
            group: Some(JobGroup::Failed),
            account: Some(account()),
            submitter: "ada".into(),
            text: "train".into(),
            before: 7,
            limit: 100,
            member: Some(job()),
        }),
        sample(&counts),
        sample(&row),
        sample(&JobOverview {
            counts,
            rows: vec![row],
            has_more: true,
            longest_wait: Some(job_view()),
        }),
    ]
}

fn site_overview() -> Vec<Sample> {
    let gpus = GpuCounts { free: 1, own: 2, lent: 3, unfit: 4 };
    let class = ClassOverview { class: class("b200"), gpus };
    let loans = LoanCounts { gpus: 8, recalled: 2 };
    let peer = PeerOverview { site: site_view(), lent: loans, borrowed: loans };
    let unfit = UnfitNode {
        node: node("n1"),
        state: NodeState::Draining,
        outage: nodes::outage(),
        is_drained: true,
    };
    let map_node = MapNode {
        node: node("n1"),
        hall: "h1".into(),
        rack: "r1".into(),
        cells: Blob(vec![0x11, 0x34]),
        jobs: vec![0, 1],
    };
    vec![
        sample(&SiteOverviewQuery { with_map: true, node_text: "n".into() }),
        sample(&gpus),
        sample(&class),
        sample(&loans),
        sample(&peer),
        sample(&unfit),
        sample(&map_node),
        sample(&failed_check()),
        sample(&SiteOverview {
            classes: vec![class],
            peers: vec![peer],
            queued_jobs: 1,
            unfit_gpu_count: 2,
            faulty_gpus: vec![gpu_view()],
            faulty_gpu_count: 3,
            testing_gpus: vec![gpu_view()],
            testing_gpu_count: 4,
            unfit_nodes: vec![unfit],
            unfit_node_count: 5,
            node_count: 6,
            map: vec![map_node],
            found_nodes: vec![node("n1")],
            failed_checks: vec![failed_check()],
        }),
    ]
}

fn failed_check() -> specs::wire::client::FailedCheck {
    let finding = specs::wire::node::NodeFinding {
        check_number: 1,
        fails_jobs: true,
        detail: "there is no CDI file".into(),
        advice: "generate it".into(),
    };
    specs::wire::client::FailedCheck { first_node: node("n1"), finding, node_count: 2 }
}

fn node_details() -> Vec<Sample> {
    let job =
        NodeJob { job: job(), name: "train".into(), home: site("berlin"), gpus: vec![GpuIndex(1)] };
    vec![
        sample(&NodeQuery { node: node("n1") }),
        sample(&job),
        sample(&NodeDetails {
            node: node_view(),
            hall: "h1".into(),
            rack: "r1".into(),
            gpus: vec![gpu_view()],
            cells: Blob(vec![0x12]),
            jobs: vec![job],
        }),
    ]
}

fn history() -> Vec<Sample> {
    let series = HistorySeries { name: "jobs/queued".into(), milli: vec![1_500, 0] };
    vec![
        sample(&HistoryQuery { span: Millis(900_000), points: 90, series: vec!["jobs".into()] }),
        sample(&series),
        sample(&HistoryView {
            start: Timestamp(10_000),
            step: Millis(10_000),
            is_sampled: vec![true, false],
            series: vec![series],
        }),
    ]
}

fn sign_on() -> Vec<Sample> {
    let provider = SsoProvider {
        issuer: "https://id.example".into(),
        client_id: "spillway".into(),
        groups_claim: "groups".into(),
        trusts_names: true,
        name: "campus".into(),
        label: "Campus".into(),
        skips_user_info: true,
        scopes: vec!["email".into()],
        groups_separator: ";".into(),
        role_max: Some(UserRole::Submitter),
        accounts: vec![account()],
    };
    let mapping = GroupMapping {
        group: "ml".into(),
        role: UserRole::Submitter,
        accounts: vec![account()],
        provider: "campus".into(),
        includes_subgroups: true,
    };
    let settings = SsoSettings {
        provider: Some(provider.clone()),
        mappings: vec![mapping.clone()],
        named_providers: vec![provider.clone()],
        sign_in_within: Some(Millis(3)),
    };
    let session = TokenRegistered {
        key: KeyId(1),
        expires_at: Timestamp(2),
        controllers: vec!["c1:7000".into()],
        new_accounts: vec![account()],
    };
    vec![
        sample(&provider),
        sample(&mapping),
        sample(&settings),
        sample(&SsoChange {
            provider: Some(provider),
            removes_provider: true,
            mapping: Some(mapping),
            unmapped_group: Some("old".into()),
            provider_name: "campus".into(),
            sign_in_within: Some(Millis(4)),
        }),
        sample(&SsoChanged { settings, remarks: vec!["a remark".into()] }),
        sample(&SignInRequest {
            id_token: "a.b.c".into(),
            public_key: Blob(vec![0x30, 9]),
            is_context: true,
            provider: "campus".into(),
            access_token: Some("opaque".into()),
            address: "192.0.2.1".into(),
        }),
        sample(&SignedIn { user: "ada".parse().unwrap(), session }),
    ]
}
