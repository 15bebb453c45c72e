//! The outputs that follow a job from one attempt to the next, and default results.

use federation_core::{Command, LoseFolders, Reply, SpaceShortage, WriteKind, select_evictions};
use specs::fault::FaultCode;
use specs::id::Epoch;
use specs::job::JobSpec;
use specs::job::files::Digest;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::agent::{Ending, Outcome};
use specs::wire::parts::{Part, PartKind};

use super::dead_nodes::waits_after;
use super::earlier_outputs::{can_evict, start_files, stop};
use super::lab::{part, refusal, site_of_version, trainer};
use crate::common::Site;

fn running(spec: JobSpec) -> Site {
    let mut site = site_of_version("berlin", ClusterVersion::V35);
    site.start_store("s1", 1);
    site.run(1, spec);
    site
}

fn outputs(kind: PartKind, rank: u32, digest: u8) -> Part {
    Part { has_restored: true, ..part(kind, 1, rank, digest) }
}

fn restored_digests(site: &Site) -> Vec<u8> {
    let parts = start_files(site, 1).outputs.iter().flat_map(|outputs| &outputs.parts);
    parts.map(|part| part.folder.id.digest.0[0]).collect()
}

#[test]
fn a_restart_waits_for_the_last_outputs_of_each_node() {
    let mut site = running(trainer(2));
    site.send(&outputs(PartKind::Outputs, 0, 1));
    stop(&mut site);
    for rank in 0..2 {
        site.send(&Part { folder: None, ..part(PartKind::End, 1, rank, 0) });
    }
    site.send(&outputs(PartKind::Result, 0, 2));
    assert!(waits_after(&mut site, 1));
    site.send(&outputs(PartKind::Result, 1, 3));
    assert!(!waits_after(&mut site, 1));
    assert_eq!(restored_digests(&site), [2, 3]);
    assert_eq!(site.state.folders.len(), 2);
    assert_eq!(site.files_of(1).gaps, []);
}

#[test]
fn a_dead_node_leaves_its_latest_copy_and_a_gap_that_names_it() {
    let mut site = running(trainer(1));
    for digest in [2, 1] {
        site.send(&outputs(PartKind::Outputs, 0, digest));
    }
    assert!(can_evict(&site), "a copy must not take the space of a checkpoint");
    site.end(1, Millis(1_000), &Outcome::of(Ending::Lost, ""));
    waits_after(&mut site, 20);
    assert_eq!(restored_digests(&site), [2]);
    let [gap] = site.files_of(1).gaps.try_into().unwrap();
    assert!(gap.message.contains("attempt 1 wrote on n1 after its last checkpoint"), "{gap:?}");
}

#[test]
fn only_outputs_that_the_next_attempt_has_started_without_are_merged_later() {
    let mut site = running(trainer(2));
    stop(&mut site);
    let [sent, late] = [0, 1].map(|rank| Part {
        kept_names: Some(Digest([1; 32])),
        ..outputs(PartKind::Result, rank.into(), rank)
    });
    site.send(&sent);
    waits_after(&mut site, 20);
    site.start(1);
    assert_eq!(site.send(&sent), Reply::Done, "the attempt may still need it");
    for rank in [0, 1] {
        site.send(&Part { epoch: Epoch(2), ..outputs(PartKind::Outputs, rank.into(), rank + 2) });
    }
    assert_eq!(refusal(site.send(&sent)), FaultCode::Conflict);
    assert_eq!(site.send(&late), Reply::Done);
    let files = site.files_of(1);
    assert_eq!(Vec::from_iter(files.all_results().map(|it| it.folder.id.digest.0[0])), [2, 3, 1]);
}

#[test]
fn outputs_that_a_store_has_lost_before_the_next_attempt_are_merged_when_sent_again() {
    let mut site = running(trainer(2));
    stop(&mut site);
    let [stored, lost] = [0, 1].map(|rank| Part {
        kept_names: Some(Digest([1; 32])),
        ..outputs(PartKind::Result, rank.into(), rank)
    });
    site.send(&stored);
    site.send(&lost);
    let folders = vec![lost.folder.clone().unwrap().id];
    let as_of = site.state.revision;
    site.apply(Command::LoseFolders(LoseFolders { store: "s1".parse().unwrap(), folders, as_of }));
    waits_after(&mut site, 20);
    assert_eq!(restored_digests(&site), [0]);
    site.start(1);
    for rank in [0, 1] {
        site.send(&Part { epoch: Epoch(2), ..outputs(PartKind::Outputs, rank.into(), rank + 2) });
    }
    assert_eq!(refusal(site.send(&stored)), FaultCode::Conflict);
    assert_eq!(site.send(&lost), Reply::Done);
    let files = site.files_of(1);
    assert_eq!(Vec::from_iter(files.all_results().map(|it| it.folder.id.digest.0[0])), [2, 3, 1]);
}

#[test]
fn a_job_from_before_the_upgrade_keeps_its_meaning_and_reports_that() {
    let mut site = site_of_version("berlin", ClusterVersion::REPAIRS);
    site.start_store("s1", 1);
    site.run(1, trainer(1));
    site.send(&part(PartKind::Checkpoint, 1, 0, 1));
    site.raise_to(ClusterVersion::V35);
    stop(&mut site);
    site.send(&part(PartKind::Result, 1, 0, 2));
    waits_after(&mut site, 20);
    assert!(restored_digests(&site).is_empty());
    let gaps = site.files_of(1).gaps;
    assert!(gaps.iter().any(|gap| gap.message.contains("below site version 35")), "{gaps:?}");
}

#[test]
fn default_results_give_way_to_other_files_and_take_the_place_of_none() {
    let mut spec = trainer(1);
    spec.files.as_mut().unwrap().outputs.clear();
    let mut site = running(spec);
    site.finish(1);
    site.send(&Part { is_default: true, ..part(PartKind::Result, 1, 0, 1) });
    assert_eq!(site.files_of(1).results.len(), 1);
    assert!(can_evict(&site));
    let store = &"s1".parse().unwrap();
    let shortage = SpaceShortage { store, bytes: 1, folder: None, kind: WriteKind::DefaultResult };
    assert!(select_evictions(&site.state, shortage, site.wall()).is_err());
}
