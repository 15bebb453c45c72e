//! Messages about the maintenance of nodes.

use specs::codec::Blob;
use specs::id::{Incarnation, Revision, TokenId};
use specs::unit::{Millis, Timestamp};
use specs::wire::infiniband::PortStatus;
use specs::wire::join::EnrolRequest;
use specs::wire::node;

use super::{Sample, sample};

pub(crate) fn all() -> Vec<Sample> {
    vec![
        sample(&outage()),
        sample(&reboot_view()),
        sample(&reboot_report()),
        sample(&reboot_order()),
        sample(&node::NodeReboot {
            nodes: vec!["n01".parse().unwrap()],
            parallel: 2,
            why: "new kernel".to_owned(),
            deadline: Some(Millis(7_200_000)),
            seen: Revision(90),
        }),
        sample(&node::NodeRename {
            node: "n01".parse().unwrap(),
            name: "dgx01".parse().unwrap(),
            seen: Revision(91),
        }),
        sample(&node::NameQuery { certificate: Blob(vec![1]), incarnation: Incarnation(4) }),
        sample(&node::NewName {
            node: "dgx01".parse().unwrap(),
            certificate: Blob(vec![2]),
            incarnation: Incarnation(1_000_092),
        }),
        sample(&finding()),
        sample(&port()),
        sample(&node::RoutesQuery {
            enrolment: Some(EnrolRequest {
                token: TokenId(7),
                node: "n01".parse().unwrap(),
                csr: Blob::default(),
                proof: Blob(vec![3]),
            }),
        }),
        sample(&node::SiteRoutes {
            controllers: vec!["c1:7101".to_owned()],
            stores: vec!["s1:7180".to_owned()],
            at: Timestamp(1_790_000_000_005),
        }),
    ]
}

pub(crate) fn finding() -> node::NodeFinding {
    node::NodeFinding {
        check_number: node::NodeCheck::Disk.number(),
        fails_jobs: true,
        detail: "it is full".to_owned(),
        advice: "delete files".to_owned(),
    }
}

pub(crate) fn outage() -> node::NodeOutage {
    node::NodeOutage {
        reason: "new fan".to_owned(),
        by: "ada".to_owned(),
        since: Timestamp(1_790_000_000_003),
    }
}

pub(crate) fn reboot_view() -> node::RebootView {
    node::RebootView {
        phase: node::RebootPhase::Failed,
        since: Timestamp(1_790_000_000_004),
        failure: "exit status: 1".to_owned(),
    }
}

pub(crate) fn reboot_report() -> node::RebootReport {
    node::RebootReport {
        boot_id: "7f3a".to_owned(),
        has_command: true,
        failed: Revision(93),
        failure: "exit status: 1".to_owned(),
    }
}

pub(crate) fn reboot_order() -> node::RebootOrder {
    node::RebootOrder { request: Revision(93), boot_id: "7f3a".to_owned() }
}

pub(crate) fn port() -> PortStatus {
    PortStatus {
        name: "mlx5_0:1".into(),
        state: "active".into(),
        rate_mbps: 100_000,
        best_rate_mbps: 400_000,
        is_required: true,
        errors: 65_535,
        link_downs: 2,
        is_saturated: true,
        fault: "runs at 100 of 400 Gb/s".into(),
    }
}
