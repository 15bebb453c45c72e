//! The inputs that a job reads from buckets, and the outputs that it writes to them.

use alloc::format;
use alloc::string::String;
use core::fmt;
use core::str::FromStr;

/// The start of every URL of a bucket.
pub const SCHEME: &str = "s3://";
/// Longest key of an object, in bytes.
pub const KEY_BYTES_MAX: usize = 1_024;
/// The object that the export of a folder writes last.
pub const COMPLETION_MARKER: &str = ".spillway-complete";
/// These schemes are recognized with one slash too, because path libraries drop the second.
const KNOWN_SCHEMES: [&str; 9] = ["s3", "s3a", "gs", "az", "r2", "hf", "http", "https", "file"];

crate::message! {
    /// `s3://BUCKET/KEY`: an object, or the objects below a prefix. It names no endpoint.
    #[derive(PartialOrd, Ord)]
    pub struct BucketUrl {
        1 => bucket: String,
        /// It has no percent-encoding. It names only a prefix if it is empty or ends with a slash.
        2 => key: String,
    }

    /// An input that a store of the home imports before the job is queued.
    pub struct BucketInput {
        1 => from: BucketUrl,
        /// The path in the work folder; empty for the work folder itself.
        2 => to: String,
    }

    /// An output that a store of the home exports after it has arrived.
    pub struct BucketOutput {
        /// One of the job's outputs.
        1 => from: String,
        2 => to: BucketUrl,
    }
}

impl BucketUrl {
    /// The key without a final slash.
    #[must_use]
    pub fn path(&self) -> &str {
        self.key.strip_suffix('/').unwrap_or(&self.key)
    }

    /// True if the URL cannot name a single object.
    #[must_use]
    pub fn is_prefix(&self) -> bool {
        self.key.is_empty() || self.key.ends_with('/')
    }

    /// The URL of `path` below this one.
    #[must_use]
    pub fn join(&self, path: &str) -> Self {
        let slash = if self.is_prefix() { "" } else { "/" };
        Self { bucket: self.bucket.clone(), key: format!("{}{slash}{path}", self.key) }
    }

    /// The prefix to which one element of an array exports.
    #[must_use]
    pub fn of_element(&self, index: u32) -> Self {
        self.join(&format!("{index}/"))
    }

    /// Checks the rules that the types do not enforce.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn check(&self) -> Result<(), String> {
        check_bucket_name(&self.bucket)?;
        if self.key.is_empty() {
            return Ok(());
        }
        check_key(self.path()).map_err(|problem| format!("the key of the URL {problem}"))
    }
}

impl FromStr for BucketUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let rest = text.strip_prefix(SCHEME).ok_or("only `s3://BUCKET/KEY` is supported")?;
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        let url = Self { bucket: bucket.into(), key: key.into() };
        url.check()?;
        Ok(url)
    }
}

impl fmt::Display for BucketUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/{}", self.bucket, self.key)
    }
}

/// True if the writer of `text` meant a URL of any kind, and not a path.
#[must_use]
pub fn is_url(text: &str) -> bool {
    let Some((start, _)) = text.split_once(":/") else { return false };
    let scheme = start.rsplit(['=', ':']).next().unwrap_or(start);
    text.contains("://") || KNOWN_SCHEMES.iter().any(|known| scheme.eq_ignore_ascii_case(known))
}

/// Splits a flag's value of the form `PATH=URL`. Both sides may contain `=`.
#[must_use]
pub fn split_path_and_url(value: &str) -> Option<(&str, &str)> {
    let (start, _) = value.split_once(":/")?;
    let (path, _) = start.rsplit_once('=')?;
    let url = &value[path.len() + 1..];
    is_url(url).then_some((path, url))
}

/// Checks the name of a bucket, which Ceph's `TENANT:` may precede. The error does not repeat it,
/// because it may contain a password.
///
/// # Errors
/// The rule for names.
pub fn check_bucket_name(name: &str) -> Result<(), String> {
    let name = without_tenant(name);
    let is_plain = name.bytes().all(|it| it.is_ascii_alphanumeric() || b".-_".contains(&it));
    let starts_well = name.starts_with(|it: char| it.is_ascii_alphanumeric());
    if is_plain && starts_well && (3..=63).contains(&name.len()) {
        return Ok(());
    }
    Err("a bucket's name has 3 to 63 letters, digits, `.`, `-` or `_`, and no port or login".into())
}

/// Digits after a colon are a port.
fn without_tenant(name: &str) -> &str {
    let Some((tenant, bucket)) = name.split_once(':') else { return name };
    let is_plain = tenant.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_');
    let is_port = bucket.bytes().all(|it| it.is_ascii_digit());
    if is_plain && tenant.len() <= 64 && !is_port { bucket } else { name }
}

/// Checks that a key is also a relative path, and that no HTTP client or server would rewrite it.
///
/// # Errors
/// The rest of a sentence that begins with the key.
pub fn check_key(key: &str) -> Result<(), String> {
    if key.len() > KEY_BYTES_MAX {
        return Err(format!("has more than {KEY_BYTES_MAX} bytes"));
    }
    if key.chars().any(char::is_control) {
        return Err("contains a control character".into());
    }
    match key.split('/').find(|name| matches!(*name, "" | "." | "..")) {
        None => Ok(()),
        Some("") => Err("has an empty component".into()),
        Some(dots) => Err(format!("has the component `{dots}`")),
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn a_url_keeps_its_key_as_written() {
        for text in
            ["s3://data/", "s3://data/a b/ü%20#1", "s3://data/year=2026/a..b/", "s3://lab_2:data/"]
        {
            assert_eq!(text.parse::<BucketUrl>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn a_url_cannot_name_a_host_or_leave_its_bucket() {
        for rest in [
            "",
            "..",
            "host:9000/a",
            "id:pw@data/a",
            "data/../b",
            "data//",
            "data/a//b",
            "a:b:data/",
            "a:../",
        ] {
            assert!(format!("s3://{rest}").parse::<BucketUrl>().is_err(), "{rest}");
        }
    }

    #[test]
    fn each_element_of_an_array_has_its_own_prefix() {
        for [text, key] in [["s3://out", "3/"], ["s3://out/a", "a/3/"], ["s3://out/a/", "a/3/"]] {
            assert_eq!(text.parse::<BucketUrl>().unwrap().of_element(3).key, key);
        }
    }

    #[test]
    fn mistyped_urls_are_not_paths() {
        for text in ["gs://a", "S3://a", "s3:/a", "out=s3:/a", "out:s3://a", "git+ssh://a"] {
            assert!(is_url(text), "{text}");
        }
        for text in ["s3", "12:30/a", "run:/a", "./s3:/a", "/data:/data"] {
            assert!(!is_url(text), "{text}");
        }
    }
}
