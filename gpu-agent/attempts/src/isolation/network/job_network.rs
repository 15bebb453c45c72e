//! The network of an attempt, as its supervisor creates and updates it.

use std::io;
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use fabric_quic::env::Env;
use parking_lot::Mutex;
use specs::isolation::network::{NetworkAccess, NodeNetwork};
use specs::unit::Instant;

use super::access::{AccessList, JobPorts, NAME_LIFETIME, NameCache};
use super::addresses::routable;
use super::forwarding::Forwarding;
use super::host::{self, HostFilter};
use super::private::PrivateNetwork;
use super::routing::NetworkNamespace;
use super::table::Table;
use crate::protocol::{Assignment, NetworkPlan};

/// The longest delay before a new listener is published, or new orders apply.
const TICK: Duration = Duration::from_millis(50);
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);

/// Dropping it removes the network, and may block.
pub(crate) struct JobNetwork {
    pool_uid: u32,
    namespace: Option<Arc<NetworkNamespace>>,
    shared: Arc<SharedNetwork>,
}

/// What distinguishes the sockets of an attempt on the node's network.
pub(crate) struct SocketOwner {
    pub(crate) cgroup: u64,
    pub(crate) users: Vec<RangeInclusive<u32>>,
}

struct SharedNetwork {
    env: Env,
    node: NodeNetwork,
    /// Its lock is never held during a system call.
    ordered: Mutex<Arc<NetworkAccess>>,
    state: Mutex<FilterState>,
}

struct FilterState {
    filter: Filter,
    ports: JobPorts,
    names: NameCache,
    applied: Option<AppliedAccess>,
}

enum Filter {
    Private(Box<PrivateNetwork>),
    Host(Table),
}

struct AppliedAccess {
    at: Instant,
    orders: Arc<NetworkAccess>,
    list: AccessList,
}

impl JobNetwork {
    /// Takes the network of the supervisor's previous attempt if that was of the same account.
    pub(crate) fn private(
        env: &Env,
        assignment: &Assignment,
        plan: &NetworkPlan,
        previous: Option<Self>,
    ) -> io::Result<Self> {
        let pool_uid = assignment.launch.pool_uid;
        if let Some(network) =
            previous.filter(|it| it.pool_uid == pool_uid && it.shared.node == plan.node)
        {
            return network.assign(assignment);
        }
        let forwarding = Some(Forwarding::plan()?);
        let network =
            PrivateNetwork::create(&routable(&plan.node.addresses), forwarding, env.random_u64())?;
        Self::start(env, assignment, plan, Filter::Private(Box::new(network)))
    }

    /// Restricts the calling thread for good. It has to start all processes of the attempt.
    pub(crate) fn host(
        env: &Env,
        assignment: &Assignment,
        plan: &NetworkPlan,
        owner: &SocketOwner,
    ) -> io::Result<Self> {
        let Assignment { launch, home, job, epoch, .. } = assignment;
        let [a, b, c, d, ..] = env.crypto.sha256(format!("{home} {job} {epoch}").as_bytes());
        let remote_shell_port = u16::try_from(launch.master_port.saturating_add(launch.ports)).ok();
        let filter = HostFilter {
            cgroup: owner.cgroup,
            users: &owner.users,
            gang_addresses: launch.network.as_ref().map_or(&[], |it| &it.gang_addresses),
            remote_shell_port: remote_shell_port.filter(|_| !launch.gang_key.0.is_empty()),
            mark: u32::from_be_bytes([a | 0x80, b, c, d & !1]),
        };
        let table = filter.create(&format!("spillway-{}-{}", assignment.lease, owner.cgroup))?;
        let network = Self::start(env, assignment, plan, Filter::Host(table))?;
        host::confine_abstract_sockets()?;
        Ok(network)
    }

    /// None on the node's network.
    pub(crate) fn namespace(&self) -> Option<Arc<NetworkNamespace>> {
        self.namespace.clone()
    }

    /// Never blocks.
    pub(crate) fn set_access(&self, access: Arc<NetworkAccess>) {
        *self.shared.ordered.lock() = access;
    }

    /// True if the ended attempt has left nothing that the next one could notice.
    pub(crate) fn is_reusable(&self) -> bool {
        self.pool_uid != 0 && self.is_private_and(PrivateNetwork::is_unused)
    }

    /// True if removing the network would cut off what the ended tasks have sent.
    pub(crate) fn has_unsent_data(&self) -> bool {
        self.is_private_and(PrivateNetwork::has_unsent_data)
    }

    /// False while the other thread waits for the name service.
    fn is_private_and(&self, test: fn(&PrivateNetwork) -> bool) -> bool {
        let state = self.shared.state.try_lock_for(LOCK_TIMEOUT);
        state.is_some_and(|it| matches!(&it.filter, Filter::Private(network) if test(network)))
    }

    fn start(
        env: &Env,
        assignment: &Assignment,
        plan: &NetworkPlan,
        filter: Filter,
    ) -> io::Result<Self> {
        let namespace = match &filter {
            Filter::Private(network) => Some(network.link.namespace.clone()),
            Filter::Host(_) => None,
        };
        let state = FilterState {
            filter,
            ports: JobPorts::default(),
            names: NameCache::default(),
            applied: None,
        };
        let shared = Arc::new(SharedNetwork {
            env: env.clone(),
            node: plan.node.clone(),
            ordered: Mutex::default(),
            state: Mutex::new(state),
        });
        let followed = Arc::downgrade(&shared);
        thread::Builder::new().name("network".into()).spawn(move || follow(&followed))?;
        Self { pool_uid: assignment.launch.pool_uid, namespace, shared }.assign(assignment)
    }

    fn assign(self, assignment: &Assignment) -> io::Result<Self> {
        self.set_access(assignment.orders.network.clone().unwrap_or_default());
        let mut state = self.shared.state.lock();
        state.ports = JobPorts::of(&assignment.launch);
        state.applied = None;
        self.shared.apply_orders(&mut state)?;
        drop(state);
        Ok(self)
    }
}

impl SharedNetwork {
    fn apply_orders(&self, state: &mut FilterState) -> io::Result<()> {
        let now = self.env.clock.now();
        let orders = self.ordered.lock().clone();
        let applied = state.applied.as_ref();
        if applied.is_some_and(|it| it.orders == orders && now.since(it.at) < NAME_LIFETIME) {
            return Ok(());
        }
        let list = state.names.resolve(now, &orders, &self.node);
        if applied.is_none_or(|it| it.list != list) {
            match &mut state.filter {
                Filter::Private(network) => network.set_access(&list, &state.ports)?,
                Filter::Host(table) => host::set_access(table, &list)?,
            }
        }
        state.applied = Some(AppliedAccess { at: now, orders, list });
        Ok(())
    }
}

/// After an error the previous rules stay, and the next tick tries again.
fn follow(shared: &Weak<SharedNetwork>) {
    loop {
        thread::sleep(TICK);
        let Some(shared) = shared.upgrade() else { return };
        let state = &mut *shared.state.lock();
        let _ = shared.apply_orders(state);
        if let Filter::Private(network) = &mut state.filter
            && let Some(ports) = &state.ports.published
        {
            let _ = network.follow_listeners(shared.env.clock.now(), ports);
        }
    }
}
