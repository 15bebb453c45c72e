//! The layout of a data directory, and its creation for a new site or a new member. Settings that
//! must be equal on all controllers are in the log, not here.
//!
//! ```text
//! DIR/controller.toml     identity, addresses, retention of ended jobs; written last
//! DIR/unfinished-setup    replaces `controller.toml` until the directory is complete (`staging`)
//! DIR/identity/           certificate and key of this controller
//! DIR/authority/          the site's signing keys (`key_ring`), and its revocation list
//! DIR/authority-sources   the controllers to fetch that key from, until it is fetched
//! DIR/audit/              this controller's copy of the audit log
//! DIR/usage/              this controller's copy of the usage records
//! DIR/admin/              credentials of the first user (founding controller only)
//! DIR/founding.pb         the site's settings until they are in the log
//! DIR/agents              the last source addresses of agents
//! DIR/addresses           the last working addresses of host names
//! DIR/reached-at          the advertised address at the last start
//! DIR/backup-at           the time of the last complete backup from this controller
//! DIR/joining/            the key and the request of a pending `controller add`
//! DIR/log-owner           the identity of the log that belongs here (`log_owner`)
//! DIR/removed             exists once this controller has learned of its removal
//! DIR/store/              the built-in store
//! DIR/store-removed       exists once the built-in store was removed from the site
//! DIR/wal/ snapshots/     the log
//! ```

use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fabric_quic::atomic_file::{self, DEFAULT_MODE, Flush};
use fabric_quic::env::Env;
use fabric_quic::identity::Identity;
use fabric_quic::pki::{Authority, Credentials, KeyRequest, PkiError};
use fabric_quic::trust::rotation;
use specs::address;
use specs::codec::Message;
use specs::fault::FaultCode;
use specs::id::{ControllerId, Country, KeyId, RequestId, SiteId, UserId};
use specs::site::{IsolationPolicy, LendRule, SiteSpec, Terms, Trust, each_address};
use specs::wire::client::ControllerAdded;

use crate::data_dir::key_ring::{AUTHORITY_DIR, KeyRing};
use crate::data_dir::staging::{Setup, Staged, check_unoccupied};
use crate::data_dir::store_config::{BuiltInStoreConfig, STORE_DIR};
use crate::error::ControllerError;

pub(crate) use crate::data_dir::config_file::{CONFIG_FILE, Config, Settings, config_text};

/// Name of the first user of a site.
pub const ADMIN: &str = federation_core::FIRST_ADMIN;
/// Lists addresses, one on each line, while the directory lacks the site's signing key.
pub(crate) const AUTHORITY_SOURCES_FILE: &str = "authority-sources";
/// Name of a controller's credentials within `identity/`.
pub(crate) const CREDENTIALS: &str = "controller";
const FOUNDING_FILE: &str = "founding.pb";
/// The files of a controller whose addition to the site is pending.
pub(crate) const JOINING_DIR: &str = "joining";
/// In [`JOINING_DIR`]: the id of the request, and the address that it names.
const REQUEST_FILE: &str = "request";

/// How to found a site.
#[derive(Debug, Clone)]
pub struct InitOptions {
    pub site: SiteId,
    pub listen: SocketAddr,
    /// The address at which others reach this controller; `listen` by default.
    pub advertise: Option<String>,
    pub dir: PathBuf,
    /// The address of `/metrics`; a free loopback port by default.
    pub metrics: Option<SocketAddr>,
    /// None if the operator has named none.
    pub country: Option<Country>,
    pub terms: Terms,
    pub lend: Vec<LendRule>,
    /// Which GPUs jobs may run on.
    pub trust: Trust,
    pub isolation: IsolationPolicy,
    /// None for a site without a built-in store.
    pub store: Option<BuiltInStoreConfig>,
    /// The hash of the site's next signing key.
    pub next_key: Option<[u8; 32]>,
}

/// The result of founding a site.
#[derive(Debug, Clone)]
pub struct Initialised {
    /// Directory with the first user's credentials, named [`ADMIN`].
    pub admin: PathBuf,
    /// Where clients reach the controller.
    pub address: String,
}

