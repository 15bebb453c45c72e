//! The simulated site that all tests of this crate use: agreed state, a leader, and a clock that
//! the test advances. The invariants are checked after every command.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod agents;

use std::sync::Arc;

use federation_core::{
    AddPeer, AdmitJobs, Command, FoundSite, JobPhase, JournalRecords, Leader, PackedSpec,
    PeerRecord, Reply, SetQuota, SetTrust, SetVersion, State, apply_with_journals, check,
    job_state,
};
use federation_state::apply::invariant::check_records;
use specs::codec::{Blob, Message};
use specs::gpu::GpuReport;
use specs::id::JobId;
use specs::job::elastic::ElasticSize;
use specs::job::{JobSpec, ResumePolicy};
use specs::quota::Limit;
use specs::site::{LendRule, SiteSpec, Terms, Trust};
use specs::unit::{GpuCount, Instant, Millis, Timestamp};
use specs::usage::{TaggedRecord, UsageEntry};
use specs::version::ClusterVersion;
use specs::wire::client::JobState;
use specs::wire::peer::PeerReport;

#[allow(unused_imports, reason = "each test binary uses a part of this module")]
pub(crate) use agents::{ended, enrolment, inventory, node_report, running};

/// The wall-clock time at which a site is founded.
pub(crate) const AT: Timestamp = Timestamp(1_000);
/// The records of a site are checked after every command. Its indexes and its encoding are too,
/// for this many commands; tests that run for hours would spend most of their time on that.
const FULLY_CHECKED_COMMANDS: u64 = 200;
/// A prime, so that later checks do not follow a cycle of commands. A wrong index stays wrong.
const FULL_CHECK_EVERY: u64 = 13;

#[derive(Clone)]
pub(crate) struct Site {
    pub(crate) state: State,
    pub(crate) leader: Leader,
    /// The usage journal.
    pub(crate) usage: Vec<TaggedRecord>,
    /// The leader's clock in milliseconds. Also the wall clock, unless that is fixed.
    pub(crate) now: u64,
    /// The GPU health in each of [`Site::next_report`]'s reports.
    pub(crate) health: Vec<GpuReport>,
    /// False to simulate agents of a release without burn-in permits.
    pub(crate) supports_permits: bool,
    /// The sequence numbers of the agents' last report, and of the last one that was answered.
    question: u64,
    answered: u64,
    options: Options,
}

#[derive(Clone, Copy, Default)]
struct Options {
    fixed_wall_clock: bool,
    suspects_silence: bool,
    checks_capacity: bool,
}

/// Founds a site in Germany that lends up to 64 GPUs to any peer.
pub(crate) struct SiteBuilder<'a> {
    name: &'a str,
    version: ClusterVersion,
    trust: Option<Trust>,
    options: Options,
}

impl SiteBuilder<'_> {
    /// The default is the first version with quota.
    pub(crate) fn version(mut self, version: ClusterVersion) -> Self {
        self.version = version;
        self
    }

    pub(crate) fn trust(mut self, trust: Trust) -> Self {
        self.trust = Some(trust);
        self
    }

    /// The wall clock stays at [`AT`], and the leader's clock starts at zero.
    pub(crate) fn fixed_wall_clock(mut self) -> Self {
        self.options.fixed_wall_clock = true;
        self
    }

    /// Applies the leader's suspicions of silent nodes and peers. By default they are dropped, so
    /// that a test need not send heartbeats.
    pub(crate) fn suspect_silence(mut self) -> Self {
        self.options.suspects_silence = true;
        self
    }

    /// Also checks the leader's capacity index after every command.
    pub(crate) fn check_capacity(mut self) -> Self {
        self.options.checks_capacity = true;
        self
    }

    pub(crate) fn build(self) -> Site {
        let lend = LendRule {
            to: None,
            class: None,
            gpus_max: GpuCount(64),
            keep_free: GpuCount(0),
            terms: None,
        };
        let spec = SiteSpec {
            site: self.name.parse().unwrap(),
            country: "DE".parse().unwrap(),
            terms: Terms::default(),
            lend: vec![lend],
            trust: None,
            isolation: None,
            is_country_stated: false,
        };
        let mut site = Site {
            state: State::default(),
            leader: Leader::new(Instant(0), 1),
            usage: Vec::new(),
            now: if self.options.fixed_wall_clock { 0 } else { AT.0 },
            health: Vec::new(),
            supports_permits: true,
            question: 0,
            answered: 0,
            options: self.options,
        };
        let address = format!("{}:1", self.name);
        site.apply(Command::FoundSite(FoundSite { spec: Arc::new(spec), address }));
        site.raise_to(self.version);
        if let Some(trust) = self.trust {
            assert_eq!(site.apply(Command::SetTrust(SetTrust { trust })), Reply::Done);
        }
        site
    }
}

