//! `gpu-agent engine`.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use fabric_daemon::flag_file;
use fabric_quic::env::Env;
use gpu_agent_daemon::engines::delivery::{self, DeliveryOptions};
use gpu_agent_daemon::engines::kubernetes::{
    self, AccountSetting, AmountPerGpu, Kubernetes, KubernetesOptions,
};
use gpu_agent_daemon::engines::slurm::{self, AccountUser, Slurm, SlurmOptions};
use gpu_agent_daemon::engines::{self, EngineOptions, EntryPoints, NodeOptions};
use gpu_agent_daemon::{Attribute, Declared, InputCacheOptions};
use specs::fault::{Fault, FaultCode};
use specs::gpu::BurnInTier;
use specs::id::GpuClass;
use specs::job::NODES_MAX;
use specs::job::image::registry_host;
use specs::job::platform::OWN_ARCHITECTURE;
use specs::job::pod::fields::PERMISSIONS;
use specs::unit::Millis;
use specs::wire::engine::DeliveryOrder;

use super::platform::PlatformArgs;
use super::settings::{is_spent, parse_cache_size, token};

#[derive(Subcommand)]
pub(crate) enum EngineCommand {
    /// Requests nodes from a partition of a Slurm cluster. Run it where `sbatch` works; the compute
    /// nodes need this program at the same path.
    Slurm(Box<SlurmArgs>),
    /// Requests pods from a namespace of Kubernetes. It uses KUBECONFIG, or its pod's service account.
    Kubernetes(Box<KubernetesArgs>),
    /// Internal: the agent on a node of a Slurm allocation.
    #[command(hide = true)]
    SlurmNode {
        #[command(flatten)]
        node: NodeArgs,
        #[arg(long)]
        time_left: String,
    },
    /// Internal: the agent of a pod.
    #[command(hide = true)]
    Pod(NodeArgs),
    /// Internal: delivers the files of an allocation that has ended.
    #[command(hide = true)]
    Deliver(DeliverArgs),
    /// Internal: copies this program into a pod.
    #[command(hide = true)]
    Install,
    /// Internal: passes the files of a folder between the pods of the Helm chart.
    #[command(hide = true)]
    Secret { name: String, folder: PathBuf },
}

#[derive(Args)]
pub(crate) struct CommonArgs {
    /// A TOML file with values for these flags, such as `max_nodes = 16`. Flags override it.
    #[arg(id = flag_file::ID, long = "config", value_name = "FILE")]
    _config: Option<PathBuf>,
    /// The data directory, for the engine's identity.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// A file with a token from `federation node add NAME --engine`; `-` reads stdin. The file is
    /// not needed after enrolment.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// The GPUs of one node of the cluster, such as `h100:8`. Without it, only jobs without GPUs run
    /// here.
    #[arg(long, value_name = "CLASS:COUNT")]
    declare: Option<Declared>,
    #[command(flatten)]
    platform: PlatformArgs,
    /// Limits all requests to the GPUs of this many nodes, and as many nodes without GPUs.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=i64::from(NODES_MAX)))]
    max_nodes: u32,
    /// An attribute of the cluster's nodes that jobs can require; may be repeated.
    #[arg(long = "attribute", value_name = "NAME=VALUE")]
    attributes: Vec<Attribute>,
    /// The local UDP address for the engine's connections.
    #[arg(long, value_name = "ADDR", default_value_t = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)))]
    listen: SocketAddr,
    /// Logs to this file instead of stderr.
    #[arg(long, value_name = "FILE")]
    log_file: Option<PathBuf>,
}

#[derive(Args)]
pub(crate) struct SlurmArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// The Slurm partition.
    #[arg(long, value_name = "NAME")]
    partition: String,
    /// The Unix user for the jobs of one account of a peer; may be repeated. It needs root. Without
    /// this flag or --guest-user, nothing is lent.
    #[arg(long = "account-user", value_name = "ACCOUNT@SITE=USER")]
    account_users: Vec<AccountUser>,
    /// One Unix user for the jobs of all peers, which does not isolate them from each other. It
    /// needs root.
    #[arg(long, value_name = "NAME", conflicts_with = "account_users")]
    guest_user: Option<String>,
    /// Accepts a partition that suspends jobs. While the engine is down, a suspended job can resume
    /// beside its next attempt.
    #[arg(long)]
    allow_suspension: bool,
    /// A folder with mode 1777 that this machine and all compute nodes have at the same path. It holds
    /// the jobs' work folders, and the engine delivers what an allocation leaves there.
    #[arg(long, value_name = "DIR")]
    shared_dir: Option<PathBuf>,
    /// Caches data sets and uploads in --shared-dir, up to this size for each Unix user.
    #[arg(long, value_name = "SIZE", value_parser = parse_cache_size, requires = "shared_dir")]
    input_cache_size: Option<u64>,
    /// Slurm's name for the declared GPUs, if the partition has several types.
    #[arg(long, value_name = "TYPE")]
    gpu_type: Option<String>,
    /// An option for every `sbatch`, such as `--sbatch-option=--account=lab`; may be repeated.
    #[arg(long = "sbatch-option", value_name = "OPTION", allow_hyphen_values = true)]
    sbatch_options: Vec<String>,
}

