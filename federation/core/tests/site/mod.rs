//! Agreed state and the leader, driven by the reports of agents: one site, and a home with a host.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod address;
mod archive;
mod audit;
mod authority;
mod burn_in;
mod elections;
mod engines;
mod enrolment;
mod failures;
mod files;
mod gangs;
mod gpu_health;
mod jobs;
mod loans;
mod lowered_rights;
mod maintenance;
mod network_checks;
mod progress;
mod quiet_nodes;
mod recalls;
mod repairs;
mod reports;
mod restore;
mod rollback;

use federation_core::{
    AddController, CancelJob, Command, CordonGpu, Leader, Reply, State, SuspectNode, apply,
};
use specs::codec::Blob;
use specs::fault::FaultCode;
use specs::gpu::GpuState;
use specs::id::{Epoch, GpuIndex, Incarnation, JobId, NodeId, Revision, TokenId};
use specs::job::JobSpec;
use specs::site::{Terms, Trust};
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{AttemptReport, DesiredState, Ending, NodeReport, Outcome, ValidityKind};
use specs::wire::client::JobState;

use crate::common::{AT, Site, SiteBuilder, ended, gang, running};

fn builder(name: &str) -> SiteBuilder<'_> {
    Site::builder(name).version(ClusterVersion::FIRST).fixed_wall_clock().suspect_silence()
}

fn new_site(name: &str) -> Site {
    builder(name).build()
}

/// Berlin with one node, joined to a gigafactory with two. Nothing is granted yet.
fn two_sites() -> (Site, Site) {
    let mut berlin = new_site("berlin");
    let mut giga = new_site("giga");
    berlin.start_agent("n1", 8);
    giga.start_agent("g1", 8);
    giga.start_agent("g22", 8);
    berlin.join("giga");
    giga.join("berlin");
    giga.report_to(&mut berlin);
    (berlin, giga)
}

fn exchange(berlin: &mut Site, giga: &mut Site) {
    for _ in 0..4 {
        berlin.poll();
        giga.report_to(berlin);
        giga.poll();
    }
}

#[test]
fn no_controller_is_added_before_the_site_is_founded() {
    let mut state = State::default();
    let request = "second".parse().unwrap();
    let add = AddController { request, address: "berlin:2".into(), replaces: None };
    let (reply, _) = apply(&mut state, &Command::AddController(add));
    assert!(matches!(reply, Reply::Refused(_)));
    assert!(state.controllers.is_empty());
}

#[test]
fn a_snapshot_holds_all_of_the_state() {
    let (mut berlin, mut giga) = two_sites();
    berlin.submit(1, gang(2, 8));
    exchange(&mut berlin, &mut giga);
    for state in [&berlin.state, &giga.state] {
        assert_eq!(State::decode(&state.encode()).as_ref(), Ok(state));
    }
}
