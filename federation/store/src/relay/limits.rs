//! The limits for the streams that a store relays. A gateway carries the requests of all tenants,
//! so its streams count against each tenant's limit instead of its own.

use fabric_quic::settings::SESSION_STREAMS_MAX;
use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, SiteId};

/// The most streams of one user.
const USER_STREAMS_MAX: u32 = 512;
/// The most streams of one store of a peer.
const PEER_STREAMS_MAX: u32 = SESSION_STREAMS_MAX / 2;
/// The most streams to the endpoints of one tenant, through all gateways.
const TENANT_STREAMS_MAX: u32 = 1_024;
/// The most streams to all endpoints. The rest is left for commands and forwarded ports.
const SERVING_STREAMS_MAX: u32 = SESSION_STREAMS_MAX - USER_STREAMS_MAX;

/// Streams of one session.
#[derive(Clone, Copy)]
pub(super) struct StreamGroup<'a> {
    pub(super) caller: &'a str,
    /// The site of the caller, if that is a store.
    pub(super) peer: Option<&'a SiteId>,
    /// Present in a session with an endpoint. It is only a claim until the session is admitted.
    pub(super) tenant: Option<&'a AccountId>,
    pub(super) is_admitted: bool,
    pub(super) streams: u32,
}

impl StreamGroup<'_> {
    fn is_serving(&self) -> bool {
        self.is_admitted && self.tenant.is_some()
    }
}

/// Refuses a further stream that would exceed a limit.
pub(super) fn check_limits<'a>(
    new: &StreamGroup<'_>,
    open: impl Iterator<Item = StreamGroup<'a>> + Clone,
) -> Result<(), Fault> {
    let own = open.clone().filter(|it| it.caller == new.caller);
    if new.peer.is_some() {
        check_limit(own, PEER_STREAMS_MAX, "for one peer")?;
    } else if !new.is_serving() {
        check_limit(own.filter(|it| !it.is_serving()), USER_STREAMS_MAX, "for one user")?;
    }
    if new.tenant.is_some() {
        let serving = open.clone().filter(StreamGroup::is_serving);
        let of_tenant = serving.clone().filter(|it| it.peer == new.peer && it.tenant == new.tenant);
        let share = TENANT_STREAMS_MAX.min(free_serving_streams(new, serving.clone()));
        check_limit(of_tenant, share, "for the endpoints of one account")?;
        check_limit(serving, SERVING_STREAMS_MAX, "for all endpoints")?;
    }
    check_limit(open, SESSION_STREAMS_MAX, "in total")
}

/// A tenant holds at most as many streams as it leaves free, as in `specs/decisions/web.md`.
fn free_serving_streams<'a>(
    new: &StreamGroup<'_>,
    serving: impl Iterator<Item = StreamGroup<'a>>,
) -> u32 {
    let max = if new.peer.is_some() { PEER_STREAMS_MAX } else { SERVING_STREAMS_MAX };
    let sharing = serving.filter(|it| new.peer.is_none() || it.caller == new.caller);
    max.saturating_sub(sharing.map(|it| it.streams).sum())
}

fn check_limit<'a>(
    groups: impl Iterator<Item = StreamGroup<'a>>,
    max: u32,
    scope: &str,
) -> Result<(), Fault> {
    if groups.map(|group| group.streams).sum::<u32>() < max {
        return Ok(());
    }
    let message = format!("a store relays at most {max} commands and connections {scope}");
    Err(Fault::new(FaultCode::Unplaceable, message).with_hint("close some, and try again"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full(tenant: &AccountId) -> StreamGroup<'_> {
        StreamGroup {
            caller: "web",
            peer: None,
            tenant: Some(tenant),
            is_admitted: true,
            streams: TENANT_STREAMS_MAX,
        }
    }

    fn fits(new: StreamGroup<'_>, open: StreamGroup<'_>) -> bool {
        check_limits(&new, [open].into_iter()).is_ok()
    }

    #[test]
    fn a_busy_tenant_blocks_only_itself_at_the_home_and_at_a_host() {
        let acme = "acme".parse().unwrap();
        let other = "other".parse().unwrap();
        let home: SiteId = "berlin".parse().unwrap();
        for peer in [None, Some(&home)] {
            let open = StreamGroup { peer, ..full(&acme) };
            assert!(!fits(StreamGroup { caller: "ada", ..open }, open));
            assert!(fits(StreamGroup { tenant: Some(&other), is_admitted: false, ..open }, open));
            assert!(fits(StreamGroup { tenant: None, ..open }, open));
        }
        assert!(fits(full(&acme), StreamGroup { peer: Some(&home), ..full(&acme) }));
    }

    #[test]
    fn several_busy_tenants_leave_streams_for_the_next_one() {
        let tenants = ["a", "b", "c", "d", "e", "f"].map(|name| name.parse().unwrap());
        let home: SiteId = "berlin".parse().unwrap();
        for peer in [None, Some(&home)] {
            let mut open = Vec::new();
            for tenant in &tenants {
                let mut group = StreamGroup { peer, streams: 0, ..full(tenant) };
                while check_limits(&group, open.iter().copied().chain([group])).is_ok() {
                    group.streams += 1;
                }
                assert!(group.streams >= 32);
                open.push(group);
            }
        }
    }

    #[test]
    fn an_unverified_tenant_counts_against_the_caller() {
        let acme = "acme".parse().unwrap();
        let claimed = StreamGroup { caller: "eve", is_admitted: false, ..full(&acme) };
        assert!(fits(full(&acme), claimed));
        assert!(!fits(claimed, claimed));
    }
}
