//! Sites with stores, and the folders and parts that the tests write.

use federation_core::{
    Command, EnrolStore, FolderCaller, Principal, RecordFolder, RegisterNode, Reply, WriteOrigin,
    job_files_view, why,
};
use specs::fault::{Fault, FaultCode};
use specs::id::{Epoch, Incarnation, JobId, KeyId, Revision};
use specs::job::files::{
    CheckpointSpec, Digest, FileSpec, Folder, FolderId, JobInput, SourceJob, Upload,
};
use specs::job::{JobFeature, JobSpec};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::agent::NodeFacts;
use specs::wire::client::{JobFilesView, UserRole};
use specs::wire::parts::{Part, PartKind};
use specs::wire::store::{StoreOrders, StoreReport, WriteRequest};

use crate::common::{Site, gang, inventory};

/// A site with two nodes of eight GPUs, `n1` and `n2`, and no store.
pub(super) fn site_without_store(name: &str) -> Site {
    site_of_version(name, ClusterVersion::STORES)
}

pub(super) fn site_of_version(name: &str, version: ClusterVersion) -> Site {
    let mut site = Site::builder(name).version(version).build();
    for node in ["n1", "n2"] {
        site.enrol(node);
        site.apply(Command::RegisterNode(RegisterNode {
            node: node.parse().unwrap(),
            incarnation: Incarnation(1),
            inventory: inventory(["b200"; 8], NodeFacts::default()),
            at: site.wall(),
        }));
        let mut report = site.next_report(node, 1, 8, Vec::new());
        report.features =
            [JobFeature::Files, JobFeature::Expose].map(|it| it.as_str().to_owned()).into();
        site.deliver(&report);
    }
    site
}

/// The same with the store `s1`.
pub(super) fn site(name: &str) -> Site {
    let mut site = site_without_store(name);
    site.start_store("s1", 1);
    site
}

pub(super) fn repairing_site() -> Site {
    let mut site = site_of_version("berlin", ClusterVersion::REPAIRS);
    site.start_store("s1", 1);
    site
}

/// Berlin and its host, at which job 1 runs. Berlin's own nodes are busy with job 100.
pub(super) struct Loan {
    pub(super) home: Site,
    pub(super) host: Site,
}

impl Loan {
    /// Job 1 is queued, and the sites know each other.
    pub(super) fn queued(spec: JobSpec, uploads: &[Folder]) -> Self {
        Self::queued_between(site("berlin"), site("giga"), spec, uploads)
    }

    pub(super) fn queued_between(
        home: Site,
        host: Site,
        mut spec: JobSpec,
        uploads: &[Folder],
    ) -> Self {
        let mut loan = Self { home, host };
        loan.home.join("giga");
        loan.host.join("berlin");
        loan.home.run(100, gang(2, 8));
        uploads.iter().for_each(|folder| loan.home.upload(folder));
        spec.placement.spill = true;
        assert!(matches!(loan.home.submit(1, spec), Reply::Jobs { .. }));
        loan
    }

    pub(super) fn running(spec: JobSpec) -> Self {
        let mut loan = Self::queued(spec, &[]);
        loan.exchange();
        loan.host.start_guest(1);
        loan.exchange();
        loan
    }

    /// Enough reports and plans for a loan to begin or to end.
    pub(super) fn exchange(&mut self) {
        for _ in 0..4 {
            for site in [&mut self.home, &mut self.host] {
                site.report_store("s1", &store_report());
                site.poll();
            }
            self.host.report_to(&mut self.home);
        }
    }

    /// The host's store sends a part of the attempt's node with that rank.
    pub(super) fn forward(&mut self, part: &Part) -> Reply {
        let attempt = &self.home.state.jobs.get(&part.job).unwrap().attempts[0];
        let part = Part { node: attempt.nodes[part.rank as usize].clone(), ..part.clone() };
        self.home.apply(Command::RecordFolder(RecordFolder {
            store: "s1".parse().unwrap(),
            origin: WriteOrigin::Attempt,
            sender: "giga".parse().unwrap(),
            write: WriteRequest::of_part(part),
            at: self.home.wall(),
        }))
    }
}

/// An upload of `ada` at Berlin.
pub(super) fn upload(digest: u8, bytes: u64) -> Folder {
    let home = "berlin".parse().unwrap();
    let account = "ada".parse().unwrap();
    let id = FolderId { home, account, job: None, digest: Digest([digest; 32]) };
    Folder { id, bytes, files: 1 }
}

pub(super) fn write_of(folder: &Folder) -> WriteRequest {
    WriteRequest {
        folder: Some(folder.clone()),
        part: None,
        placement: Some(gang(1, 1).placement),
        import: None,
    }
}

/// A part of 100 bytes from the first attempt of a job, on `n1` for rank 0 and on `n2` for rank 1.
pub(super) fn part(kind: PartKind, job: u128, rank: u32, digest: u8) -> Part {
    let mut folder = upload(digest, 100);
    folder.id.job = Some(JobId(job));
    let node = format!("n{}", rank + 1).parse().unwrap();
    let empty = Part::empty(kind, folder.id.home.clone(), JobId(job), Epoch(1), node);
    Part { rank, folder: Some(folder), saved_at: Timestamp(u64::from(digest)), ..empty }
}