/// The loaded contents of a data directory.
pub(crate) struct DataDir {
    pub(crate) dir: PathBuf,
    pub(crate) config: Config,
    pub(crate) site: SiteId,
    pub(crate) id: ControllerId,
    pub(crate) credentials: Credentials,
    pub(crate) keys: KeyRing,
    /// Present on the founding controller.
    pub(crate) founding: Option<Arc<SiteSpec>>,
}

/// Founds a site: creates its authority and the identities of this controller and the first user.
///
/// # Errors
/// The directory is not empty or cannot be written. Files of an earlier site are never overwritten.
pub fn init(env: &Env, options: &InitOptions) -> Result<Initialised, ControllerError> {
    stage_init(env, options)?.commit()
}

/// Checks what [`init`] would refuse, and changes nothing. Returns the advertised address.
///
/// # Errors
/// An unusable address or range of user ids, or an occupied directory.
pub fn check_init(options: &InitOptions) -> Result<String, ControllerError> {
    let address = address_of(options.listen, options.advertise.as_deref())?;
    options
        .isolation
        .check()
        .map_err(|why| ControllerError::new(FaultCode::InvalidArgument, why))?;
    check_unoccupied(&options.dir)?;
    let store = options.dir.join(STORE_DIR);
    let mut entries = fs::read_dir(&store).into_iter().flatten().flatten();
    if store.is_file() || entries.any(|entry| entry.file_name() != "lost+found") {
        let message = format!("{} is not empty", options.dir.display());
        return Err(ControllerError::new(FaultCode::Conflict, message)
            .hint("choose an empty directory; nothing was changed"));
    }
    Ok(address)
}

/// Does all of [`init`] but the last step, so that the caller can still abort.
///
/// # Errors
/// As [`init`].
pub fn stage_init(
    env: &Env,
    options: &InitOptions,
) -> Result<Staged<Initialised>, ControllerError> {
    let address = check_init(options)?;
    let mut setup = Setup::claim(&options.dir)?;
    setup.begin()?;
    let site = options.site.clone();
    let id = ControllerId(1);
    let keys = first_keys(env, options).map_err(|error| pki(&error))?;
    keys.save(&options.dir.join(AUTHORITY_DIR)).map_err(|error| pki(&error))?;
    let admin = save_first_credentials(env, &keys, id, &options.dir)?;
    let spec = SiteSpec {
        site: site.clone(),
        country: options.country.unwrap_or(Country::assumed()),
        terms: options.terms.clone(),
        lend: options.lend.clone(),
        trust: Some(options.trust),
        isolation: Some(options.isolation.clone()),
        is_country_stated: options.country.is_some(),
    };
    write_durably(&options.dir.join(FOUNDING_FILE), &spec.encode())?;
    let config =
        config_text(&site, id, options.listen, &address, options.metrics, options.store.as_ref())?;
    Ok(setup.stage(config, Initialised { admin, address }))
}

fn first_keys(env: &Env, options: &InitOptions) -> Result<KeyRing, PkiError> {
    let keys = KeyRing::new(Authority::create(env, &options.site)?);
    let Some(next) = options.next_key else { return Ok(keys) };
    Ok(keys.prepared(rotation::extend(keys.chain(), keys.current(), next)?))
}

/// The address and the key of a controller.
pub struct LocalMember {
    pub address: String,
    pub key: KeyId,
    /// The hash of the signing key that it uses.
    pub pin: [u8; 32],
}

/// Identifies the controller of a data directory.
///
/// # Errors
/// The directory is not a data directory, or cannot be read.
pub fn member_of(env: &Env, dir: &Path) -> Result<LocalMember, ControllerError> {
    let data_dir = DataDir::load(env, dir)?;
    Ok(LocalMember {
        pin: data_dir.keys.current().pin(),
        key: data_dir.credentials.key_id(env),
        address: data_dir.config.advertise,
    })
}

/// A new administrator of a site.
pub struct NewAdmin {
    pub site: SiteId,
    /// The address of the controller whose directory held the authority.
    pub address: String,
    pub credentials: Credentials,
}

