//! Enrolment: a machine with a one-time token becomes a node. It is safe to interrupt at any point
//! and to repeat. The key is stored before it is sent, and the directory counts as enrolled only
//! once `agent.toml` is written, which is the last step.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fabric_quic::backoff::Backoff;
use fabric_quic::endpoint::{ConnectError, Endpoint, EndpointConfig};
use fabric_quic::env::Env;
use fabric_quic::identity::Identity;
use fabric_quic::pki::{Credentials, KeyRequest, PkiError};
use fabric_quic::pool::CONTROL;
use fabric_quic::redeem;
use fabric_quic::service::NoService;
use fabric_quic::token::{Token, TokenKind};
use fabric_quic::trust::TrustStore;
use fabric_quic::verify::Expect;
use gpu_agent_machine::data_dir::agent_lifetime::DataDir;
use gpu_agent_machine::data_dir::config::{Config, Declared};
use gpu_agent_machine::error;
use gpu_agent_machine::facts::Topology;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::NodeId;
use specs::node_names::{NodeNames, PatternError};
use specs::text::error_chain;
use specs::unit::Millis;
use specs::wire::join::EnrolAccept;
use specs::wire::method::Method;

use crate::link::spread::Spread;

/// The file stems of a node's identity.
pub(crate) const IDENTITY: &str = "agent";
const PENDING: &str = "pending";
/// How long an expired token is retried while no controller answers or leads. A valid token is
/// retried indefinitely: machines may be switched on before their controllers, and many at once.
const TRY_SPAN: Millis = Millis(15_000);
const RETRY: Backoff = Backoff { base: Millis(200), cap: Millis(10_000) };

pub(crate) struct RedeemedToken {
    pub accept: EnrolAccept,
    pub credentials: Credentials,
}

/// Parses an enrolment token.
///
/// # Errors
/// `token-invalid`, with a message for the user.
pub fn parse_token(text: &str) -> Result<Token, Fault> {
    Token::parse_as(TokenKind::Enrol, text)
        .map_err(|error| Fault::new(FaultCode::TokenInvalid, error.to_string()))
}

/// Loads the credentials of an enrolled directory.
pub(crate) fn load(env: &Env, data_dir: &Path, config: &Config) -> Result<Credentials, Fault> {
    let credentials = Credentials::load(env, &directory(data_dir), IDENTITY).map_err(pki_fault)?;
    let expected = identity(config);
    if *credentials.identity() != expected {
        let found = credentials.identity();
        let message = format!("the certificate is for {found}, and this node is {expected}");
        return Err(Fault::new(FaultCode::Conflict, message)
            .with_hint("agent.toml and the certificate must come from the same enrolment"));
    }
    Ok(credentials)
}

fn is_for(token: &Token, node: &NodeId) -> bool {
    let Some(names) = token.bound.as_deref() else { return true };
    names == node.as_str()
        || names.parse::<NodeNames>().is_ok_and(|names| names.matches(node.as_str()))
}

/// Checks that a token belongs to the site of a directory, and to its node under one of its names.
pub(crate) fn check_same(config: &Config, former: &[NodeId], token: &Token) -> Result<(), Fault> {
    let node = token.bound.as_deref();
    let mut names = former.iter().chain([&config.node]);
    if token.site == config.site && names.any(|name| is_for(token, name)) {
        return Ok(());
    }
    let message = format!(
        "the directory belongs to node {} of site {}, and the token is for {} of {}",
        config.node,
        config.site,
        node.unwrap_or("any node"),
        token.site
    );
    Err(Fault::new(FaultCode::Conflict, message)
        .with_hint("use another --dir for another node; an enrolled node needs no token"))
}

