//! A controller's directory: what belongs to this process. Settings that must be equal everywhere
//! are in the log, not here.
//!
//! ```text
//! DIR/controller.toml     who I am, where I listen, how long ended jobs stay; written last
//! DIR/unfinished-setup    in place of `controller.toml` until the directory is complete; see `setup`
//! DIR/identity/           certificate and key of this controller
//! DIR/authority/          the site's signing key, mode 0600
//! DIR/admin/              credentials of the first user (founding controller only)
//! DIR/founding.pb         the site's settings until they are in the log
//! DIR/agents              from where agents came last
//! DIR/addresses           under which addresses names were reached last
//! DIR/reached-at          where others reached this controller when it last ran
//! DIR/backup-at           when a whole backup was read from here last
//! DIR/joining/            what a controller needs that waits to be taken in
//! DIR/log-owner           which log belongs here; see `mark`
//! DIR/removed             this controller was taken out of its site, and knows it
//! DIR/wal/ snapshots/     the log
//! ```

use std::fs;
use std::io::{ErrorKind, Write};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fabric_quic::env::Env;
use fabric_quic::identity::Identity;
use fabric_quic::pki::{Authority, Credentials, KeyRequest, PkiError};
use specs::address;
use specs::codec::Message;
use specs::fault::FaultCode;
use specs::id::{ControllerId, Country, RequestId, SiteId, UserId};
use specs::site::{LendRule, SiteSpec, Terms, Trust};
use specs::wire::client::ControllerAdded;

use crate::data_dir::staging::{Setup, Staged, check_unoccupied};
use crate::error::ControllerError;

pub(crate) use crate::data_dir::config_file::{CONFIG_FILE, Config, Settings, config_text};

/// Name of the first user of a site.
pub const ADMIN: &str = "admin";
/// Name of a controller's credentials within `identity/`.
pub(crate) const CREDENTIALS: &str = "controller";
const FOUNDING_FILE: &str = "founding.pb";
/// The files of a controller that is about to be taken in.
pub(crate) const JOINING_DIR: &str = "joining";
/// In [`JOINING_DIR`]: the id of the request, and the address that it names.
const REQUEST_FILE: &str = "request";

/// How to found a site.
#[derive(Debug, Clone)]
pub struct InitOptions {
    pub site: SiteId,
    pub listen: SocketAddr,
    /// Where others reach this controller; `listen` if none is given.
    pub advertise: Option<String>,
    pub dir: PathBuf,
    /// Where `/metrics` is served; a free port of the loopback interface if none is given.
    pub metrics: Option<SocketAddr>,
    pub country: Country,
    pub terms: Terms,
    pub lend: Vec<LendRule>,
    /// Which GPUs jobs may run on.
    pub trust: Trust,
}

/// The result of founding a site.
#[derive(Debug, Clone)]
pub struct Initialised {
    /// Directory with the first user's credentials, named [`ADMIN`].
    pub admin: PathBuf,
    /// Where clients reach the controller.
    pub address: String,
}

/// A controller's directory, read.
pub(crate) struct DataDir {
    pub(crate) dir: PathBuf,
    pub(crate) config: Config,
    pub(crate) site: SiteId,
    pub(crate) id: ControllerId,
    pub(crate) credentials: Credentials,
    pub(crate) authority: Authority,
    /// Present on the founding controller.
    pub(crate) founding: Option<Arc<SiteSpec>>,
}

/// Founds a site: makes its authority, this controller's identity and the first user's.
///
/// # Errors
/// A directory that holds anything, or one that cannot be written. Nothing of an earlier site is
/// ever overwritten.
pub fn init(env: &Env, options: &InitOptions) -> Result<Initialised, ControllerError> {
    stage_init(env, options)?.commit()
}

