//! The user's configuration: contexts, each a site's controllers and the credentials for them.

pub(crate) mod renewal;
pub(crate) mod server_client;

use std::path::{Path, PathBuf};

use clap::Subcommand;
use fabric_quic::env::Env;
use fabric_quic::pki::Credentials;
use federation_client::display::joined;
use federation_client::documents::{CellStyle, Item, Listed};
use federation_controller::{ADMIN, Staged};
use federation_terminal::app::App;
use federation_terminal::config::{Config, Context, beside};
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::FormatArgs;
use federation_terminal::output::note;
use federation_terminal::target::check_servers;
use serde_json::{Value, json};
use specs::fault::FaultCode;
use specs::site::each_address;
use specs::text::error_chain;
use specs::unit::Timestamp;

use crate::controller::refused;

/// The variable that holds a reusable token, which replaces the context.
pub(crate) const TOKEN_VARIABLE: &str = "SPILLWAY_TOKEN";

/// Saves a renewed certificate in the context. Errors are ignored: a context may be read-only.
pub(crate) fn save_renewed(app: &App, renewed: &Credentials) {
    let config = app.config_path().and_then(|path| Config::load(&path));
    let Ok(config) = config else { return };
    let Ok((_, context)) = config.pick(app.global().context.as_deref()) else { return };
    // While a server runs, another context may become the current one.
    let stored = Credentials::load(app.env(), &context.credentials, &context.user);
    if stored.is_ok_and(|stored| stored.key_id(app.env()) == renewed.key_id(app.env())) {
        let _ = renewed.save_certificate(&context.credentials, &context.user);
    }
}

/// The directory for a context's credentials, outside of any controller's directory.
pub(crate) fn own_credentials(config: &Path, name: &str) -> PathBuf {
    beside(config, ".credentials").join(name)
}

/// Copies credentials out of controller directories, where earlier releases left them. Errors are
/// ignored, so that they do not fail the command.
pub(crate) fn relocate_all_credentials(app: &App) {
    let Ok(path) = app.config_path() else { return };
    let Ok(config) = Config::load(&path) else { return };
    let dirs = config.contexts.values().filter_map(|context| context.credentials.parent());
    let dirs = dirs.filter(|dir| dir.join("controller.toml").is_file());
    let dirs: Vec<PathBuf> = dirs.map(Path::to_path_buf).collect();
    if !dirs.is_empty() {
        let _ = relocate_credentials(app.env(), &path, &dirs);
    }
}

/// Copies the credentials that are stored below `dirs` to the configuration's directory, because a
/// controller's directory may be removed. Returns the names of the contexts that changed.
pub(crate) fn relocate_credentials(
    env: &Env,
    path: &Path,
    dirs: &[PathBuf],
) -> Outcome<Vec<String>> {
    let config = Config::load(path)?;
    let mut moved = Vec::new();
    for (name, context) in &config.contexts {
        if !dirs.iter().any(|dir| context.credentials.starts_with(dir)) {
            continue;
        }
        let Ok(credentials) = Credentials::load(env, &context.credentials, &context.user) else {
            continue;
        };
        let to = own_credentials(path, name);
        save(&credentials, &to, &context.user)?;
        moved.push((name.clone(), to));
    }
    if !moved.is_empty() {
        Config::change(path, |config| {
            for (name, to) in &moved {
                if let Some(context) = config.contexts.get_mut(name) {
                    context.credentials.clone_from(to);
                }
            }
        })?;
    }
    Ok(moved.into_iter().map(|(name, _)| name).collect())
}

pub(crate) fn save(credentials: &Credentials, to: &Path, user: &str) -> Outcome<()> {
    let saved = credentials.save(to, user);
    saved.map_err(|error| Failure::internal(error_chain(&error)))
}