/// Redeems a token, and stores the credentials and the configuration.
pub(crate) async fn enrol(
    env: &Env,
    data_dir: &DataDir,
    token: &Token,
    node: NodeId,
    address: String,
    declared: Vec<Declared>,
) -> Result<Config, Fault> {
    let directory = directory(&data_dir.path);
    let key = pending_key(env, &directory)?;
    let RedeemedToken { accept, credentials } = redeem_somewhere(env, token, &node, &key).await?;
    let controllers = accept.controllers;
    let config = Config {
        site: token.site.clone(),
        node,
        controllers: if controllers.is_empty() { token.addresses.clone() } else { controllers },
        address,
        declared,
        topology: Topology::default(),
        attributes: Vec::new(),
    };
    if *credentials.identity() != identity(&config) {
        let found = credentials.identity();
        let message = format!("the issued certificate is for {found}");
        return Err(Fault::new(FaultCode::Internal, message));
    }
    credentials.save(&directory, IDENTITY).map_err(pki_fault)?;
    data_dir.write_first_incarnation(accept.incarnation)?;
    let spread = Spread::new(accept.spread);
    if spread.is_large_site() {
        spread.store(&data_dir.path);
    }
    config.save(&data_dir.path)?;
    for ending in ["key", "csr"] {
        // A leftover file is useless but harmless.
        let _ = fs::remove_file(directory.join(format!("{PENDING}.{ending}")));
    }
    tracing::info!(site = %config.site, node = %config.node, "enrolled");
    Ok(config)
}

pub(crate) fn directory(data_dir: &Path) -> PathBuf {
    data_dir.join("identity")
}

fn identity(config: &Config) -> Identity {
    Identity::Agent { site: config.site.clone(), node: config.node.clone() }
}

/// The name under which the machine enrols. A token for many nodes has a pattern of names; the name
/// is then the requested one, or the machine's.
pub(crate) fn node_of(
    token: &Token,
    asked: Option<&NodeId>,
    machine: &str,
) -> Result<NodeId, Fault> {
    let bound = token.bound.as_deref();
    let bound = bound.ok_or_else(|| malformed("the token does not say which node it is".into()))?;
    if let Ok(node) = NodeId::new(bound) {
        return match asked.filter(|asked| **asked != node) {
            Some(asked) => Err(error::invalid_argument(format!(
                "the token is for {node}, and not for {asked}"
            ))),
            None => Ok(node),
        };
    }
    let names: NodeNames =
        bound.parse().map_err(|error: PatternError| malformed(error.to_string()))?;
    let name = match asked {
        Some(asked) => asked.to_string(),
        // As Slurm does: without the domain.
        None => machine.split('.').next().unwrap_or_default().to_lowercase(),
    };
    let hint = "set the node's name with --node NAME";
    if asked.is_none() && name == "localhost" {
        return Err(error::invalid_argument("this machine has no usable host name").with_hint(hint));
    }
    let node = NodeId::new(&name)
        .map_err(|why| error::invalid_argument(why.to_string()).with_hint(hint))?;
    if names.matches(&name) {
        return Ok(node);
    }
    let message = format!("the token is for nodes named {names}, and this one is {node}");
    Err(error::invalid_argument(message).with_hint(hint))
}

fn malformed(why: String) -> Fault {
    Fault::new(FaultCode::TokenInvalid, why).with_hint("ask for another token for this node")
}

/// The key of an interrupted enrolment, or a new one. It is stored before it is used.
fn pending_key(env: &Env, directory: &Path) -> Result<KeyRequest, Fault> {
    if directory.join(format!("{PENDING}.csr")).exists() {
        return KeyRequest::load(env, directory, PENDING).map_err(pki_fault);
    }
    let key = KeyRequest::create(env).map_err(pki_fault)?;
    key.save(directory, PENDING).map_err(pki_fault)?;
    Ok(key)
}

/// Tries the controllers of the token until one answers.
pub(crate) async fn redeem_somewhere(
    env: &Env,
    token: &Token,
    node: &NodeId,
    key: &KeyRequest,
) -> Result<RedeemedToken, Fault> {
    let begun = env.clock.now();
    let mut attempt = 0;
    loop {
        let mut fault = Fault::new(FaultCode::Unreachable, "the token names no controller");
        for address in &token.addresses {
            match redeem_at(env, token, node, key, address).await {
                Ok(redeemed) => return Ok(redeemed),
                Err(error) if error.code.is_retryable() => fault = error,
                Err(error) => return Err(error),
            }
        }
        if env.clock.wall() > token.expires && env.clock.now().since(begun) >= TRY_SPAN {
            return Err(explain(&fault));
        }
        tracing::warn!(
            hint = %fault.hint,
            "cannot enrol this node; startup waits until a retry succeeds: {fault}"
        );
        env.sleep(RETRY.delay(attempt, env.random_u64())).await;
        attempt += 1;
    }
}

