//! Sets up the built-in store of a new controller, for `init`, `restore` and `controller replace`.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use fabric_quic::env::Env;
use federation_controller::{BuiltInStoreConfig, STORE_DIR, StoreListen};
use federation_store::{PORT_DEFAULT, StoreDirectory, StoredIdentity};
use serde_json::{Value, json};
use specs::fault::FaultCode;
use specs::job::files::size_text;
use specs::wire::client::SoleFiles;

use super::serve::parse_address;
use crate::controller::absolute;
use crate::error::{Failure, Outcome};
use crate::output::note;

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
    /// The old controller's directory, or the `store` in it, if that is not at its old path
    #[arg(long, value_name = "DIR", conflicts_with = "no_store")]
    store_dir: Option<PathBuf>,
}

/// The new controller that adopts a store.
pub(crate) struct Adopter<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) listen: SocketAddr,
    /// The certificate of the site's authority.
    pub(crate) ca: &'a [u8],
    /// Another directory of an earlier controller to look in.
    pub(crate) old_dir: Option<&'a Path>,
    /// Adopt a store that is still running.
    pub(crate) is_forced: bool,
}

/// What became of the old controller's store.
pub(crate) struct Adoption {
    pub(crate) settings: Option<BuiltInStoreConfig>,
    files: SoleFiles,
    /// None if its directory was not found.
    source: Option<PathBuf>,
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

    fn given_dir(&self) -> Option<PathBuf> {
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
            if self.store_dir.is_some() || self.store.store_listen.is_some() {
                note("note: the old controller had no built-in store, so this one gets none");
            }
            return Ok(None);
        };
        let Some(settings) = self.store.settings(env, adopter.listen)? else {
            return Ok(Some(Adoption { settings: None, files, source: None }));
        };
        let source = self.find_source(env, adopter, &files)?;
        let directory = StoreDirectory::open(&adopter.dir.join(STORE_DIR))?;
        match &source {
            Some(source) => directory.adopt(source)?,
            // The site then has no store that is down for good.
            None if files.folders == 0 => {
                drop(directory.enrolment_request(env, files.store.clone())?)
            }
            None => {}
        }
        Ok(Some(Adoption { settings: Some(settings), files, source }))
    }

    fn find_source(
        &self,
        env: &Env,
        adopter: &Adopter<'_>,
        files: &SoleFiles,
    ) -> Outcome<Option<PathBuf>> {
        let recorded = files.owner.as_ref().map(|owner| PathBuf::from(&owner.directory));
        let in_controllers = [Some(adopter.dir), adopter.old_dir].into_iter().flatten();
        let in_controllers = in_controllers.map(|dir| dir.join(STORE_DIR));
        for path in self.given_dir().into_iter().chain(in_controllers).chain(recorded) {
            let Some(identity) = StoredIdentity::read(env, &path) else { continue };
            if identity.name == files.store && adopter.may_adopt(&path, &identity) {
                adopter.check_stopped(&path, &identity)?;
                return absolute(&path).map(Some);
            }
            if path == adopter.dir.join(STORE_DIR) || Some(&path) == self.given_dir().as_ref() {
                let message = format!("{} is not the store {}", path.display(), files.store);
                return Err(Failure::new(FaultCode::Conflict, message));
            }
        }
        Ok(None)
    }
}

impl Adopter<'_> {
    /// A store in the new directory has no certificate if an earlier try was interrupted.
    fn may_adopt(&self, path: &Path, identity: &StoredIdentity) -> bool {
        identity.ca.as_ref().map_or(path == self.dir.join(STORE_DIR), |ca| ca == self.ca)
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
        let name = &self.files.store;
        if let Some(source) = &self.source {
            note(&format!("the store {name} is adopted from {}", source.display()));
        } else if self.files.folders > 0 {
            note(&format!("the store {name} is not adopted, because {}", self.why_not()));
            note_lost(&self.files);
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
        let lost = if self.source.is_some() { &[][..] } else { &self.files.entries };
        json!({
            "name": self.files.store.as_str(),
            "adopted_from": self.source,
            "lost_bytes": if self.source.is_some() { 0 } else { self.files.bytes },
            "lost": lost,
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