/// Issues an administrator's credentials with the authority in a data directory. The directory's
/// controller vouches for them, so the site accepts them if that controller is a member.
///
/// # Errors
/// The directory is not a data directory, or cannot be read.
pub fn new_admin(env: &Env, dir: &Path) -> Result<NewAdmin, ControllerError> {
    let data_dir = DataDir::load(env, dir)?;
    let credentials = admin_credentials(env, &data_dir.keys, &data_dir.credentials)?;
    Ok(NewAdmin { site: data_dir.site, address: data_dir.config.advertise, credentials })
}

/// True if the directory is that of the controller with this id.
#[must_use]
pub fn is_home_of(dir: &Path, id: ControllerId) -> bool {
    Config::read(dir).is_ok_and(|config| config.id == id)
}

/// Restricts the data directory to its owner. Earlier releases left the permissions to the umask.
pub(crate) fn make_private(dir: &Path) {
    let mut left = vec![dir.to_path_buf()];
    while let Some(path) = left.pop() {
        let Ok(metadata) = fs::symlink_metadata(&path) else { continue };
        if metadata.is_symlink() {
            continue;
        }
        let mode = metadata.permissions().mode();
        if mode & 0o077 != 0 {
            let private = fs::Permissions::from_mode(mode & 0o700);
            if let Err(error) = fs::set_permissions(&path, private) {
                tracing::warn!(
                    path = %path.display(), %error,
                    "cannot restrict the permissions of this path; other users may be able to read \
                     it"
                );
            }
        }
        // A store has always had private files, and may have millions.
        if metadata.is_dir() && path != dir.join(STORE_DIR) {
            let entries = fs::read_dir(&path).into_iter().flatten().flatten();
            left.extend(entries.map(|entry| entry.path()));
        }
    }
}

/// The key and the request id of a joining controller. They are stored in its directory until it
/// has been added, so that repeating an interrupted addition adds the same controller.
pub struct Joining {
    pub key: KeyRequest,
    pub request: RequestId,
}

/// Prepares the directory of a new member, or resumes an interrupted attempt.
///
/// # Errors
/// The directory has other contents, or cannot be written.
pub fn prepare_member(
    env: &Env,
    dir: &Path,
    listen: SocketAddr,
    advertise: Option<&str>,
) -> Result<Joining, ControllerError> {
    let address = address_of(listen, advertise)?;
    let _setup = Setup::claim(dir)?;
    let pending = dir.join(JOINING_DIR);
    let file = pending.join(REQUEST_FILE);
    if file.is_file() {
        let text = fs::read_to_string(&file);
        let text = text.map_err(|error| ControllerError::file("read", &file, error))?;
        let (request, known) = text.trim_end().split_once('\n').unwrap_or_default();
        if known != address {
            let message = format!("{} holds a pending request for {known}", dir.display());
            return Err(ControllerError::new(FaultCode::Conflict, message)
                .hint("use that address, or choose an empty directory"));
        }
        let request = request_id(request)?;
        let key = KeyRequest::load(env, &pending, CREDENTIALS).map_err(|error| pki(&error))?;
        return Ok(Joining { key, request });
    }
    // An attempt that ended before it wrote its request has not contacted the site.
    let key = KeyRequest::create(env).map_err(|error| pki(&error))?;
    key.save(&pending, CREDENTIALS).map_err(|error| pki(&error))?;
    let random: [u8; 16] = env.random_bytes();
    let request = request_id(&format!("cli-{:032x}", u128::from_be_bytes(random)))?;
    write_durably(&file, format!("{request}\n{address}\n").as_bytes())?;
    Ok(Joining { key, request })
}

/// The address for which [`prepare_member`] has prepared the directory, if that addition is
/// unfinished.
#[must_use]
pub fn pending_member(dir: &Path) -> Option<String> {
    if dir.join(CONFIG_FILE).exists() {
        return None;
    }
    let text = fs::read_to_string(dir.join(JOINING_DIR).join(REQUEST_FILE)).ok()?;
    Some(text.trim_end().split_once('\n')?.1.to_owned())
}

