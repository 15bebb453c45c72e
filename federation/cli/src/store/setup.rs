//! Sets up the built-in store of a new controller, and adopts the store of an old one.

use std::cmp::Reverse;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use fabric_quic::env::Env;
use federation_controller::{
    BuiltInStoreConfig, PendingRestore, STORE_DIR, STORE_REMOVED_FILE, StoreListen,
};
use federation_store::{PORT_DEFAULT, StoreDirectory, StoredIdentity};
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::output::note;
use serde_json::{Value, json};
use specs::codec::Blob;
use specs::fault::FaultCode;
use specs::id::StoreId;
use specs::job::files::size_text;
use specs::wire::client::SoleFiles;

use super::serve::parse_address;
use crate::controller::absolute;

/// Default ports lie above those that Linux assigns to clients, so that no client has one at a later
/// start. They follow from the controller's port, so that the sites of one machine get different ones
/// even if none of them is running.
const FIRST_PORT: u16 = 61_000;
const PORTS: u16 = 4_000;
const _: () = assert!(PORT_DEFAULT < FIRST_PORT);

#[derive(Debug, Args)]
#[command(next_help_heading = "Built-in store")]
pub(crate) struct BuiltInStoreArgs {
    /// Where the store listens (UDP); `:PORT` is at the controller's address [default: a free port from 61000]
    #[arg(long, value_name = "ADDR")]
    store_listen: Option<StoreListen>,
    /// Where users, nodes and peers reach the store [default: the controller's first advertised host]
    #[arg(long, value_parser = parse_address, value_name = "HOST:PORT")]
    store_advertise: Option<String>,
    /// Run no store with this controller
    #[arg(long, conflicts_with_all = ["store_listen", "store_advertise"])]
    no_store: bool,
}

/// For a controller that takes the place of one with a built-in store.
#[derive(Debug, Args)]
pub(crate) struct AdoptionArgs {
    #[command(flatten)]
    store: BuiltInStoreArgs,
    /// Adopt the store of a former controller: its directory, or the `store` in it
    #[arg(long, value_name = "DIR", conflicts_with = "no_store")]
    store_dir: Option<PathBuf>,
}

/// The new controller that adopts a store.
pub(crate) struct Adopter<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) listen: SocketAddr,
    /// The certificates of the site's keys. A store that was off may know only a replaced one.
    pub(crate) certificates: Vec<Blob>,
    /// Another directory of an earlier controller to look in.
    pub(crate) old_dir: Option<&'a Path>,
    /// Its records show which of several copies of a store is complete.
    pub(crate) restore: Option<&'a PendingRestore>,
    /// Adopt a store that is still running.
    pub(crate) is_forced: bool,
}

/// What became of the old controller's store.
pub(crate) struct Adoption {
    pub(crate) settings: Option<BuiltInStoreConfig>,
    /// The files that the new controller's store lacks.
    pub(crate) lost: SoleFiles,
    /// None if its directory was not found.
    pub(crate) source: Option<PathBuf>,
}

/// A directory of the old store, which may be an outdated copy.
struct StoreCopy {
    path: PathBuf,
    identity: StoredIdentity,
    lacking: SoleFiles,
}

impl BuiltInStoreArgs {
    /// The settings for a controller at that address; none with `--no-store`.
    pub(crate) fn settings(
        &self,
        env: &Env,
        controller: SocketAddr,
    ) -> Outcome<Option<BuiltInStoreConfig>> {
        if self.no_store {
            return Ok(None);
        }
        let listen = self.store_listen.map_or_else(|| free_port(env, controller), Ok)?;
        if listen.collides_with(controller) {
            let message = format!("the controller listens on port {}", listen.port);
            return Err(Failure::usage(message).with_hint("name another port in --store-listen"));
        }
        Ok(Some(BuiltInStoreConfig::new(listen, self.store_advertise.clone())))
    }
}

fn free_port(env: &Env, controller: SocketAddr) -> Outcome<StoreListen> {
    let ports = (0..PORTS).map(|step| FIRST_PORT + (controller.port() % PORTS + step) % PORTS);
    let mut free = ports.filter(|port| *port != controller.port()).filter(|port| {
        // The machine may get its address later.
        let bound = env.sockets.bind(SocketAddr::new(controller.ip(), *port));
        !bound.is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
    });
    let port = free.next().ok_or_else(|| {
        Failure::new(FaultCode::Conflict, "no port is free for the built-in store")
            .with_hint("name one with --store-listen, or add --no-store")
    })?;
    Ok(StoreListen { ip: None, port })
}

