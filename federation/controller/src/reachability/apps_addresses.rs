//! The addresses under which running web servers publish endpoints.

use std::collections::BTreeMap;

use specs::id::UserId;
use specs::unit::{Instant, Millis};
use specs::wire::endpoint::{ANNOUNCE_INTERVAL, AppsAddress};

/// An address is forgotten this long after its last announcement.
const LIFETIME: Millis = Millis(8 * ANNOUNCE_INTERVAL.0);
/// A younger address is not replaced, so that those of two servers do not alternate.
const PROTECTED_SPAN: Millis = Millis(2 * ANNOUNCE_INTERVAL.0);

/// The key is the user of a personal server, or none for the shared servers.
#[derive(Default)]
pub(crate) struct AppsAddresses(BTreeMap<Option<UserId>, AnnouncedAddress>);

struct AnnouncedAddress {
    address: AppsAddress,
    at: Instant,
}

impl AppsAddresses {
    pub(crate) fn record(&mut self, user: Option<UserId>, address: AppsAddress, now: Instant) {
        self.0.retain(|_, known| now.since(known.at) < LIFETIME);
        let is_taken = self.0.get(&user).is_some_and(|known| {
            known.address != address
                && now.since(known.at) < PROTECTED_SPAN
                && (known.address.is_https || !address.is_https)
        });
        if !is_taken {
            self.0.insert(user, AnnouncedAddress { address, at: now });
        }
    }

    /// The address of a shared server, or else that of the user's personal one.
    pub(crate) fn for_user(&self, user: &UserId, now: Instant) -> Option<AppsAddress> {
        let mut known = self.0.get(&None).into_iter().chain(self.0.get(&Some(user.clone())));
        known.find(|it| now.since(it.at) < LIFETIME).map(|it| it.address.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(authority: &str) -> AppsAddress {
        AppsAddress { is_https: false, authority: authority.into() }
    }

    #[test]
    fn a_user_gets_a_live_shared_address_or_its_own() {
        let ada: UserId = "ada".parse().unwrap();
        let now = Instant(0);
        let mut addresses = AppsAddresses::default();
        addresses.record(Some(ada.clone()), address("first"), now);
        addresses.record(Some(ada.clone()), address("second"), now);
        assert_eq!(addresses.for_user(&ada, now), Some(address("first")));
        assert_eq!(addresses.for_user(&"bob".parse().unwrap(), now), None);
        addresses.record(None, address("shared"), now);
        assert_eq!(addresses.for_user(&ada, now), Some(address("shared")));
        assert_eq!(addresses.for_user(&ada, now.after(LIFETIME)), None);
    }
}
