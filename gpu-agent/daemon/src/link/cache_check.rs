//! Lists the node's cached inputs and the cache folders of accounts, and deletes those that are
//! obsolete (`specs/decisions/inputs.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fabric_daemon::beside;
use fabric_files::protocol::call;
use gpu_agent_attempts::cache::account_cache::AccountCaches;
use gpu_agent_attempts::cache::input_cache::InputCache;
use gpu_agent_attempts::files::Attempts;
use gpu_agent_machine::error;
use specs::fault::Fault;
use specs::id::SiteId;
use specs::job::files::FolderId;
use specs::unit::{Instant, Millis};
use specs::wire::cached_copies::{CHECK_INTERVAL, CachedCopies, ObsoleteCopies, UNANSWERED_KEPT};
use specs::wire::method::Method;
use specs::wire::store::PAGE_FOLDERS_MAX;

use super::Link;

/// The least pause after a failure. The first checks of a site's nodes are spread over it too.
const RETRY_PAUSE: Millis = Millis(20_000);

struct CacheChecker {
    link: Link,
    inputs: Arc<InputCache>,
    accounts: AccountCaches,
    homes: HomeAnswers,
    pause: Millis,
    /// Selects the controller.
    failed_calls: u32,
}

/// When each home with cached inputs last answered, or was first asked.
#[derive(Default)]
struct HomeAnswers(BTreeMap<SiteId, Instant>);

/// Never returns. A node with empty caches makes no call.
pub(crate) async fn run(link: Link, attempts: Attempts, inputs: Arc<InputCache>) {
    let env = link.endpoint.env().clone();
    let mut checker = CacheChecker {
        link,
        inputs,
        accounts: AccountCaches::beside(&attempts),
        homes: HomeAnswers::default(),
        pause: CHECK_INTERVAL,
        failed_calls: 0,
    };
    env.sleep(Millis(env.random_u64() % RETRY_PAUSE.0)).await;
    loop {
        let cached = checker.inputs.entries().into_iter().flat_map(|entry| entry.folders);
        let folders = Vec::from_iter(cached.map(|folder| folder.id).collect::<BTreeSet<_>>());
        if let Err(fault) = checker.check_all(&folders).await {
            tracing::debug!(%fault, "cannot check the node's caches");
            checker.failed_calls = checker.failed_calls.wrapping_add(1);
            checker.pause = checker.pause.max(RETRY_PAUSE);
        }
        checker.inputs.remove(&checker.homes.take_overdue(env.clock.now(), folders));
        env.sleep(checker.pause).await;
    }
}

impl CacheChecker {
    async fn check_all(&mut self, folders: &[FolderId]) -> Result<(), Fault> {
        let accounts = self.accounts.clone();
        let uids =
            beside::run("cache-check", move || accounts.list()).await.map_err(error::internal)?;
        let mut folders = folders.chunks(PAGE_FOLDERS_MAX);
        let mut uids = uids.chunks(PAGE_FOLDERS_MAX);
        loop {
            let page = CachedCopies {
                folders: folders.next().unwrap_or_default().to_vec(),
                pool_uids: uids.next().unwrap_or_default().to_vec(),
            };
            if page == CachedCopies::default() {
                return Ok(());
            }
            self.check(&page).await?;
        }
    }

    async fn check(&mut self, page: &CachedCopies) -> Result<(), Fault> {
        let connection = self.link.nth(self.failed_calls).ok_or_else(error::not_connected)?;
        let obsolete: ObsoleteCopies = call(&connection, Method::NodeCacheCheck, page).await?;
        self.pause = obsolete.pause.max(CHECK_INTERVAL);
        self.homes.handle_answers(connection.env().clock.now(), obsolete.answered);
        self.inputs.remove(&obsolete.folders);
        for uid in obsolete.pool_uids {
            let accounts = self.accounts.clone();
            beside::run("cache-check", move || accounts.remove(uid))
                .await
                .map_err(error::internal)?;
        }
        Ok(())
    }
}

impl HomeAnswers {
    fn handle_answers(&mut self, now: Instant, homes: Vec<SiteId>) {
        self.0.extend(homes.into_iter().map(|home| (home, now)));
    }

    /// Returns the folders of the homes that have been silent for too long, and restarts their time.
    fn take_overdue(&mut self, now: Instant, mut folders: Vec<FolderId>) -> Vec<FolderId> {
        let before = std::mem::take(&mut self.0);
        folders.retain(|id| {
            let since = before.get(&id.home).copied().unwrap_or(now);
            let is_overdue = now.since(since) >= UNANSWERED_KEPT;
            self.0.insert(id.home.clone(), if is_overdue { now } else { since });
            is_overdue
        });
        folders
    }
}

#[cfg(test)]
mod tests {
    use specs::job::files::Digest;

    use super::*;

    #[test]
    fn the_inputs_of_a_silent_home_are_deleted_once_a_day() {
        let folders = ["berlin", "paris"].map(|home| FolderId {
            home: home.parse().unwrap(),
            account: "ada".parse().unwrap(),
            job: None,
            digest: Digest::default(),
        });
        let mut homes = HomeAnswers::default();
        assert_eq!(homes.take_overdue(Instant::ZERO, folders.to_vec()), []);
        let tomorrow = Instant::ZERO.after(UNANSWERED_KEPT);
        homes.handle_answers(tomorrow, vec![folders[0].home.clone()]);
        assert_eq!(homes.take_overdue(tomorrow, folders.to_vec()), folders[1..]);
        assert_eq!(homes.take_overdue(tomorrow.after(CHECK_INTERVAL), folders.to_vec()), []);
    }
}
