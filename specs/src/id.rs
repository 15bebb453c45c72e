//! Names and numbers of things. A newtype for each, so that no two kinds can be confused.

mod country;
mod spelling;

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt;
use core::hash::{Hash, Hasher};
use core::str::FromStr;

use crate::codec::{DecodeError, Reader, Value, Wire, put_delimited};

pub use country::Country;

/// Longest name of a site, node, user or job, in bytes.
pub const NAME_LEN_MAX: usize = 63;
/// Longest login name on Linux, in bytes.
const UNIX_NAME_LEN_MAX: usize = 255;
/// Longest request id, in bytes.
pub const REQUEST_ID_LEN_MAX: usize = 128;
/// Most names of an account: organisation, project, user, and one to spare.
pub const ACCOUNT_DEPTH_MAX: usize = 4;
/// Longest account, in bytes.
pub const ACCOUNT_LEN_MAX: usize = 127;

/// Text that is not a valid id of the expected kind.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not {article} {kind}{why}{suggestion}")]
pub struct ParseIdError {
    article: &'static str,
    kind: &'static str,
    text: String,
    /// An explanation for cases that the rule does not make obvious; begins with `: `.
    why: &'static str,
    /// Names a valid spelling; begins with `; `.
    suggestion: String,
}

impl ParseIdError {
    #[must_use]
    pub fn new(kind: &'static str, text: &str) -> Self {
        let why = if text.contains("..") && kind.contains("'.'") {
            ": it has two dots in a row"
        } else if text.len() > NAME_LEN_MAX && kind.contains("63") {
            ": it is longer"
        } else if kind.starts_with("job name") && text.parse::<JobId>().is_ok() {
            ": it is a job id"
        } else if text.ends_with(['-', '.']) || text.starts_with(['-', '.']) {
            ": it has to begin and end with a letter or a digit"
        } else {
            ""
        };
        let article = if kind.starts_with(['a', 'e', 'i', 'o']) { "an" } else { "a" };
        Self {
            article,
            kind,
            text: text.chars().take(80).collect(),
            why,
            suggestion: String::new(),
        }
    }

    fn suggesting(self, valid: Option<impl fmt::Display>) -> Self {
        let suggestion = valid.map(|valid| alloc::format!("; try `{valid}`")).unwrap_or_default();
        Self { suggestion, ..self }
    }
}

/// Checks a name that has no type of its own. `kind` lists the allowed characters.
pub(crate) fn check_name(
    kind: &'static str,
    text: &str,
    is_valid: fn(&str) -> bool,
) -> Result<(), ParseIdError> {
    if is_valid(text) {
        return Ok(());
    }
    Err(ParseIdError::new(kind, text).suggesting(spelling::valid(text, is_valid)))
}

fn is_name(text: &str) -> bool {
    is_name_bytes(text.as_bytes())
}

fn is_name_bytes(name: &[u8]) -> bool {
    // A name begins neither with a dot nor with a hyphen.
    let mut previous = b'.';
    for &byte in name {
        if !matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.') || [previous, byte] == *b".." {
            return false;
        }
        previous = byte;
    }
    name.len() <= NAME_LEN_MAX && name.first() != Some(&b'-') && previous.is_ascii_alphanumeric()
}

fn is_dns_label(text: &str) -> bool {
    is_name(text) && !text.contains('.')
}

fn is_job_name(text: &str) -> bool {
    // A name must not hide the job that has it as its id.
    is_name(&text.to_ascii_lowercase().replace('_', "0")) && text.parse::<JobId>().is_err()
}

fn is_account(text: &str) -> bool {
    let mut names = text.as_bytes().split(|byte| *byte == b'/');
    text.len() <= ACCOUNT_LEN_MAX
        && names.by_ref().take(ACCOUNT_DEPTH_MAX).all(is_name_bytes)
        && names.next().is_none()
}

fn is_unix_name(text: &str) -> bool {
    text.len() <= UNIX_NAME_LEN_MAX
        && text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
        && text.bytes().all(|c| c.is_ascii_alphanumeric() || b"_-.@$\\".contains(&c))
}

