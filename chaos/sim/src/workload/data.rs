//! Owners who push, share, restrict and remove data sets, and jobs with mounts, buckets and setup
//! steps.

use std::sync::Arc;

use federation_core::{
    BeginDataPush, Command, CommitDataPush, CredentialKey, EvictFolders, Principal, RemoveAccount,
    SealedSecret, SetQuota, SetSecret, State, check_buckets, resolve_mounts,
};
use specs::codec::Blob;
use specs::fault::Fault;
use specs::id::{AccountId, Country, DataName, Revision};
use specs::job::buckets::{BucketInput, BucketOutput, BucketUrl};
use specs::job::data_sets::DataMount;
use specs::job::files::{FileSpec, Folder};
use specs::job::setup::SetupStep;
use specs::job::{DataNeed, JobSpec, PlacementSpec};
use specs::random::Rng;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::bucket::BucketServer;
use specs::wire::client::{
    BucketEndpoint, BucketKeyNames, DataChange, DataDelete, DataPush, DataResidency, EndpointAdd,
    JobSubmit,
};
use specs::wire::method::Method;
use specs::wire::prefetch::LARGE_FILES;
use specs::wire::store::WriteRequest;

use super::{accounts, driver_gangs, repairs};
use crate::invariant::data::sets;
use crate::world::data::{DataCall, InputCache, KEY_PREFIX, PendingPush};
use crate::world::files::{Call, Purpose};
use crate::world::names::{self, name};
use crate::world::setup::raise_to;
use crate::world::{CtlRef, Event, NodeRef, World};

/// This owner has no jobs, so only those of its readers delay its purge.
const PURGED_OWNER: &str = "archive";
/// All sites use the same names.
const SETS: [&str; 3] = ["archive/speech", "tenant/ada/images", "tenant/bob/text"];
/// Most jobs belong to the first two.
const READERS: [&str; 3] = ["tenant/ada", "tenant/bob", "acme"];
const KEY_OWNERS: [&str; 4] = ["tenant", "tenant/ada", "acme", "beta"];
const KEY_ID: &str = "KEY_ID";
const SECRET_KEY: &str = "SECRET_KEY";
/// The first pushes have usually ended by then.
const FIRST_JOB_MILLIS: u64 = 7_000;

/// Owners and operators.
impl World {
    /// Some of the first site's peers keep an earlier version, and some nodes have no cache.
    pub(crate) fn enable_data(&mut self) {
        for site in 0..self.sites.len() {
            if self.sites[site].log.latest().version < ClusterVersion::REPAIRS
                || self.files.stores_of(site).next().is_none()
            {
                continue;
            }
            raise_to(self, site, ClusterVersion::DATA);
            self.data.sites.insert(site);
            self.append_directly(site, add_endpoint("local", self.sites[site].country));
            self.append_directly(site, add_endpoint("abroad", names::country("US")));
            // Subaccounts need a quota above them, and L5 is checked only at sites without quotas.
            if self.data.rng.chance(700) {
                let quota = SetQuota { account: name(accounts::TENANT), limit: None, weight: 1 };
                self.append_directly(site, Command::SetQuota(quota));
            }
            for account in KEY_OWNERS {
                self.append_directly(site, set_key(account, KEY_ID));
                self.append_directly(site, set_key(account, SECRET_KEY));
            }
            for node in 0..self.sites[site].nodes.len() {
                if self.data.rng.chance(900) {
                    self.data.caches.insert(NodeRef { site, node }, InputCache::default());
                }
            }
        }
        for _ in 0..self.data.rng.range(20, 30) {
            let rng = &mut self.data.rng;
            let site = if rng.chance(800) { 0 } else { rng.index(self.sites.len()) };
            let at = rng.range(FIRST_JOB_MILLIS, self.knobs.heal_at.0);
            self.schedule_in(at, Event::Submit { site });
        }
    }

    /// Draws the request of one tick, if any. No request is repeated.
    pub(crate) fn manage_data(&mut self, site: usize) {
        if self.healing {
            return;
        }
        let set: DataName = name(self.data.rng.pick(&SETS));
        let known = self.sites[site].log.latest().pushed_sets.get(&set);
        if known.is_none_or(|it| it.versions.is_empty()) {
            return self.begin_push(site, set);
        }
        let command = match self.data.rng.below(200) {
            0..6 => return self.begin_push(site, set),
            6..24 => Command::ChangeData(self.draw_change(site, set)),
            24..26 => {
                Command::DeleteData(DataDelete { name: set, force: self.data.rng.chance(500) })
            }
            26 => Command::RemoveAccount(RemoveAccount {
                account: name(PURGED_OWNER),
                listed_in: Revision(0),
            }),
            27..40 => self.eviction(site),
            _ => return,
        };
        self.propose_at_leader(site, command);
    }

