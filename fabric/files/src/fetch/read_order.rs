//! The order in which a reader asks stores for a folder. It does not know which of them have it.

use std::collections::BTreeMap;

use fabric_quic::env::Env;
use parking_lot::Mutex;
use specs::id::StoreId;
use specs::unit::{Instant, Millis};
use specs::wire::parts::StoreAddress;

/// How long a store that has failed is asked last. Its site stops listing a dead one sooner.
const AVOIDED_SPAN: Millis = Millis(60_000);

/// The default keeps the listed order, except for stores that have failed.
#[derive(Debug, Default)]
pub struct ReadOrder {
    is_random: bool,
    failed_at: Mutex<BTreeMap<StoreId, Instant>>,
}

impl ReadOrder {
    /// Gives each holder of a folder an equal share of the readers. All listed stores should be up.
    #[must_use]
    pub fn random() -> Self {
        Self { is_random: true, ..Self::default() }
    }

    pub(crate) fn sort(&self, env: &Env, stores: &mut [StoreAddress]) {
        if self.is_random {
            stores.sort_by_cached_key(|_| env.random_u64());
        }
        let now = env.clock.now();
        let mut failed_at = self.failed_at.lock();
        failed_at.retain(|_, at| now.since(*at) < AVOIDED_SPAN);
        stores.sort_by_key(|store| failed_at.get(&store.name).copied());
    }

    pub(crate) fn handle_failure(&self, now: Instant, store: &StoreId) {
        self.failed_at.lock().insert(store.clone(), now);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use specs::id::KeyId;

    use super::*;

    #[tokio::test]
    async fn readers_begin_at_every_store_but_one_that_has_failed() {
        let env = Env::system();
        let listed = ["a", "b", "c"].map(|name| StoreAddress {
            name: name.parse().unwrap(),
            address: String::new(),
            key: KeyId(1),
            shared_dir: String::new(),
            is_read_only: false,
            guest_bytes_max: None,
        });
        let order = ReadOrder::random();
        order.handle_failure(env.clock.now(), &listed[0].name);
        let mut firsts = BTreeSet::new();
        for _ in 0..100 {
            let mut stores = listed.clone();
            order.sort(&env, &mut stores);
            firsts.insert(stores[0].name.to_string());
        }
        assert_eq!(Vec::from_iter(firsts), ["b", "c"]);
    }
}