fn is_request_id(text: &str) -> bool {
    !text.is_empty()
        && text.len() <= REQUEST_ID_LEN_MAX
        && text.bytes().all(|c| c.is_ascii_graphic())
}

/// Names up to this length in bytes are stored inline, in the size of a `String`.
const NAME_ROOM: usize = 22;
/// The inline capacity for a hyphenated UUID.
const REQUEST_ID_ROOM: usize = 38;

/// Text that is stored inline if it is short. A controller holds millions of ids and copies them
/// often.
#[derive(Clone)]
enum Text<const ROOM: usize> {
    Short { len: u8, bytes: [u8; ROOM] },
    Long(Arc<str>),
}

impl<const ROOM: usize> Text<ROOM> {
    fn new(text: &str) -> Self {
        let mut bytes = [0; ROOM];
        match (u8::try_from(text.len()), bytes.get_mut(..text.len())) {
            (Ok(len), Some(room)) => {
                room.copy_from_slice(text.as_bytes());
                Self::Short { len, bytes }
            }
            _ => Self::Long(text.into()),
        }
    }

    fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Short { len, bytes } => bytes.get(..usize::from(*len)).unwrap_or_default(),
            Self::Long(text) => text.as_bytes(),
        }
    }

    fn as_str(&self) -> &str {
        match self {
            Self::Short { .. } => core::str::from_utf8(self.as_bytes()).unwrap_or_default(),
            Self::Long(text) => text,
        }
    }
}

impl<const ROOM: usize> PartialEq for Text<ROOM> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<const ROOM: usize> Eq for Text<ROOM> {}

impl<const ROOM: usize> PartialOrd for Text<ROOM> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<const ROOM: usize> Ord for Text<ROOM> {
    fn cmp(&self, other: &Self) -> Ordering {
        if let Self::Short { len, bytes } = self
            && let Self::Short { len: other_len, bytes: other_bytes } = other
        {
            return compare_padded(bytes, other_bytes).then(len.cmp(other_len));
        }
        self.as_bytes().cmp(other.as_bytes())
    }
}

/// Compares texts that are padded with zeros, eight bytes at a time. Every lookup in a table of ids
/// compares a dozen of them, and a call of `memcmp` costs more than the comparison.
fn compare_padded<const ROOM: usize>(left: &[u8; ROOM], right: &[u8; ROOM]) -> Ordering {
    let mut left_rest = left.as_slice();
    let mut right_rest = right.as_slice();
    while let Some((left_word, left_tail)) = left_rest.split_first_chunk()
        && let Some((right_word, right_tail)) = right_rest.split_first_chunk()
    {
        let order = u64::from_be_bytes(*left_word).cmp(&u64::from_be_bytes(*right_word));
        if order.is_ne() {
            return order;
        }
        left_rest = left_tail;
        right_rest = right_tail;
    }
    last_word(left).cmp(&last_word(right))
}

/// It overlaps the previous word unless the size is a multiple of eight.
fn last_word<const ROOM: usize>(bytes: &[u8; ROOM]) -> u64 {
    const { assert!(ROOM >= 8) };
    bytes.last_chunk().map_or(0, |word| u64::from_be_bytes(*word))
}

impl<const ROOM: usize> Hash for Text<ROOM> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl<const ROOM: usize> fmt::Debug for Text<ROOM> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

