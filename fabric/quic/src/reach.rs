//! Resolves `host:port` and connects to the first address that responds.
//!
//! ```text
//!   the address that worked last ─┐
//!   look-up ──IPv6, IPv4, IPv6…───┴─▶ one attempt every 250 ms ──first that is up──▶ Connection
//! ```
//!
//! The race is that of RFC 8305, with QUIC's handshake in place of TCP's. A name server that does not
//! answer delays nothing as long as an address that worked before still does.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::pin::pin;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use specs::fault::{Fault, FaultCode};
use specs::site::each_address;
use specs::unit::Millis;

use crate::connection::Connection;
use crate::endpoint::{ConnectError, Endpoint};
use crate::verify::Expect;

/// The wait before the next address is tried as well.
pub(crate) const ATTEMPT_GAP: Millis = Millis(250);
/// How long a look-up may take: two name servers that are asked twice each.
const LOOKUP_SPAN: Millis = Millis(20_000);
/// Addresses of one name that are tried.
const ADDRESSES_MAX: usize = 16;

/// The expected identity could not be reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unreached {
    /// The target, `host:port`.
    pub name: String,
    /// The address that `error` is about; none if the name has none.
    pub address: Option<SocketAddr>,
    pub error: ConnectError,
}

impl std::fmt::Display for Unreached {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { name, address, error } = self;
        write!(f, "cannot connect to {name}")?;
        if let Some(address) = address.map(|it| it.to_string()).filter(|it| it != name) {
            write!(f, " ({address})")?;
        }
        let over = if *error == ConnectError::Timeout { " over UDP" } else { "" };
        write!(f, "{over}: {error}")
    }
}

impl std::error::Error for Unreached {}

impl Unreached {
    /// The fault to return to the original caller.
    #[must_use]
    pub fn into_fault(self) -> Fault {
        match self.error.code() {
            Ok(code) => Fault::new(code, self.to_string()),
            Err(fault) => fault,
        }
    }

    /// True if the other side is there and refuses, or this side refuses it.
    #[must_use]
    pub fn is_refusal(&self) -> bool {
        self.error.code() != Ok(FaultCode::Unreachable)
    }
}

/// The results of the attempts so far.
struct Attempts {
    name: String,
    tried: Vec<SocketAddr>,
    waiting: VecDeque<SocketAddr>,
    failed: Option<Unreached>,
}

impl Attempts {
    fn add(&mut self, addresses: impl IntoIterator<Item = SocketAddr>) {
        for address in addresses {
            let is_known = self.tried.contains(&address) || self.waiting.contains(&address);
            if !is_known && self.tried.len() + self.waiting.len() < ADDRESSES_MAX {
                self.waiting.push_back(address);
            }
        }
    }

    fn next(&mut self) -> Option<SocketAddr> {
        let address = self.waiting.pop_front()?;
        self.tried.push(address);
        Some(address)
    }

    /// Records a failure. An explicit error takes precedence over a timeout.
    fn fail(&mut self, address: Option<SocketAddr>, error: ConnectError) {
        let failed = Unreached { name: self.name.clone(), address, error };
        let is_better = self.failed.as_ref().is_none_or(|known| {
            failed.is_refusal() || (!known.is_refusal() && failed.address.is_some())
        });
        if is_better {
            self.failed = Some(failed);
        }
    }

    fn outcome(self) -> Unreached {
        let error = ConnectError::Unnamed("the name has no address".into());
        self.failed.unwrap_or(Unreached { name: self.name, address: None, error })
    }
}

impl Endpoint {
    /// Connects to the expected identity at `host:port`, or at one of a comma-separated list. The
    /// class is sent to the other side, so that it can use the connection for the same traffic.
    ///
    /// # Errors
    /// No address answers, or one side does not trust the other.
    pub async fn reach(
        &self,
        names: &str,
        expect: &Expect,
        class: &'static str,
    ) -> Result<Connection, Unreached> {
        let mut dials = FuturesUnordered::new();
        for (nth, name) in (0..).zip(each_address(names)) {
            dials.push(async move {
                if nth > 0 {
                    self.env().sleep(ATTEMPT_GAP.times(nth)).await;
                }
                self.reach_one(name, expect, class).await
            });
        }
        let mut failed: Option<Unreached> = None;
        while let Some(outcome) = dials.next().await {
            match outcome {
                Ok(connection) => return Ok(connection),
                Err(unreached) => {
                    if failed.as_ref().is_none_or(|known| !known.is_refusal()) {
                        failed = Some(unreached);
                    }
                }
            }
        }
        let error = ConnectError::Unnamed("there is no address".into());
        Err(failed.unwrap_or(Unreached { name: names.to_owned(), address: None, error }))
    }

