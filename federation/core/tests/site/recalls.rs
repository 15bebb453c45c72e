//! A host takes its GPUs back: recalls, lend rules, shares of homes, and the end of a peering.

mod countries;
mod lab;
mod overview;
mod own_jobs;
mod peerings;
mod rules;