impl Site {
    pub(crate) fn builder(name: &str) -> SiteBuilder<'_> {
        let version = ClusterVersion::QUEUEING;
        SiteBuilder { name, version, trust: None, options: Options::default() }
    }

    /// A site with the builder's defaults.
    pub(crate) fn new(name: &str) -> Self {
        Self::builder(name).build()
    }

    /// See [`SiteBuilder::suspect_silence`].
    pub(crate) fn suspect_silence(&mut self) {
        self.options.suspects_silence = true;
    }

    pub(crate) fn instant(&self) -> Instant {
        Instant(self.now)
    }

    pub(crate) fn wall(&self) -> Timestamp {
        if self.options.fixed_wall_clock { AT } else { Timestamp(self.now) }
    }

    pub(crate) fn advance(&mut self, span: Millis) {
        self.now += span.0;
    }

    pub(crate) fn apply(&mut self, command: Command) -> Reply {
        let mut records = JournalRecords::default();
        let (reply, _) = apply_with_journals(&mut self.state, &command, &mut records);
        self.usage.extend(
            records.usage.iter().flat_map(|it| UsageEntry::decode(&it.bytes).unwrap().records),
        );
        let revision = self.state.revision.0;
        let checks_all =
            revision <= FULLY_CHECKED_COMMANDS || revision.is_multiple_of(FULL_CHECK_EVERY);
        let violations = if checks_all { check(&self.state) } else { check_records(&self.state) };
        assert_eq!(violations, [], "after {command:?}");
        if self.options.checks_capacity {
            assert_eq!(self.leader.check_capacity(&self.state), [], "after {command:?}");
        }
        reply
    }

    fn apply_all(&mut self, commands: impl IntoIterator<Item = Command>) {
        for command in commands {
            self.apply(command);
        }
    }

    pub(crate) fn raise_to(&mut self, version: ClusterVersion) {
        while self.state.version < version {
            let version = self.state.version.next();
            assert_eq!(self.apply(Command::SetVersion(SetVersion { version })), Reply::Done);
        }
    }

    /// Submits a job as user `ada`. The elements of an array get consecutive ids.
    pub(crate) fn submit(&mut self, id: u128, spec: JobSpec) -> Reply {
        let array = u128::from(spec.array);
        self.apply(Command::AdmitJobs(AdmitJobs {
            request: format!("request-{id}").parse().unwrap(),
            jobs: (id..id + array).map(JobId).collect(),
            spec: PackedSpec::from(&spec),
            submitter: "ada".into(),
            at: self.wall(),
        }))
    }

    pub(crate) fn set_quota(
        &mut self,
        account: &str,
        class: Option<&str>,
        guaranteed: u32,
        max: u32,
    ) {
        assert_eq!(self.try_set_quota(account, class, guaranteed, max), Reply::Done);
    }

    pub(crate) fn try_set_quota(
        &mut self,
        account: &str,
        class: Option<&str>,
        guaranteed: u32,
        max: u32,
    ) -> Reply {
        let limit = Limit {
            class: class.map(|class| class.parse().unwrap()),
            guaranteed: GpuCount(guaranteed),
            max: Some(GpuCount(max)),
        };
        let account = account.parse().unwrap();
        self.apply(Command::SetQuota(SetQuota { account, limit: Some(limit), weight: 0 }))
    }

    /// The commands that the leader proposes now. They are not applied.
    pub(crate) fn proposals(&mut self) -> Vec<Command> {
        let (mut commands, _) = self.leader.poll_commands(self.instant(), self.wall(), &self.state);
        if !self.options.suspects_silence {
            commands.retain(|it| !matches!(it, Command::SuspectNode(_) | Command::SuspectPeer(_)));
        }
        commands
    }

    /// Applies the commands that the leader proposes now.
    pub(crate) fn poll(&mut self) {
        let commands = self.proposals();
        self.apply_all(commands);
    }

    pub(crate) fn state_of(&self, id: u128) -> JobState {
        job_state(&self.state, self.state.jobs.get(&JobId(id)).unwrap())
    }

    /// The jobs among `ids` that hold GPUs.
    pub(crate) fn holding(&self, ids: impl IntoIterator<Item = u128>) -> Vec<u128> {
        ids.into_iter()
            .filter(|id| match self.state.jobs.get(&JobId(*id)).unwrap().phase {
                JobPhase::Leased(_) | JobPhase::Loaned(_) => true,
                JobPhase::Queued(_) | JobPhase::Ended(_) => false,
            })
            .collect()
    }

    /// Adds a peer in France.
    pub(crate) fn join(&mut self, other: &str) {
        self.join_in(other, "FR");
    }

    pub(crate) fn join_in(&mut self, other: &str, country: &str) {
        let peer = PeerRecord {
            site: other.parse().unwrap(),
            country: country.parse().unwrap(),
            ca: Blob(vec![1]),
            addresses: vec![format!("{other}:1")],
        };
        self.apply(Command::AddPeer(AddPeer { peer }));
    }

    /// As a host: sends a report to the home, and applies the orders that it returns.
    pub(crate) fn report_to(&mut self, home: &mut Self) {
        let name = home.state.own().unwrap().clone();
        let report = self.leader.ask_peer(self.instant(), &self.state, &name).unwrap();
        home.receive(&report);
        let orders = home.leader.peer_orders(&home.state, &report).unwrap();
        let commands =
            self.leader.handle_peer_orders(self.instant(), self.wall(), &self.state, &orders);
        self.apply_all(commands);
    }

    /// As a home: records a host's report, and treats the signatures of its proofs as valid.
    /// Returns the reasons for refused proofs.
    pub(crate) fn receive(&mut self, report: &PeerReport) -> Vec<String> {
        let now = self.instant();
        let at = self.wall();
        let shown = self.leader.proofs_to_check(&self.state, report);
        let checked = shown.into_iter().map(|it| (it, Ok(()))).collect();
        let commands = self.leader.handle_peer_report(now, at, &self.state, report).unwrap();
        let (proofs, refused) = self.leader.handle_proofs(now, at, report, checked);
        self.apply_all(commands.into_iter().chain(proofs));
        refused.into_iter().map(|(_, why)| why).collect()
    }
}

/// A job named `train` with `gpus` GPUs on each of `nodes` nodes, in its submitter's account.
pub(crate) fn gang(nodes: u32, gpus: u32) -> JobSpec {
    JobSpec {
        nodes,
        gpus_per_node: GpuCount(gpus),
        grace: Millis(1_000),
        retries: 3,
        ..JobSpec::named(&"train".parse().unwrap())
    }
}

/// Like [`gang`], in the given account.
pub(crate) fn job(account: &str, nodes: u32, gpus: u32) -> JobSpec {
    JobSpec { account: Some(account.parse().unwrap()), ..gang(nodes, gpus) }
}

/// A gang of whole nodes that runs at every size in the range, and may grow after 20 s.
pub(crate) fn elastic_gang(min: u32, max: u32) -> JobSpec {
    let elastic = Some(ElasticSize { max, min, step: 1 });
    let resume = Some(ResumePolicy { at_any_site: true, min_run: Millis(20_000) });
    JobSpec { elastic, resume, ..gang(max, 8) }
}