    fn draw_change(&mut self, site: usize, set: DataName) -> DataChange {
        let mut change = DataChange {
            name: set,
            residency: None,
            added_readers: Vec::new(),
            removed_readers: Vec::new(),
        };
        let reader = name(self.data.rng.pick(&READERS));
        match self.data.rng.below(10) {
            0..2 => change.residency = Some(self.draw_residency(site)),
            2..4 => change.removed_readers.push(reader),
            _ => change.added_readers.push(reader),
        }
        change
    }

    fn draw_residency(&mut self, site: usize) -> DataResidency {
        let home = &self.sites[site];
        let mut residency = DataResidency::default();
        match self.data.rng.below(5) {
            0 => residency.countries.push(home.country),
            1 => residency.countries.push(names::country("EU")),
            2 => residency.sites.push(home.name.clone()),
            _ => {}
        }
        residency
    }

    /// Asks for all versions, imports and results to export, at a time when only their use protects
    /// them.
    fn eviction(&self, site: usize) -> Command {
        let log = &self.sites[site].log;
        let incoming = Vec::from_iter(self.data.pushes.iter().flat_map(|it| &it.push.folders));
        let folders = log.latest().folders.keys().filter(|id| {
            let Some(job) = id.job.and_then(|job| log.job(&job)) else {
                return !self.files.oracle.uploads.contains_key(&id.digest)
                    && incoming.iter().all(|folder| folder.id != **id);
            };
            // The check of second copies would take an evicted result for a lost one.
            self.files.oracle.replicating.is_empty()
                && job.has_ended()
                && job.spec.files().is_some_and(|files| !files.exports.is_empty())
        });
        Command::EvictFolders(EvictFolders {
            folders: folders.cloned().collect(),
            at: Timestamp(u64::MAX),
        })
    }

    /// Half of the versions share a folder with their predecessor.
    fn begin_push(&mut self, site: usize, set: DataName) {
        let Some(at) = self.leader_time(site) else { return };
        if self.data.pushes.iter().any(|it| it.site == site && it.push.name == set) {
            return;
        }
        let (owner, _) = set.as_str().rsplit_once('/').expect("each name has an owner");
        let mut folders = self.draw_input(site, &name(owner));
        let known = self.sites[site].log.latest().pushed_sets.get(&set);
        let shared = known.and_then(|it| it.versions.last()?.folders.first());
        folders.extend(shared.filter(|_| self.data.rng.chance(500)).cloned());
        let residency = self.data.rng.chance(400).then(|| self.draw_residency(site));
        let push = DataPush { name: set, folders: folders.clone(), residency };
        self.data.pushes.push(PendingPush { site, push: push.clone(), unsent: folders });
        self.propose_at_leader(site, Command::BeginDataPush(BeginDataPush { push, at }));
    }

    /// Draws the folders of a version or an import. Most have enough files for a prefetch.
    pub(crate) fn draw_input(&mut self, site: usize, account: &AccountId) -> Vec<Folder> {
        let files = if self.data.rng.chance(800) { LARGE_FILES } else { 1 };
        let home = self.sites[site].name.clone();
        (0..self.data.rng.range(1, 2))
            .map(|_| Folder { files, ..self.draw_folder(home.clone(), account.clone(), None) })
            .collect()
    }

    pub(crate) fn send_pushes(&mut self) {
        for pending in std::mem::take(&mut self.data.pushes) {
            let site = pending.site;
            if let Some(folder) = pending.unsent.first() {
                self.send_pushed_folder(site, folder.clone());
                self.data.pushes.push(pending);
            } else if let Some(at) = self.leader_time(site) {
                let commit = CommitDataPush { push: pending.push, at };
                self.propose_at_leader(site, Command::CommitDataPush(commit));
            }
        }
    }

    fn send_pushed_folder(&mut self, site: usize, folder: Folder) {
        let stores = Vec::from_iter(self.files.stores_of(site).map(|store| store.machine));
        let to = self.data.rng.pick(&stores);
        let from = self.sites[site].client.machine;
        let purpose = Purpose::Data(DataCall::Push(folder.id.clone()));
        let placement =
            Some(PlacementSpec { sites: Vec::new(), residency: Vec::new(), spill: true });
        let write = WriteRequest { folder: Some(folder), part: None, placement, import: None };
        self.call(Call { from, to, sent_at: self.now, purpose }, Method::FolderBegin, &write);
    }

