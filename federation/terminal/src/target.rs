//! The site that a command connects to.

use fabric_quic::env::Env;
use fabric_quic::pki::Credentials;
use federation_client::{BUDGET, Target};
use specs::address;
use specs::fault::FaultCode;
use specs::site::each_address;
use specs::text::error_chain;

use crate::config::Config;
use crate::error::{Failure, Outcome};
use crate::options::Global;

/// Resolves the selected context and the global options to a connection target.
pub fn target(env: &Env, config: &Config, global: &Global) -> Outcome<Target> {
    let (name, context) = config.pick(global.context.as_deref())?;
    let credentials =
        Credentials::load(env, &context.credentials, &context.user).map_err(|error| {
            let message =
                format!("context {name} has no usable credentials: {}", error_chain(&error));
            Failure::new(FaultCode::Forbidden, message).with_hint(format!(
                "to create new ones, run this on a controller's machine: `federation context add \
                 {name} --dir DIR`"
            ))
        })?;
    check_servers(&global.server)?;
    let servers = if global.server.is_empty() { &context.servers } else { &global.server };
    if servers.is_empty() {
        let failure = Failure::usage(format!("context {name} names no controller"));
        return Err(failure.with_hint("name one with --server HOST:PORT"));
    }
    let budget = global.timeout.unwrap_or(BUDGET);
    // Stored with the credentials, so that the same users can read it.
    let names = Some(context.credentials.join("addresses"));
    let servers = servers.clone();
    let is_stale = global.stale;
    Ok(Target { servers, credentials, budget, is_stale, names })
}

/// Checks the addresses given with `--server`.
pub fn check_servers(servers: &[String]) -> Outcome<()> {
    let mut addresses = servers.iter().flat_map(|server| each_address(server));
    let checked = addresses.try_for_each(address::check);
    checked.map_err(|error| Failure::usage(error.to_string()).with_hint(address::HINT))
}
