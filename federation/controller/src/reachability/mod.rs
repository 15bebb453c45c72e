//! Connections to agents, peers and the other controllers: calls over them, addresses, and records
//! of failures.

pub(crate) mod advertised_address;
pub(crate) mod agent_channels;
pub(crate) mod agent_load;
pub(crate) mod agent_redial;
pub(crate) mod agent_tasks;
pub(crate) mod apps_addresses;
pub(crate) mod call_rates;
pub(crate) mod connections;
pub(crate) mod controller_calls;
pub(crate) mod departures;
pub(crate) mod elections;
pub(crate) mod listed_sites;
pub(crate) mod peer_calls;
pub(crate) mod peer_link_faults;
pub(crate) mod peer_reports;
pub(crate) mod protocol_alarms;
pub(crate) mod removal_check;
pub(crate) mod suspicion_log;
pub(crate) mod wakeup_queue;
