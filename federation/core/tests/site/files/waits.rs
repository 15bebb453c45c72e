//! A home waits for files for as long as their holders report them, and for one loan term more.

use federation_core::history_sample;
use specs::id::{Epoch, JobId};
use specs::job::JobFeature;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::agent::{Ending, Outcome};
use specs::wire::client::{ResultState, series};
use specs::wire::parts::PendingFiles;
use specs::wire::store::StoreReport;

use super::lab::{reading, site, store_report, trainer};
use crate::common::Site;

pub(super) fn pending_for(home: &str) -> PendingFiles {
    PendingFiles {
        home: home.parse().unwrap(),
        job: JobId(1),
        epoch: Epoch(1),
        bytes: 100,
        obstacle: String::new(),
        waits_for_space: false,
        lacks_checkpoint: false,
    }
}

pub(super) fn report_from_node(site: &mut Site, pending: PendingFiles) {
    let mut report = site.next_report("n1", 1, 8, Vec::new());
    report.pending_files = vec![pending];
    report.features = vec![JobFeature::Files.as_str().to_owned()];
    site.deliver(&report);
}

#[test]
fn a_host_reports_the_pending_files_of_its_nodes_and_stores_to_their_home() {
    let mut host = site("giga");
    host.join("berlin");
    let in_store = PendingFiles { job: JobId(2), ..pending_for("berlin") };
    let pending = vec![in_store.clone(), pending_for("third")];
    host.report_store("s1", &StoreReport { pending, ..store_report() });
    report_from_node(&mut host, pending_for("berlin"));
    let report = host.leader.ask_peer(host.instant(), &host.state, &"berlin".parse().unwrap());
    assert_eq!(report.unwrap().files.unwrap().pending, [pending_for("berlin"), in_store]);
}

#[test]
fn results_that_wait_for_space_are_lost_only_after_a_loan_term_without_a_report() {
    let mut site = site("berlin");
    site.run(1, trainer(1));
    site.finish(1);
    let loan_term = site.state.terms().loan_term;
    for _ in 0..3 {
        site.poll();
        site.advance(Millis(loan_term.0 - 1));
        site.poll();
        report_from_node(
            &mut site,
            PendingFiles { waits_for_space: true, ..pending_for("berlin") },
        );
        assert_eq!(site.files_of(1).result_state, ResultState::WaitsForSpace);
    }
    site.advance(loan_term);
    site.poll();
    assert_eq!(site.files_of(1).result_state, ResultState::Lost);
}

#[test]
fn a_job_that_waits_for_files_counts_once_in_the_length_of_the_queue() {
    let mut site = site("berlin");
    site.run(1, trainer(1));
    site.finish(1);
    site.submit(2, reading(1));
    site.poll();
    assert!(site.state.file_waits.contains(&JobId(2)));
    assert_eq!(history_sample(&site.state)[series::QUEUED_JOBS], 1);
}

#[test]
fn checkpoints_that_never_arrive_restore_no_retries() {
    let mut site = site("berlin");
    site.raise_to(ClusterVersion::REPAIRS);
    site.run(1, trainer(1));
    for losses in 1..=3 {
        site.end(
            1,
            Millis(10),
            &Outcome { saved_at: site.wall(), ..Outcome::of(Ending::Lost, "") },
        );
        assert_eq!(site.state.jobs.get(&JobId(1)).unwrap().losses, losses);
        for _ in 0..4 {
            site.advance(site.state.terms().loan_term);
            site.report_store("s1", &store_report());
            site.poll();
        }
    }
}
