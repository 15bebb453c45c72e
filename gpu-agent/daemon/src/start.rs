//! Starts an agent: locks its data directory, enrols it if necessary, and adopts or kills the
//! attempts of its previous process.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fabric_daemon::systemd;
use fabric_quic::env::Env;
use fabric_quic::token::Token;
use gpu_agent_attempts::cache::input_cache::options::InputCacheOptions;
use gpu_agent_attempts::files::Attempts;
use gpu_agent_attempts::isolation::container::host::ContainerOptions;
use gpu_agent_attempts::lifecycle::adopt::{Takeover, adopt};
use gpu_agent_attempts::lifecycle::supervisors::SelfLauncher;
use gpu_agent_engines::allocation::{Allocation, ENROL_SPAN};
use gpu_agent_engines::slurm::start_problem;
use gpu_agent_gpu::health::HealthOptions;
use gpu_agent_gpu::inventory;
use gpu_agent_machine::data_dir::agent_lifetime::DataDir;
use gpu_agent_machine::data_dir::config::{Config, Declared, check_declared};
use gpu_agent_machine::error;
use gpu_agent_machine::facts::{self, Attribute, Topology};
use gpu_agent_machine::network::host_name;
use specs::fault::{Fault, FaultCode};
use specs::id::NodeId;
use specs::isolation::RunAs;
use specs::job::platform::PLATFORM_ATTRIBUTES;
use specs::wire::join::ADDRESSES_MAX;

use crate::agent::Agent;
use crate::leave;
use crate::link::enrol;
use crate::link::node_rename;
use crate::node::health_command::HealthCheckOptions;
use crate::node::infiniband::InfinibandOptions;
use crate::node::network_check::NetworkCommand;
use crate::node::nvlink::ImexOptions;
use crate::node::reboot::RebootOptions;
use crate::other_agents;

/// How an agent is started.
#[derive(Debug, Clone)]
pub struct AgentOptions {
    pub directory: PathBuf,
    /// Needed until the directory is enrolled.
    pub token: Option<Token>,
    /// The node's name, if the token does not fix it; none for the machine's name.
    pub node: Option<NodeId>,
    /// Empty to use the stored declaration.
    pub declared: Vec<Declared>,
    /// None to use the stored address, or the host name.
    pub address: Option<String>,
    /// None to use the stored topology.
    pub topology: Option<Topology>,
    /// Empty to use the stored attributes.
    pub attributes: Vec<Attribute>,
    /// An empty `attributes` replaces the stored list.
    pub clears_attributes: bool,
    /// The declared parts of the platform. Like declared GPUs, they are saved.
    pub platform: Vec<Attribute>,
    /// An empty `declared` replaces the stored list.
    pub clears_declared: bool,
    /// The node offers no GPUs, whatever the machine has.
    pub has_no_gpus: bool,
    /// None for the site's default.
    pub run_as: Option<RunAs>,
    /// The limit of an account's cache folder; none for the default.
    pub account_cache_bytes: Option<u64>,
    pub metrics: SocketAddr,
    pub listen: SocketAddr,
    pub health_check: Option<HealthCheckOptions>,
    /// None to watch no ports.
    pub infiniband: Option<InfinibandOptions>,
    /// None if the operator manages the IMEX channels.
    pub imex: Option<ImexOptions>,
    pub health: HealthOptions,
    pub reboot: RebootOptions,
    pub network_command: Option<NetworkCommand>,
    pub containers: ContainerOptions,
    pub input_cache: InputCacheOptions,
    /// Present for a temporary node.
    pub allocation: Option<Allocation>,
}

/// How an agent ended without an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentEnd {
    Stopped,
    /// The directory of a temporary node has files that its engine has to deliver.
    Undelivered,
    /// The agent has to be started again: its directory has a new identity, or its driver works again.
    Restart,
}

/// Why an agent is being stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Departure {
    /// The agent will be started again soon: its attempts continue.
    Restart,
    /// Its attempts end with it, and their jobs run elsewhere.
    Leave,
}

/// Runs an agent until `shutdown` completes.
///
/// # Errors
/// Enrolment fails, the directory is unusable, or the site knows a later incarnation of this agent.
pub async fn run(
    env: Env,
    options: AgentOptions,
    shutdown: impl Future<Output = Departure>,
) -> Result<AgentEnd, Fault> {
    check_declared(&options.declared).map_err(error::invalid_argument)?;
    let data_dir = DataDir::lock(&options.directory)?;
    let mut shutdown = std::pin::pin!(shutdown);
    // Enrolment may wait a long time for the site.
    let enrolment = Box::pin(configure(&env, &data_dir, &options));
    let config = tokio::select! {
        config = start_problem::report_delay(&env, options.allocation.as_ref(), enrolment) => config?,
        _ = &mut shutdown => return Ok(AgentEnd::Stopped),
        () = env.sleep(ENROL_SPAN), if options.allocation.is_some() => return Err(error::not_connected()),
    };
    let status = format!("node {} of {}", config.node, config.site);
    let attempts = Attempts::below(&data_dir.path);
    let mark = other_agents::mark(&env, &data_dir, &config)?;
    other_agents::check_user(&data_dir, &mark)?;
    let takeover = take_over(&env, &data_dir, &config, &attempts).await?;
    let launcher = Arc::new(SelfLauncher::new(data_dir.path.clone(), mark));
    let (mut agent, endpoint) = tokio::select! {
        created = Agent::new(&env, &data_dir, config, takeover, &options, launcher) => created?,
        why = &mut shutdown => {
            if why == Departure::Leave {
                leave::end_without_agent(&data_dir);
            }
            return Ok(AgentEnd::Stopped);
        }
    };
    systemd::ready(&env, &status);
    let ended = agent.run(&data_dir, shutdown).await;
    agent.release_if_idle().await;
    if ended.is_err() {
        // The site knows a later incarnation, or another machine with this name.
        data_dir.end_lifetime();
    }
    endpoint.shutdown("the agent ends").await;
    ended
}