/// Checks what [`init`] would refuse, and changes nothing. Returns the advertised address.
///
/// # Errors
/// An unusable address, or an occupied directory.
pub fn check_init(options: &InitOptions) -> Result<String, ControllerError> {
    let address = address_of(options.listen, options.advertise.as_deref())?;
    check_unoccupied(&options.dir)?;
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
    let authority = Authority::create(env, &site).map_err(|error| pki(&error))?;
    authority.save(&options.dir.join("authority")).map_err(|error| pki(&error))?;
    let own = Identity::Controller { site: site.clone(), id };
    save_credentials(env, &authority, &own, &options.dir.join("identity"), CREDENTIALS)?;
    let user = UserId::new(ADMIN).expect("a constant that keeps the rules of names");
    let admin = options.dir.join("admin");
    let user = Identity::User { site: site.clone(), user };
    save_credentials(env, &authority, &user, &admin, ADMIN)?;
    let spec = SiteSpec {
        site: site.clone(),
        country: options.country,
        terms: options.terms.clone(),
        lend: options.lend.clone(),
        trust: Some(options.trust),
    };
    write_durably(&options.dir.join(FOUNDING_FILE), &spec.encode())?;
    let config = config_text(&site, id, options.listen, &address, options.metrics)?;
    Ok(setup.stage(config, Initialised { admin, address }))
}

/// A new administrator of a site.
pub struct NewAdmin {
    pub site: SiteId,
    /// Where the controller is reached in whose directory the authority was.
    pub address: String,
    pub credentials: Credentials,
}

/// Makes an administrator's credentials with the authority in a controller's directory: whoever can read
/// it rules the site anyway.
///
/// # Errors
/// The directory is no controller's, or cannot be read.
pub fn new_admin(env: &Env, dir: &Path) -> Result<NewAdmin, ControllerError> {
    let home = DataDir::load(env, dir)?;
    let user = UserId::new(ADMIN).expect("a constant that keeps the rules of names");
    let identity = Identity::User { site: home.site.clone(), user };
    let credentials = home.authority.credentials(env, &identity).map_err(|error| pki(&error))?;
    Ok(NewAdmin { site: home.site, address: home.config.advertise, credentials })
}

/// True if the directory is that of the controller with this id.
#[must_use]
pub fn is_home_of(dir: &Path, id: ControllerId) -> bool {
    Config::read(dir).is_ok_and(|config| config.id == id)
}

/// Makes what a controller keeps its owner's alone: earlier releases left it to the umask.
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
                tracing::warn!(path = %path.display(), %error, "others may read what is there");
            }
        }
        if metadata.is_dir() {
            let entries = fs::read_dir(&path).into_iter().flatten().flatten();
            left.extend(entries.map(|entry| entry.path()));
        }
    }
}

/// A controller's key and its request to be taken in, kept in its directory until it is: whoever
/// repeats an addition that was interrupted gets the same controller.
pub struct Joining {
    pub key: KeyRequest,
    pub request: RequestId,
}

/// Makes a directory ready to become a member's, or goes on where an earlier try was interrupted.
///
/// # Errors
/// It holds something else, or cannot be written.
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
            let what = format!("{} holds a pending request for {known}", dir.display());
            return Err(ControllerError::new(FaultCode::Conflict, what)
                .hint("use that address, or choose an empty directory"));
        }
        let request = request_id(request)?;
        let key = KeyRequest::load(env, &pending, CREDENTIALS).map_err(|error| pki(&error))?;
        return Ok(Joining { key, request });
    }
    // A try that ended before its request was written has asked for nothing.
    let key = KeyRequest::create(env).map_err(|error| pki(&error))?;
    key.save(&pending, CREDENTIALS).map_err(|error| pki(&error))?;
    let random: [u8; 16] = env.random_bytes();
    let request = request_id(&format!("cli-{:032x}", u128::from_be_bytes(random)))?;
    write_durably(&file, format!("{request}\n{address}\n").as_bytes())?;
    Ok(Joining { key, request })
}

/// The address for which [`prepare_member`] has prepared the directory, if that addition is unfinished.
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
    // The request goes first: it must never exist without its key.
    let removed = fs::remove_file(pending.join(REQUEST_FILE));
    let removed = removed.and_then(|()| fs::remove_dir_all(&pending));
    removed.map_err(|error| ControllerError::file("remove", &pending, error))
}

pub(crate) fn request_id(text: &str) -> Result<RequestId, ControllerError> {
    RequestId::new(text)
        .map_err(|error| ControllerError::new(FaultCode::Internal, error.to_string()))
}

