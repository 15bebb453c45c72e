//! Tokens, as people pass them on: `spw1.…` invites a site, `spe1.…` enrols a node, `spl1.…` logs
//! a user in once, and `spa1.…` authenticates a program until it expires.
//!
//! A token pins the key of the inviter's authority, so that it can be redeemed only at that site.
//! It holds a secret that is proved and never sent.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use specs::codec::{Blob, Message};
use specs::id::{SiteId, TokenId};
use specs::unit::Timestamp;
use specs::wire::join::ADDRESSES_MAX;

/// Longest text of a token that is looked at, in bytes.
pub const TOKEN_LEN_MAX: usize = 8 * 1024;

/// Shortest text after a prefix that is taken for the secret part of a token.
const SECRET_LEN_MIN: usize = 32;
/// The beginning of a bearer key for one endpoint.
pub const ENDPOINT_KEY_PREFIX: &str = "spk1.";

/// Replaces the secret part of each token in `text`, so that the text can be logged or shown.
#[must_use]
pub fn hide_tokens(text: &str) -> String {
    let mut hidden = text.to_string();
    let kinds = [TokenKind::Invite, TokenKind::Enrol, TokenKind::Login, TokenKind::Reusable];
    for prefix in kinds.map(TokenKind::prefix).into_iter().chain([ENDPOINT_KEY_PREFIX]) {
        let mut parts = hidden.split(prefix);
        let mut next = parts.next().unwrap_or_default().to_string();
        for part in parts {
            let rest =
                part.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "-_.".contains(c));
            let is_secret = part.len() - rest.len() >= SECRET_LEN_MIN;
            next.extend([prefix, if is_secret { "***" } else { "" }]);
            next.push_str(if is_secret { rest } else { part });
        }
        hidden = next;
    }
    hidden
}

/// The purpose of a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenKind {
    /// Makes a site a peer.
    Invite,
    /// Makes a machine a node.
    Enrol,
    /// Creates one context for a user. Its secret is the seed of a key pair, like that of the next.
    Login,
    /// Authenticates a user any number of times.
    Reusable,
}

impl TokenKind {
    /// The prefix of the token's text.
    #[must_use]
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Invite => "spw1.",
            Self::Enrol => "spe1.",
            Self::Login => "spl1.",
            Self::Reusable => "spa1.",
        }
    }

    fn purpose(self) -> &'static str {
        match self {
            Self::Invite => "invites a site",
            Self::Enrol => "enrols a node",
            Self::Login => "is for `federation login`",
            Self::Reusable => "is for the variable SPILLWAY_TOKEN",
        }
    }
}

/// A token's secret. It has no text: it cannot be printed by accident.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub [u8; 32]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// A parsed token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    pub kind: TokenKind,
    pub id: TokenId,
    pub secret: Secret,
    /// The site that made it.
    pub site: SiteId,
    /// SHA-256 of the public key of that site's authority.
    pub pin: [u8; 32],
    /// Where that site's controllers listen, `host:port`.
    pub addresses: Vec<String>,
    pub expires: Timestamp,
    /// The only site or node that may redeem it, or its user.
    pub bound: Option<String>,
}

/// Why a text is not a token of the kind asked for.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("this is not a token: a token begins with spw1., spe1., spl1. or spa1.")]
    NotAToken,
    #[error("this token was made by a newer version of Spillway")]
    Version,
    #[error("this token enrols a node; to join a site, use one that begins with spw1.")]
    IsEnrol,
    #[error("this token invites a site; to enrol a node, use one that begins with spe1.")]
    IsInvite,
    #[error("this token {}; use one that begins with {}", found.purpose(), wanted.prefix())]
    OtherKind { found: TokenKind, wanted: TokenKind },
    #[error("the token is truncated or mistyped; copy all of it again")]
    Damaged,
    #[error("the token is malformed; ask for a new one")]
    Malformed,
}

mod content {
    //! The content between the prefix and the checksum.

    use alloc::string::String;
    use alloc::vec::Vec;

    use specs::codec::Blob;
    use specs::id::{SiteId, TokenId};
    use specs::unit::Timestamp;

    specs::message! {
        pub struct Content {
            1 => id: TokenId,
            2 => secret: Blob,
            3 => site: SiteId,
            4 => pin: Blob,
            5 => addresses: Vec<String>,
            6 => expires: Timestamp,
            7 => bound: Option<String>,
        }
    }
}
use content::Content;