impl AdoptionArgs {
    /// The settings of an empty store, if the site or a flag asks for one.
    pub(crate) fn new_store(
        &self,
        env: &Env,
        controller: SocketAddr,
        is_needed: bool,
    ) -> Outcome<Option<BuiltInStoreConfig>> {
        let is_named = self.store.store_listen.is_some() || self.store.store_advertise.is_some();
        Ok(self.store.settings(env, controller)?.filter(|_| is_needed || is_named))
    }

    /// Refuses a `--store-dir` that is no store of this site, before anything is changed.
    pub(crate) fn check(&self, env: &Env, adopter: &Adopter<'_>) -> Outcome<()> {
        self.store.settings(env, adopter.listen)?;
        let Some(path) = self.given_dir() else { return Ok(()) };
        let identity = StoredIdentity::read(env, &path);
        let Some(identity) = identity.filter(|it| adopter.may_adopt(&path, it)) else {
            let message =
                format!("{} is not the directory of a store of this site", path.display());
            return Err(
                Failure::usage(message).with_hint("correct --store-dir; nothing was changed")
            );
        };
        adopter.check_stopped(&path, &identity)
    }

    /// Completes the settings of a store with those of an old one. Flags take precedence.
    pub(crate) fn inherit(
        &self,
        settings: &mut Option<BuiltInStoreConfig>,
        old: impl FnOnce(StoreListen) -> BuiltInStoreConfig,
    ) {
        let Some(settings) = settings else { return };
        let mut inherited = old(settings.listen);
        if self.store.store_listen.is_some() {
            inherited.listen = settings.listen;
            inherited.advertise = None;
        }
        inherited.advertise = settings.advertise.take().or(inherited.advertise);
        *settings = inherited;
    }

    pub(crate) fn given_dir(&self) -> Option<PathBuf> {
        let given = self.store_dir.as_ref()?;
        Some(Some(given.join(STORE_DIR)).filter(|it| it.is_dir()).unwrap_or_else(|| given.clone()))
    }

    /// Puts the old store's files into the new controller's directory, if they are found. `old` is
    /// none if the old controller had no store.
    pub(crate) fn adopt(
        &self,
        env: &Env,
        adopter: &Adopter<'_>,
        old: Option<SoleFiles>,
    ) -> Outcome<Option<Adoption>> {
        let Some(files) = old else {
            if self.store_dir.is_some() {
                note("note: --store-dir has no built-in store of the site, so none is adopted");
            }
            return Ok(None);
        };
        let Some(settings) = self.store.settings(env, adopter.listen)? else {
            return Ok(Some(Adoption { settings: None, lost: files, source: None }));
        };
        let copy = self.best_copy(env, adopter, &files)?;
        let directory = StoreDirectory::open(&adopter.dir.join(STORE_DIR))?;
        let settings = Some(settings);
        if let Some(StoreCopy { path, identity, lacking }) = copy {
            adopter.check_stopped(&path, &identity)?;
            directory.adopt(&path)?;
            return Ok(Some(Adoption { settings, lost: lacking, source: Some(absolute(&path)?) }));
        }
        if files.folders == 0 {
            // The new store takes the old name, so the site has no store that is down for good.
            directory.enrolment_request(env, files.store.clone())?;
        }
        Ok(Some(Adoption { settings, lost: files, source: None }))
    }

    /// The old store that a restored controller takes over: one on this machine, or else the site's
    /// only one. It may be newer than the backup.
    pub(crate) fn restored_store(&self, env: &Env, adopter: &Adopter<'_>) -> Option<SoleFiles> {
        let restore = adopter.restore?;
        let stores = restore.built_in_stores();
        let mut recorded =
            stores.iter().filter(|(name, path)| adopter.store_in(env, path).as_ref() == Some(name));
        let recorded = recorded.next().or(stores.first().filter(|_| stores.len() == 1));
        let beside_key =
            adopter.old_dir.and_then(|dir| adopter.store_in(env, &dir.join(STORE_DIR)));
        let name = self
            .named_store(env, adopter)
            .or(beside_key)
            .or(recorded.map(|(name, _)| name.clone()))?;
        restore.sole_files(&name, |_| false)
    }

    /// The store of a former controller that an added one takes over.
    pub(crate) fn surviving_store(&self, env: &Env, adopter: &Adopter<'_>) -> Option<SoleFiles> {
        let store = self.named_store(env, adopter)?;
        Some(SoleFiles {
            store,
            bytes: 0,
            folders: 0,
            entries: Vec::new(),
            further: 0,
            owner: None,
        })
    }

    /// The store in `--store-dir`, or in the new controller's directory.
    fn named_store(&self, env: &Env, adopter: &Adopter<'_>) -> Option<StoreId> {
        adopter.store_in(env, &self.given_dir().unwrap_or_else(|| adopter.dir.join(STORE_DIR)))
    }