    async fn reach_one(
        &self,
        name: &str,
        expect: &Expect,
        class: &'static str,
    ) -> Result<Connection, Unreached> {
        let env = self.env();
        let literal = name.parse::<SocketAddr>().ok();
        let mut attempts = Attempts {
            name: name.to_owned(),
            tried: Vec::new(),
            waiting: VecDeque::new(),
            failed: None,
        };
        attempts.add(literal.or_else(|| self.names().get(name)));
        let mut look_up = pin!(env.timeout(LOOKUP_SPAN, env.sockets.resolve(name)));
        let mut is_looking = literal.is_none();
        let mut dials = FuturesUnordered::new();
        let mut is_due = true;
        loop {
            if (is_due || dials.is_empty())
                && let Some(address) = attempts.next()
            {
                if self.is_itself(address) {
                    attempts.fail(Some(address), ConnectError::Itself);
                    continue;
                }
                is_due = false;
                dials.push(async move {
                    (address, self.connect_for(address, expect.clone(), class).await)
                });
            }
            if dials.is_empty() && !is_looking {
                return Err(attempts.outcome());
            }
            tokio::select! {
                biased;
                Some((address, outcome)) = dials.next() => match outcome {
                    Ok(connection) => {
                        self.names().note(name, address);
                        return Ok(connection);
                    }
                    Err(error) => {
                        is_due = true;
                        attempts.fail(Some(address), error);
                    }
                },
                found = &mut look_up, if is_looking => {
                    is_looking = false;
                    match found {
                        Ok(Ok(found)) => attempts.add(by_turns(found)),
                        Ok(Err(error)) => {
                            let why = format!("the name cannot be looked up: {error}");
                            attempts.fail(None, ConnectError::Unnamed(why));
                        }
                        Err(_) => {
                            let why = "the name servers do not answer".into();
                            attempts.fail(None, ConnectError::Unnamed(why));
                        }
                    }
                }
                () = env.sleep(ATTEMPT_GAP), if !is_due => is_due = true,
            }
        }
    }
}

/// Interleaves the address families, so that a broken family costs one attempt.
fn by_turns(found: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let is_first_v6 = found.first().is_some_and(SocketAddr::is_ipv6);
    let (first, second): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|address| address.is_ipv6() == is_first_v6);
    let mut second = second.into_iter();
    let mut turns = Vec::new();
    for address in first {
        turns.push(address);
        turns.extend(second.next());
    }
    turns.extend(second);
    turns
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn families_take_turns_and_the_first_found_begins() {
        let found = addresses(&["[fd00::1]:1", "[fd00::2]:1", "10.0.0.1:1", "10.0.0.2:1"]);
        let expected = addresses(&["[fd00::1]:1", "10.0.0.1:1", "[fd00::2]:1", "10.0.0.2:1"]);
        assert_eq!(by_turns(found), expected);
        let one = addresses(&["10.0.0.1:1", "10.0.0.2:1"]);
        assert_eq!(by_turns(one.clone()), one);
        assert!(by_turns(Vec::new()).is_empty());
    }

    #[test]
    fn unreachable_error_names_the_address_and_reason() {
        let text = |name: &str, address: Option<&str>, error| {
            let address = address.map(|it| it.parse().unwrap());
            Unreached { name: name.into(), address, error }.to_string()
        };
        let at = Some("10.1.0.2:7101");
        assert_eq!(
            text("10.1.0.2:7101", at, ConnectError::Timeout),
            "cannot connect to 10.1.0.2:7101 over UDP: no answer in 3 s"
        );
        assert_eq!(
            text("giga:7201", at, ConnectError::Closed),
            "cannot connect to giga:7201 (10.1.0.2:7101): the other side accepts no connections at \
             the moment"
        );
    }
}