impl Token {
    /// Reads the text of a token, whatever mail programs and editors put around and between its
    /// letters.
    ///
    /// # Errors
    /// A user-facing description of the error in the text.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        if text.len() > 4 * TOKEN_LEN_MAX {
            return Err(TokenError::NotAToken);
        }
        let text = bare(text);
        if text.len() > TOKEN_LEN_MAX {
            return Err(TokenError::NotAToken);
        }
        let (prefix, digits) = text.split_once('.').ok_or(TokenError::NotAToken)?;
        let kind = match prefix {
            "spw1" => TokenKind::Invite,
            "spe1" => TokenKind::Enrol,
            "spl1" => TokenKind::Login,
            "spa1" => TokenKind::Reusable,
            _ if is_later(prefix) => return Err(TokenError::Version),
            _ => return Err(TokenError::NotAToken),
        };
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(digits).map_err(|_| TokenError::Damaged)?;
        let (content, sum) = bytes.split_last_chunk::<4>().ok_or(TokenError::Damaged)?;
        if checksum(kind, content) != u32::from_be_bytes(*sum) {
            return Err(TokenError::Damaged);
        }
        Content::decode(content)
            .ok()
            .and_then(|content| from_content(kind, content))
            .ok_or(TokenError::Malformed)
    }

    /// Reads the text of a token that must be of one kind.
    ///
    /// # Errors
    /// As [`Token::parse`], or that it is of the other kind.
    pub fn parse_as(kind: TokenKind, text: &str) -> Result<Self, TokenError> {
        let token = Self::parse(text)?;
        match (kind, token.kind) {
            (TokenKind::Invite, TokenKind::Enrol) => Err(TokenError::IsEnrol),
            (TokenKind::Enrol, TokenKind::Invite) => Err(TokenError::IsInvite),
            (wanted, found) if wanted == found => Ok(token),
            (wanted, found) => Err(TokenError::OtherKind { found, wanted }),
        }
    }

    /// The text, with the secret in it: for the operator's eyes alone, never for a log.
    #[must_use]
    pub fn to_text(&self) -> String {
        let content = Content {
            id: self.id,
            secret: Blob(self.secret.0.to_vec()),
            site: self.site.clone(),
            pin: Blob(self.pin.to_vec()),
            addresses: self.addresses.clone(),
            expires: self.expires,
            bound: self.bound.clone(),
        };
        let mut bytes = content.encode();
        bytes.extend(checksum(self.kind, &bytes).to_be_bytes());
        self.kind.prefix().to_string() + &BASE64_URL_SAFE_NO_PAD.encode(bytes)
    }
}

impl FromStr for Token {
    type Err = TokenError;
    fn from_str(text: &str) -> Result<Self, TokenError> {
        Self::parse(text)
    }
}

/// Removes the characters that no token contains: whitespace, the line break marks of mail
/// programs, byte-order marks, and enclosing quotes.
fn bare(text: &str) -> String {
    let lines = text.lines().map(|line| {
        let line = line.trim_start_matches(|c: char| c == '>' || c.is_whitespace());
        line.trim_end().trim_end_matches('=')
    });
    let text: String = lines.flat_map(str::chars).filter(|c| !is_invisible(*c)).collect();
    text.trim_matches(|c| {
        matches!(c, '"' | '\'' | '`' | '<' | '>' | '\u{2018}'..='\u{201f}' | '«' | '»')
    })
    .to_string()
}

