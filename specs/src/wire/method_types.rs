//! Resolves the types that the table of methods names. Messages import [`Method`], so the table's
//! own module cannot import them without a circle.

use crate::gpu::HealthLimits;
use crate::site::{SiteSetRequest, SiteSettings};
use crate::wire::bucket::BucketTaskId;
use crate::wire::endpoint::{
    AppsAddress, EndpointQuery, EndpointReplicas, EndpointView, EndpointViews, ShareRequest,
};
use crate::wire::failure::ClearNodeFailures;
use crate::wire::method::{Method, Rpc, for_each_method, rpc};
use crate::wire::notebook::{
    NotebookRemoval, NotebookSettings, NotebookSettingsChange, NotebookViews,
};
use crate::wire::parts::StoreAddress;
use crate::wire::revocation::HeldList;
use crate::wire::{
    agent::*, cached_copies::*, client::*, join::*, listing::*, network_check::*, node::*,
    notification::*, output::*, peer::*, script_jobs::*, secret::*, session::*, store::*,
};

macro_rules! implement_rpc {
    ($name:ident (untyped)) => {};
    ($name:ident ($request:ident -> $answer:ident)) => {
        impl Rpc for rpc::$name {
            const METHOD: Method = Method::$name;
            type Request = $request;
            type Answer = $answer;
        }
    };
}

for_each_method!(implement_rpc);