/// Issues administrator credentials from the authority in a controller's directory.
fn add(app: &App, name: Option<String>, dir: &Path) -> Outcome<()> {
    let path = app.config_path()?;
    let admin = federation_controller::new_admin(app.env(), dir).map_err(refused)?;
    let name = name.unwrap_or_else(|| admin.site.to_string());
    let known = Config::load(&path)?.contexts.get(&name).cloned();
    // Keep the known servers: the controller of that directory may no longer be a member.
    let mut servers: Vec<String> = known.iter().flat_map(|it| it.servers.clone()).collect();
    let own = known.and_then(|it| Credentials::load(app.env(), &it.credentials, &it.user).ok());
    if own.is_some_and(|own| own.founding_ca() != admin.credentials.founding_ca()) {
        let message =
            format!("a context named {name} already exists, for another site with the same name");
        return Err(Failure::new(FaultCode::Conflict, message)
            .with_hint("choose another name: `federation context add NAME --dir DIR`"));
    }
    let credentials = own_credentials(&path, &name);
    save(&admin.credentials, &credentials, ADMIN)?;
    let found = each_address(&admin.address).map(str::to_owned);
    let found: Vec<String> = found.filter(|address| !servers.contains(address)).collect();
    servers.extend(found);
    let context = Context { servers, credentials, user: ADMIN.into() };
    store(&path, &name, context)?;
    note(&format!("context {name} is in {}", path.display()));
    Ok(())
}

/// Creates or replaces a context. It becomes the current one if there is none.
pub(crate) fn store(path: &Path, name: &str, context: Context) -> Outcome<()> {
    Config::change(path, |config| {
        config.contexts.insert(name.to_owned(), context);
        config.current.get_or_insert_with(|| name.to_owned());
    })
}

/// Writes the context of a new controller's directory, and then commits the directory. On failure
/// neither remains.
///
/// Until the commit, the context refers to credentials inside the directory. A process that is
/// killed in between leaves a context that the repeated command recognises by that.
pub(crate) fn commit_with<T>(
    app: &App,
    name: &str,
    context: Context,
    staged: Staged<T>,
) -> Outcome<T> {
    let path = app.config_path()?;
    let before = Config::load(&path)?;
    let credentials = context.credentials.clone();
    store(&path, name, context).map_err(|failure| {
        failure
            .with_hint("name another file with --config, or add --no-context; nothing was changed")
    })?;
    let outcome = match staged.commit() {
        Ok(outcome) => outcome,
        Err(error) => {
            // A context that remains has no credentials, and the next attempt replaces it.
            let _ = Config::change(&path, |config| revert(config, &before, name));
            return Err(refused(error));
        }
    };
    // The context works without the copy, and `relocate_all_credentials` tries again.
    let _ = relocate_credentials(app.env(), &path, &[credentials]);
    Ok(outcome)
}

fn revert(config: &mut Config, before: &Config, name: &str) {
    match before.contexts.get(name) {
        Some(context) => config.contexts.insert(name.to_owned(), context.clone()),
        None => config.contexts.remove(name),
    };
    if before.current.is_none() && config.current.as_deref() == Some(name) {
        config.current = None;
    }
}

/// `federation context …`.
pub(crate) fn run(app: &App, command: ContextCommand) -> Outcome<()> {
    let path = app.config_path()?;
    match command {
        ContextCommand::Ls(format) => {
            let config = Config::load(&path)?;
            app.output(format).list(&rows(&config), None)
        }
        ContextCommand::Use { name } => {
            Config::load(&path)?.pick(Some(&name))?;
            Config::change(&path, |config| config.current = Some(name.clone()))?;
            note(&format!("commands now go to {name}"));
            Ok(())
        }
        ContextCommand::Add { name, dir } => add(app, name, &dir),
        ContextCommand::Rm { name } => remove(&path, &name),
        ContextCommand::Set { name } => {
            let servers = app.global().server.clone();
            check_servers(&servers)?;
            if servers.is_empty() {
                let failure = Failure::usage("no setting was given");
                return Err(failure.with_hint("name the site's controllers: --server HOST:PORT,…"));
            }
            let config = Config::load(&path)?;
            let name = name.as_deref().or(app.global().context.as_deref());
            let name = config.pick(name)?.0.to_owned();
            let addresses = joined(&servers);
            Config::change(&path, |config| {
                if let Some(context) = config.contexts.get_mut(&name) {
                    context.servers = servers;
                }
            })?;
            note(&format!("context {name} now connects to {addresses}"));
            Ok(())
        }
        ContextCommand::Show(format) => {
            let config = Config::load(&path)?;
            let (name, _) = config.pick(app.global().context.as_deref())?;
            let all = rows(&config);
            let row = all.iter().find(|row| row.name == name);
            let row = row.ok_or_else(|| Failure::new(FaultCode::NotFound, "no such context"))?;
            if std::env::var_os(TOKEN_VARIABLE).is_some() {
                note(&format!(
                    "{TOKEN_VARIABLE} is set, and replaces it unless --context is given"
                ));
            }
            app.output(format).one(row, None, || {
                vec![
                    ("Name", row.name.clone()),
                    ("Servers", joined(&row.context.servers)),
                    ("User", row.context.user.clone()),
                    ("Credentials", row.context.credentials.display().to_string()),
                    ("Config", path.display().to_string()),
                ]
            })
        }
    }
}