/// Undoes [`prepare_member`]. The caller knows that the site has not accepted the request.
///
/// # Errors
/// The directory cannot be written.
pub fn discard_member(dir: &Path) -> Result<(), ControllerError> {
    let pending = dir.join(JOINING_DIR);
    // Delete the request first: it must never exist without its key.
    let removed = fs::remove_file(pending.join(REQUEST_FILE));
    let removed = removed.and_then(|()| fs::remove_dir_all(&pending));
    removed.map_err(|error| ControllerError::file("remove", &pending, error))
}

pub(crate) fn request_id(text: &str) -> Result<RequestId, ControllerError> {
    RequestId::new(text)
        .map_err(|error| ControllerError::new(FaultCode::Internal, error.to_string()))
}

/// The local settings of a controller that joins a site.
#[derive(Debug, Clone)]
pub struct MemberOptions {
    pub listen: SocketAddr,
    pub advertise: Option<String>,
    pub metrics: Option<SocketAddr>,
    /// Present if it replaces a controller that had a built-in store.
    pub store: Option<BuiltInStoreConfig>,
    /// The tables of its `controller.toml`, as TOML.
    pub tables: String,
}

/// Writes the data directory of a controller that a site has added.
///
/// # Errors
/// As [`init`].
pub fn write_member(
    env: &Env,
    dir: &Path,
    options: &MemberOptions,
    added: &ControllerAdded,
    request: KeyRequest,
) -> Result<(), ControllerError> {
    let MemberOptions { listen, metrics, .. } = *options;
    let address = address_of(listen, options.advertise.as_deref())?;
    let mut setup = Setup::claim(dir)?;
    setup.begin()?;
    if added.ca_key.0.is_empty() {
        let others = added.controllers.iter().filter(|other| **other != address);
        let others = others.flat_map(|other| each_address(other));
        let lines: String = others.map(|other| other.to_owned() + "\n").collect();
        write_durably(&dir.join(AUTHORITY_SOURCES_FILE), lines.as_bytes())?;
    } else {
        let authority = Authority::from_parts(env, &added.ca.0, &added.ca_key.0);
        authority.and_then(|it| it.save(&dir.join("authority"))).map_err(|error| pki(&error))?;
    }
    let credentials = request.into_credentials(&added.certificate.0, &added.ca.0);
    let credentials = credentials.map_err(|error| pki(&error))?;
    credentials.save(&dir.join("identity"), CREDENTIALS).map_err(|error| pki(&error))?;
    let config =
        config_text(&added.site, added.id, listen, &address, metrics, options.store.as_ref())?;
    setup.stage(config + &options.tables, ()).commit()?;
    // Nothing reads it once `controller.toml` exists.
    let _ = fs::remove_dir_all(dir.join(JOINING_DIR));
    Ok(())
}

impl DataDir {
    /// Reads a controller's directory.
    pub(crate) fn load(env: &Env, dir: &Path) -> Result<Self, ControllerError> {
        let config = Config::read(dir)?;
        if awaits_authority(dir) {
            let message =
                format!("controller {} has not fetched the site's signing key", config.id);
            let hint =
                format!("it does at its first start: `federation serve --dir {}`", dir.display());
            return Err(ControllerError::new(FaultCode::Conflict, message).hint(hint));
        }
        let credentials = Credentials::load(env, &dir.join("identity"), CREDENTIALS);
        let keys = KeyRing::load(env, &dir.join(AUTHORITY_DIR));
        let data_dir = Self {
            dir: dir.to_path_buf(),
            site: config.site.clone(),
            id: config.id,
            credentials: credentials.map_err(|error| pki(&error))?,
            keys: keys.map_err(|error| pki(&error))?,
            founding: founding(&dir.join(FOUNDING_FILE))?,
            config,
        };
        data_dir.check()?;
        Ok(data_dir)
    }

