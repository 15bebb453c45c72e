//! The Unix user that submits a request.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use fabric_daemon::beside;
use gpu_agent_attempts::isolation::user::JobUser;
use gpu_agent_core::allocations::Submission;
use gpu_agent_machine::error;
use nix::unistd::User;
use rustix::process::geteuid;
use specs::fault::Fault;
use specs::id::{AccountId, SiteId};
use specs::isolation::UID_MIN;
use specs::wire::engine::{Obstacle, RequestOrder};

use super::SlurmOptions;

/// The operator may name a system user for guests, but not root.
const GUEST_UID_MIN: u32 = 1;

/// The Unix user of one account of a peer.
#[derive(Debug, Clone)]
pub struct AccountUser {
    account: AccountId,
    home: SiteId,
    user: String,
}

impl FromStr for AccountUser {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const FORM: &str = "expected ACCOUNT@SITE=USER, such as vision@berlin=guest1";
        let (key, user) = text.split_once('=').ok_or(FORM)?;
        let (account, home) = key.rsplit_once('@').ok_or(FORM)?;
        Ok(Self {
            account: account.parse::<AccountId>().map_err(|why| why.to_string())?,
            home: home.parse::<SiteId>().map_err(|why| why.to_string())?,
            user: user.to_owned(),
        })
    }
}

/// Checks that the users for guests exist, and that no two accounts have the same one.
pub(super) fn check(options: &SlurmOptions) -> Result<(), Fault> {
    if let Some(name) = &options.guest_user {
        guest_uid("--guest-user", name)?;
    }
    let mut keys = BTreeSet::new();
    let mut keys_by_uid = BTreeMap::new();
    for AccountUser { account, home, user } in &options.account_users {
        let key = format!("{account}@{home}");
        if !keys.insert(key.clone()) {
            return Err(error::invalid_argument(format!("--account-user names {key} twice")));
        }
        if let Some(other) = keys_by_uid.insert(guest_uid("--account-user", user)?, key.clone()) {
            let message = format!("--account-user gives {other} and {key} the same Unix user");
            return Err(
                error::invalid_argument(message).with_hint("create a user for each account")
            );
        }
    }
    Ok(())
}

/// The name of the request's Unix user on an engine that runs as root.
pub(super) fn name_for<'a>(
    options: &'a SlurmOptions,
    order: &'a RequestOrder,
) -> Result<&'a str, String> {
    if let Some(name) = order.user.as_ref().or(options.guest_user.as_ref()) {
        return Ok(name);
    }
    let Some(owner) = order.owner.as_ref().filter(|owner| !owner.account.is_empty()) else {
        return Err("the engine needs the job's account, so both sites need version 27".into());
    };
    let mut of_home = options.account_users.iter().filter(|it| it.home == owner.home);
    let found = of_home.find(|it| it.account.as_str() == owner.account);
    found.map(|it| it.user.as_str()).ok_or_else(|| {
        format!(
            "the engine has no Unix user for this account; its operator can add \
             `--account-user {}@{}=USER`",
            owner.account, owner.home
        )
    })
}

/// Returns none for the engine's own user. The error is the request's refusal.
pub(super) async fn find(
    options: &SlurmOptions,
    order: &RequestOrder,
) -> Result<Option<JobUser>, Submission> {
    let name =
        name_for(options, order).map_err(|why| Submission::Refused(Obstacle::Permanent, why));
    let name = name?.to_owned();
    if !geteuid().is_root() {
        return Ok(None);
    }
    let uid_min = if order.user.is_some() { UID_MIN } else { GUEST_UID_MIN };
    let found = beside::run("users", move || look_up(&name, uid_min)).await;
    found.map_err(|error| Submission::Refused(Obstacle::Stalled, error.to_string()))?.map(Some)
}

fn look_up(name: &str, uid_min: u32) -> Result<JobUser, Submission> {
    JobUser::named(name, uid_min).map_err(|why| {
        // A name service that fails says nothing about the user.
        let is_unusable =
            User::from_name(name).is_ok_and(|user| user.is_none_or(|it| it.uid.as_raw() < uid_min));
        Submission::Refused(if is_unusable { Obstacle::Permanent } else { Obstacle::Stalled }, why)
    })
}

fn guest_uid(flag: &str, name: &str) -> Result<u32, Fault> {
    if !geteuid().is_root() {
        let fault = error::invalid_argument(format!("{flag} needs an engine that runs as root"));
        return Err(fault.with_hint(format!("start the engine as root, or leave {flag} out")));
    }
    JobUser::named(name, GUEST_UID_MIN).map(|user| user.uid.as_raw()).map_err(|why| {
        error::invalid_argument(format!("{flag}: {why}"))
            .with_hint("name an unprivileged user that exists on all nodes of the cluster")
    })
}