#[derive(Args)]
pub(crate) struct KubernetesArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// The namespace in which jobs run.
    #[arg(long, value_name = "NAME")]
    namespace: String,
    /// The image from which pods copy the agent; `deploy/package.sh image` builds it.
    #[arg(long, value_name = "IMAGE")]
    agent_image: String,
    /// A `ReadWriteMany` claim that each namespace of jobs has. It holds the jobs' work folders, and the
    /// engine delivers what a pod leaves there.
    #[arg(long, value_name = "NAME")]
    shared_claim: Option<String>,
    /// Caches data sets and uploads in --shared-claim, up to this size for each account.
    #[arg(long, value_name = "SIZE", value_parser = parse_cache_size, requires = "shared_claim")]
    input_cache_size: Option<u64>,
    /// A Job manifest with settings for every pod, such as a node selector or an image for jobs
    /// without one.
    #[arg(long, value_name = "FILE")]
    template: Option<PathBuf>,
    /// The same for the jobs of peers. Without it, nothing is lent.
    #[arg(long, value_name = "FILE")]
    guest_template: Option<PathBuf>,
    /// The namespace for the jobs of peers, instead of --namespace.
    #[arg(long, value_name = "NAME", requires = "guest_template")]
    guest_namespace: Option<String>,
    /// The namespace for an account and its sub-accounts; may be repeated. For guests, write
    /// `ACCOUNT@SITE` or `@SITE`.
    #[arg(long = "account-namespace", value_name = "ACCOUNT=NAME")]
    account_namespaces: Vec<AccountSetting<String>>,
    /// The template for an account, instead of --template or --guest-template; may be repeated.
    #[arg(long = "account-template", value_name = "ACCOUNT=FILE")]
    account_templates: Vec<AccountSetting<PathBuf>>,
    /// A Docker `config.json` with the logins of the template's pull secrets. The engine reads the
    /// entry points of private images with them.
    #[arg(long, value_name = "FILE")]
    registry_auth: Option<PathBuf>,
    /// The same for guests, or for an account with its own namespace or pull secrets; may be repeated.
    #[arg(long = "account-registry-auth", value_name = "ACCOUNT=FILE")]
    account_registry_auths: Vec<AccountSetting<PathBuf>>,
    /// A registry from which the engine reads entry points without TLS; may be repeated.
    #[arg(long = "http-registry", value_name = "HOST:PORT", value_parser = registry_host)]
    http_registries: Vec<String>,
    /// The cluster's name for the declared GPUs, such as `nvidia.com/mig-1g.10gb`.
    #[arg(long, value_name = "NAME", default_value = "nvidia.com/gpu")]
    gpu_resource: String,
    /// What a pod gets for each of its GPUs, such as `cpu=12` or `rdma/ib=1`; may be repeated. A
    /// job's own CPUs and memory take precedence.
    #[arg(long, value_name = "RESOURCE=AMOUNT")]
    per_gpu: Vec<AmountPerGpu>,
    /// The cluster's DNS domain, for the host names of a gang.
    #[arg(long, value_name = "DOMAIN", default_value = "cluster.local")]
    cluster_domain: String,
    /// Gives each Job a NetworkPolicy that admits only connections from pods of the same account.
    #[arg(long)]
    network_policies: bool,
    /// Lets this site's jobs use pod fields that give further rights or priority.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = PERMISSIONS)]
    allow_pod_fields: Vec<String>,
}

#[derive(Args)]
pub(crate) struct NodeArgs {
    #[arg(long)]
    name_prefix: String,
    #[arg(long)]
    shared_stem: Option<PathBuf>,
    #[arg(long)]
    input_cache_dir: Option<PathBuf>,
    #[arg(long, default_value_t = 0)]
    input_cache_bytes: u64,
    #[arg(long)]
    kill_wait_millis: Option<u64>,
    #[arg(long)]
    gpus: usize,
    #[arg(long)]
    class: Option<GpuClass>,
    #[arg(long)]
    burn_in: Option<BurnInTier>,
    #[arg(long)]
    entry_points: Option<EntryPoints>,
    /// An agent of an earlier release rejects this flag. It would run the job without `envFrom`.
    #[arg(long = "prefixed-keys")]
    _prefixed_keys: bool,
}

#[derive(Args)]
pub(crate) struct DeliverArgs {
    stem: PathBuf,
    /// Without this flag, the directories are only removed.
    #[arg(long)]
    may_have_crashed: Option<bool>,
    #[arg(long)]
    needs_exit: bool,
    #[arg(long)]
    child: bool,
    #[arg(long, requires = "child")]
    uid: Option<u32>,
}

impl EngineCommand {
    /// See [`DeliveryOptions::confine`].
    pub(crate) fn confine(&self) -> Result<(), Fault> {
        let Self::Deliver(args) = self else { return Ok(()) };
        args.options().confine()
    }

