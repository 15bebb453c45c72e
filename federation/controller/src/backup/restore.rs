//! Founds a site's Raft group again from a backup. It creates the data directory of a single
//! controller with an unused id, and adjusts the state for the time that has passed since the
//! backup.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use fabric_quic::env::Env;
use fabric_quic::identity::Identity;
use fabric_quic::pki::Credentials;
use federation_core::{
    Command, KNOWN, MergeRevocations, RestorePlan, SetVersion, State, adopt_authority, apply,
    restore, sole_files_except,
};
use federation_raft::RestoredLogs;
use specs::codec::Blob;
use specs::fault::FaultCode;
use specs::id::{ControllerId, Revision, SiteId, StoreId};
use specs::job::files::FolderId;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::client::{RecordLog, SoleFiles};
use specs::wire::revocation::RevocationUpdate;

use crate::access::removals::stored_list;
use crate::backup::file::{Backup, read_backup, segments, shared_dir_of};
use crate::backup::segments::RecordCounts;
use crate::data_dir::key_ring::{AUTHORITY_DIR, KeyRing};
use crate::data_dir::layout::{
    address_of, admin_name, config_text, pki, request_id, save_first_credentials,
};
use crate::data_dir::staging::{Setup, Staged};
use crate::data_dir::store_config::BuiltInStoreConfig;
use crate::error::ControllerError;

/// How to found the group again.
#[derive(Debug, Clone)]
pub struct RestoreOptions {
    pub file: PathBuf,
    pub listen: SocketAddr,
    pub advertise: Option<String>,
    pub dir: PathBuf,
    pub metrics: Option<SocketAddr>,
    /// The directory of any controller of the site, or of its authority: the site's key.
    pub authority: PathBuf,
    /// The tables of the new `controller.toml`, as TOML.
    pub tables: String,
    /// Restore without the records whose shared files are missing or damaged.
    pub skips_unreadable_records: bool,
    /// Raise the backup's state to this program's site version first.
    pub finalizes: bool,
}

/// A restore that has been checked and has changed nothing.
pub struct PendingRestore {
    options: RestoreOptions,
    address: String,
    keys: KeyRing,
    backup: Backup,
    setup: Setup,
}

/// The result of a restore.
#[derive(Debug)]
pub struct RestoredSite {
    pub site: SiteId,
    pub controller: ControllerId,
    pub address: String,
    /// Directory with an administrator's credentials, named [`crate::ADMIN`].
    pub admin: PathBuf,
    /// The revision of the backup's state.
    pub from: Revision,
    pub revision: Revision,
    /// When the backup was made.
    pub at: Timestamp,
    /// Jobs that are placed again, though they may have run since.
    pub again: u32,
    /// Jobs whose outcome can no longer be determined.
    pub lost: u32,
    pub guests: u32,
    /// The number of the list that was found with the signing key.
    pub revocation_list: Option<u64>,
    /// False if the site's version makes every context an administrator.
    pub has_users: bool,
    pub version: ClusterVersion,
    pub records: RecordCounts,
}

impl PendingRestore {
    /// Checks the directory, the backup and the authority's key.
    ///
    /// # Errors
    /// The directory is in use, the backup is damaged, or the key belongs to another site.
    pub fn check(env: &Env, options: RestoreOptions) -> Result<Self, ControllerError> {
        let address = address_of(options.listen, options.advertise.as_deref())?;
        let mut backup = read_backup(&options.file)?;
        if let Some(error) = backup.unreadable.take().filter(|_| !options.skips_unreadable_records)
        {
            return Err(error);
        }
        let setup = Setup::claim(&options.dir)?;
        let keys = load_keys(env, &options.authority)?;
        check_keys(env, &keys, &backup, &options.authority)?;
        if backup.state.own() != Some(&backup.meta.site) {
            let message = format!("{} contains no site", options.file.display());
            return Err(ControllerError::new(FaultCode::InvalidArgument, message));
        }
        Ok(Self { options, address, keys, backup, setup })
    }

    /// The addresses of the site's controllers at the time of the backup.
    #[must_use]
    pub fn old_addresses(&self) -> Vec<String> {
        self.backup.state.controllers.values().map(|it| it.address.clone()).collect()
    }

    /// Credentials for checking whether the old controllers are still running.
    ///
    /// # Errors
    /// The environment cannot make a key.
    pub fn credentials(&self, env: &Env) -> Result<Credentials, ControllerError> {
        let identity = self.user();
        self.keys.current().credentials(env, &identity).map_err(|error| pki(&error))
    }