macro_rules! names {
    ($( $(#[$meta:meta])* $name:ident[$room:expr], $what:literal, $rule:path; )*) => {$(
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Text<{ $room }>);

        impl $name {
            /// Parses and checks the text.
            ///
            /// # Errors
            /// Text that breaks the rules of this kind.
            pub fn new(text: &str) -> Result<Self, ParseIdError> {
                if $rule(text) {
                    Ok(Self(Text::new(text)))
                } else {
                    let example = Self::similar_to(text).or_else(|| Self::similar_to("name-1"));
                    Err(ParseIdError::new($what, text).suggesting(example))
                }
            }

            /// A valid spelling of the text; none if it has no Latin letter and no digit.
            #[must_use]
            pub fn similar_to(text: &str) -> Option<Self> {
                spelling::valid(text, $rule).map(|valid| Self(Text::new(&valid)))
            }

            #[must_use]
            pub fn as_str(&self) -> &str {
                self.0.as_str()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl Value for $name {
            const WIRE: Wire = Wire::Bytes;
            fn put(&self, out: &mut Vec<u8>) {
                put_delimited(self.0.as_bytes(), out);
            }
            fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
                Self::new(reader.text()?).map_err(|_| DecodeError::Invalid($what))
            }
        }
    )*};
}

names! {
    /// A cluster with its own Raft group and its own trust domain: `berlin`.
    SiteId[NAME_ROOM], "site name (1 to 63 of a-z, 0-9, '-', '.')", is_name;
    /// A machine with an agent, unique within its site: `n01`.
    NodeId[NAME_ROOM], "node name (1 to 63 of a-z, 0-9, '-', '.')", is_name;
    /// A process that stores the files of jobs, unique within its site: `store-1`.
    StoreId[NAME_ROOM], "store name (1 to 63 of a-z, 0-9, '-', '.')", is_name;
    /// An S3 server that a site's stores may use: `aws-frankfurt`.
    EndpointName[NAME_ROOM], "endpoint name (1 to 63 of a-z, 0-9, '-', '.')", is_name;
    /// The name under which the jobs of an account are published: `chat`.
    ExposedName[NAME_ROOM], "endpoint name (1 to 63 of a-z, 0-9, '-')", is_dns_label;
    /// The first DNS label of an endpoint's address: `chat--acme`.
    EndpointLabel[REQUEST_ID_ROOM], "endpoint label (1 to 63 of a-z, 0-9, '-')", is_dns_label;
    /// A person or a service that talks to a site: `admin`.
    UserId[NAME_ROOM], "user name (1 to 63 of a-z, 0-9, '-', '.')", is_name;
    /// A user's name on the nodes: `j_doe`, `JDoe@corp.example`, `CORP\jdoe`.
    UnixName[NAME_ROOM], "Unix name (1 to 255 of A-Z, a-z, 0-9, '_', '-', '.', '@', '$', '\\')", is_unix_name;
    /// A tenant's name for a job; need not be unique.
    JobName[NAME_ROOM], "job name (1 to 63 of A-Z, a-z, 0-9, '_', '-', '.')", is_job_name;
    /// A job name in the alphabet of releases before site version 11. They reject a message with any other name.
    LegacyJobName[NAME_ROOM], "job name (1 to 63 of a-z, 0-9, '-', '.')", is_name;
    /// A kind of GPU: `b200`, `rtx-pro-6000`. Known ones are in [`crate::gpu`].
    GpuClass[NAME_ROOM], "GPU class (1 to 63 of a-z, 0-9, '-', '.')", is_name;
    /// The account that a job is charged to, as a path: `acme/vision/ada`.
    AccountId[REQUEST_ID_ROOM], "account (1 to 4 names of a-z, 0-9, '-', '.' with '/' between)", is_account;
    /// An operator's name for reserved capacity: `acme-demo`.
    ReservationName[NAME_ROOM], "reservation name (1 to 63 of a-z, 0-9, '-', '.')", is_name;
    /// A data set: `acme/corpus-2026`.
    DataName[REQUEST_ID_ROOM], "data set (1 to 4 names of a-z, 0-9, '-', '.' with '/' between)", is_account;
    /// A secret of an account: `HF_TOKEN`.
    SecretName[NAME_ROOM], "secret name (1 to 63 of A-Z, a-z, 0-9, '_', '-', '.')", is_job_name;
    /// Chosen by a client so that a repeated request takes effect once.
    RequestId[REQUEST_ID_ROOM], "request id (1 to 128 printable ASCII characters)", is_request_id;
}

/// Names that are read as they are.
macro_rules! exact {
    ($($name:ident)*) => {$(
        impl FromStr for $name {
            type Err = ParseIdError;
            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                Self::new(text)
            }
        }
    )*};
}

// People write a `GpuClass` in many ways: see `crate::gpu`.
exact! { SiteId NodeId StoreId UserId UnixName JobName AccountId ReservationName DataName RequestId }
exact! { SecretName EndpointName ExposedName EndpointLabel }

