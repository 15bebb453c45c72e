//! Resolves the users of a supervisor's attempts, and caches those from the pool.
//!
//! The check that no Unix user has an id queries every source of the name service, such as LDAP.
//! Named users are not cached, because a removal from a group must apply to the next job.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::io;

use specs::unit::{Instant, Millis};

use super::file_version::FileVersion;
use super::mount_calls::PathHandle;
use super::user::JobUser;
use super::user_databases::PASSWD;
use crate::protocol::IsolationPlan;
use crate::system::program::PATH_DEFAULT;

/// The cache is emptied after this time, and when `/etc/passwd` changes.
const CACHE_SPAN: Millis = Millis(10_000);

#[derive(Default)]
pub(crate) struct UserCache {
    pool_users: BTreeMap<u32, ResolvedUser>,
    expires_at: Option<Instant>,
    passwd: Option<FileVersion>,
}

#[derive(Clone)]
pub(super) struct ResolvedUser {
    pub(super) user: JobUser,
    /// The agent's `PATH` without the directories that are closed to the user. With them, a missing
    /// program would be reported as "permission denied".
    pub(super) search_path: OsString,
}

impl UserCache {
    /// See [`JobUser::resolve`]. Refusals are not cached.
    pub(super) fn resolve(
        &mut self,
        now: Instant,
        plan: &IsolationPlan,
    ) -> Result<ResolvedUser, String> {
        if plan.user_name.is_some() {
            return ResolvedUser::of(plan);
        }
        let passwd = FileVersion::of(PASSWD.into());
        if passwd != self.passwd || self.expires_at.is_none_or(|at| at <= now) {
            *self = Self { passwd, expires_at: Some(now.after(CACHE_SPAN)), ..Self::default() };
        }
        if let Some(user) = self.pool_users.get(&plan.pool_uid) {
            return Ok(user.clone());
        }
        let user = ResolvedUser::of(plan)?;
        self.pool_users.insert(plan.pool_uid, user.clone());
        Ok(user)
    }
}

impl ResolvedUser {
    /// A container has the search path of its image, and must not wait for the node's directories.
    pub(super) fn for_container(plan: &IsolationPlan) -> Result<Self, String> {
        Ok(Self { user: JobUser::resolve(plan)?, search_path: OsString::new() })
    }

    fn of(plan: &IsolationPlan) -> Result<Self, String> {
        let user = JobUser::resolve(plan)?;
        Ok(Self { search_path: usable_search_path(&user), user })
    }
}

fn usable_search_path(user: &JobUser) -> OsString {
    let path = env::var_os("PATH").unwrap_or_else(|| PATH_DEFAULT.into());
    let Ok(_rights) = user.assume_rights() else { return path };
    let usable = env::split_paths(&path).filter(|directory| {
        !PathHandle::enter(directory).is_err_and(|it| it.kind() == io::ErrorKind::PermissionDenied)
    });
    env::join_paths(usable).unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_expires_although_it_is_in_use() {
        let plan = IsolationPlan { pool_uid: 2_100_000_007, ..IsolationPlan::default() };
        let mut cache = UserCache::default();
        let start = Instant(0);
        cache.resolve(start, &plan).unwrap();
        cache.pool_users.get_mut(&plan.pool_uid).unwrap().user.name = "cached".into();
        let before_expiry = start.after(CACHE_SPAN.minus(Millis(1)));
        assert_eq!(cache.resolve(before_expiry, &plan).unwrap().user.name, "cached");
        let renewed = cache.resolve(start.after(CACHE_SPAN), &plan).unwrap();
        assert_eq!(renewed.user.name, "spillway-2100000007");
    }
}
