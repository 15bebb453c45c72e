//! Jobs with files at a peer: the host's limit for inputs, call-backs, and the work folder's path.

use federation_core::{JobPhase, Leader, Reply, job_view};
use specs::id::JobId;
use specs::isolation::NodeIsolation;
use specs::job::files::{Folder, Upload};
use specs::job::{JobFeature, JobSpec, ResumePolicy};
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::{Ending, Outcome};
use specs::wire::client::JobState;
use specs::wire::parts::{Part, PartKind};
use specs::wire::store::{StoreReport, StoreSpace, TransferStatus};

use super::lab::{Loan, part, site, starting_in, store_report, trainer, upload};
use crate::common::{Site, gang};

/// Job 1 has two uploads of 100 bytes, and the host stores that much for guests.
fn waiting_for(guest_bytes_max: u64) -> Loan {
    let folders = [upload(1, 100), upload(2, 100)];
    let mut spec = starting_in(&folders[0]);
    let uploads = &mut spec.files.as_mut().unwrap().uploads;
    uploads.push(Upload {
        to: "data".into(),
        folder: Some(folders[1].clone()),
        ..uploads[0].clone()
    });
    let mut loan = Loan::queued(spec, &folders);
    let space = Some(StoreSpace { guest_bytes_max, ..StoreSpace::default() });
    loan.host.report_store("s1", &StoreReport { space, ..store_report() });
    loan.host.report_to(&mut loan.home);
    loan.home.poll();
    loan
}

fn ordered(home: &mut Site, transfers: Vec<TransferStatus>) -> Vec<Folder> {
    let orders = home.report_store("s1", &StoreReport { transfers, ..store_report() });
    orders.transfers.into_iter().map(|order| order.folder).collect()
}

#[test]
fn a_job_that_waits_for_space_at_a_host_holds_none_there_and_why_says_so() {
    let mut home = waiting_for(200).home;
    assert_eq!(ordered(&mut home, Vec::new()), [upload(1, 100), upload(2, 100)]);
    let refused = TransferStatus {
        folder: upload(2, 100).id,
        to: "giga".parse().unwrap(),
        is_done: false,
        missing_bytes: 100,
        bytes_per_second: 0,
        obstacle: "the inputs of guests have reached the limit".into(),
        waits_for_space: true,
    };
    assert_eq!(ordered(&mut home, vec![refused]), [upload(2, 100)]);
    assert!(home.constraint_at(1, "giga").ends_with("guests have reached the limit"));
}

#[test]
fn inputs_that_exceed_the_limit_of_a_host_are_not_sent_and_why_says_so() {
    let mut home = waiting_for(199).home;
    assert_eq!(ordered(&mut home, Vec::new()), []);
    let expected = "stores at most 199 B for the inputs of guests, and the job has 200 B";
    assert_eq!(home.constraint_at(1, "giga"), expected);
}

#[test]
fn a_job_that_was_called_back_keeps_its_gpus_while_its_checkpoint_travels() {
    let resume = Some(ResumePolicy { at_any_site: true, min_run: Millis(10_000) });
    let spec = JobSpec { resume, preemptible: Some(true), grace: Millis(1_000), ..trainer(1) };
    let mut loan = Loan::running(spec);
    loan.home.advance(Millis(20_000));
    loan.host.advance(Millis(20_000));
    loan.home.finish(100);
    loan.exchange();
    assert_eq!(loan.home.state_of(1), JobState::Stopping);
    loan.host.end_guest(1, Outcome::of(Ending::Stopped, ""));
    loan.exchange();
    loan.home.submit(2, local(gang(2, 8)));
    for term in 2..4 {
        loan.home.leader = Leader::new(loan.home.instant(), term);
        for _ in 0..3 {
            loan.home.advance(Millis(1_500));
            loan.exchange();
            assert_eq!(loan.home.holding([1, 2]), [0; 0]);
        }
    }
    let end = Part { folder: None, saved_at: Timestamp(0), ..part(PartKind::End, 1, 0, 0) };
    assert_eq!(loan.forward(&end), Reply::Done);
    loan.exchange();
    let job = loan.home.state.jobs.get(&JobId(1)).unwrap();
    assert!(matches!(job.phase, JobPhase::Leased(_)), "{:?}", job.phase);
}

fn local(mut spec: JobSpec) -> JobSpec {
    spec.placement.spill = false;
    spec
}

fn report_isolation(site: &mut Site, isolation: &NodeIsolation) {
    for node in ["n1", "n2"] {
        let mut report = site.next_report(node, 1, 8, Vec::new());
        report.features = vec![JobFeature::Files.as_str().to_owned()];
        report.isolation = Some(isolation.clone());
        site.deliver(&report);
    }
}

fn has_own_work_folder(home: &Site) -> bool {
    let job = home.state.jobs.get(&JobId(1)).unwrap();
    job_view(&home.state, job, None).attempts[0].has_own_work_folder
}

#[test]
fn only_an_upgraded_agent_that_isolates_a_job_gives_it_the_fixed_work_folder() {
    let earlier = NodeIsolation { run_as: "pool".into(), ..NodeIsolation::default() };
    let upgraded = NodeIsolation { has_fixed_work_folder: true, ..earlier.clone() };
    let unprivileged = NodeIsolation { obstacle: "it is not root".into(), ..upgraded.clone() };
    for isolation in [&earlier, &upgraded, &unprivileged] {
        let mut home = site("berlin");
        report_isolation(&mut home, isolation);
        home.run(1, trainer(1));
        assert_eq!(has_own_work_folder(&home), *isolation != upgraded, "{isolation:?}");

        let mut loan = Loan::queued(trainer(1), &[]);
        report_isolation(&mut loan.host, isolation);
        loan.exchange();
        loan.host.start_guest(1);
        loan.exchange();
        assert_eq!(has_own_work_folder(&loan.home), *isolation != upgraded, "{isolation:?}");
    }
}