    fn user(&self) -> Identity {
        Identity::User { site: self.backup.meta.site.clone(), user: admin_name() }
    }

    /// The certificates of the site's current key and of those that it has replaced.
    #[must_use]
    pub fn certificates(&self) -> Vec<Blob> {
        self.keys.certificates()
    }

    /// The built-in stores of the backup, with their directories. Those of its controllers come first.
    #[must_use]
    pub fn built_in_stores(&self) -> Vec<(StoreId, PathBuf)> {
        let state = &self.backup.state;
        let stores =
            state.stores.iter().filter_map(|(name, store)| Some((name, store.owner.as_ref()?)));
        let mut stores: Vec<_> = stores.collect();
        stores.sort_by_key(|(_, owner)| !state.controllers.contains(&owner.controller));
        stores
            .into_iter()
            .map(|(name, owner)| (name.clone(), owner.directory.clone().into()))
            .collect()
    }

    /// The files that only a built-in store had at the time of the backup, without those that are
    /// present. None for a separate store.
    pub fn sole_files(
        &self,
        name: &StoreId,
        is_present: impl Fn(&FolderId) -> bool,
    ) -> Option<SoleFiles> {
        let state = &self.backup.state;
        let is_separate = state.stores.get(name).is_some_and(|store| store.owner.is_none());
        (!is_separate).then(|| sole_files_except(state, name, is_present))
    }

    /// Writes the directory, except for the final commit.
    ///
    /// # Errors
    /// An IO error; the directory is then empty again.
    pub fn stage(
        mut self,
        env: &Env,
        store: Option<&BuiltInStoreConfig>,
    ) -> Result<Staged<RestoredSite>, ControllerError> {
        self.setup.begin()?;
        let options = &self.options;
        let done = self.write_into(env, &options.dir)?;
        let config = config_text(
            &done.site,
            done.controller,
            options.listen,
            &done.address,
            options.metrics,
            store,
        )?;
        Ok(self.setup.stage(config + &options.tables, done))
    }

    fn write_into(&self, env: &Env, dir: &Path) -> Result<RestoredSite, ControllerError> {
        let site = self.backup.meta.site.clone();
        let address = self.address.clone();
        let request = request_id(&format!("restore-{:032x}", env.random_u128()))?;
        let plan = RestorePlan { at: env.clock.wall(), address: address.clone(), request };
        let mut state = self.backup.state.clone();
        if self.options.finalizes {
            raise_version(&mut state, KNOWN.newest);
        }
        if !self.keys.chain().records.is_empty() {
            raise_version(&mut state, ClusterVersion::KEY_ROTATION);
        }
        let (mut state, done) = restore(&state, &plan);
        let certificates = self.certificates();
        let source = authority_dir(&self.options.authority);
        // The list is signed again shortly after a rotation.
        let list = certificates.iter().find_map(|ca| stored_list(env, &source, &ca.0));
        let revocation_list = list.as_ref().map(|list| list.number);
        if let Some(list) = list {
            merge_list(&mut state, list, plan.at);
        }
        adopt_authority(&mut state, self.keys.chain(), &certificates[..self.keys.number()]);
        let id = done.controller;
        self.keys
            .prepared(state.authority.chain.clone())
            .save(&dir.join(AUTHORITY_DIR))
            .map_err(|error| pki(&error))?;
        let admin = save_first_credentials(env, &self.keys, id, dir)?;
        federation_raft::found_with(env, dir, id, &address, &state)
            .map_err(|error| ControllerError::because("cannot write the restored state", &error))?;
        self.write_records(&state)?;
        Ok(RestoredSite {
            site,
            controller: id,
            address,
            admin,
            from: self.backup.meta.revision,
            revision: done.revision,
            at: self.backup.meta.at,
            again: done.again,
            lost: done.lost,
            guests: done.guests,
            revocation_list,
            has_users: state.version >= ClusterVersion::USERS,
            version: state.version,
            records: self.backup.records.clone(),
        })
    }

