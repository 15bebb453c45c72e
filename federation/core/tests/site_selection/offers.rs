//! The choice among many hosts, by their offers and prices.

use federation_core::{Command, could_ever_run, lend_rule_command};
use specs::job::JobSpec;
use specs::unit::{GpuCount, Millis};
use specs::version::ClusterVersion;
use specs::wire::client::LendRuleRequest;

use crate::common::{Site, gang};

const STEP: Millis = Millis(250);
const SECOND: Millis = Millis(1_000);
const JOB: u128 = 1_000;

/// A full home, and hosts `h0`, `h1`, … with one node of eight GPUs each.
struct ManySites {
    home: Site,
    hosts: Vec<Site>,
    /// Hosts that report, but grant nothing.
    unwilling: Vec<usize>,
}

fn new_site(name: &str, cents: u64) -> Site {
    let mut site = Site::builder(name).version(ClusterVersion::V35).build();
    site.add_node("n1", "b200", 8);
    site.set_price(cents);
    site
}

fn fill(site: &mut Site) {
    site.submit(1, gang(1, 8));
    site.poll();
}

impl ManySites {
    fn at_prices(home_cents: u64, host_cents: &[u64]) -> Self {
        let mut home = new_site("berlin", home_cents);
        fill(&mut home);
        let mut hosts = Vec::new();
        for (number, cents) in host_cents.iter().enumerate() {
            let name = format!("h{number}");
            let mut host = new_site(&name, *cents);
            home.join(&name);
            host.join("berlin");
            hosts.push(host);
        }
        Self { home, hosts, unwilling: Vec::new() }
    }

    fn lend(&mut self, host: usize, gpus: u32) {
        let host = &mut self.hosts[host];
        let request = LendRuleRequest { gpus: Some(GpuCount(gpus)), ..Default::default() };
        let rule = lend_rule_command(&host.state, &host.leader, &request, host.wall()).unwrap();
        host.apply(Command::SetLendRule(rule));
    }

    fn run(&mut self, span: Millis) {
        for _ in 0..span.0 / STEP.0 {
            for (number, host) in self.hosts.iter_mut().enumerate() {
                host.report_to(&mut self.home);
                if !self.unwilling.contains(&number) {
                    host.poll();
                }
                host.advance(STEP);
            }
            self.home.poll();
            self.home.advance(STEP);
        }
    }

    fn submit(&mut self, spec: JobSpec) {
        self.run(SECOND);
        self.home.submit(JOB, spec);
    }

    /// The hosts that the home asks for GPUs.
    fn asked(&mut self) -> Vec<usize> {
        let name = self.home.state.own().unwrap().clone();
        let mut asked = Vec::new();
        for (number, host) in self.hosts.iter_mut().enumerate() {
            let report = host.leader.ask_peer(host.instant(), &host.state, &name).unwrap();
            let orders = self.home.leader.peer_orders(&self.home.state, &report).unwrap();
            asked.extend((!orders.demand.is_empty()).then_some(number));
        }
        asked
    }
}

#[test]
fn a_job_goes_at_once_to_the_only_host_with_room() {
    for idle in [0, 7, 18] {
        let mut all = ManySites::at_prices(200, &[200; 19]);
        (0..19).filter(|host| *host != idle).for_each(|host| fill(&mut all.hosts[host]));
        all.submit(gang(1, 8));
        all.run(SECOND.times(2));
        assert_eq!(all.home.loaned_to(JOB), Some(format!("h{idle}").as_str()));
    }
}

#[test]
fn cheaper_hosts_that_lend_too_little_are_not_asked() {
    let mut all = ManySites::at_prices(300, &[100, 150, 200]);
    all.lend(0, 0);
    all.lend(1, 2);
    all.unwilling.push(2);
    all.submit(gang(1, 4));
    all.run(SECOND);
    assert_eq!(all.asked(), [2]);
    assert_eq!(all.home.site_why(JOB, "h0").constraint, "lends no b200 to this site");
    let limited = all.home.site_why(JOB, "h1").constraint;
    assert!(limited.starts_with("its lend rules leave 2 b200 for this site"), "{limited}");
}