    /// The copy that `--store-dir` names, or else the most complete and then the newest one.
    fn best_copy(
        &self,
        env: &Env,
        adopter: &Adopter<'_>,
        files: &SoleFiles,
    ) -> Outcome<Option<StoreCopy>> {
        let own = adopter.dir.join(STORE_DIR);
        let given = self.given_dir();
        let recorded = files.owner.as_ref().map(|owner| PathBuf::from(&owner.directory));
        let old = adopter.old_dir.map(|dir| dir.join(STORE_DIR));
        let mut copies = Vec::new();
        for path in [given.clone(), Some(own.clone()), recorded, old].into_iter().flatten() {
            let Some(identity) = StoredIdentity::read(env, &path) else { continue };
            if identity.name == files.store && adopter.may_adopt(&path, &identity) {
                let lacking = adopter.lacking(&path, files);
                copies.push(StoreCopy { path, identity, lacking });
            } else if path == own || Some(&path) == given.as_ref() {
                let message = format!("{} is not the store {}", path.display(), files.store);
                return Err(Failure::new(FaultCode::Conflict, message));
            }
        }
        if given.is_none() {
            copies.sort_by_key(|copy| (copy.lacking.folders, Reverse(copy.identity.changed_at)));
        }
        Ok(copies.into_iter().next())
    }
}

impl Adopter<'_> {
    /// None unless the directory has a store of this site that was not removed.
    fn store_in(&self, env: &Env, path: &Path) -> Option<StoreId> {
        let is_removed = path.with_file_name(STORE_REMOVED_FILE).exists();
        let identity = StoredIdentity::read(env, path).filter(|_| !is_removed)?;
        self.may_adopt(path, &identity).then_some(identity.name)
    }

    /// The files that are not in that copy of the store, as far as that is known.
    fn lacking(&self, path: &Path, files: &SoleFiles) -> SoleFiles {
        let known = self.restore.and_then(|restore| {
            restore.sole_files(&files.store, |id| StoredIdentity::has_folder(path, id))
        });
        known.unwrap_or_else(|| SoleFiles {
            bytes: 0,
            folders: 0,
            entries: Vec::new(),
            further: 0,
            ..files.clone()
        })
    }

    /// A store in the new directory has no certificate if an earlier try was interrupted.
    fn may_adopt(&self, path: &Path, identity: &StoredIdentity) -> bool {
        identity.ca.as_ref().map_or(path == self.dir.join(STORE_DIR), |ca| {
            self.certificates.iter().any(|it| it.0 == *ca)
        })
    }

    fn check_stopped(&self, path: &Path, identity: &StoredIdentity) -> Outcome<()> {
        if !identity.is_running || self.is_forced {
            return Ok(());
        }
        let message = format!("the store in {} is running", path.display());
        Err(Failure::new(FaultCode::Conflict, message).with_hint("stop its controller first"))
    }
}

impl Adoption {
    /// `address` is the new controller's advertised address.
    pub(crate) fn note(&self, listen: SocketAddr, address: &str) {
        let name = &self.lost.store;
        if let Some(source) = &self.source {
            note(&format!("the store {name} is adopted from {}", source.display()));
            if self.lost.folders > 0 {
                note_lost(&self.lost);
                note("those that other stores have received since the backup return with them");
                note("if another copy of the store has them, restore again with --store-dir");
            }
        } else if self.lost.folders > 0 {
            note(&format!("the store {name} is not adopted, because {}", self.why_not()));
            note_lost(&self.lost);
            note(&format!(
                "if you still have its directory, run `federation store serve --dir DIR --max SIZE` \
                 in it; otherwise give the files up with `federation store rm {name} --force`"
            ));
        }
        if let Some(settings) = &self.settings {
            note_address(settings, listen, address);
        }
    }

    fn why_not(&self) -> &'static str {
        if self.settings.is_none() { "of --no-store" } else { "its directory was not found" }
    }

    pub(crate) fn json(&self) -> Value {
        json!({
            "name": self.lost.store.as_str(),
            "adopted_from": self.source,
            "lost_bytes": self.lost.bytes,
            "lost": self.lost.entries,
        })
    }
}

pub(crate) fn note_address(settings: &BuiltInStoreConfig, listen: SocketAddr, address: &str) {
    let address = settings.advertised_address(listen, address);
    note(&format!("its built-in store is at {address} (UDP), for users, nodes and peers"));
}

pub(crate) fn note_lost(files: &SoleFiles) {
    note(&format!("lost with the store {}: {} of files", files.store, size_text(files.bytes)));
    files.entries.iter().for_each(|entry| note(&format!("  {entry}")));
    if files.further > 0 {
        note(&format!("  and {} more", files.further));
    }
}