/// A job that fills its nodes, with outputs and checkpoints. Those of a gang are sharded.
pub(crate) fn trainer(nodes: u32) -> JobSpec {
    let checkpoint = CheckpointSpec {
        path: "ckpt".into(),
        keep: 1,
        is_sharded: nodes > 1,
        omits_outputs: false,
        logs: Vec::new(),
        own_restore: None,
    };
    let outputs = vec!["results".into()];
    with_files(nodes, FileSpec { outputs, checkpoint: Some(checkpoint), ..FileSpec::default() })
}

pub(super) fn starting_in(folder: &Folder) -> JobSpec {
    let folder = Some(folder.clone());
    let upload = Upload {
        from: ".".into(),
        to: String::new(),
        folder,
        file_name: String::new(),
        listed_at: 0,
    };
    with_files(1, FileSpec { uploads: vec![upload], ..FileSpec::default() })
}

pub(super) fn reading(job: u128) -> JobSpec {
    let sources = vec![SourceJob { job: JobId(job), array_index: None }];
    let input =
        JobInput { job: "train".into(), from: "results".into(), to: "data".into(), sources };
    with_files(1, FileSpec { job_inputs: vec![input], ..FileSpec::default() })
}

fn with_files(nodes: u32, files: FileSpec) -> JobSpec {
    let mut spec = JobSpec { files: Some(Box::new(files)), ..gang(nodes, 8) };
    spec.require_features();
    spec
}

/// A submitter who sees only the account of that name.
pub(super) fn user(name: &str) -> FolderCaller {
    FolderCaller::User(Principal {
        user: name.parse().unwrap(),
        role: UserRole::Submitter,
        accounts: vec![name.parse().unwrap()],
        sees_all_accounts: false,
        key: None,
        expires_at: None,
        created: Revision(0),
        has_own_account: true,
        attempt: None,
    })
}

pub(super) fn store_of(site: &str) -> FolderCaller {
    FolderCaller::Store(site.parse().unwrap())
}

pub(super) fn code<T: std::fmt::Debug>(result: Result<T, Fault>) -> FaultCode {
    result.unwrap_err().code
}

pub(super) fn refusal(reply: Reply) -> FaultCode {
    let Reply::Refused(fault) = reply else { panic!("{reply:?} is not a refusal") };
    fault.code
}

/// The report of an idle store.
pub(crate) fn store_report() -> StoreReport {
    StoreReport {
        next_key: None,
        address: "store:1".into(),
        max_bytes: 1_000,
        used_bytes: 0,
        gaps: Vec::new(),
        shared_dir: String::new(),
        era: 0,
        page: None,
        transfers: Vec::new(),
        pending: Vec::new(),
        space: None,
        boot_id: String::new(),
        buckets: Vec::new(),
        serves_buckets: true,
    }
}

impl Site {
    pub(crate) fn start_store(&mut self, name: &str, key: u128) {
        let enrol = EnrolStore { name: name.parse().unwrap(), key: KeyId(key), owner: None };
        assert_eq!(self.apply(Command::EnrolStore(enrol)), Reply::Done);
        self.report_store(name, &store_report());
    }

    pub(crate) fn report_store(&mut self, name: &str, report: &StoreReport) -> StoreOrders {
        let name = name.parse().unwrap();
        let now = self.instant();
        for command in self.leader.handle_store_report(now, &self.state, &name, report).commands {
            self.apply(command);
        }
        self.leader.store_orders(now, &self.state, &name, report).unwrap()
    }

    pub(super) fn record(
        &mut self,
        store: &str,
        origin: WriteOrigin,
        write: WriteRequest,
    ) -> Reply {
        self.apply(Command::RecordFolder(RecordFolder {
            store: store.parse().unwrap(),
            origin,
            sender: self.state.own().unwrap().clone(),
            write,
            at: self.wall(),
        }))
    }

    pub(super) fn upload(&mut self, folder: &Folder) {
        assert_eq!(self.record("s1", WriteOrigin::Upload, write_of(folder)), Reply::Done);
    }

    pub(super) fn send(&mut self, part: &Part) -> Reply {
        self.record("s1", WriteOrigin::Attempt, WriteRequest::of_part(part.clone()))
    }

    /// Submits the job, and starts it at this site.
    pub(super) fn run(&mut self, id: u128, spec: JobSpec) {
        assert!(matches!(self.submit(id, spec), Reply::Jobs { .. }));
        self.poll();
        self.start(id);
    }

    /// Runs a job to its end on `n1`, and returns its stored result.
    pub(super) fn produce_result(&mut self, id: u128, digest: u8) -> Folder {
        self.run(id, trainer(1));
        self.finish(id);
        let result = part(PartKind::Result, id, 0, digest);
        assert_eq!(self.send(&result), Reply::Done);
        result.folder.unwrap()
    }

    pub(super) fn files_of(&self, id: u128) -> JobFilesView {
        let job = self.state.jobs.get(&JobId(id)).unwrap();
        job_files_view(&self.state, &self.leader, self.instant(), job)
    }

    /// What `job why` names as the constraint at a site.
    pub(super) fn constraint_at(&mut self, id: u128, site: &str) -> String {
        let now = self.instant();
        let job = self.state.jobs.get(&JobId(id)).unwrap();
        let whys = why(&self.state, &mut self.leader, now, job);
        whys.into_iter().find(|why| why.site.as_str() == site).unwrap().constraint
    }
}
