//! Errors that cross a process boundary: a stable code, texts for users, and a detail for programs.

use alloc::boxed::Box;
use alloc::string::String;
use core::fmt;

use crate::codec::{Blob, Message};
use crate::id::ControllerId;
use crate::released;
use crate::unit::Millis;

crate::enumeration! {
    /// The stable code of a fault. The text is what users see in `code=…`; the exit code of a
    /// command follows from it ([`FaultCode::exit_code`]).
    pub enum FaultCode {
        1 => Internal = "internal",
        2 => InvalidArgument = "invalid-argument",
        3 => NotFound = "not-found",
        4 => Forbidden = "forbidden",
        5 => Conflict = "conflict",
        6 => Unplaceable = "unplaceable",
        7 => Unreachable = "unreachable",
        8 => OutcomeUnknown = "outcome-unknown",
        /// The receiver is not the leader and knows no leader. Retryable.
        9 => NotLeader = "not-leader",
        /// The method is unknown to this version.
        10 => Unimplemented = "unimplemented",
        /// The deadline passed before an answer came.
        11 => Timeout = "timeout",
        /// The receiver has reached a limit. Retryable.
        12 => Busy = "busy",
        /// The site's log cannot be written because its disk is full.
        13 => DiskFull = "disk-full",
        14 => TokenExpired = "token-expired",
        15 => TokenUsed = "token-used",
        16 => TokenInvalid = "token-invalid",
        /// The two sides speak no common version of the protocol.
        17 => VersionMismatch = "version-mismatch",
    }
}

impl FaultCode {
    /// The exit code of a command that ends with this fault.
    #[must_use]
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Internal | Self::Unimplemented | Self::VersionMismatch | Self::DiskFull => 1,
            Self::InvalidArgument => 2,
            Self::NotFound => 3,
            Self::Forbidden | Self::TokenInvalid => 4,
            Self::Conflict | Self::TokenExpired | Self::TokenUsed => 5,
            Self::Unplaceable => 6,
            Self::Unreachable | Self::NotLeader | Self::Timeout | Self::Busy => 7,
            Self::OutcomeUnknown => 8,
        }
    }

    /// True if the same request may succeed when it is sent again, unchanged, a little later.
    #[must_use]
    pub fn is_retryable(self) -> bool {
        match self {
            Self::Unreachable
            | Self::NotLeader
            | Self::Timeout
            | Self::Busy
            | Self::DiskFull
            | Self::OutcomeUnknown => true,
            Self::Internal
            | Self::InvalidArgument
            | Self::NotFound
            | Self::Forbidden
            | Self::Conflict
            | Self::Unplaceable
            | Self::Unimplemented
            | Self::TokenExpired
            | Self::TokenUsed
            | Self::TokenInvalid
            | Self::VersionMismatch => false,
        }
    }
}

crate::message! {
    /// A rejection or a failure, as the caller receives it.
    #[derive(Hash)]
    pub struct Fault {
        1 => code: FaultCode,
        /// The attempted action and why it did not work, in lower case, without a full stop.
        2 => message: String,
        /// What the user should do next; may be empty.
        3 => hint: String,
        /// Read it with [`Fault::detail`]. It stays encoded, so that a variant of a later release
        /// fails no message and is forwarded unchanged.
        4 => encoded_detail: Option<Box<Blob>>,
    }

    /// The leader to which a controller redirects a caller.
    pub struct Redirect {
        /// Early releases do not send it.
        1 => id: Option<ControllerId>,
        /// Separated by commas.
        2 => addresses: String,
    }

    /// A call that the caller's role does not allow.
    pub struct RefusedCall {
        1 => caller: String,
        /// The method's stable name, such as `job.submit`.
        2 => method: String,
    }
}

crate::choice! {
    /// What a program needs to know about a fault besides its code.
    pub enum FaultDetail {
        1 => Redirect(Redirect),
        /// The receiver is overloaded, and asks for this pause.
        2 => RetryAfter(Millis),
        /// A home has already recorded a later report of this host.
        3 => StaleReport(()),
        4 => RefusedCall(RefusedCall),
        /// A job names no account, and this user has no default account.
        5 => NoDefaultAccount(String),
        /// No controller of the client's context has answered.
        6 => NoAnswer(()),
    }
}

impl Fault {
    #[must_use]
    pub fn new(code: FaultCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: String::new(), encoded_detail: None }
    }

    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = hint.into();
        self
    }

    /// Adds a detail. If earlier releases read it from the message or the hint, replaces that text.
    #[must_use]
    pub fn with_detail(mut self, detail: &FaultDetail) -> Self {
        released::write_detail(&mut self, detail);
        self.encoded_detail = Some(Box::new(Blob(detail.encode())));
        self
    }

    /// A fault whose message follows from its detail.
    #[must_use]
    pub fn of(code: FaultCode, detail: &FaultDetail) -> Self {
        Self::new(code, "").with_detail(detail)
    }

    /// The detail, also of a fault that an earlier release has sent or forwarded.
    #[must_use]
    pub fn detail(&self) -> Option<FaultDetail> {
        let known = self.encoded_detail.as_ref().and_then(|it| FaultDetail::decode(&it.0).ok());
        known.or_else(|| released::read_detail(self))
    }

    /// Sets the pause after which the caller is to try again.
    #[must_use]
    pub fn with_retry_after(self, pause: Millis) -> Self {
        self.with_detail(&FaultDetail::RetryAfter(pause))
    }

    #[must_use]
    pub fn retry_after(&self) -> Option<Millis> {
        let FaultDetail::RetryAfter(pause) = self.detail()? else { return None };
        Some(pause)
    }

    /// Names the leader that the caller is to try next.
    #[must_use]
    pub fn with_redirect(self, id: ControllerId, addresses: String) -> Self {
        self.with_detail(&FaultDetail::Redirect(Redirect { id: Some(id), addresses }))
    }

    /// The leader that a `not-leader` fault names.
    #[must_use]
    pub fn redirect(&self) -> Option<Redirect> {
        let FaultDetail::Redirect(redirect) = self.detail()? else { return None };
        (self.code == FaultCode::NotLeader).then_some(redirect)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.message, self.code)
    }
}

impl core::error::Error for Fault {}