/// Continues the previous lifetime if some of its attempts still run. Otherwise kills what it left
/// behind and begins a new one, in which the site registers the node's inventory again.
async fn take_over(
    env: &Env,
    data_dir: &DataDir,
    config: &Config,
    attempts: &Attempts,
) -> Result<Takeover, Fault> {
    if let Some(lifetime) = data_dir.last_lifetime() {
        let adopted = adopt(env, data_dir, attempts).await?;
        if !adopted.is_empty() {
            return Ok(Takeover { lifetime, adopted });
        }
    }
    data_dir.end_orphans(env).await?;
    other_agents::end(env, data_dir, config).await?;
    Ok(Takeover { lifetime: data_dir.begin_lifetime(env)?, adopted: Vec::new() })
}

/// Validates the options as far as possible without starting, and describes the node.
///
/// # Errors
/// The agent would not start.
pub fn check(options: &AgentOptions) -> Result<String, Fault> {
    check_declared(&options.declared).map_err(error::invalid_argument)?;
    let topology = options.topology.clone().unwrap_or_default();
    facts::of_machine(&topology, &options.attributes).map_err(error::invalid_argument)?;
    Ok(match Config::load(&options.directory)? {
        Some(config) => format!("node {} of {}", config.node, config.site),
        None if options.token.is_some() => "a node that its token will enrol".into(),
        None => "a node that needs a token for its first start".into(),
    })
}

/// True if the directory's agent needs no token any more.
#[must_use]
pub fn is_enrolled(directory: &Path) -> bool {
    matches!(Config::load(directory), Ok(Some(_)))
}

fn update_attributes(saved: &mut Vec<Attribute>, options: &AgentOptions) {
    let are_replaced = !options.attributes.is_empty() || options.clears_attributes;
    saved.retain(|attribute| {
        let is_of_platform = PLATFORM_ATTRIBUTES.contains(&attribute.name.as_str());
        if is_of_platform { !options.clears_declared } else { !are_replaced }
    });
    for attribute in options.attributes.iter().chain(&options.platform) {
        saved.retain(|other| other.name != attribute.name);
        saved.push(attribute.clone());
    }
}

async fn configure(env: &Env, data_dir: &DataDir, options: &AgentOptions) -> Result<Config, Fault> {
    node_rename::complete(env, &data_dir.path)?;
    let former_names = node_rename::former_names(&data_dir.path);
    let mut config = match (Config::load(&data_dir.path)?, &options.token) {
        (Some(config), None) => config,
        (Some(config), Some(token)) => {
            enrol::check_same(&config, &former_names, token)?;
            tracing::info!("the directory is enrolled already; the token only says where to ask");
            let known = config.controllers.clone();
            let added = token.addresses.iter().filter(|address| !known.contains(address));
            let controllers = added.cloned().chain(known.iter().cloned()).take(ADDRESSES_MAX);
            let saved = config.clone();
            let config = Config { controllers: controllers.collect(), ..config };
            if config != saved {
                config.save(&data_dir.path)?;
            }
            config
        }
        (None, Some(token)) => {
            // Fail before the token is spent if the driver does not work.
            match &options.allocation {
                Some(allocation) => allocation.gpus()?,
                None => inventory::of_node(&options.declared, options.has_no_gpus)?,
            };
            let address = options.address.clone().unwrap_or_else(host_name);
            let node = enrol::node_of(token, options.node.as_ref(), &host_name())?;
            enrol::enrol(env, data_dir, token, node, address, options.declared.clone()).await?
        }
        (None, None) => {
            let message = format!("{} is not enrolled", data_dir.path.display());
            return Err(Fault::new(FaultCode::InvalidArgument, message).with_hint(
                "give a token from `federation node add NODE`, in SPILLWAY_ENROL_TOKEN or \
                 with --token-file",
            ));
        }
    };
    if let Some(node) =
        options.node.as_ref().filter(|node| **node != config.node && !former_names.contains(node))
    {
        let message = format!("the directory belongs to node {}, and not to {node}", config.node);
        return Err(Fault::new(FaultCode::Conflict, message)
            .with_hint("use another --dir for another node"));
    }
    let before = config.clone();
    if !options.declared.is_empty() || options.clears_declared {
        config.declared.clone_from(&options.declared);
    }
    if let Some(address) = &options.address {
        config.address.clone_from(address);
    }
    if let Some(topology) = &options.topology {
        config.topology.clone_from(topology);
    }
    update_attributes(&mut config.attributes, options);
    if config != before {
        config.save(&data_dir.path)?;
    }
    Ok(config)
}
