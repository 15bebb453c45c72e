//! Caches the check that an id from the pool belongs to no Unix user.
//!
//! A lookup of an unknown id queries every source of the name service, which may include a server.
//! Named users are not cached, because a user who has left a group must lose its rights at once.

use std::collections::BTreeMap;

use specs::unit::{Instant, Millis};

use super::file_version::FileVersion;
use super::user::JobUser;
use crate::attempt::protocol::IsolationPlan;

/// The cache is emptied after this time, and when `/etc/passwd` changes.
const CACHE_SPAN: Millis = Millis(10_000);

#[derive(Default)]
pub(crate) struct UserCache {
    pool_users: BTreeMap<u32, JobUser>,
    expires_at: Option<Instant>,
    passwd: Option<FileVersion>,
}

impl UserCache {
    /// See [`JobUser::resolve`]. Errors are not cached.
    pub(crate) fn resolve(
        &mut self,
        now: Instant,
        plan: &IsolationPlan,
    ) -> Result<JobUser, String> {
        if plan.user_name.is_some() {
            return JobUser::resolve(plan);
        }
        let passwd = FileVersion::of("/etc/passwd".into());
        if passwd != self.passwd || self.expires_at.is_none_or(|at| at <= now) {
            *self = Self { passwd, expires_at: Some(now.after(CACHE_SPAN)), ..Self::default() };
        }
        if let Some(user) = self.pool_users.get(&plan.pool_uid) {
            return Ok(user.clone());
        }
        let user = JobUser::resolve(plan)?;
        self.pool_users.insert(plan.pool_uid, user.clone());
        Ok(user)
    }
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
        cache.pool_users.get_mut(&plan.pool_uid).unwrap().name = "cached".into();
        let before_expiry = start.after(CACHE_SPAN.minus(Millis(1)));
        assert_eq!(cache.resolve(before_expiry, &plan).unwrap().name, "cached");
        let renewed = cache.resolve(start.after(CACHE_SPAN), &plan).unwrap();
        assert_eq!(renewed.name, "spillway-2100000007");
    }
}