/// The credentials may be the only ones of the site's administrator, so they are not deleted.
fn remove(path: &Path, name: &str) -> Outcome<()> {
    let credentials = Config::load(path)?.pick(Some(name))?.1.credentials.clone();
    Config::change(path, |config| {
        config.contexts.remove(name);
        config.current.take_if(|current| current == name);
    })?;
    note(&format!("context {name} is removed; its credentials stay in {}", credentials.display()));
    Ok(())
}

struct ContextRow {
    name: String,
    is_current: bool,
    context: Context,
}

fn rows(config: &Config) -> Vec<ContextRow> {
    config
        .contexts
        .iter()
        .map(|(name, context)| ContextRow {
            name: name.clone(),
            is_current: config.current.as_ref() == Some(name),
            context: context.clone(),
        })
        .collect()
}

impl Listed for ContextRow {
    const KIND: &'static str = "Context";
    const HEADERS: &'static [&'static str] = &["CURRENT", "NAME", "SERVERS", "USER", "CREDENTIALS"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        vec![
            Item::with(CellStyle::Good, if self.is_current { "*" } else { "" }),
            Item::of(&self.name),
            Item::of(joined(&self.context.servers)),
            Item::of(&self.context.user),
            Item::of(self.context.credentials.display()),
        ]
    }

    fn name(&self) -> String {
        self.name.clone()
    }

    fn json(&self) -> Value {
        json!({
            "name": self.name,
            "current": self.is_current,
            "servers": self.context.servers,
            "user": self.context.user,
            "credentials": self.context.credentials,
        })
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// List the contexts: the saved addresses and credentials of sites
    Ls(FormatArgs),
    /// Switch to another context
    Use { name: String },
    /// Save the addresses of `--server` in a context, for example after the controllers have moved
    Set {
        /// The context [default: the current one]
        name: Option<String>,
    },
    /// Create an administrator's context, using the site's signing key in a controller's directory
    Add {
        /// The name of the new context [default: the site's name]
        name: Option<String>,
        /// A controller's data directory, as given to `federation serve`
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
    },
    /// Forget a context; its credentials stay valid and on disk
    Rm { name: String },
    /// Show the current context
    Show(FormatArgs),
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn context(server: &str) -> Context {
        Context { servers: vec![server.into()], credentials: "/d".into(), user: "admin".into() }
    }

    #[test]
    fn the_first_context_becomes_the_current_one_and_later_ones_do_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("deep/config.toml");
        store(&path, "berlin", context("a:1")).unwrap();
        store(&path, "giga", context("b:1")).unwrap();
        let config = Config::load(&path).unwrap();
        assert_eq!(config.pick(None).unwrap().0, "berlin");
        assert_eq!(config.pick(Some("giga")).unwrap().1, &context("b:1"));
        let missing = config.pick(Some("paris")).unwrap_err();
        assert!(missing.text().contains("known: berlin,giga"), "{}", missing.text());
    }

    #[test]
    fn concurrent_changes_are_all_stored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.toml");
        std::thread::scope(|scope| {
            for nth in 0..16 {
                let path = &path;
                scope.spawn(move || store(path, &format!("s{nth}"), context("a:1")).unwrap());
            }
        });
        assert_eq!(Config::load(&path).unwrap().contexts.len(), 16);
    }

    #[test]
    fn only_the_owner_can_read_the_file() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.toml");
        store(&path, "berlin", context("a:1")).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
