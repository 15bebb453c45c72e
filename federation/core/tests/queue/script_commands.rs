//! The numbers, holds, start times and signals of batch scripts.

use federation_core::{
    AdmitDependentJobs, AdmitJobs, CancelJob, Command, HoldJobs, PackedSpec, RecordFeatures, Reply,
    SignalJob, resolve_jobs,
};
use specs::codec::OrDefault;
use specs::id::{Epoch, Incarnation, JobId};
use specs::job::batch_script::{BatchScript, StartConditions};
use specs::job::user_signal::UserSignal;
use specs::job::{JobFeature, JobSpec};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::JobState;

use crate::common::{Site, gang, job};
use crate::queue::displacement::record;
use crate::queue::loan_requirements::{exchange, sites};
use crate::queue::restarts::{restart, running, stopped};

const VERSION: ClusterVersion = ClusterVersion::SLURM_COMMANDS;

fn site() -> Site {
    let mut site = Site::builder("berlin").version(VERSION).build();
    site.add_node("n1", "b200", 8);
    site.apply(Command::RecordFeatures(RecordFeatures {
        node: "n1".parse().unwrap(),
        incarnation: Incarnation(1),
        features: JobFeature::ALL.iter().map(|it| it.number()).collect(),
    }));
    site
}

fn script(name: &str, start: StartConditions) -> JobSpec {
    let script =
        BatchScript { job_name: name.into(), start: OrDefault(start), ..BatchScript::default() };
    let mut spec = JobSpec { script: Some(script.into()), ..gang(1, 1) };
    spec.launch.0.starts_on_first = true;
    spec
}

fn submit_singleton(site: &mut Site, id: u128, submitter: &str, name: &str) {
    let spec = script(name, StartConditions { is_singleton: true, ..StartConditions::default() });
    let admit = AdmitJobs {
        request: format!("request-{id}").parse().unwrap(),
        jobs: vec![JobId(id)],
        spec: PackedSpec::from(&spec),
        submitter: submitter.into(),
        at: site.wall(),
    };
    site.apply(Command::AdmitDependentJobs(AdmitDependentJobs { admit, after: Vec::new() }));
}

fn hold(site: &mut Site, id: u128, is_held: bool) {
    assert_eq!(
        site.apply(Command::HoldJobs(HoldJobs { jobs: vec![JobId(id)], is_held })),
        Reply::Done
    );
}

fn settle(site: &mut Site) {
    for _ in 0..2 {
        site.now += 1_000;
        site.poll();
    }
}

fn signal(site: &Site, id: u128, number: u32) -> Command {
    let signal = UserSignal { number, to_script: true, to_steps: false };
    Command::SignalJob(SignalJob {
        job: JobId(id),
        epoch: Epoch(1),
        signal,
        listed: site.state.revision,
    })
}

fn ordered_signals(site: &Site) -> Vec<u32> {
    let events = site.state.leases.values().flat_map(|lease| &lease.events);
    events.flat_map(|events| &events.signals).map(|order| order.signal.number).collect()
}

#[test]
fn a_number_names_an_array_or_one_element() {
    let mut site = site();
    let mut array = JobSpec { array: 3, ..script("sweep", StartConditions::default()) };
    array.script.as_mut().unwrap().array_indexes = "5-9:2".into();
    site.submit(1, array);
    site.submit(4, script("plain", StartConditions::default()));
    site.submit(5, JobSpec::named(&"202701011200".parse().unwrap()));
    let cases: [(&str, &[u128]); 9] = [
        ("100000001", &[1, 2, 3]),
        ("100000001_7", &[2]),
        ("100000001[0]", &[1]),
        ("100000002", &[2]),
        ("100000004", &[4]),
        ("202701011200", &[5]),
        ("100000001_6", &[]),
        ("100000002_7", &[]),
        ("100000004_0", &[]),
    ];
    for (text, expected) in cases {
        let found = resolve_jobs(&site.state, text, site.wall()).unwrap_or_default();
        assert_eq!(Vec::from_iter(found.iter().map(|id| id.0)), expected, "{text}");
    }
}

#[test]
fn a_singleton_waits_for_all_earlier_scripts_of_its_user_and_name() {
    let mut site = site();
    for id in 1..=4 {
        submit_singleton(&mut site, id, "ada", "chain");
    }
    submit_singleton(&mut site, 5, "bob", "chain");
    submit_singleton(&mut site, 6, "ada", "other");
    site.apply(Command::CancelJob(CancelJob { job: JobId(2), at: site.wall() }));
    settle(&mut site);
    assert_eq!(site.holding(1..=6), [1, 5, 6]);
    site.finish(1);
    settle(&mut site);
    assert_eq!(site.holding(1..=6), [3, 5, 6]);
}

#[test]
fn a_script_waits_for_both_its_release_and_its_start_time() {
    let mut site = site();
    let start =
        StartConditions { is_held: true, begin_after: Millis(3_000), ..StartConditions::default() };
    site.submit(1, script("first", start));
    site.submit(2, script("second", start));
    hold(&mut site, 1, false);
    settle(&mut site);
    assert!(site.holding(1..=2).is_empty());
    settle(&mut site);
    assert_eq!(site.holding(1..=2), [1]);
    hold(&mut site, 2, false);
    settle(&mut site);
    assert_eq!(site.holding(1..=2), [1, 2]);
}

#[test]
fn a_hold_of_a_running_script_delays_its_next_attempt() {
    let mut site = site();
    site.submit(1, script("train", StartConditions::default()));
    site.poll();
    site.start(1);
    hold(&mut site, 1, true);
    restart(&mut site, 1, 1);
    site.end(1, Millis(10), &stopped());
    site.submit(2, gang(1, 8));
    settle(&mut site);
    assert_eq!(site.holding(1..=2), [2]);
    assert_eq!(site.state_of(1), JobState::Queued);
}

#[test]
fn a_signal_is_recorded_once_and_only_for_its_attempt() {
    let mut site = running(VERSION, gang(1, 8));
    let first = signal(&site, 1, 10);
    site.apply(first.clone());
    site.apply(signal(&site, 1, 15));
    site.apply(first.clone());
    assert_eq!(ordered_signals(&site), [10, 15]);
    site.apply(signal(&site, 1, 10));
    assert_eq!(ordered_signals(&site), [15, 10]);

    restart(&mut site, 1, 1);
    site.end(1, Millis(10), &stopped());
    site.poll();
    assert_eq!(record(&site, 1).epoch, Epoch(2));
    assert!(matches!(site.apply(first), Reply::Refused(_)));
    assert!(ordered_signals(&site).is_empty());
}

#[test]
fn only_a_host_of_this_version_records_the_signals_of_a_guest() {
    for (host, expected) in [(VERSION, vec![12]), (ClusterVersion::SHARED_ENGINES, vec![])] {
        let (mut berlin, mut giga) = sites(VERSION, host);
        berlin.submit(2, job("acme", 1, 2));
        exchange(&mut berlin, &mut giga);
        giga.start_guest(2);
        assert_eq!(berlin.apply(signal(&berlin, 2, 12)), Reply::Done);
        exchange(&mut berlin, &mut giga);
        assert_eq!(ordered_signals(&giga), expected);
        assert_eq!(
            berlin.leader.ignores_signals(&berlin.state, record(&berlin, 2)),
            host < VERSION
        );
    }
}
