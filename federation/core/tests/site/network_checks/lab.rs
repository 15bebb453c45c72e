//! A site whose agents answer pair orders from a model of their links.

use federation_core::{Job, node_views};
use specs::id::JobId;
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{AttemptReport, DesiredState, Ending, NodeOrders, Outcome};
use specs::wire::failure::AttemptActivity;
use specs::wire::network_check::{
    NetworkCheckReport, NodeCheckNetwork, PairEnd, PairOrder, PairResult, PairStatus,
};

use crate::common::{Site, ended, running};

pub(super) const GANG: u128 = 1;
const STEP: Millis = Millis(250);

pub(super) struct NetworkLab {
    pub host: Site,
    pub home: Option<Site>,
    pub agents: Vec<ModelAgent>,
    /// The number of pairs so far.
    pub pairs: u64,
    pub is_hung: bool,
}

#[derive(Default)]
pub(super) struct ModelAgent {
    /// `.` good, `x` dead, `s` slow, `m` a slower port, `b` behind a failed uplink, `r` fails only
    /// the command, `o` an old agent, `q` silent.
    pub link: char,
    pub has_command: bool,
    pub port_fault: String,
    pub order: Option<PairOrder>,
    pub launches: usize,
    attempts: Vec<AttemptReport>,
}

impl NetworkLab {
    /// Each character is the link of one node.
    pub(super) fn new(links: &str) -> Self {
        let mut host = Site::builder("giga").version(ClusterVersion::ELASTIC).build();
        (0..links.len()).for_each(|number| host.enrol(&name(number)));
        let agents = links.chars().map(|link| ModelAgent { link, ..ModelAgent::default() });
        let mut lab = Self { host, home: None, agents: agents.collect(), pairs: 0, is_hung: false };
        (0..links.len()).for_each(|number| lab.report(number));
        lab
    }

    /// Jobs are then submitted at a peer of an earlier version.
    pub(super) fn with_home(mut self) -> Self {
        let mut home = Site::builder("berlin").version(ClusterVersion::REPAIRS).build();
        home.join("giga");
        self.host.join("berlin");
        self.home = Some(home);
        self
    }

    pub(super) fn with_commands(mut self) -> Self {
        self.agents.iter_mut().for_each(|agent| agent.has_command = true);
        self.run(1);
        self
    }

    pub(super) fn home(&mut self) -> &mut Site {
        self.home.as_mut().unwrap_or(&mut self.host)
    }

    pub(super) fn job(&mut self) -> Job {
        self.home().state.jobs.get(&JobId(GANG)).unwrap().clone()
    }

    /// Returns the first letter of each verdict, or `-` for a skipped node.
    pub(super) fn check(&mut self, nodes: impl Iterator<Item = usize>) -> String {
        let request = NodeCheckNetwork {
            id: format!("check-{}", self.host.now).parse().unwrap(),
            nodes: nodes.map(|number| name(number).parse().unwrap()).collect(),
        };
        for _ in 0..400 {
            self.host.leader.handle_network_check(self.host.instant(), &request).unwrap();
            self.run(1);
            let rows = self.host.leader.checked_nodes(&request.id).unwrap();
            if !rows.is_empty() {
                let words = rows.iter().map(|row| row.verdict.as_str().replace("skipped", "-"));
                return words.filter_map(|word| word.chars().next()).collect();
            }
        }
        panic!("the check does not end");
    }

    pub(super) fn withdrawn(&self) -> Vec<usize> {
        let nodes = self.host.state.nodes.values().enumerate();
        nodes.filter(|(_, node)| node.is_withdrawn()).map(|(number, _)| number).collect()
    }

    /// The number of launches on each node.
    pub(super) fn launches(&self) -> String {
        self.agents.iter().map(|agent| agent.launches.to_string()).collect()
    }

    pub(super) fn findings_with(&self, advice: &str) -> usize {
        let views = node_views(&self.host.state, Some((&self.host.leader, self.host.instant())));
        views.iter().flat_map(|it| &it.findings).filter(|it| it.advice.contains(advice)).count()
    }

    pub(super) fn run(&mut self, steps: usize) {
        for _ in 0..steps {
            if let Some(home) = &mut self.home {
                self.host.report_to(home);
                home.poll();
                home.advance(STEP);
            }
            self.host.poll();
            for number in 0..self.agents.len() {
                if self.agents[number].link != 'q' {
                    self.report(number);
                }
            }
            self.host.advance(STEP);
        }
    }

    fn report(&mut self, number: usize) {
        let agent = &self.agents[number];
        let mut report = self.host.next_report(&name(number), 1, 1, agent.attempts.clone());
        report.inventory.address = number.to_string();
        report.features = vec!["progress".into()];
        report.port_fault.clone_from(&agent.port_fault);
        report.network_check = (agent.link != 'o').then(|| NetworkCheckReport {
            command_limit: agent.has_command.then_some(Millis(60_000)),
            link_megabits: if agent.link == 'm' { 10 } else { 1_000 },
            pair: agent.order.as_ref().map(|order| self.status(order)),
        });
        let hung = agent.attempts.iter().filter(|it| self.is_hung && it.lease.0 == 1);
        report.activity.extend(hung.map(|attempt| AttemptActivity {
            lease: attempt.lease,
            since_start: Millis(3_600_000),
            since_output: None,
            since_touch: None,
            since_checkpoint: None,
            setup: None,
        }));
        let orders = self.host.deliver(&report);
        self.pairs = self.pairs.max(orders.pair.as_ref().map_or(0, |pair| pair.id.number));
        self.agents[number].obey(orders);
    }

    fn status(&self, order: &PairOrder) -> PairStatus {
        let links: String = order
            .hosts
            .iter()
            .map(|host| self.agents[host.parse::<usize>().unwrap()].link)
            .collect();
        let fails = links.contains(['x', 'q'])
            || links.matches('b').count() == 1
            || (order.uses_command && links.contains('r'));
        let rate = if links.contains(['s', 'm']) { 1_000_000 } else { 100_000_000 };
        let result = PairResult {
            end: if fails { PairEnd::Failed } else { PairEnd::Passed },
            bytes_per_second: if fails { 0 } else { rate * (1 + order.id.number % 3) },
            why: String::new(),
        };
        let has_result = order.port > 0 && (!fails || order.rank == 1);
        PairStatus { id: order.id, port: 1 - order.rank, result: has_result.then_some(result) }
    }
}

impl ModelAgent {
    fn obey(&mut self, orders: NodeOrders) {
        self.order = orders.pair;
        let before = std::mem::take(&mut self.attempts);
        for order in orders.leases {
            let known = before.iter().find(|attempt| attempt.lease == order.lease);
            self.launches += usize::from(order.launch.is_some());
            if order.want == DesiredState::Stop {
                let started_at = known.map_or(Timestamp::ZERO, |attempt| attempt.started_at);
                let end = ended(order.lease.0, Outcome::of(Ending::Stopped, ""));
                self.attempts.push(AttemptReport { started_at, ..end });
            } else if known.is_some() || order.launch.is_some() {
                self.attempts.push(running(order.lease.0));
            }
        }
    }
}

pub(super) fn name(number: usize) -> String {
    format!("n{number:03}")
}
