//! Leader discovery for one request. The request goes to the last known leader first, and to all
//! other servers after a short timeout. If the leader is unreachable, another server forwards the
//! request.
//!
//! ```text
//!   favourite ──silence──▶ all others ──"B leads"───────────────▶ B
//!                                     ──"the silent one leads"──▶ the same server, to pass it on
//!                                     ──"no server leads"───────▶ the same server, to wait for a leader
//! ```
//!
//! A request may reach a leader more than once. Requests are idempotent, and the first response
//! counts.

use alloc::vec::Vec;

use specs::backoff::Backoff;
use specs::unit::{Instant, Millis};

/// The shortest and the longest timeout before the other servers are tried.
const PATIENCE: (Millis, Millis) = (Millis(250), Millis(1_000));
/// The timeout as a multiple of the usual response time.
const PATIENCE_FACTOR: u64 = 4;
/// The back-off before a server that refused is tried again.
const BACKOFF: Backoff = Backoff { base: Millis(50), cap: Millis(400) };
/// The duration of silence that is reported for an unreachable server.
const LOST: Millis = Millis(60_000);

/// The usual response time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Pace {
    /// Eight times the moving average, so that small spans are not rounded away.
    eightfold: u64,
}

impl Pace {
    /// Records a response time.
    pub fn hear(&mut self, span: Millis) {
        let span = span.0.min(PATIENCE.1.0);
        self.eightfold = self.eightfold - self.eightfold / 8 + span;
    }

    /// The timeout before the other servers are tried.
    #[must_use]
    pub fn patience(self) -> Millis {
        Millis(self.eightfold / 8 * PATIENCE_FACTOR).clamp(PATIENCE.0, PATIENCE.1)
    }
}

/// How a server is to handle the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// Respond if it is the leader, and otherwise redirect immediately.
    Direct,
    /// Forward it to a leader that the caller cannot reach, waiting for an election if necessary.
    Through,
}

/// A request to send now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ask {
    pub server: usize,
    pub way: Way,
}

impl Ask {
    fn direct(server: usize) -> Self {
        Self { server, way: Way::Direct }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    New,
    Asked {
        at: Instant,
        way: Way,
    },
    /// It does not lead, and may have named the leader.
    Refused {
        at: Instant,
        leader: Option<usize>,
    },
    /// It has no connection, and was not dialed.
    Skipped,
    Lost,
}

#[derive(Debug, Clone, Copy)]
struct Server {
    place: Place,
    refusals: u32,
    /// False if its release cannot forward requests.
    passes_on: bool,
}

impl Server {
    const NEW: Self = Self { place: Place::New, refusals: 0, passes_on: true };

    fn ready_at(&self, refused_at: Instant) -> Instant {
        refused_at.after(BACKOFF.pause(self.refusals.saturating_sub(1)))
    }
}

/// The leader discovery of one request. Servers are numbered from zero.
#[derive(Debug, Clone)]
pub struct Search {
    patience: Millis,
    favourite: usize,
    servers: Vec<Server>,
    /// The request goes to all servers from now on.
    is_wide: bool,
}

impl Search {
    /// Begins with `favourite`.
    #[must_use]
    pub fn new(servers: usize, favourite: usize, patience: Millis) -> Self {
        Self { patience, favourite, servers: alloc::vec![Server::NEW; servers], is_wide: false }
    }

    /// One more server is known.
    pub fn grow(&mut self, servers: usize) {
        self.servers.resize(servers.max(self.servers.len()), Server::NEW);
    }

    /// A server does not lead. `leader` is the one that it named.
    pub fn handle_refusal(&mut self, now: Instant, server: usize, leader: Option<usize>) {
        let leader = leader.filter(|leader| *leader != server && *leader < self.servers.len());
        if let Some(it) = self.servers.get_mut(server) {
            it.refusals = it.refusals.saturating_add(1);
            it.place = Place::Refused { at: now, leader };
        }
    }

    /// Records that a server cannot forward requests.
    pub fn handle_unable(&mut self, now: Instant, server: usize) {
        if let Some(it) = self.servers.get_mut(server) {
            it.passes_on = false;
        }
        self.handle_refusal(now, server, None);
    }

    /// A server is out of reach.
    pub fn handle_lost(&mut self, server: usize) {
        if let Some(it) = self.servers.get_mut(server) {
            it.place = Place::Lost;
        }
    }

    /// A server was not asked, because that needs a new connection. It is asked again if another one
    /// names it as the leader.
    pub fn handle_skipped(&mut self, server: usize) {
        if let Some(it) = self.servers.get_mut(server) {
            it.place = Place::Skipped;
        }
    }

    /// The next server to ask now. Call it until there is none.
    pub fn poll_ask(&mut self, now: Instant) -> Option<Ask> {
        self.is_wide |= self.needs_others(now);
        let ask = self.choose(now)?;
        self.servers.get_mut(ask.server)?.place = Place::Asked { at: now, way: ask.way };
        Some(ask)
    }