impl From<&JobName> for LegacyJobName {
    /// `Align_Reads` becomes `align-reads`.
    fn from(name: &JobName) -> Self {
        let text = name.as_str().to_ascii_lowercase().replace('_', "-");
        let text = text.trim_matches(['-', '.']);
        Self(Text::new(if text.is_empty() { "job" } else { text }))
    }
}

impl AccountId {
    /// True if this account is `other` or one of its sub-accounts.
    #[must_use]
    pub fn is_within(&self, other: &Self) -> bool {
        let rest = self.as_str().strip_prefix(other.as_str());
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// This account and its ancestors, the root first: `acme`, `acme/vision`, `acme/vision/ada`.
    pub fn line(&self) -> impl Iterator<Item = Self> + '_ {
        let text = self.as_str();
        let ends =
            (0..=text.len()).filter(|end| text.as_bytes().get(*end).is_none_or(|it| *it == b'/'));
        // The ancestors of a valid account are valid.
        ends.filter_map(move |end| text.get(..end).map(Text::new).map(Self))
    }
}

macro_rules! wide_ids {
    ($( $(#[$meta:meta])* $name:ident, $prefix:literal; )*) => {$(
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u128);

        impl $name {
            /// The beginning of its text.
            pub const PREFIX: &'static str = $prefix;
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{:032x}"), self.0)
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;
            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                text.strip_prefix($prefix)
                    .filter(|digits| digits.len() == 32 && digits.bytes().all(|c| c.is_ascii_hexdigit()))
                    .and_then(|digits| u128::from_str_radix(digits, 16).ok())
                    .map(Self)
                    .ok_or_else(|| ParseIdError::new(concat!($prefix, "… id"), text))
            }
        }

        impl Value for $name {
            const WIRE: Wire = Wire::Bytes;
            fn put(&self, out: &mut Vec<u8>) {
                self.0.put(out);
            }
            fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
                u128::get(reader).map(Self)
            }
        }
    )*};
}

wide_ids! {
    /// A job, unique everywhere: a version 7 UUID stamped by the home's controller.
    JobId, "job_";
    /// A one-time token of an invitation or an enrolment.
    TokenId, "tok_";
    /// One call between two processes, repeated when the call is repeated.
    CallId, "req_";
    /// A public key: the first half of the SHA-256 of its `SubjectPublicKeyInfo`.
    KeyId, "key_";
    /// A command or a set of forwarded ports in a running job.
    SessionId, "ses_";
}

macro_rules! numbers {
    ($( $(#[$meta:meta])* $name:ident($ty:ty), $prefix:literal; )*) => {$(
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub $ty);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;
            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                let digits = text.strip_prefix($prefix).unwrap_or(text);
                digits
                    .parse()
                    .map(Self)
                    .map_err(|_| ParseIdError::new(stringify!($name), text))
            }
        }

        impl Value for $name {
            const WIRE: Wire = Wire::Varint;
            fn put(&self, out: &mut Vec<u8>) {
                self.0.put(out);
            }
            fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
                <$ty>::get(reader).map(Self)
            }
            fn is_default(&self) -> bool {
                self.0 == 0
            }
            fn absent() -> Option<Self> {
                Some(Self(0))
            }
        }
    )*};
}

numbers! {
    /// A member of a site's Raft group; never reused within a site.
    ControllerId(u64), "c";
    /// The right to run one attempt on named GPUs of nodes; never reused within a site.
    LeaseId(u64), "lease-";
    /// A host's promise of capacity to a home; never reused within the host.
    GrantId(u64), "grant-";
    /// The n-th try of a job, from 1; only grows.
    Epoch(u32), "";
    /// Counts the starts of an agent; only grows.
    Incarnation(u64), "";
    /// A request to an engine for the nodes of one attempt; never reused.
    NodeRequestId(u64), "";
    /// Numbers the states of a site: one more for each applied command.
    Revision(u64), "r";
    /// Numbers the reports of one agent incarnation, or of a host's leader in one term.
    HeartbeatSeq(u64), "q";
    /// A GPU of a node, counted from zero.
    GpuIndex(u16), "";
}
