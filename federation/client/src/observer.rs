//! Progress and warnings of a client.

use fabric_quic::pki::Credentials;

/// Receives the messages of a client that are meant for a person.
pub trait Observer: Send + Sync {
    /// Progress, a warning or a hint. It may have several lines.
    fn note(&self, text: &str);

    /// The site has accepted a change, so the work may be unsafe to repeat.
    fn changed(&self) {}

    /// The client has renewed its certificate, which it keeps only in memory.
    fn renewed(&self, _credentials: &Credentials) {}

    /// The site has controllers at these addresses, which the client did not know.
    fn found_controllers(&self, _addresses: &[String]) {}
}

/// Discards all messages.
pub struct Unobserved;

impl Observer for Unobserved {
    fn note(&self, _text: &str) {}
}