    /// Checks that all parts of the directory belong to the same controller.
    fn check(&self) -> Result<(), ControllerError> {
        let own = Identity::Controller { site: self.site.clone(), id: self.id };
        let found = self.credentials.identity();
        let other = if *found != own {
            format!("identity/ is that of {found}")
        } else if !self.keys.has_certificate(self.credentials.ca()) {
            format!("authority/ is that of another {}", self.keys.current().site())
        } else {
            return Ok(());
        };
        let dir = self.dir.display();
        let message = format!("{dir} is inconsistent: {CONFIG_FILE} is that of {own}, and {other}");
        let hint = "undo any change to `site` and `id`, or put the directory back as it was; nothing was changed";
        Err(ControllerError::new(FaultCode::Conflict, message).hint(hint))
    }

    /// Deletes the founding settings once they are in the log, so that this directory never founds
    /// the site again.
    pub(crate) fn forget_founding(dir: &Path) {
        // If this fails, the next start tries again.
        let _ = fs::remove_file(dir.join(FOUNDING_FILE));
    }
}

fn founding(path: &Path) -> Result<Option<Arc<SiteSpec>>, ControllerError> {
    match fs::read(path) {
        Ok(bytes) => {
            let spec = SiteSpec::decode(&bytes)
                .map_err(|error| ControllerError::file("understand", path, error))?;
            Ok(Some(Arc::new(spec)))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(ControllerError::file("read", path, error)),
    }
}

pub(crate) fn pki(error: &PkiError) -> ControllerError {
    ControllerError::because("the keys and certificates are not usable", error)
}

pub(crate) fn admin_name() -> UserId {
    UserId::new(ADMIN).expect("a constant that keeps the rules of names")
}

fn admin_credentials(
    env: &Env,
    keys: &KeyRing,
    controller: &Credentials,
) -> Result<Credentials, ControllerError> {
    let authority = keys.current();
    let identity = Identity::User { site: authority.site().clone(), user: admin_name() };
    let credentials = authority.vouched_credentials(env, &identity, controller);
    Ok(credentials.map_err(|error| pki(&error))?.with_chain(keys.chain().clone()))
}

/// Writes the credentials of a site's only controller, and of an administrator that it vouches for.
/// Returns the directory of the latter.
pub(crate) fn save_first_credentials(
    env: &Env,
    keys: &KeyRing,
    id: ControllerId,
    dir: &Path,
) -> Result<PathBuf, ControllerError> {
    let authority = keys.current();
    let identity = Identity::Controller { site: authority.site().clone(), id };
    let own = authority.credentials(env, &identity).map_err(|error| pki(&error))?;
    own.save(&dir.join("identity"), CREDENTIALS).map_err(|error| pki(&error))?;
    let admin = dir.join("admin");
    admin_credentials(env, keys, &own)?.save(&admin, ADMIN).map_err(|error| pki(&error))?;
    Ok(admin)
}

/// True if the directory is that of a new controller that has not fetched the site's signing key.
pub(crate) fn awaits_authority(dir: &Path) -> bool {
    dir.join(AUTHORITY_SOURCES_FILE).exists()
}

/// The address that a new controller advertises.
///
/// # Errors
/// Other machines could not connect to it.
pub fn address_of(listen: SocketAddr, advertise: Option<&str>) -> Result<String, ControllerError> {
    if listen.port() == 0 {
        let message = "a controller needs a fixed port";
        return Err(
            ControllerError::new(FaultCode::InvalidArgument, message).hint("name one in --listen")
        );
    }
    if advertise.is_none() && listen.ip().is_unspecified() {
        let message = format!("other machines cannot reach this controller at {listen}");
        return Err(ControllerError::new(FaultCode::InvalidArgument, message)
            .hint("add --advertise HOST:PORT"));
    }
    let advertised = advertise.map_or_else(|| listen.to_string(), str::to_owned);
    address::check_list(&advertised).map_err(|error| {
        ControllerError::new(FaultCode::InvalidArgument, error.to_string()).hint(address::HINT)
    })?;
    Ok(advertised)
}

/// Replaces a file atomically: writes and syncs a temporary file, renames it, and syncs the
/// directory.
pub(crate) fn write_durably(path: &Path, bytes: &[u8]) -> Result<(), ControllerError> {
    atomic_file::replace(path, &path.with_extension("tmp"), DEFAULT_MODE, Flush::All, bytes)
        .map_err(|error| ControllerError::file("write", path, error))
}