    pub(crate) fn log_file(&self) -> Option<PathBuf> {
        match self {
            Self::Slurm(args) => args.common.log_file.clone(),
            Self::Kubernetes(args) => args.common.log_file.clone(),
            Self::SlurmNode { .. }
            | Self::Pod(_)
            | Self::Deliver(_)
            | Self::Install
            | Self::Secret { .. } => None,
        }
    }

    pub(crate) async fn run(self, terminated: impl Future<Output = ()>) -> Result<(), Fault> {
        let env = Env::system();
        match self {
            Self::Slurm(args) => Box::pin(run_slurm(env, *args, terminated)).await,
            Self::Kubernetes(args) => Box::pin(run_kubernetes(env, *args, terminated)).await,
            Self::SlurmNode { node, time_left } => {
                Box::pin(slurm::run_node(env, node.options()?, &time_left, terminated)).await
            }
            Self::Pod(node) => {
                Box::pin(kubernetes::run_pod(env, node.options()?, terminated)).await
            }
            Self::Deliver(args) => Box::pin(delivery::run(env, args.options())).await,
            Self::Install => kubernetes::install_agent(),
            Self::Secret { name, folder } => {
                Box::pin(kubernetes::share_secret(&env, &name, &folder)).await
            }
        }
    }
}

impl CommonArgs {
    fn options(&self) -> Result<EngineOptions, Fault> {
        let token_file = self.token_file.as_deref().filter(|file| !is_spent(file, &self.dir));
        Ok(EngineOptions {
            token: token(token_file)?,
            directory: self.dir.clone(),
            attributes: [self.attributes.clone(), self.platform.attributes()].concat(),
            listen: self.listen,
        })
    }
}

impl DeliverArgs {
    fn options(&self) -> DeliveryOptions {
        let order = self.may_have_crashed.map(|may_have_crashed| DeliveryOrder {
            may_have_crashed,
            needs_exit: self.needs_exit,
        });
        DeliveryOptions { stem: self.stem.clone(), order, is_child: self.child, uid: self.uid }
    }
}

impl NodeArgs {
    fn options(self) -> Result<NodeOptions, Fault> {
        let Some(token) = token(None)? else {
            return Err(Fault::new(
                FaultCode::InvalidArgument,
                "only an engine starts this command",
            ));
        };
        Ok(NodeOptions {
            token,
            name_prefix: self.name_prefix,
            shared_stem: self.shared_stem,
            input_cache: InputCacheOptions {
                directory: self.input_cache_dir,
                bytes_max: Some(self.input_cache_bytes),
            },
            kill_wait: self.kill_wait_millis.map(Millis),
            gpus: self.gpus,
            class: self.class,
            burn_in: self.burn_in,
            entry_points: self.entry_points.unwrap_or_default(),
        })
    }
}

async fn run_slurm(
    env: Env,
    mut args: SlurmArgs,
    terminated: impl Future<Output = ()>,
) -> Result<(), Fault> {
    // The compute nodes run this same program.
    args.common.platform.arch.get_or_insert_with(|| OWN_ARCHITECTURE.into());
    let options = args.common.options()?;
    let cluster = SlurmOptions {
        partition: args.partition,
        declared: args.common.declare,
        nodes_max: args.common.max_nodes,
        guest_user: args.guest_user,
        account_users: args.account_users,
        allows_suspension: args.allow_suspension,
        is_enrolled: gpu_agent_daemon::is_enrolled(&options.directory),
        gpu_type: args.gpu_type,
        shared_dir: args.shared_dir,
        input_cache_bytes: args.input_cache_size,
        sbatch_options: args.sbatch_options,
    };
    let cluster = Slurm::new(&env, cluster).await?;
    engines::run(env, options, cluster, terminated).await
}

async fn run_kubernetes(
    env: Env,
    args: KubernetesArgs,
    terminated: impl Future<Output = ()>,
) -> Result<(), Fault> {
    let options = args.common.options()?;
    let cluster = KubernetesOptions {
        namespace: args.namespace,
        architecture: args.common.platform.arch,
        declared: args.common.declare,
        nodes_max: args.common.max_nodes,
        agent_image: args.agent_image,
        shared_claim: args.shared_claim,
        input_cache_bytes: args.input_cache_size,
        template: args.template,
        guest_template: args.guest_template,
        guest_namespace: args.guest_namespace,
        account_namespaces: args.account_namespaces,
        account_templates: args.account_templates,
        registry_auth: args.registry_auth,
        account_registry_auths: args.account_registry_auths,
        http_registries: args.http_registries,
        gpu_resource: args.gpu_resource,
        per_gpu: args.per_gpu,
        cluster_domain: args.cluster_domain,
        has_network_policies: args.network_policies,
        allowed_pod_fields: args.allow_pod_fields,
    };
    let cluster = Kubernetes::new(&env, cluster).await?;
    engines::run(env, options, cluster, terminated).await
}