#[test]
fn many_jobs_spread_over_all_offers_at_once() {
    let mut all = ManySites::at_prices(200, &[200; 19]);
    all.run(SECOND);
    for id in JOB..JOB + 200 {
        all.home.submit(id, gang(1, 1));
    }
    all.run(SECOND.times(2));
    assert_eq!((JOB..JOB + 200).filter_map(|id| all.home.loaned_to(id)).count(), 19 * 8);
}

#[test]
fn a_job_stays_in_one_line_until_another_host_offers_room() {
    let mut all = ManySites::at_prices(300, &[200, 100, 250]);
    all.hosts.iter_mut().for_each(fill);
    all.submit(gang(1, 8));
    for _ in 0..10 {
        all.run(SECOND.times(20));
        assert_eq!(all.asked(), [1]);
    }
    all.hosts[2].finish(1);
    all.run(SECOND.times(2));
    assert_eq!(all.home.loaned_to(JOB), Some("h2"));
}

#[test]
fn a_job_tries_the_next_full_host_after_ten_minutes_and_still_takes_any_offer() {
    let mut all = ManySites::at_prices(300, &[100, 200]);
    all.hosts.iter_mut().for_each(fill);
    all.submit(gang(1, 8));
    all.run(SECOND.times(605));
    assert_eq!(all.asked(), [1]);
    all.hosts[0].finish(1);
    all.run(SECOND.times(2));
    assert_eq!(all.home.loaned_to(JOB), Some("h0"));
}

#[test]
fn a_host_that_does_not_keep_its_offer_is_passed_over() {
    let mut all = ManySites::at_prices(300, &[100, 200]);
    all.unwilling.push(0);
    all.submit(gang(1, 8));
    all.run(SECOND.times(9));
    assert_eq!(all.asked(), [0]);
    all.run(SECOND.times(4));
    assert_eq!(all.home.loaned_to(JOB), Some("h1"));
}

#[test]
fn a_job_goes_to_a_dear_host_once_its_wait_has_cost_the_difference() {
    // The second job needs a node that its home lacks, so it waits for the cheap host.
    for (gpus, cheaper, minutes) in [(8, "at home 2.00 €", 6), (16, "at h0 1.95 €", 9)] {
        let mut all = ManySites::at_prices(200, &[195, 210]);
        for host in &mut all.hosts {
            host.add_node("n2", "b200", 8);
        }
        all.hosts[0].submit(1, gang(2, 8));
        all.submit(JobSpec { time_limit: Millis(3_600_000), ..gang(gpus / 8, 8) });
        all.run(SECOND.times(minutes * 60 - 5));
        assert_eq!(all.asked(), [0]);
        let constraint = all.home.site_why(JOB, "h1").constraint;
        assert!(constraint.starts_with(&format!("2.10 € a GPU-hour, {cheaper}")), "{constraint}");
        all.run(SECOND.times(10));
        assert_eq!(all.home.loaned_to(JOB), Some("h1"));
    }
}

#[test]
fn idle_gpus_of_a_grant_count_as_room() {
    let mut all = ManySites::at_prices(200, &[200]);
    all.submit(gang(1, 8));
    all.run(STEP.times(2));
    all.hosts[0].report_to(&mut all.home);
    assert_eq!((all.home.state.held.len(), all.home.loaned_to(JOB)), (1, None));
    let answer = all.home.site_why(JOB, "h0");
    assert_eq!(answer.cost.unwrap().wait, Millis::ZERO);
    assert!(!answer.constraint.contains("0 nodes"), "{}", answer.constraint);
}

#[test]
fn a_gang_with_more_nodes_than_any_site_has_can_never_run() {
    let mut all = ManySites::at_prices(200, &[200, 200]);
    all.run(SECOND);
    assert!(!could_ever_run(&all.home.state, &mut all.home.leader, &gang(2, 4)));
    all.hosts[1].add_node("n2", "b200", 4);
    all.lend(1, 0);
    all.run(SECOND);
    assert!(could_ever_run(&all.home.state, &mut all.home.leader, &gang(2, 4)));
}