    fn leader_time(&self, site: usize) -> Option<Timestamp> {
        let ctl = self.sites[site].log.leader?;
        Some(self.wall(self.machine_of(CtlRef { site, ctl })))
    }
}

/// Jobs.
impl World {
    /// Most jobs fit at each site.
    pub(super) fn simplify_for_data(&mut self, site: usize, spec: &mut JobSpec) {
        let rng = &mut self.data.rng;
        if !self.data.sites.contains(&site) || rng.chance(250) {
            return;
        }
        *spec = repairs::plain_gang(rng, spec);
        if rng.chance(600) {
            spec.nodes = 1;
            spec.array = rng.pick(&[1, 1, 1, 3]);
        }
        driver_gangs::draw(rng, spec);
    }

    pub(super) fn draw_account_and_setup(&mut self, site: usize, spec: &mut JobSpec) {
        if !self.data.sites.contains(&site) {
            return;
        }
        let rng = &mut self.data.rng;
        let tenant: AccountId = name(accounts::TENANT);
        let has_subaccounts = self.sites[site].log.latest().quotas.contains(&tenant);
        if has_subaccounts && spec.reservation.is_none() && rng.chance(700) {
            spec.account = Some(name(rng.pick(&READERS[..2])));
        }
        if rng.chance(if spec.nodes > 1 { 600 } else { 150 }) {
            spec.setup = Some(Box::new(SetupStep::of_script("prepare")));
            spec.require_features();
        }
    }

    /// A few jobs name a data set that they may not read.
    pub(super) fn draw_data(&mut self, site: usize, spec: &mut JobSpec, files: &mut FileSpec) {
        if !self.data.sites.contains(&site) {
            return;
        }
        let rng = &mut self.data.rng;
        for (name, set) in self.sites[site].log.latest().pushed_sets.iter() {
            let is_usable = !set.versions.is_empty() && sets::may_read(set, &accounts::of(spec));
            if !rng.chance(if is_usable { 450 } else { 40 }) {
                continue;
            }
            files.data.push(DataMount { name: name.clone(), to: name.to_string(), version: None });
            spec.data.retain(|need| need.name != *name);
            spec.data.push(DataNeed { name: name.clone(), bytes: 0 });
        }
        if rng.chance(350) {
            files.imports.push(BucketInput { from: draw_url(rng), to: "imported".into() });
        }
        if let Some(output) = files.outputs.first().filter(|_| rng.chance(600)) {
            files.exports.push(BucketOutput { from: output.clone(), to: draw_url(rng) });
        }
    }
}

/// The part of a controller's admission that concerns mounts and buckets. A repeated request keeps
/// the versions of its jobs.
pub(crate) fn resolve(state: &State, submit: &JobSubmit) -> Result<Arc<JobSpec>, Fault> {
    let mut spec = submit.spec.clone();
    let Some(known) = state.requests.get(&submit.request) else {
        check_buckets(state, &spec, accounts::TENANT)?;
        return resolve_mounts(state, &Principal::administrator(name(accounts::TENANT)), spec);
    };
    let job = known.jobs.as_slice().iter().find_map(|id| state.jobs.get(id));
    if let Some(admitted) = job.and_then(|job| job.spec.files())
        && let Some(files) = &mut Arc::make_mut(&mut spec).files
    {
        files.data = admitted.data;
    }
    Ok(spec)
}

/// There are few keys, so that exports and imports wait for each other.
fn draw_url(rng: &mut Rng) -> BucketUrl {
    let bucket = if rng.chance(800) { "local" } else { "abroad" };
    BucketUrl { bucket: bucket.into(), key: rng.pick(&["one", "two"]).into() }
}

/// Each endpoint has the name of its only bucket.
fn add_endpoint(bucket: &str, country: Country) -> Command {
    let server = BucketServer {
        url: format!("https://{bucket}.example"),
        region: "region".into(),
        ca: String::new(),
        is_virtual_hosted: false,
    };
    let keys = Some(BucketKeyNames {
        access_key_id: name(KEY_ID),
        secret_access_key: name(SECRET_KEY),
        session_token: None,
    });
    let endpoint =
        BucketEndpoint { name: name(bucket), server, country, buckets: vec![bucket.into()], keys };
    Command::AddEndpoint(EndpointAdd { endpoint, replaces: false })
}

fn set_key(account: &str, secret: &str) -> Command {
    let key = CredentialKey { account: name(account), name: secret.into() };
    let sealed = Blob(format!("{KEY_PREFIX}{account}").into_bytes());
    let value = Some(SealedSecret { sealed, bytes: 1, is_binary: false, updated_at: Timestamp(1) });
    Command::SetSecret(SetSecret { key, value, sharing: None })
}