async fn redeem_at(
    env: &Env,
    token: &Token,
    node: &NodeId,
    key: &KeyRequest,
    address: &str,
) -> Result<RedeemedToken, Fault> {
    let listen = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    let config = EndpointConfig { listen, credentials: None, trust: Arc::new(TrustStore::new()) };
    let endpoint = Endpoint::bind(env, config, Arc::new(NoService)).map_err(error::internal)?;
    let connected = endpoint.reach(address, &Expect::Pin(token.pin), CONTROL).await;
    let connection = connected.map_err(|unreached| {
        let ConnectError::Untrusted(refusal) = &unreached.error else {
            return unreached.into_fault();
        };
        let message = format!("{address} is not the site that the token is from: {refusal}");
        Fault::new(FaultCode::TokenInvalid, message)
            .with_hint("ask the site's operator for a fresh token")
    })?;
    let exporter = connection.exporter();
    let request = redeem::enrol_request(&env.crypto, token, &exporter, node, key.csr());
    let answer = connection.call(Method::EnrolRedeem, request.encode(), None).await;
    let answer = answer.map_err(|error| hinted(error.into_fault()))?;
    let accept = EnrolAccept::decode(&answer).map_err(|error| {
        Fault::new(FaultCode::Internal, format!("the response is malformed: {error}"))
    })?;
    redeem::check_enrolled(&env.crypto, token, &exporter, &request, &accept)
        .map_err(|error| Fault::new(FaultCode::TokenInvalid, error.to_string()))?;
    let issued = key.clone().into_credentials(&accept.certificate.0, &accept.ca.0);
    let credentials = issued.map_err(|error| {
        let message = format!("the issued certificate cannot be used: {error}");
        Fault::new(FaultCode::Internal, message)
    })?;
    let credentials = connection.add_key_chain(credentials);
    endpoint.shutdown("enrolled").await;
    Ok(RedeemedToken { accept, credentials })
}

/// Adds a hint to the fault for a rejected token.
fn hinted(fault: Fault) -> Fault {
    let of_token = matches!(
        fault.code,
        FaultCode::TokenExpired | FaultCode::TokenUsed | FaultCode::TokenInvalid
    );
    if of_token && fault.hint.is_empty() {
        return fault.with_hint("make another: federation node add NODE");
    }
    fault
}

/// The fault for an expired token when no controller answers.
fn explain(fault: &Fault) -> Fault {
    let message = format!("the token has expired, and no controller answers: {}", fault.message);
    hinted(Fault::new(FaultCode::TokenExpired, message))
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to map_err")]
fn pki_fault(error: PkiError) -> Fault {
    Fault::new(FaultCode::Internal, error_chain(&error))
}

#[cfg(test)]
mod tests {
    use fabric_quic::token::Secret;
    use specs::id::TokenId;
    use specs::unit::Timestamp;

    use super::*;

    fn node(bound: &str, asked: Option<&str>, machine: &str) -> Result<String, FaultCode> {
        let token = Token {
            kind: TokenKind::Enrol,
            id: TokenId(1),
            secret: Secret([0; 32]),
            site: "berlin".parse().unwrap(),
            pin: [0; 32],
            addresses: vec!["berlin:1".into()],
            expires: Timestamp(1),
            bound: Some(bound.into()),
        };
        let asked = asked.map(|asked| asked.parse().unwrap());
        let found = node_of(&token, asked.as_ref(), machine);
        found.map(|node| node.to_string()).map_err(|fault| fault.code)
    }

    #[test]
    fn node_name_comes_from_the_token_or_the_machine() {
        assert_eq!(node("n1", None, "other"), Ok("n1".into()));
        assert_eq!(node("n1", Some("n2"), "other"), Err(FaultCode::InvalidArgument));
        let many = "dgx[01-16]";
        assert_eq!(node(many, None, "DGX07.berlin.example.org"), Ok("dgx07".into()));
        assert_eq!(node(many, Some("dgx08"), "localhost"), Ok("dgx08".into()));
        for (asked, machine) in [(None, "dgx17"), (Some("n1"), "dgx07"), (None, "localhost")] {
            assert_eq!(node(many, asked, machine), Err(FaultCode::InvalidArgument), "{machine}");
        }
        assert_eq!(node("*", None, "localhost.localdomain"), Err(FaultCode::InvalidArgument));
        assert_eq!(node("n[1", None, "n1"), Err(FaultCode::TokenInvalid));
    }
}
