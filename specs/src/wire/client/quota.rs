//! Requests and views for the quotas of accounts.

use alloc::string::String;
use alloc::vec::Vec;

use crate::id::{AccountId, DataName, GpuClass, Revision, SiteId, UserId};
use crate::quota::{Limit, Quota};
use crate::unit::{GpuCount, MicroEuro};
use crate::usage::{Budget, BudgetChange};

crate::message! {
    /// Sets the limit of one class for an account, and creates the account if necessary.
    pub struct SetQuotaRequest {
        1 => account: AccountId,
        /// Replaces the limit of the same class; none leaves the limits unchanged.
        2 => limit: Option<Limit>,
        /// Zero leaves it as it is.
        3 => weight: u32,
        /// Highest priority of its jobs; none leaves it as it is.
        10 => priority_max: Option<u32>,
        /// Priority of its jobs that name none; none leaves it as it is.
        11 => priority_default: Option<u32>,
        /// None leaves it as it is. Controllers of earlier releases ignore it.
        120 => cpus: Option<CpuLimit>,
        /// Likewise.
        130 => storage: Option<super::files::StorageLimit>,
        /// Likewise.
        140 => budget: Option<BudgetChange>,
        /// Likewise.
        2000 => price: Option<PriceLimit>,
        /// Its jobs get the default priority of its parent again.
        2001 => removes_priority_default: bool,
    }

    /// The highest price that an account pays for a GPU-hour at a host.
    #[derive(Copy)]
    pub struct PriceLimit {
        /// None removes the limit.
        1 => max: Option<MicroEuro>,
    }

    /// The limit for the CPUs of an account's jobs without GPUs.
    #[derive(Copy)]
    pub struct CpuLimit {
        /// None removes the limit.
        1 => max: Option<u32>,
    }

    /// Answers [`SetQuotaRequest`]. Empty from controllers of earlier releases.
    pub struct QuotaChanged {
        /// Warnings about probable mistakes, such as a class that no node has.
        1 => remarks: Vec<String>,
        /// The controller supports account priorities and has applied the requested ones.
        2 => knows_priorities: bool,
    }

    /// Removes all limits of an account.
    pub struct RemoveQuotaRequest {
        1 => account: AccountId,
    }

    /// Purges an account, or lists what that would delete as [`AccountContents`].
    pub struct PurgeRequest {
        /// The account to purge. Earlier releases refuse a request without it, so they never take a
        /// listing for a purge.
        1 => account: Option<AccountId>,
        /// The revision of the listing that the user has confirmed; zero without one.
        2 => listed_in: Revision,
        /// The account to list instead.
        3 => list: Option<AccountId>,
    }

    /// What a purge deletes of an account and its subaccounts.
    #[derive(Default)]
    pub struct AccountContents {
        1 => revision: Revision,
        /// Descriptions of its results, checkpoints and uploads.
        2 => files: Vec<String>,
        3 => stored_bytes: u64,
        /// Viewers and submitters without another account.
        4 => removed_users: Vec<UserId>,
        /// Its other users. They lose the account.
        5 => changed_users: Vec<UserId>,
        6 => registries: Vec<String>,
        7 => data_sets: Vec<DataName>,
        /// Public data sets whose names begin with the account's. They stay.
        8 => public_data_sets: Vec<DataName>,
        420 => secrets: Vec<String>,
    }

    /// GPUs of a class.
    pub struct ClassCount {
        1 => class: GpuClass,
        2 => gpus: GpuCount,
    }

    pub struct QuotaView {
        1 => account: AccountId,
        /// None for an account that has usage but no quota.
        2 => quota: Option<Quota>,
        /// GPUs in use by the account and its sub-accounts, here and at peers.
        3 => used: Vec<ClassCount>,
        /// Recent usage in GPUs, as an average that gives recent usage more weight.
        4 => lately: Vec<ClassCount>,
        /// The account's Unix user id from the site's pool; zero if it has none.
        100 => pool_uid: u32,
        /// Like `used`, for the CPUs of jobs without GPUs.
        120 => used_cpu_milli: u64,
        /// Like `lately`, for the same.
        121 => lately_cpu_milli: u64,
        /// The stored files of the account and its subaccounts, and their limit.
        130 => stored_bytes: u64,
        131 => storage_max_bytes: Option<u64>,
        140 => budget: Option<Budget>,
        /// The part of `used` that is reserved, and that no job holds.
        1520 => reserved: Vec<ClassCount>,
    }

    /// The Unix user id that a peer's account has at this site.
    pub struct GuestUidView {
        1 => home: SiteId,
        2 => account: AccountId,
        3 => pool_uid: u32,
        /// The home has removed the account, and created another of the same name.
        4 => is_replaced: bool,
    }

    /// Lists the accounts. Earlier releases send an empty message.
    pub struct QuotaListRequest {
        /// Also lists the accounts of peers that have run jobs here.
        100 => with_guests: bool,
    }

    pub struct QuotaViews {
        1 => revision: Revision,
        2 => quotas: Vec<QuotaView>,
        /// Empty unless the request asks for them, and the user sees all accounts.
        100 => guests: Vec<GuestUidView>,
    }
}