fn is_invisible(c: char) -> bool {
    c.is_whitespace()
        || c.is_control()
        || matches!(c, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

fn from_content(kind: TokenKind, content: Content) -> Option<Token> {
    if content.addresses.is_empty() || content.addresses.len() > ADDRESSES_MAX {
        return None;
    }
    Some(Token {
        kind,
        id: content.id,
        secret: Secret(content.secret.0.try_into().ok()?),
        site: content.site,
        pin: content.pin.0.try_into().ok()?,
        addresses: content.addresses,
        expires: content.expires,
        bound: content.bound,
    })
}

fn is_later(prefix: &str) -> bool {
    ["spw", "spe", "spl", "spa"].iter().any(|letters| {
        prefix
            .strip_prefix(letters)
            .is_some_and(|number| number.parse::<u32>().is_ok_and(|n| n > 1))
    })
}

/// CRC-32 over prefix and content. It detects typing errors and provides no security.
fn checksum(kind: TokenKind, content: &[u8]) -> u32 {
    let mut sum = u32::MAX;
    for byte in kind.prefix().bytes().chain(content.iter().copied()) {
        sum ^= u32::from(byte);
        for _ in 0..8 {
            sum = (sum >> 1) ^ (0xedb8_8320 & (sum & 1).wrapping_neg());
        }
    }
    !sum
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::vec;

    use super::*;

    fn token(kind: TokenKind) -> Token {
        Token {
            kind,
            id: TokenId(0x1234),
            secret: Secret([0xa5; 32]),
            site: SiteId::new("berlin").unwrap(),
            pin: [7; 32],
            addresses: vec!["127.0.0.1:7000".into(), "c2.berlin.example:7000".into()],
            expires: Timestamp(1_800_000_000_000),
            bound: Some("giga".into()),
        }
    }

    #[test]
    fn a_token_reads_back_from_its_text() {
        for kind in [TokenKind::Invite, TokenKind::Enrol] {
            let text = token(kind).to_text();
            assert!(text.starts_with(kind.prefix()));
            assert_eq!(Token::parse(&text), Ok(token(kind)));
            assert_eq!(Token::parse(&format!("  {text}\n")), Ok(token(kind)));
        }
    }

    #[test]
    fn a_token_is_read_however_it_was_carried() {
        let text = token(TokenKind::Enrol).to_text();
        let wrapped = |with: &str| {
            let lines = text.as_bytes().chunks(40).map(|line| core::str::from_utf8(line).unwrap());
            lines.collect::<Vec<_>>().join(with)
        };
        let carried = [
            format!("\u{feff}{text}\r\n"),
            format!("\"{text}\""),
            format!(" '{text}' \n"),
            format!("“{text}”"),
            format!("<{text}>"),
            wrapped("\n"),
            wrapped("\r\n"),
            wrapped("=\r\n"),
            format!("> {}", wrapped("\n> ")),
            wrapped("\u{200b}"),
        ];
        for carried in carried {
            assert_eq!(Token::parse(&carried), Ok(token(TokenKind::Enrol)), "{carried}");
        }
    }

    #[test]
    fn every_cut_and_every_wrong_character_is_found() {
        let text = token(TokenKind::Invite).to_text();
        for end in 5..text.len() {
            assert_eq!(Token::parse(&text[..end]), Err(TokenError::Damaged), "cut at {end}");
        }
        for at in 5..text.len() {
            let other = if text.as_bytes()[at] == b'A' { "B" } else { "A" };
            let mut wrong = text.clone();
            wrong.replace_range(at..=at, other);
            assert_eq!(Token::parse(&wrong), Err(TokenError::Damaged), "mistyped at {at}");
        }
    }

    #[test]
    fn a_token_does_not_change_its_kind_by_its_prefix() {
        let text = token(TokenKind::Invite).to_text().replace("spw1.", "spe1.");
        assert_eq!(Token::parse(&text), Err(TokenError::Damaged));
    }

    #[test]
    fn the_wrong_kind_is_reported() {
        let invite = token(TokenKind::Invite).to_text();
        assert_eq!(Token::parse_as(TokenKind::Enrol, &invite), Err(TokenError::IsInvite));
        let enrol = token(TokenKind::Enrol).to_text();
        assert_eq!(Token::parse_as(TokenKind::Invite, &enrol), Err(TokenError::IsEnrol));
    }

    #[test]
    fn other_texts_are_told_apart() {
        assert_eq!(Token::parse(""), Err(TokenError::NotAToken));
        assert_eq!(Token::parse("hello.world"), Err(TokenError::NotAToken));
        assert_eq!(Token::parse("spw2.AAAA"), Err(TokenError::Version));
        assert_eq!(Token::parse("spw1.!!"), Err(TokenError::Damaged));
        assert_eq!(Token::parse(&"spw1.".repeat(10_000)), Err(TokenError::NotAToken));
    }

    #[test]
    fn a_forged_content_with_a_right_checksum_is_malformed() {
        let mut bytes = vec![0x12, 0x01, 0x00];
        bytes.extend(checksum(TokenKind::Invite, &bytes).to_be_bytes());
        let text = "spw1.".to_string() + &BASE64_URL_SAFE_NO_PAD.encode(bytes);
        assert_eq!(Token::parse(&text), Err(TokenError::Malformed));
    }

    #[test]
    fn debug_output_does_not_hold_the_secret() {
        let text = format!("{:?}", token(TokenKind::Invite));
        assert!(text.contains("(secret)") && !text.contains("165") && !text.contains("a5"));
    }

    #[test]
    fn the_checksum_is_the_common_crc_32() {
        // Over "spw1." + "23456789": computed with zlib.
        assert_eq!(checksum(TokenKind::Invite, b"23456789"), 0x22ac_d962);
    }
}
