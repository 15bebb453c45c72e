//! No job is stopped to move unless it could start again, and no claim outlasts that (L6).

use federation_core::{ClaimKind, Command, CredentialKey, RemoveSecret, SealedSecret, SetSecret};
use specs::codec::Blob;
use specs::id::JobId;
use specs::job::elastic::ElasticSize;
use specs::job::secrets::SecretUse;
use specs::job::{JobSpec, ResumePolicy};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::secret::SecretSharing;

use super::lab::{GANG, Lab, SOON, long_job};
use crate::common::{Site, job};

const MIN_RUN: Millis = Millis(20_000);

/// What keeps the next attempt of a job from starting, until a person undoes it.
#[derive(Debug, Clone, Copy)]
enum Obstacle {
    Secret,
    Quota,
}

const OBSTACLES: [Obstacle; 2] = [Obstacle::Secret, Obstacle::Quota];

impl Obstacle {
    fn add(self, site: &mut Site) {
        match self {
            Self::Secret => drop(site.apply(Command::RemoveSecret(RemoveSecret { key: key() }))),
            Self::Quota => site.set_quota("acme", None, 0, 1),
        }
    }
}

fn key() -> CredentialKey {
    CredentialKey { account: "acme".parse().unwrap(), name: "token".into() }
}

fn remove_obstacles(site: &mut Site) {
    site.set_quota("acme", None, 0, 999);
    let sealed = Blob(vec![1]);
    let value = Some(SealedSecret { sealed, bytes: 1, is_binary: false, updated_at: site.wall() });
    let sharing = Some(SecretSharing { peers: site.state.peers.keys().cloned().collect() });
    site.apply(Command::SetSecret(SetSecret { key: key(), value, sharing }));
}

fn prepared(mut lab: Lab) -> Lab {
    lab.raise_to(ClusterVersion::V35);
    remove_obstacles(lab.home());
    lab
}

fn resumable(nodes: u32) -> JobSpec {
    let resume = Some(ResumePolicy { at_any_site: true, min_run: MIN_RUN });
    let mut spec = JobSpec { resume, ..job("acme", nodes, 8) };
    let secret =
        SecretUse { name: "token".parse().unwrap(), variable: Some("T".into()), file: None };
    spec.secrets.0.all.push(secret);
    spec.require_features();
    spec
}

/// The job continues beside the obstacle, and is stopped once that is gone.
fn assert_moves_only_without(lab: &mut Lab, obstacle: Obstacle) {
    lab.run(MIN_RUN.times(3));
    assert!(!lab.nodes(GANG).is_empty() && lab.attempts(GANG) == 1, "{obstacle:?}");
    remove_obstacles(lab.home());
    lab.run(SOON.times(2));
    assert!(lab.nodes(GANG).is_empty() || lab.attempts(GANG) == 2, "{obstacle:?}");
}

#[test]
fn a_job_grows_only_if_it_could_start_again() {
    for obstacle in OBSTACLES {
        for mut lab in [Lab::at_home(1), Lab::at_peer(1)].map(prepared) {
            let elastic = Some(ElasticSize { min: 1, max: 2, step: 1 });
            lab.start(GANG, JobSpec { elastic, ..resumable(2) });
            obstacle.add(lab.home());
            lab.add_node("n1", "");
            assert_moves_only_without(&mut lab, obstacle);
        }
    }
}

#[test]
fn a_job_is_called_back_only_if_it_could_start_again() {
    for obstacle in OBSTACLES {
        let mut lab = prepared(Lab::at_peer(1));
        lab.start(GANG, resumable(1));
        obstacle.add(lab.home());
        lab.add_home_node("b1");
        assert_moves_only_without(&mut lab, obstacle);
    }
}

#[test]
fn a_job_yields_only_if_it_could_start_again() {
    let mut lab = prepared(Lab::at_home(1));
    lab.start(GANG, resumable(1));
    lab.host.save(GANG, lab.host.now);
    Obstacle::Secret.add(lab.home());
    lab.start(2, job("acme", 1, 8));
    assert_moves_only_without(&mut lab, Obstacle::Secret);
}

#[test]
fn the_nodes_of_a_repair_go_to_other_jobs_once_the_gang_waits_for_a_person() {
    for obstacle in OBSTACLES {
        for mut lab in [Lab::at_home(2), Lab::at_peer(2)].map(prepared) {
            lab.start(GANG, resumable(2));
            lab.lose("n0");
            lab.start(2, JobSpec { account: None, ..long_job(8) });
            assert_eq!(lab.attempts(2), 0);
            obstacle.add(lab.home());
            lab.run(SOON);
            assert_eq!(lab.nodes(2), ["n1"], "{obstacle:?}");
        }
    }
}

#[test]
fn the_gpus_of_a_call_back_go_to_other_jobs_once_the_job_waits_for_a_person() {
    for obstacle in OBSTACLES {
        let mut lab = prepared(Lab::at_peer(1));
        lab.start(GANG, resumable(1));
        lab.saving.push("n0");
        lab.add_home_node("b1");
        lab.run(MIN_RUN);
        let claims: Vec<_> = lab.home().leader.all_claims().map(|it| (it.job, it.kind())).collect();
        assert_eq!(claims, [(JobId(GANG), ClaimKind::CallBack)]);
        lab.start(2, JobSpec { account: None, ..long_job(8) });
        assert_eq!(lab.attempts(2), 0);
        obstacle.add(lab.home());
        lab.run(Millis(500));
        assert_eq!(lab.attempts(2), 1, "{obstacle:?}");
    }
}

#[test]
fn a_higher_priority_takes_the_gpus_of_a_call_back() {
    let mut lab = prepared(Lab::at_peer(1));
    lab.start(GANG, resumable(1));
    lab.saving.push("n0");
    lab.add_home_node("b1");
    lab.run(MIN_RUN);
    lab.home().submit(2, JobSpec { priority: 90, ..long_job(8) });
    lab.run(Millis(250));
    assert_eq!(lab.attempts(2), 1);
}
