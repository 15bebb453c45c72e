//! The goodput of jobs, and their losses by cause.

use federation_core::{Job, PackedSpec, State, job_goodput};
use specs::codec::Message;
use specs::job::JobSpec;
use specs::job::progress::ProgressPolicy;
use specs::unit::{Millis, Timestamp};
use specs::usage::{Goodput, GoodputLoss};
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, Outcome};

use crate::common::{Site, gang, job};
use crate::queue::displacement::record;
use crate::queue::loan_requirements::{exchange, sites};
use crate::queue::restarts::{cancel, restart, running, stopped};

const SECOND: Millis = Millis(1_000);

fn goodput(site: &Site, id: u128) -> Goodput {
    job_goodput(&site.state, record(site, id), site.wall())
}

fn loss(cause: &str, attempts: u32, unsaved: u64, waiting: u64) -> GoodputLoss {
    let unsaved = SECOND.times(unsaved);
    GoodputLoss { cause: cause.into(), attempts, unsaved, waiting: SECOND.times(waiting) }
}

/// Job 1 saves after 90 s, ends 10 s later, and waits for 5 s.
fn interrupt(site: &mut Site, ending: Ending) {
    site.advance(SECOND.times(90));
    let outcome = Outcome { saved_at: site.wall(), ..Outcome::of(ending, "") };
    site.advance(SECOND.times(10));
    site.end(1, SECOND.times(100), &outcome);
    site.advance(SECOND.times(5));
}

fn start_again(site: &mut Site) {
    site.poll();
    site.start(1);
}

#[test]
fn a_job_with_one_attempt_stores_nothing_and_loses_only_by_failing() {
    for (outcome, losses) in [
        (Outcome::exited(0, 0), vec![]),
        (stopped(), vec![]),
        (Outcome::exited(1, 0), vec![loss("exit", 1, 1, 0)]),
    ] {
        let mut site = running(ClusterVersion::REPAIRS, gang(1, 8));
        site.advance(SECOND);
        assert_eq!(goodput(&site, 1), Goodput { kept: SECOND, losses: Vec::new() });
        cancel(&mut site);
        site.end(1, SECOND, &outcome);
        site.advance(SECOND);
        assert_eq!(goodput(&site, 1).losses, losses);
        assert_eq!(goodput(&site, 1).elapsed(), SECOND);
        assert_eq!(record(&site, 1).goodput, None);
    }
}

#[test]
fn losses_accumulate_beyond_the_listed_attempts_and_survive_archiving() {
    let mut site = running(ClusterVersion::REPAIRS, gang(2, 8));
    interrupt(&mut site, Ending::Lost);
    for epoch in 2..22 {
        start_again(&mut site);
        restart(&mut site, 1, epoch);
        interrupt(&mut site, Ending::Stopped);
    }
    let losses = vec![loss("node", 1, 10, 5), loss("restarted", 20, 200, 100)];
    let expected = Goodput { kept: SECOND.times(21 * 90), losses };
    assert_eq!(goodput(&site, 1), expected);
    cancel(&mut site);
    let archived = Job::decode(&record(&site, 1).encode()).unwrap();
    assert_eq!(job_goodput(&State::default(), &archived, Timestamp(u64::MAX)), expected);
}

#[test]
fn attempts_from_before_the_upgrade_count() {
    let mut site = running(ClusterVersion::USAGE, gang(1, 8));
    interrupt(&mut site, Ending::Lost);
    start_again(&mut site);
    assert_eq!(record(&site, 1).goodput, None);
    site.raise_to(ClusterVersion::REPAIRS);
    interrupt(&mut site, Ending::Lost);
    start_again(&mut site);
    assert_eq!(goodput(&site, 1).losses, [loss("node", 2, 20, 10)]);
}

#[test]
fn a_checkpoint_time_outside_its_attempt_adds_no_time() {
    for (saved_at, kept) in [(Timestamp(1), Millis::ZERO), (Timestamp(u64::MAX), SECOND)] {
        let mut site = running(ClusterVersion::REPAIRS, gang(1, 8));
        site.advance(SECOND);
        site.end(1, SECOND, &Outcome { saved_at, ..Outcome::exited(1, 0) });
        assert_eq!((goodput(&site, 1).kept, goodput(&site, 1).elapsed()), (kept, SECOND));
    }
}

#[test]
fn a_stall_is_lost_although_the_job_saves_after_it() {
    let within = SECOND.times(30);
    let progress = Some(ProgressPolicy { within, start_within: within, ignores_output: false });
    let mut site = running(ClusterVersion::REPAIRS, gang(1, 8));
    site.advance(SECOND.times(100));
    let outcome = Outcome { saved_at: site.wall(), ..stopped().by(Cause::Stalled) };
    site.end(1, SECOND.times(100), &outcome);
    let spec = PackedSpec::from(&JobSpec { progress, ..gang(1, 8) });
    let job = Job { spec, ..record(&site, 1).clone() };
    assert_eq!(job_goodput(&site.state, &job, site.wall()).losses, [loss("stalled", 1, 30, 0)]);
}

#[test]
fn a_spilled_job_has_its_goodput_at_home() {
    let (mut berlin, mut giga) = sites(ClusterVersion::REPAIRS, ClusterVersion::USAGE);
    berlin.submit(2, job("acme", 2, 2));
    exchange(&mut berlin, &mut giga);
    assert_eq!(goodput(&berlin, 2), Goodput::default());
    giga.start_guest(2);
    let saved_at = giga.wall().after(SECOND.times(6));
    exchange(&mut berlin, &mut giga);
    giga.end_guest(2, Outcome { saved_at, ..Outcome::of(Ending::Lost, "") });
    exchange(&mut berlin, &mut giga);
    let expected = Goodput { kept: SECOND.times(6), losses: vec![loss("node", 1, 2, 8)] };
    assert_eq!(goodput(&berlin, 2), expected);
}