    /// The next time at which [`Search::poll_ask`] may return a request if no response arrives.
    #[must_use]
    pub fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        let due = self.servers.iter().filter_map(|it| match it.place {
            Place::New | Place::Skipped | Place::Lost => None,
            Place::Asked { at, .. } => Some(at.after(self.patience)),
            Place::Refused { at, .. } => Some(it.ready_at(at)),
        });
        due.filter(|at| *at > now).min()
    }

    /// The servers that are unreachable or have not responded in time, with the duration of their
    /// silence.
    pub fn unreached(&self, now: Instant) -> impl Iterator<Item = (usize, Millis)> + '_ {
        self.servers.iter().enumerate().filter_map(move |(index, server)| match server.place {
            Place::Skipped | Place::Lost => Some((index, LOST)),
            Place::Asked { at, way: Way::Direct } => {
                (now.since(at) >= self.patience).then(|| (index, now.since(at)))
            }
            Place::New | Place::Asked { way: Way::Through, .. } | Place::Refused { .. } => None,
        })
    }

    /// True if another server has named this one as the leader.
    #[must_use]
    pub fn is_named_leader(&self, server: usize) -> bool {
        let mut places = self.servers.iter().map(|it| it.place);
        places.any(|place| matches!(place, Place::Refused { leader, .. } if leader == Some(server)))
    }

    fn place(&self, server: usize) -> Option<Place> {
        self.servers.get(server).map(|server| server.place)
    }

    fn may_answer(&self, now: Instant, place: Place) -> bool {
        match place {
            Place::Asked { at, .. } => now < at.after(self.patience),
            Place::New | Place::Refused { .. } | Place::Skipped | Place::Lost => false,
        }
    }

    /// True if none of the servers that were asked is likely to help.
    fn needs_others(&self, now: Instant) -> bool {
        let mut places = self.servers.iter().map(|server| server.place);
        if places.clone().all(|place| place == Place::New) {
            return false;
        }
        if places.clone().any(|place| matches!(place, Place::Refused { leader: None, .. })) {
            return true;
        }
        !places.any(|place| match place {
            Place::Refused { leader: Some(leader), .. } => {
                matches!(self.place(leader), Some(Place::New | Place::Skipped))
            }
            Place::New
            | Place::Asked { .. }
            | Place::Refused { .. }
            | Place::Skipped
            | Place::Lost => self.may_answer(now, place),
        })
    }

    fn choose(&self, now: Instant) -> Option<Ask> {
        if self.servers.iter().all(|it| it.place == Place::New) {
            return (0..self.servers.len()).min_by_key(|it| *it != self.favourite).map(Ask::direct);
        }
        // A server that another one named as the leader.
        for it in &self.servers {
            let Place::Refused { at, leader: Some(leader) } = it.place else { continue };
            match self.place(leader) {
                Some(Place::New | Place::Skipped) => return Some(Ask::direct(leader)),
                // It refused before it was named.
                Some(Place::Refused { at: before, .. }) if before < at => {
                    return Some(Ask::direct(leader));
                }
                Some(Place::Asked { .. } | Place::Refused { .. } | Place::Lost) | None => {}
            }
        }
        if self.is_wide
            && let Some(server) = self.servers.iter().position(|it| it.place == Place::New)
        {
            return Some(Ask::direct(server));
        }
        self.servers.iter().enumerate().find_map(|(server, it)| {
            let Place::Refused { at, leader } = it.place else { return None };
            let way = match leader.and_then(|leader| self.place(leader)) {
                Some(Place::Asked { way: Way::Through, .. }) => return None,
                Some(found) if self.may_answer(now, found) => return None,
                Some(Place::Refused { .. } | Place::New | Place::Skipped) => Way::Direct,
                Some(Place::Asked { way: Way::Direct, .. } | Place::Lost) | None => Way::Through,
            };
            let way = if it.passes_on { way } else { Way::Direct };
            let is_first = it.refusals == 1 && way == Way::Through;
            (is_first || now >= it.ready_at(at)).then_some(Ask { server, way })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Millis = Millis(300);

    fn at(millis: u64) -> Instant {
        Instant(1_000 + millis)
    }

    fn asks(search: &mut Search, millis: u64) -> Vec<(usize, Way)> {
        core::iter::from_fn(|| search.poll_ask(at(millis)))
            .map(|ask| (ask.server, ask.way))
            .collect()
    }

    use Way::{Direct, Through};

    #[test]
    fn skipped_server_is_asked_once_it_is_named_as_the_leader() {
        let mut search = Search::new(3, 0, PATIENCE);
        assert_eq!(asks(&mut search, 0), [(0, Direct)]);
        search.handle_lost(0);
        assert_eq!(asks(&mut search, 1), [(1, Direct), (2, Direct)]);
        search.handle_skipped(2);
        assert_eq!(asks(&mut search, 2), []);
        search.handle_refusal(at(3), 1, Some(2));
        assert_eq!(asks(&mut search, 3), [(2, Direct)]);
        search.handle_lost(2);
        assert_eq!(asks(&mut search, 4), [(1, Through)]);
    }

    #[test]
    fn the_others_are_asked_at_the_same_time_after_a_short_silence() {
        let mut search = Search::new(3, 1, PATIENCE);
        assert_eq!(asks(&mut search, 0), [(1, Direct)]);
        assert_eq!(search.poll_timeout(at(0)), Some(at(300)));
        assert_eq!(asks(&mut search, 299), []);
        assert_eq!(asks(&mut search, 300), [(0, Direct), (2, Direct)]);
        search.handle_refusal(at(310), 0, Some(2));
        assert_eq!(asks(&mut search, 310), [], "the leader is being asked");
    }

    #[test]
    fn a_hint_is_followed_at_once() {
        let mut search = Search::new(3, 0, PATIENCE);
        assert_eq!(asks(&mut search, 0), [(0, Direct)]);
        search.handle_refusal(at(1), 0, Some(2));
        assert_eq!(asks(&mut search, 1), [(2, Direct)]);
        assert_eq!(search.unreached(at(1)).count(), 0);
    }

    #[test]
    fn a_hint_to_a_silent_server_counts_for_nothing_and_the_question_goes_through_another() {
        let mut search = Search::new(3, 0, PATIENCE);
        asks(&mut search, 0);
        assert_eq!(asks(&mut search, 300), [(1, Direct), (2, Direct)]);
        search.handle_refusal(at(301), 1, Some(0));
        assert_eq!(asks(&mut search, 301), [(1, Through)]);
        assert_eq!(search.unreached(at(301)).collect::<Vec<_>>(), [(0, Millis(301))]);
        // Another was elected meanwhile, which had refused before.
        search.handle_refusal(at(302), 2, Some(0));
        assert_eq!(asks(&mut search, 302), [(2, Through)]);
        search.handle_refusal(at(800), 1, Some(2));
        assert_eq!(asks(&mut search, 800), [], "the new leader has the question");
    }

    #[test]
    fn a_server_that_refused_and_was_elected_since_is_asked_again_at_once() {
        let mut search = Search::new(3, 0, PATIENCE);
        asks(&mut search, 0);
        asks(&mut search, 300);
        search.handle_refusal(at(301), 2, Some(0));
        search.handle_refusal(at(302), 1, Some(0));
        asks(&mut search, 302);
        search.handle_refusal(at(600), 2, None);
        search.handle_refusal(at(700), 1, Some(2));
        assert_eq!(asks(&mut search, 700), [(2, Direct)]);
    }

    #[test]
    fn while_no_server_leads_all_are_asked_to_wait_for_a_leader() {
        let mut search = Search::new(3, 0, PATIENCE);
        asks(&mut search, 0);
        search.handle_refusal(at(1), 0, None);
        assert_eq!(asks(&mut search, 1), [(1, Direct), (2, Direct), (0, Through)]);
    }

    #[test]
    fn a_server_of_an_earlier_release_is_asked_again_and_again_instead() {
        let mut search = Search::new(2, 0, PATIENCE);
        asks(&mut search, 0);
        asks(&mut search, 300);
        search.handle_refusal(at(301), 1, Some(0));
        assert_eq!(asks(&mut search, 301), [(1, Through)]);
        search.handle_unable(at(302), 1);
        assert_eq!(asks(&mut search, 302), []);
        let next = search.poll_timeout(at(302)).unwrap();
        assert_eq!(next, at(402));
        assert_eq!(search.poll_ask(next), Some(Ask { server: 1, way: Direct }));
    }

    #[test]
    fn a_search_ends_when_all_are_out_of_reach() {
        let mut search = Search::new(2, 1, PATIENCE);
        assert_eq!(asks(&mut search, 0), [(1, Direct)]);
        search.handle_lost(1);
        assert_eq!(asks(&mut search, 0), [(0, Direct)], "without waiting");
        search.handle_lost(0);
        assert_eq!(asks(&mut search, 9_000), []);
        assert_eq!(search.poll_timeout(at(9_000)), None);
    }

    #[test]
    fn refusing_server_is_retried_with_back_off() {
        let mut search = Search::new(1, 0, PATIENCE);
        let mut now = 0;
        let mut count = 0;
        while now < 2_000 {
            count += asks(&mut search, now).len();
            search.handle_refusal(at(now), 0, None);
            now = search.poll_timeout(at(now)).unwrap().since(at(0)).0;
        }
        assert!((5..=9).contains(&count), "{count}");
    }

    #[test]
    fn patience_follows_the_answers() {
        let mut pace = Pace::default();
        assert_eq!(pace.patience(), Millis(250));
        (0..40).for_each(|_| pace.hear(Millis(150)));
        assert!((500..=600).contains(&pace.patience().0), "{pace:?}");
        (0..40).for_each(|_| pace.hear(Millis(60_000)));
        assert_eq!(pace.patience(), Millis(1_000));
    }

    #[test]
    fn numbers_that_make_no_sense_change_nothing() {
        let mut search = Search::new(0, 7, PATIENCE);
        assert_eq!(asks(&mut search, 0), []);
        search.handle_refusal(at(0), 9, Some(9));
        search.handle_lost(9);
        search.grow(1);
        assert_eq!(asks(&mut search, 1), [(0, Direct)]);
        search.handle_refusal(at(1), 0, Some(0));
        assert_eq!(asks(&mut search, 1), [(0, Through)]);
    }
}