/// Writes the directory of a controller that a site has taken in.
///
/// # Errors
/// As [`init`].
pub fn write_member(
    env: &Env,
    dir: &Path,
    listen: SocketAddr,
    advertise: Option<&str>,
    metrics: Option<SocketAddr>,
    added: &ControllerAdded,
    request: KeyRequest,
) -> Result<(), ControllerError> {
    let address = address_of(listen, advertise)?;
    let mut setup = Setup::claim(dir)?;
    setup.begin()?;
    let authority = Authority::from_parts(env, &added.ca.0, &added.ca_key.0);
    authority.and_then(|it| it.save(&dir.join("authority"))).map_err(|error| pki(&error))?;
    let credentials = request.into_credentials(&added.certificate.0, &added.ca.0);
    let credentials = credentials.map_err(|error| pki(&error))?;
    credentials.save(&dir.join("identity"), CREDENTIALS).map_err(|error| pki(&error))?;
    let config = config_text(&added.site, added.id, listen, &address, metrics)?;
    setup.stage(config, ()).commit()?;
    // Nothing reads it once `controller.toml` exists.
    let _ = fs::remove_dir_all(dir.join(JOINING_DIR));
    Ok(())
}

impl DataDir {
    /// Reads a controller's directory.
    pub(crate) fn load(env: &Env, dir: &Path) -> Result<Self, ControllerError> {
        let config = Config::read(dir)?;
        let credentials = Credentials::load(env, &dir.join("identity"), CREDENTIALS);
        let authority = Authority::load(env, &dir.join("authority"));
        let home = Self {
            dir: dir.to_path_buf(),
            site: config.site.clone(),
            id: config.id,
            credentials: credentials.map_err(|error| pki(&error))?,
            authority: authority.map_err(|error| pki(&error))?,
            founding: founding(&dir.join(FOUNDING_FILE))?,
            config,
        };
        home.check()?;
        Ok(home)
    }

    /// The parts of a directory must be of one controller.
    fn check(&self) -> Result<(), ControllerError> {
        let own = Identity::Controller { site: self.site.clone(), id: self.id };
        let found = self.credentials.identity();
        let other = if *found != own {
            format!("identity/ is that of {found}")
        } else if self.credentials.ca() != self.authority.certificate() {
            format!("authority/ is that of another {}", self.authority.site())
        } else {
            return Ok(());
        };
        let dir = self.dir.display();
        let what = format!("{dir} is mixed up: {CONFIG_FILE} is that of {own}, and {other}");
        let hint = "undo any change to `site` and `id`, or put the directory back as it was; nothing was changed";
        Err(ControllerError::new(FaultCode::Conflict, what).hint(hint))
    }

    /// The site's settings are in the log, and this directory never founds it again.
    pub(crate) fn forget_founding(dir: &Path) {
        // A rest of it is looked at again at the next start.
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

pub(crate) fn save_credentials(
    env: &Env,
    authority: &Authority,
    identity: &Identity,
    dir: &Path,
    name: &str,
) -> Result<(), ControllerError> {
    let credentials = authority.credentials(env, identity).map_err(|error| pki(&error))?;
    credentials.save(dir, name).map_err(|error| pki(&error))
}

/// The address that a new controller advertises.
///
/// # Errors
/// Other machines could not connect to it.
pub fn address_of(listen: SocketAddr, advertise: Option<&str>) -> Result<String, ControllerError> {
    if listen.port() == 0 {
        let what = "a controller needs a port that stays the same";
        return Err(
            ControllerError::new(FaultCode::InvalidArgument, what).hint("name one in --listen")
        );
    }
    if advertise.is_none() && listen.ip().is_unspecified() {
        let what = format!("{listen} says nothing of where others reach this controller");
        return Err(ControllerError::new(FaultCode::InvalidArgument, what)
            .hint("add --advertise HOST:PORT"));
    }
    let advertised = advertise.map_or_else(|| listen.to_string(), str::to_owned);
    address::check_list(&advertised).map_err(|error| {
        ControllerError::new(FaultCode::InvalidArgument, error.to_string()).hint(address::HINT)
    })?;
    Ok(advertised)
}

/// Whole or not at all: a temporary file, synced, renamed, and the directory synced.
pub(crate) fn write_durably(path: &Path, bytes: &[u8]) -> Result<(), ControllerError> {
    let failed = |error| ControllerError::file("write", path, error);
    let temporary = path.with_extension("tmp");
    let mut file = fs::File::create(&temporary).map_err(failed)?;
    file.write_all(bytes).and_then(|()| file.sync_all()).map_err(failed)?;
    fs::rename(&temporary, path).map_err(failed)?;
    let parent = path.parent().unwrap_or(Path::new("."));
    fs::File::open(parent).and_then(|dir| dir.sync_all()).map_err(failed)
}
