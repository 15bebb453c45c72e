//! The messages that the receiver has not accepted yet.

use std::collections::BTreeMap;

use specs::unit::Timestamp;

use crate::message::Notification;

/// With this many untried messages, the sender stops reading. The site keeps the jobs meanwhile.
const UNTRIED_MAX: usize = 10_000;
/// Beyond this many refused messages, the oldest is dropped.
const REFUSED_MAX: usize = 10_000;
/// The pause doubles from two seconds, so the retries take 36 hours. Even a permanent refusal is
/// retried, because "relaying denied" is one.
const RETRIES_MAX: u32 = 16;
/// A crash repeats at most this many messages.
const BATCH_MAX: usize = 20;

#[derive(Debug)]
pub(crate) enum DeliveryError {
    /// The receiver takes no message.
    Unavailable(String),
    /// The receiver does not take this message.
    Refused(String),
}

specs::message! {
    #[derive(Default)]
    pub struct Outbox {
        1 => last_number: u64,
        2 => untried: BTreeMap<u64, Notification>,
        3 => refused: BTreeMap<u64, RefusedMessage>,
    }

    pub struct RefusedMessage {
        1 => message: Notification,
        2 => refusals: u32,
        3 => due: Timestamp,
    }
}

impl Outbox {
    pub(crate) fn push(&mut self, message: Notification) {
        self.last_number += 1;
        self.untried.insert(self.last_number, message);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.untried.len() >= UNTRIED_MAX
    }

    /// The next messages by their numbers. Untried ones have precedence.
    pub(crate) fn due(&self, at: Timestamp) -> Vec<(u64, Notification)> {
        let due = self.refused.iter().filter(|(_, refused)| refused.due <= at);
        let all =
            self.untried.iter().chain(due.map(|(number, refused)| (number, &refused.message)));
        all.take(BATCH_MAX).map(|(number, message)| (*number, message.clone())).collect()
    }

    pub(crate) fn handle_delivery(&mut self, number: u64) {
        self.untried.remove(&number);
        self.refused.remove(&number);
    }

    /// Returns a message that is given up.
    pub(crate) fn handle_refusal(&mut self, number: u64, at: Timestamp) -> Option<Notification> {
        let mut refused = match self.untried.remove(&number) {
            Some(message) => RefusedMessage { message, refusals: 0, due: at },
            None => self.refused.remove(&number)?,
        };
        if refused.refusals >= RETRIES_MAX {
            return Some(refused.message);
        }
        refused.refusals += 1;
        refused.due = at.plus(Timestamp(1_000 << refused.refusals));
        self.refused.insert(number, refused);
        if self.refused.len() <= REFUSED_MAX {
            return None;
        }
        self.refused.pop_first().map(|(_, oldest)| oldest.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_message_waits_and_is_given_up_at_last() {
        let mut outbox = Outbox::default();
        outbox.push(Notification::default());
        for _ in 0..RETRIES_MAX {
            assert_eq!(outbox.handle_refusal(1, Timestamp(0)), None);
            assert!(outbox.due(Timestamp(0)).is_empty());
            assert_eq!(outbox.due(Timestamp(u64::MAX)).len(), 1);
        }
        assert!(outbox.handle_refusal(1, Timestamp(0)).is_some());
        assert!(outbox.refused.is_empty());
    }

    #[test]
    fn refused_messages_are_limited_and_delay_no_other() {
        let mut outbox = Outbox::default();
        for _ in 0..REFUSED_MAX + 2 {
            outbox.push(Notification::default());
        }
        assert!(outbox.is_full());
        let last = outbox.last_number;
        assert_eq!((1..last).filter_map(|it| outbox.handle_refusal(it, Timestamp(0))).count(), 1);
        assert!(!outbox.is_full());
        assert_eq!(outbox.due(Timestamp(u64::MAX))[0].0, last);
    }
}
