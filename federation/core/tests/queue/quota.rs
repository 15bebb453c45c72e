//! No account exceeds its quota, regardless of free capacity and of stale plans.

use std::sync::Arc;

use federation_core::{
    Command, Principal, RemoveQuota, Reply, SetDataSet, SetPriorities, account_remark, check_data,
    no_quota, queue_why, quota_remarks, quota_views, with_priority,
};
use specs::codec::{Message, OrDefault};
use specs::fault::FaultCode;
use specs::id::JobId;
use specs::job::{DataNeed, JobSpec, NodeRequirements, PlacementSpec};
use specs::quota::Limit;
use specs::signals::DataSet;
use specs::unit::{GpuCount, Instant, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::JobState;

use crate::common::{Site, job};

#[test]
fn a_limit_covers_an_account_and_its_subaccounts() {
    let mut site = Site::new("berlin");
    site.add_node("n1", "b200", 8);
    site.set_quota("acme", None, 0, 5);
    site.set_quota("acme/vision", None, 0, 3);
    for id in 0..4 {
        site.submit(id, job("acme/vision/ada", 1, 1));
    }
    for id in 4..8 {
        site.submit(id, job("acme/speech/bob", 1, 1));
    }
    site.poll();
    assert_eq!(site.holding(0..8), [0, 1, 2, 4, 5], "three of vision, five of acme");
    site.finish(0);
    site.poll();
    assert_eq!(site.holding(0..8), [1, 2, 3, 4, 5]);
}

#[test]
fn a_limit_of_one_class_leaves_the_others_open() {
    let mut site = Site::new("berlin");
    site.add_node("n1", "b200", 4);
    site.add_node("n2", "rtx-pro-6000", 4);
    site.set_quota("acme", Some("b200"), 0, 1);
    for id in 0..4 {
        site.submit(id, job("acme/a", 1, 1));
    }
    let only =
        |class: &str| JobSpec { gpu_classes: vec![class.parse().unwrap()], ..job("acme/a", 1, 1) };
    site.submit(4, only("b200"));
    site.poll();
    assert_eq!(site.holding(0..5), [0, 1, 2, 3], "one on each class's GPUs, or three beside");
    let used = &quota_views(&site.state, Timestamp(0))[0].used;
    let used: Vec<(&str, u32)> = used.iter().map(|it| (it.class.as_str(), it.gpus.0)).collect();
    assert_eq!(used, [("b200", 1), ("rtx-pro-6000", 3)]);
}

#[test]
fn a_plan_that_is_stale_is_rechecked_against_quota() {
    let mut site = Site::new("berlin");
    site.add_node("n1", "b200", 8);
    site.set_quota("acme", None, 0, 8);
    site.submit(1, job("acme/a", 1, 4));
    site.submit(2, job("acme/a", 1, 4));
    let plan = site.proposals();
    // Lowered between the plan and its commit.
    site.set_quota("acme", None, 0, 4);
    let replies: Vec<Reply> = plan.into_iter().map(|it| site.apply(it)).collect();
    assert_eq!(replies, [Reply::Placed { taken: 1, dropped: 1 }]);
    assert_eq!(site.holding([1, 2]), [1]);
}

#[test]
fn loans_count_at_home_also_while_the_host_is_silent() {
    let mut berlin = Site::new("berlin");
    let mut giga = Site::new("giga");
    berlin.add_node("n1", "b200", 1);
    giga.add_node("g1", "b200", 8);
    berlin.join("giga");
    giga.join("berlin");
    berlin.set_quota("acme", None, 0, 3);
    for id in 0..5 {
        berlin.submit(id, job("acme/a", 1, 1));
    }
    for _ in 0..6 {
        giga.report_to(&mut berlin);
        berlin.poll();
        giga.poll();
    }
    assert_eq!(berlin.holding(0..5), [0, 1, 2], "one here and two there");
    let demand: usize = giga.state.grants.values().map(|it| it.slots.len()).sum();
    assert!(demand <= 2, "nothing is asked for that quota forbids to use: {demand}");
    for _ in 0..3 {
        berlin.now += 5;
        berlin.poll();
    }
    assert_eq!(berlin.holding(0..5), [0, 1, 2], "silence changes nothing");
}

#[test]
fn lowering_a_quota_stops_no_job_and_starts_none() {
    let mut site = Site::new("berlin");
    site.add_node("n1", "b200", 8);
    site.set_quota("acme", None, 0, 4);
    for id in 0..5 {
        site.submit(id, job("acme/a", 1, 1));
    }
    site.poll();
    site.set_quota("acme", None, 0, 2);
    site.poll();
    assert_eq!(site.holding(0..5), [0, 1, 2, 3]);
    site.finish(0);
    site.finish(1);
    site.poll();
    assert_eq!(site.state_of(4), JobState::Queued, "two are held, and no more may be");
    site.finish(2);
    site.poll();
    assert_eq!(
        site.state_of(4),
        JobState::Starting,
        "one has ended too many, and one more may start"
    );
}

#[test]
fn jobs_over_quota_do_not_block_others() {
    let mut site = Site::new("berlin");
    site.add_node("n1", "b200", 2);
    site.set_quota("acme", None, 0, 1);
    site.submit(0, JobSpec { priority: 90, ..job("acme/a", 1, 2) });
    site.submit(1, job("ada", 1, 2));
    site.poll();
    assert_eq!(site.holding([0, 1]), [1]);
}

#[test]
fn an_array_respects_its_running_limit() {
    let mut site = Site::new("berlin");
    site.add_node("n1", "b200", 8);
    site.submit(10, JobSpec { array: 6, array_running_max: 2, ..job("ada", 1, 1) });
    site.submit(20, job("ada", 1, 1));
    site.poll();
    assert_eq!(site.holding([10, 11, 12, 13, 14, 15, 20]), [10, 11, 20]);
    site.finish(10);
    site.poll();
    assert_eq!(site.holding(11..16), [11, 12]);
}

#[test]
fn an_unknown_account_is_refused() {
    let mut site = Site::new("berlin");
    site.set_quota("acme", None, 0, 1);
    let Reply::Refused(fault) = site.submit(1, job("amce/vision", 1, 1)) else { panic!() };
    assert_eq!(fault.code, FaultCode::NotFound);
    assert!(fault.message.contains("amce/vision"), "{fault:?}");
    assert!(matches!(site.submit(2, job("acme/vision", 1, 1)), Reply::Jobs { .. }));
    assert!(matches!(site.submit(3, job("ada", 1, 1)), Reply::Jobs { .. }), "one's own");
}

#[test]
fn a_guarantee_above_the_limit_is_refused() {
    let mut site = Site::new("berlin");
    let Reply::Refused(fault) = site.try_set_quota("acme", None, 5, 4) else { panic!() };
    assert_eq!(fault.message, "5 GPUs cannot be guaranteed: no more than 4 may be held");
}

#[test]
fn running_jobs_are_charged_by_class_after_the_upgrade() {
    let mut site = Site::builder("berlin").version(ClusterVersion::FIRST).build();
    site.add_node("n1", "b200", 8);
    site.submit(1, JobSpec { account: None, ..job("ada", 1, 4) });
    site.poll();
    assert_eq!(quota_views(&site.state, Timestamp(0))[0].used, [], "no class is known");
    site.raise_to(ClusterVersion::QUEUEING);
    let view = &quota_views(&site.state, Timestamp(0))[0];
    let used: Vec<(&str, u32)> =
        view.used.iter().map(|it| (it.class.as_str(), it.gpus.0)).collect();
    assert_eq!((view.account.as_str(), used), ("ada", vec![("b200", 4)]));
}

#[test]
fn a_host_lends_only_gpus_that_its_queued_jobs_cannot_use() {
    let mut berlin = Site::new("berlin");
    let mut giga = Site::new("giga");
    for (name, class, gpus) in [("m1", "b200", 2), ("m2", "h100", 1)] {
        giga.add_node(name, class, gpus);
    }
    berlin.add_node("n1", "b200", 1);
    for site in [&mut berlin, &mut giga] {
        site.set_quota("acme", None, 0, 9);
    }
    berlin.join("giga");
    giga.join("berlin");
    let of = |class: &str, gpus, spill| {
        let placement = PlacementSpec { sites: vec![], residency: vec![], spill };
        JobSpec { gpu_classes: vec![class.parse().unwrap()], placement, ..job("acme", 1, gpus) }
    };
    // One b200 is free at the host, and one of its own jobs waits for two.
    for (id, gpus) in [(0, 1), (1, 2)] {
        giga.submit(id, of("b200", gpus, false));
        giga.poll();
    }
    for (id, class, spill) in [(10, "b200", false), (11, "b200", true), (12, "h100", true)] {
        berlin.submit(id, of(class, 1, spill));
    }
    for _ in 0..40 {
        berlin.poll();
        giga.poll();
        giga.report_to(&mut berlin);
        for site in [&mut berlin, &mut giga] {
            site.now += 1_000;
        }
    }
    let granted = giga.state.grants.values().flat_map(|it| it.slots.iter());
    let classes: Vec<&str> = granted.map(|slot| slot.class.as_str()).collect();
    assert_eq!(classes, ["h100"], "no job of its own could use that, and one could use the other");
    assert_eq!(berlin.holding(10..13), [10, 12]);
}

fn remove(site: &mut Site, account: &str) -> Reply {
    site.apply(Command::RemoveQuota(RemoveQuota { account: account.parse().unwrap() }))
}

#[test]
fn jobs_of_a_removed_account_start_only_once_it_is_set_up_again() {
    let mut site = Site::builder("berlin").version(ClusterVersion::ENDINGS).build();
    site.add_node("n1", "b200", 8);
    site.set_quota("left", None, 0, 1);
    for id in 0..3 {
        site.submit(id, job("left/team", 1, 1));
    }
    // The submitter's own account needs no quota, and does not wait behind the others.
    site.set_quota("ada", None, 0, 1);
    site.submit(3, job("ada", 1, 1));
    site.submit(4, job("ada", 1, 1));
    site.poll();
    assert_eq!(site.holding(0..5), [0, 3]);
    for account in ["left", "ada"] {
        assert_eq!(remove(&mut site, account), Reply::Done);
    }
    site.poll();
    assert_eq!(site.holding(0..5), [0, 3, 4], "what runs runs on");
    let job = site.state.jobs.get(&JobId(1)).unwrap();
    let why = queue_why(&site.state, &site.leader, Timestamp(site.now), job);
    assert!(why[0].constraint.contains("left/team was removed"), "{why:?}");
    assert!(why[0].change.contains("account set left/team --weight 1"), "{why:?}");
    site.set_quota("left/team", None, 0, 9);
    site.poll();
    assert_eq!(site.holding(0..5), [0, 1, 2, 3, 4]);
}

/// Twenty-four GPUs, all of them in use by jobs of the account.
fn full_of(account: &str, guarantees: &[(&str, u32)]) -> Site {
    let mut site = Site::builder("berlin").version(ClusterVersion::ENDINGS).build();
    for node in ["n1", "n2", "n3"] {
        site.add_node(node, "b200", 8);
    }
    for (account, guaranteed) in guarantees {
        site.set_quota(account, None, *guaranteed, 99);
    }
    for id in 0..3 {
        site.submit(id, job(account, 1, 8));
        site.poll();
        site.start(id);
    }
    site
}

/// How many of the first three jobs are preempted for three jobs of the account.
fn stopped_for(site: &mut Site, account: &str) -> usize {
    for id in 10..13 {
        site.submit(id, job(account, 1, 8));
    }
    for _ in 0..8 {
        site.now += 1_000;
        site.poll();
    }
    (0..3).filter(|id| site.state_of(*id) == JobState::Stopping).count()
}

#[test]
fn a_subaccount_reclaims_at_most_its_parents_guarantee() {
    let mut site =
        full_of("others", &[("others", 0), ("acme", 8), ("acme/vision", 24), ("acme/speech", 8)]);
    assert_eq!(stopped_for(&mut site, "acme/vision"), 1);
    let mut site = full_of("others", &[("others", 0), ("acme/vision", 16)]);
    assert_eq!(stopped_for(&mut site, "acme/vision"), 2, "nothing is said of acme itself");
    let mut site = full_of("acme/speech", &[("acme", 8), ("acme/vision", 24)]);
    assert_eq!(stopped_for(&mut site, "acme/vision"), 1, "nor from its siblings");
}

#[test]
fn a_subaccount_retains_at_most_its_parents_guarantee() {
    let mut site = full_of("acme/vision", &[("others", 16), ("acme", 8), ("acme/vision", 24)]);
    assert_eq!(stopped_for(&mut site, "others"), 2);
}

#[test]
fn an_account_goes_first_only_up_to_the_guarantee_above_it() {
    let mut site = Site::builder("berlin").version(ClusterVersion::ENDINGS).build();
    site.add_node("n1", "b200", 4);
    site.set_quota("acme", None, 2, 99);
    site.set_quota("acme/vision", None, 4, 99);
    for id in 0..4 {
        site.submit(id, job("acme/vision", 1, 1));
    }
    for id in 4..8 {
        site.submit(id, job("acme/speech", 1, 1));
    }
    site.poll();
    assert_eq!(site.holding(0..8), [0, 1, 4, 5]);
}

#[test]
fn a_misspelt_account_gets_a_suggestion() {
    let mut site = Site::new("berlin");
    site.set_quota("acme", None, 0, 1);
    let Reply::Refused(fault) = site.submit(1, job("amce/vision", 1, 1)) else { panic!() };
    assert!(fault.hint.starts_with("did you mean `acme/vision`?"), "{fault:?}");
    let none = no_quota(&site.state, &"acne".parse().unwrap(), None);
    assert_eq!((none.code, none.code.exit_code()), (FaultCode::NotFound, 3));
    assert!(none.hint.starts_with("did you mean `acme`?"), "{none:?}");
}

#[test]
fn an_unknown_data_set_is_refused() {
    let mut turku = Site::new("turku");
    let mut giga = Site::new("giga");
    for site in [&mut turku, &mut giga] {
        site.raise_to(ClusterVersion::SITES);
        site.add_node("n1", "b200", 8);
    }
    let add = |site: &mut Site, name: &str| {
        let set = DataSet { bytes: 1, held: true, countries: vec![], sites: vec![], account: None };
        let name = name.parse().unwrap();
        assert_eq!(site.apply(Command::SetDataSet(SetDataSet { name, set })), Reply::Done);
    };
    add(&mut turku, "acme/patients");
    add(&mut giga, "acme/corpus");
    let check = |site: &Site, name: &str| {
        let data = vec![DataNeed { name: name.parse().unwrap(), bytes: 7 }];
        let spec = JobSpec { data, ..job("ada", 1, 1) };
        let admin = Principal::administrator("admin".parse().unwrap());
        check_data(&site.state, &site.leader, Instant(site.now), &admin, &spec)
    };
    assert_eq!(check(&turku, "acme/patients"), Ok(()));
    let unknown = check(&turku, "acme/patient").unwrap_err();
    assert_eq!(unknown.code, FaultCode::NotFound);
    assert!(unknown.hint.starts_with("did you mean `acme/patients`?"), "{unknown:?}");
    turku.join("giga");
    giga.join("turku");
    assert_eq!(check(&turku, "acme/corpus").unwrap_err().code, FaultCode::Busy, "giga may know it");
    for _ in 0..3 {
        giga.report_to(&mut turku);
        turku.now += 1_000;
        giga.now += 1_000;
    }
    assert_eq!(check(&turku, "acme/corpus"), Ok(()));
    assert_eq!(check(&turku, "acme/patient").unwrap_err().code, FaultCode::NotFound);
}

#[test]
fn an_implausible_limit_gets_a_warning() {
    let mut site = Site::new("berlin");
    site.add_node("n1", "b200", 8);
    site.set_quota("acme", None, 4, 99);
    let remarks = |account: &str, class: Option<&str>, guaranteed| {
        let class = class.map(|class| class.parse().unwrap());
        let limit = Limit { class, guaranteed: GpuCount(guaranteed), max: None };
        quota_remarks(&site.state, &site.leader, &account.parse().unwrap(), &limit).join("\n")
    };
    assert_eq!(remarks("acme", Some("b200"), 8), "");
    assert!(remarks("acme", Some("b20"), 0).contains("did you mean `b200`?"));
    assert!(remarks("beta", None, 1_000).contains("this site has 8 GPUs"));
    assert!(remarks("acme/vision", None, 5).contains("acme is guaranteed 4 GPUs"));
}

#[test]
fn an_account_uses_the_priorities_that_an_operator_gives_it() {
    let mut site = Site::new("berlin");
    site.set_quota("acme", None, 0, 99);
    let set = |account: &str, max, default| {
        let account = account.parse().unwrap();
        Command::SetPriorities(SetPriorities { account, max, default, removes_default: false })
    };
    assert!(matches!(site.apply(set("acme", Some(60), Some(30))), Reply::NoOp(_)), "too early");
    site.raise_to(ClusterVersion::ENDINGS);
    let asks = |priority| JobSpec { priority, ..job("acme/vision", 1, 1) };
    assert!(matches!(site.submit(1, asks(100)), Reply::Jobs { .. }), "nobody has set anything");
    assert!(matches!(site.apply(set("acme", Some(101), None)), Reply::Refused(_)));
    assert_eq!(site.apply(set("acme", Some(60), Some(30))), Reply::Done);
    assert_eq!(site.apply(set("acme/vision", Some(80), None)), Reply::Done);
    let Reply::Refused(fault) = site.submit(2, asks(61)) else { panic!() };
    assert_eq!(fault.code, FaultCode::Forbidden);
    assert!(fault.message.contains("acme may have priorities up to 60"), "{fault:?}");
    assert!(matches!(site.submit(3, asks(60)), Reply::Jobs { .. }));
    let settled = |site: &Site, account: &str, is_priority_default, request: Option<&str>| {
        let spec = JobSpec { is_priority_default, ..job(account, 1, 1) };
        let request = request.map(|request| request.parse().unwrap());
        let spec = with_priority(&site.state, "ada", request.as_ref(), Arc::new(spec));
        assert!(!spec.is_priority_default, "nothing of it enters the log");
        spec.priority
    };
    assert_eq!(settled(&site, "acme/vision", true, None), 30, "that of the account above");
    assert_eq!(settled(&site, "acme/vision", false, None), 50, "as the file says");
    assert_eq!(settled(&site, "ada", true, None), 50);
    assert_eq!(settled(&site, "acme/vision", true, Some("request-3")), 60, "as it was admitted");
    site.apply(set("acme/vision", Some(20), None));
    assert_eq!(settled(&site, "acme/vision", true, None), 20, "never more than it may use");
    site.apply(set("acme/vision", Some(100), Some(40)));
    assert_eq!(settled(&site, "acme/vision", true, None), 40);
    let command = set("a", Some(0), None);
    assert_eq!(command.encode(), [0xa2, 0x03, 5, 0x0a, 1, b'a', 0x10, 0]);
    assert_eq!(Command::decode(&command.encode()), Ok(command));
}

#[test]
fn a_part_of_a_gpu_counts_as_a_part() {
    let mut site = Site::builder("berlin").version(ClusterVersion::DEMANDS).build();
    site.add_node("n1", "b200", 8);
    site.set_quota("class", None, 0, 1);
    let part = |gpu_milli| {
        let needs = OrDefault(NodeRequirements { gpu_milli, ..NodeRequirements::default() });
        JobSpec { needs, ..job("class", 1, 1) }
    };
    for id in 0..3 {
        site.submit(id, part(250));
    }
    site.poll();
    assert_eq!(site.holding(0..3), [0], "an earlier version counts it as a whole GPU");
    site.raise_to(ClusterVersion::ENDINGS);
    site.poll();
    assert_eq!(site.holding(0..3), [0, 1, 2]);
    site.submit(3, part(500));
    site.submit(4, part(250));
    site.submit(5, part(250));
    site.poll();
    assert_eq!(
        site.holding(0..6),
        [0, 1, 2, 4],
        "what is left of the GPU is for who it is enough for"
    );
    let job = site.state.jobs.get(&JobId(5)).unwrap();
    let why = queue_why(&site.state, &site.leader, Timestamp(site.now), job);
    assert!(why[0].constraint.starts_with("class may hold 1 GPUs and holds 1;"), "{why:?}");
    assert_eq!(quota_views(&site.state, Timestamp(0))[0].used[0].gpus, GpuCount(1));
    site.finish(0);
    site.poll();
    assert_eq!(site.holding(1..6), [1, 2, 4, 5]);
}

#[test]
fn an_account_similar_to_one_with_a_quota_gets_a_warning() {
    let mut site = Site::new("berlin");
    for account in ["acme", "acme/vision", "beta/vision"] {
        site.set_quota(account, None, 0, 4);
    }
    let remark = |account: &str| account_remark(&site.state, &job(account, 1, 1));
    assert!(remark("acme/visoin").contains("acme/vision has one"), "{}", remark("acme/visoin"));
    for account in ["acme", "acme/vision", "acme/vision/ada", "acme/speech"] {
        assert_eq!(remark(account), "");
    }
}
