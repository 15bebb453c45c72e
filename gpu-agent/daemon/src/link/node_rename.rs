//! Adopts the new name of a renamed node.
//!
//! The certificate is written last and is the commit point. `agent.toml` follows at the next start,
//! so a crash at any point leaves a directory that works under one of the two names.

use std::fs;
use std::path::Path;

use fabric_quic::connection::CallError;
use fabric_quic::env::Env;
use fabric_quic::identity::Identity;
use fabric_quic::pki::Credentials;
use gpu_agent_machine::data_dir::agent_lifetime::DataDir;
use gpu_agent_machine::data_dir::atomic_file;
use gpu_agent_machine::data_dir::config::Config;
use gpu_agent_machine::error;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::{Incarnation, NodeId};
use specs::wire::method::Method;
use specs::wire::node::{NameQuery, NewName};

use crate::link::enrol::{self, IDENTITY};
use crate::link::{Link, REPORT_DEADLINE};

/// The names that the node had before, one on each line.
const FORMER_NAMES: &str = "former-names";

/// Asks the site whether the node was renamed, and stores the new identity if so. No attempt may be
/// running.
///
/// # Errors
/// `not-found` if the node was not renamed; otherwise the site did not answer, or a write failed.
pub(crate) async fn adopt(
    env: &Env,
    data_dir: &DataDir,
    config: &Config,
    link: &Link,
    incarnation: Incarnation,
) -> Result<NodeId, Fault> {
    let own = enrol::load(env, &data_dir.path, config)?;
    let query = NameQuery { certificate: Blob(own.certificate().to_vec()), incarnation };
    let connection = link
        .nth(u32::try_from(env.random_u64() >> 32).unwrap_or_default())
        .ok_or_else(error::not_connected)?;
    let answer = connection.call(Method::NodeName, query.encode(), Some(REPORT_DEADLINE)).await;
    let new = NewName::decode(&answer.map_err(CallError::into_fault)?).map_err(internal)?;
    let identity = Identity::Agent { site: config.site.clone(), node: new.node.clone() };
    let credentials = own.with_identity(&new.certificate.0, &identity).map_err(internal)?;
    data_dir.write_first_incarnation(new.incarnation)?;
    let path = data_dir.path.join(FORMER_NAMES);
    let names = format!("{}{}\n", fs::read_to_string(&path).unwrap_or_default(), config.node);
    atomic_file::replace(&path, names.as_bytes()).map_err(error::disk("write", &path))?;
    credentials.save_certificate(&enrol::directory(&data_dir.path), IDENTITY).map_err(internal)?;
    Ok(new.node)
}

/// Completes a rename at the start: `agent.toml` gets the name that the certificate has.
pub(crate) fn complete(env: &Env, directory: &Path) -> Result<(), Fault> {
    let Some(mut config) = Config::load(directory)? else { return Ok(()) };
    if !former_names(directory).contains(&config.node) {
        return Ok(());
    }
    let credentials =
        Credentials::load(env, &enrol::directory(directory), IDENTITY).map_err(internal)?;
    let Identity::Agent { node, .. } = credentials.identity() else { return Ok(()) };
    if *node == config.node {
        return Ok(());
    }
    config.node = node.clone();
    config.save(directory)
}

/// The node's earlier names. `--node` and an old token file may still contain one.
pub(crate) fn former_names(directory: &Path) -> Vec<NodeId> {
    let text = fs::read_to_string(directory.join(FORMER_NAMES)).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

fn internal(error: impl std::error::Error) -> Fault {
    Fault::new(FaultCode::Internal, format!("cannot adopt the node's new name: {error}"))
}
