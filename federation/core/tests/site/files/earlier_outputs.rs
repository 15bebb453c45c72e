//! The outputs of interrupted attempts, and jobs that continue others.

use federation_core::{
    CancelJobs, Command, DeleteJobFiles, Reply, SpaceShortage, WriteKind, select_evictions,
};
use specs::fault::FaultCode;
use specs::id::{Epoch, JobId};
use specs::job::JobSpec;
use specs::job::files::Digest;
use specs::unit::Millis;
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::client::ResultState;
use specs::wire::parts::{Part, PartKind, StartFiles};

use super::dead_nodes::waits_after;
use super::lab::{part, reading, refusal, repairing_site, site, trainer};
use super::waits::{pending_for, report_from_node};
use crate::common::Site;

pub(super) fn stop(site: &mut Site) {
    site.end(1, Millis(1_000), &Outcome::of(Ending::Stopped, "").by(Cause::Evicted));
}

/// Job 1 runs in the attempt after `stops` stopped ones.
fn restarted(mut site: Site, stops: u32) -> Site {
    site.run(1, trainer(1));
    for _ in 0..stops {
        stop(&mut site);
        waits_after(&mut site, 20);
        site.start(1);
    }
    site
}

/// Its folder's digest is its epoch.
fn result(epoch: u8, names: u8) -> Part {
    let kept_names = Some(Digest([names; 32]));
    Part { epoch: Epoch(epoch.into()), kept_names, ..part(PartKind::Result, 1, 0, epoch) }
}

fn kept_epochs(site: &Site) -> Vec<u8> {
    site.files_of(1).all_results().map(|part| part.folder.id.digest.0[0]).collect()
}

pub(super) fn can_evict(site: &Site) -> bool {
    let shortage = SpaceShortage {
        store: &"s1".parse().unwrap(),
        bytes: 1,
        folder: None,
        kind: WriteKind::File,
    };
    select_evictions(&site.state, shortage, site.wall()).is_ok()
}

pub(super) fn start_files(site: &Site, job: u128) -> &StartFiles {
    site.state.leases.values().find(|it| it.job == JobId(job)).unwrap().files.as_ref().unwrap()
}

#[test]
fn outputs_of_stopped_attempts_are_kept_in_any_order_unless_a_later_one_has_the_same_names() {
    let mut site = restarted(repairing_site(), 4);
    for part in [result(2, 7), result(4, 7), result(1, 8), result(3, 7), result(1, 8)] {
        assert_eq!(site.send(&part), Reply::Done);
    }
    assert_eq!(kept_epochs(&site), [4, 1]);
    assert_eq!(site.state.folders.len(), 2);
    assert!(can_evict(&site), "they must not take the space of a checkpoint");
    site.finish(1);
    site.send(&result(5, 9));
    waits_after(&mut site, 1);
    assert_eq!(kept_epochs(&site), [5, 4, 1]);
    assert!(!can_evict(&site));
    site.run(2, reading(1));
    assert_eq!(start_files(&site, 2).folders().count(), 3);
}

#[test]
fn results_are_in_transit_while_a_living_node_has_earlier_outputs() {
    let mut site = restarted(repairing_site(), 1);
    site.finish(1);
    report_from_node(&mut site, pending_for("berlin"));
    site.send(&result(2, 2));
    assert!(waits_after(&mut site, 5));
    site.send(&result(1, 1));
    let idle = site.next_report("n1", 1, 8, Vec::new());
    site.deliver(&idle);
    waits_after(&mut site, 3);
    assert_eq!(site.files_of(1).result_state, ResultState::AtHome);
}

#[test]
fn a_job_that_is_cancelled_between_two_attempts_has_the_outputs_of_the_first() {
    let mut site = restarted(repairing_site(), 0);
    stop(&mut site);
    site.apply(Command::CancelJobs(CancelJobs { jobs: vec![JobId(1)], at: site.wall() }));
    assert_eq!(site.send(&result(1, 1)), Reply::Done);
    waits_after(&mut site, 3);
    assert_eq!(site.files_of(1).result_state, ResultState::AtHome);
    assert!(!can_evict(&site));
}

#[test]
fn outputs_are_refused_from_a_killed_node_and_at_an_earlier_site_version() {
    let killed = Part { kept_names: None, ..result(1, 1) };
    assert_eq!(refusal(restarted(repairing_site(), 1).send(&killed)), FaultCode::Conflict);
    assert_eq!(refusal(restarted(site("berlin"), 1).send(&result(1, 1))), FaultCode::Conflict);
}

fn continuing(job: u128) -> JobSpec {
    let mut spec = trainer(1);
    spec.files.as_mut().unwrap().continues = vec![JobId(job)];
    spec
}

#[test]
fn a_resumed_job_holds_the_checkpoint_of_its_source_until_it_has_its_own() {
    let mut site = restarted(repairing_site(), 0);
    let saved = part(PartKind::Checkpoint, 1, 0, 1);
    site.send(&saved);
    site.finish(1);
    site.run(2, continuing(1));
    assert_eq!(start_files(&site, 2).checkpoint, Vec::from_iter(saved.folder));
    let delete =
        Command::DeleteJobFiles(DeleteJobFiles { jobs: vec![JobId(1)], uploads: Vec::new() });
    assert_eq!(refusal(site.apply(delete.clone())), FaultCode::Conflict);
    assert!(!can_evict(&site));
    assert_eq!(site.send(&part(PartKind::Checkpoint, 2, 0, 2)), Reply::Done);
    assert_eq!(site.apply(delete), Reply::Done);
    assert_eq!(refusal(site.submit(3, continuing(1))), FaultCode::NotFound);
}