    fn write_records(&self, state: &State) -> Result<(), ControllerError> {
        let RestoreOptions { file, dir, skips_unreadable_records, .. } = &self.options;
        let shared_dir = shared_dir_of(file, &self.backup.meta);
        let mut logs = RestoredLogs::new(dir);
        for segment in segments(file)? {
            let segment = segment?;
            let records = match segment.read(&shared_dir) {
                Err(_) if *skips_unreadable_records => continue,
                records => records?,
            };
            let log = segment.range.log;
            for record in records.into_iter().filter(|it| it.number > self.dropped(log)) {
                logs.push(log, record)
                    .map_err(|error| ControllerError::file("write", dir, error))?;
            }
        }
        // Further controllers stop asking for the usage entries that this one does not have.
        let finished = logs.finish(state, |log| {
            if log == RecordLog::Usage { state.usage.entries } else { self.dropped(log) }
        });
        finished.map_err(|error| ControllerError::file("write", dir, error))
    }

    /// The number after which the restored log begins.
    fn dropped(&self, log: RecordLog) -> u64 {
        match self.backup.meta.records.iter().find(|range| range.log == log) {
            Some(range) => range.first.saturating_sub(1),
            None if log == RecordLog::Audit => self.backup.state.access.audit_entries,
            None => 0,
        }
    }
}

/// Merges a revocation list that may be newer than the backup.
fn merge_list(state: &mut State, list: RevocationUpdate, at: Timestamp) {
    // The list shows that the site was upgraded after the backup. Below this version, every revoked
    // key would be an administrator again.
    raise_version(state, ClusterVersion::USERS);
    let RevocationUpdate { number, digest, entries, .. } = list;
    let merge = MergeRevocations { number, digest, entries, at };
    apply(state, &Command::MergeRevocations(merge));
}

fn raise_version(state: &mut State, to: ClusterVersion) {
    for version in (state.version.0 + 1..=to.0).map(ClusterVersion) {
        apply(state, &Command::SetVersion(SetVersion { version }));
    }
}

/// Checks that the current key is that of the backup, or a successor.
fn check_keys(
    env: &Env,
    keys: &KeyRing,
    backup: &Backup,
    dir: &Path,
) -> Result<(), ControllerError> {
    let shown = dir.display();
    let current = keys.current();
    let site = &backup.meta.site;
    if backup.state.authority.former.iter().any(|key| key.ca.0 == current.certificate()) {
        let message = format!("{site} had replaced the key in {shown} before the backup");
        let hint =
            "name the directory of a controller that ran after the last rotation: --authority DIR";
        return Err(ControllerError::new(FaultCode::Conflict, message).hint(hint));
    }
    if keys.all().iter().any(|key| backup.meta.authority.0 == env.crypto.sha256(key.certificate()))
    {
        return Ok(());
    }
    let message = format!(
        "the key in {shown} belongs to {}, but the backup needs another key: that of {site}",
        current.site()
    );
    let hint = "name the directory of any controller that the site had: --authority DIR";
    Err(ControllerError::new(FaultCode::Conflict, message).hint(hint))
}

fn load_keys(env: &Env, dir: &Path) -> Result<KeyRing, ControllerError> {
    KeyRing::load(env, &authority_dir(dir)).map_err(|error| {
        ControllerError::because("there is no usable key of the site's authority", &error).hint(
            "a backup holds no keys: name the directory of any controller that the site had, or a \
             copy of its `authority` directory, with --authority DIR",
        )
    })
}

/// The directory with the signing key, given that directory or a controller's.
fn authority_dir(dir: &Path) -> PathBuf {
    let within = dir.join(AUTHORITY_DIR);
    if within.is_dir() { within } else { dir.to_owned() }
}

#[cfg(test)]
mod tests {
    use federation_core::first_use;
    use specs::id::KeyId;
    use specs::wire::revocation::{RevocationEntry, Revoked, RevokedKey};

    use super::*;

    #[test]
    fn a_list_revokes_keys_in_a_backup_from_before_users() {
        let mut state = State::default();
        let subject = Revoked::Key(RevokedKey { key: KeyId(1) });
        let list = RevocationUpdate {
            site: "berlin".parse().unwrap(),
            number: 1,
            digest: 2,
            base: None,
            is_whole: true,
            entries: vec![RevocationEntry { revision: Revision(3), subject, call: None }],
        };
        merge_list(&mut state, list, Timestamp(4));
        assert_eq!(state.version, ClusterVersion::USERS);
        assert_eq!(first_use(&state, &admin_name(), KeyId(1), false), None);
        assert!(first_use(&state, &admin_name(), KeyId(2), false).is_some());
    }
}
