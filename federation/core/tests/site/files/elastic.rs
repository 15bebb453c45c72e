//! The files, views and goodput of a job whose attempts differ in size.

use federation_core::{Job, Reply, job_goodput, job_view};
use specs::id::{Epoch, JobId};
use specs::job::elastic::ElasticSize;
use specs::job::{JobSpec, MIN_RUN_DEFAULT, ResumePolicy};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::client::ResultState;
use specs::wire::parts::{Part, PartKind};

use super::dead_nodes::waits_after;
use super::lab::{part, site_of_version, trainer};
use super::late_results::end_on;
use super::restore::{record_again, restore_site};
use crate::common::{Site, gang};

const OTHER_JOB: u128 = 2;

fn elastic() -> JobSpec {
    JobSpec {
        elastic: Some(ElasticSize { max: 2, min: 1, step: 1 }),
        resume: Some(ResumePolicy { at_any_site: true, min_run: MIN_RUN_DEFAULT }),
        ..trainer(2)
    }
}

fn empty_site() -> Site {
    let mut site = site_of_version("berlin", ClusterVersion::ELASTIC);
    site.start_store("s1", 1);
    site
}

/// Job 1 runs on one node, and another job has the second.
fn half_size() -> Site {
    let mut site = empty_site();
    site.run(OTHER_JOB, gang(1, 8));
    site.run(1, elastic());
    site
}

fn job(site: &Site) -> &Job {
    site.state.jobs.get(&JobId(1)).unwrap()
}

fn shard(epoch: u8, rank: u8) -> Part {
    let part = part(PartKind::Checkpoint, 1, rank.into(), 2 * epoch + rank);
    Part { epoch: Epoch(epoch.into()), label: epoch.to_string(), ..part }
}

fn send_from_its_node(site: &mut Site, part: Part) {
    let attempt = job(site).attempts.iter().find(|it| it.epoch == part.epoch).unwrap();
    let node = attempt.nodes[part.rank as usize].clone();
    assert_eq!(site.send(&Part { node, ..part }), Reply::Done);
}

fn last_label(site: &Site) -> String {
    site.files_of(1).checkpoints.pop().map(|it| it.label).unwrap_or_default()
}

#[test]
fn a_checkpoint_needs_a_shard_from_each_node_of_its_own_attempt() {
    let mut site = half_size();
    send_from_its_node(&mut site, shard(1, 0));
    assert_eq!(last_label(&site), "1");
    site.finish(OTHER_JOB);
    site.end(1, Millis(1_000), &Outcome::of(Ending::Stopped, "").by(Cause::Evicted));
    waits_after(&mut site, 20);
    site.start(1);
    send_from_its_node(&mut site, shard(2, 0));
    assert_eq!(last_label(&site), "1");
    send_from_its_node(&mut site, shard(2, 1));
    assert_eq!(last_label(&site), "2");
    let view = job_view(&site.state, job(&site), None);
    assert!(view.attempts[0].outcome.ends_with("resized from 1 to 2 nodes"), "{view:?}");
}

#[test]
fn the_results_of_a_smaller_attempt_are_complete() {
    let mut site = half_size();
    site.finish(1);
    send_from_its_node(&mut site, part(PartKind::Result, 1, 0, 1));
    assert_eq!(site.files_of(1).result_state, ResultState::AtHome);
}

#[test]
fn a_late_end_needs_the_results_of_its_own_nodes() {
    let mut site = empty_site();
    site.run(1, elastic());
    end_on(&mut site, "n1", Outcome::exited(0, 0));
    end_on(&mut site, "n2", Outcome::of(Ending::Lost, ""));
    site.set_quota("ada", None, 0, 8);
    waits_after(&mut site, 20);
    site.start(1);
    assert_eq!(job(&site).attempts[1].nodes.len(), 1);
    end_on(&mut site, "n2", Outcome::exited(0, 0));
    site.end(1, Millis(1_000), &Outcome::of(Ending::Stopped, ""));
    send_from_its_node(&mut site, part(PartKind::Result, 1, 0, 1));
    assert_eq!(site.files_of(1).result_state, ResultState::InTransit);
    send_from_its_node(&mut site, part(PartKind::Result, 1, 1, 2));
    assert_eq!(site.files_of(1).result_state, ResultState::AtHome);
}

#[test]
fn a_restored_site_learns_the_size_of_an_unknown_attempt_from_its_shards() {
    let mut site = half_size();
    restore_site(&mut site);
    record_again(&mut site, &Part { nodes: 2, ..shard(2, 0) });
    assert_eq!(last_label(&site), "");
    record_again(&mut site, &Part { nodes: 2, ..shard(2, 1) });
    assert_eq!(last_label(&site), "2");
    record_again(&mut site, &Part { nodes: 1, ..shard(3, 0) });
    assert_eq!(last_label(&site), "3");
    record_again(&mut site, &shard(4, 0));
    assert_eq!(last_label(&site), "3", "a shard without a size may be one of two");
}

#[test]
fn a_job_shows_its_requested_size_until_it_is_placed() {
    let mut site = empty_site();
    site.submit(1, elastic());
    assert_eq!(job_view(&site.state, job(&site), None).spec.nodes, 2);
    let site = half_size();
    let view = job_view(&site.state, job(&site), None);
    assert_eq!(view.spec.nodes, 1);
    assert_eq!(view.reason, "on 1 of 2 nodes");
}

#[test]
fn half_the_nodes_give_half_the_goodput() {
    let mut site = half_size();
    site.advance(Millis(60_000));
    let goodput = job_goodput(&site.state, job(&site), site.wall());
    assert_eq!(goodput.kept.0, goodput.elapsed().0 / 2);
    assert_eq!(goodput.losses.last().unwrap().cause, "shrunk");
}
