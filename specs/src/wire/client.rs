//! Messages between clients and controllers. A view is the user-facing form of an object. It is
//! built from the replicated state and carries the revision of that state.

mod api_token;
mod audit;
mod authority;
mod backup;
mod bucket;
mod controller;
mod cost;
mod data_sets;
mod endpoint_key;
mod enrolment;
mod files;
mod gap;
mod gpu;
mod history;
mod job;
mod lending;
mod mention;
mod node;
mod overview;
mod price;
mod quota;
mod registry;
mod reservation;
mod site;
mod sso;
mod stale;
mod upgrade;
mod usage;
mod user;

pub use self::api_token::*;
pub use self::audit::*;
pub use self::authority::*;
pub use self::backup::*;
pub use self::bucket::*;
pub use self::controller::*;
pub use self::cost::*;
pub use self::data_sets::*;
pub use self::endpoint_key::*;
pub use self::enrolment::*;
pub use self::files::*;
pub use self::gap::*;
pub use self::gpu::*;
pub use self::history::*;
pub use self::job::*;
pub use self::lending::*;
pub use self::mention::*;
pub use self::node::*;
pub use self::overview::*;
pub use self::price::*;
pub use self::quota::*;
pub use self::registry::*;
pub use self::reservation::*;
pub use self::site::*;
pub use self::sso::*;
pub use self::stale::*;
pub use self::upgrade::*;
pub use self::usage::*;
pub use self::user::*;
pub use crate::wire::node::NodeState;

crate::message! {
    pub struct Empty {}
}
