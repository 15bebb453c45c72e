//! The names of container images, in the syntax of `docker pull`.

use alloc::format;
use alloc::string::String;
use core::fmt;
use core::str::FromStr;

/// Longest value of `spec.run.image`, in bytes.
pub const IMAGE_BYTES_MAX: usize = 1_024;
/// The registry of names that have none.
pub const DOCKER_HUB: &str = "docker.io";

/// Other names of Docker Hub.
const DOCKER_HUB_ALIASES: [&str; 3] =
    ["index.docker.io", "registry-1.docker.io", "registry.hub.docker.com"];
/// Longest registry and repository together, as registries limit them.
const NAME_BYTES_MAX: usize = 255;
const TAG_BYTES_MAX: usize = 128;
const SHA256_DIGITS: usize = 64;
const SHA512_DIGITS: usize = 128;

/// Where a node gets an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImageSource {
    Registry(ImageReference),
    Archive(ImageArchive),
    /// The images of the node's Docker daemon.
    DockerDaemon(ImageReference),
}

/// An image in a registry, with all defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageReference {
    /// As [`registry_host`] returns it.
    pub registry: String,
    pub repository: String,
    pub version: ImageVersion,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImageVersion {
    Tag(String),
    /// Such as `sha256:…`. A tag beside a digest has no effect.
    Digest(String),
}

/// An image in a tar file on the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageArchive {
    /// `oci-archive`, or `docker-archive` for the output of `docker save`.
    pub format: &'static str,
    pub path: String,
    /// Selects one of several images in the file; empty for its only image.
    pub name: String,
}

impl ImageSource {
    /// The registry whose login applies.
    #[must_use]
    pub fn registry(&self) -> Option<&str> {
        match self {
            Self::Registry(reference) => Some(&reference.registry),
            Self::Archive(_) | Self::DockerDaemon(_) => None,
        }
    }
}

impl FromStr for ImageSource {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.len() > IMAGE_BYTES_MAX {
            return Err(format!("is longer than {IMAGE_BYTES_MAX} bytes"));
        }
        if text.chars().any(char::is_control) {
            return Err("contains a control character".into());
        }
        for format in ["oci-archive", "docker-archive"] {
            if let Some(rest) = text.strip_prefix(format).and_then(|it| it.strip_prefix(':')) {
                return ImageArchive::parse(format, rest).map(Self::Archive);
            }
        }
        if let Some(name) = text.strip_prefix("docker-daemon:") {
            return name.parse().map(Self::DockerDaemon);
        }
        text.strip_prefix("docker://").unwrap_or(text).parse().map(Self::Registry)
    }
}

impl ImageArchive {
    fn parse(format: &'static str, text: &str) -> Result<Self, String> {
        let (path, name) = text.split_once(':').unwrap_or((text, ""));
        if !path.starts_with('/') {
            return Err(format!("`{format}:` needs an absolute path on the node"));
        }
        Ok(Self { format, path: path.into(), name: name.into() })
    }
}

impl ImageReference {
    /// The same repository at that digest.
    #[must_use]
    pub fn with_digest(&self, digest: &str) -> Self {
        Self { version: ImageVersion::Digest(digest.into()), ..self.clone() }
    }
}

impl FromStr for ImageReference {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        check_common_mistakes(text)?;
        let (tagged, digest) = match text.split_once('@') {
            Some((tagged, digest)) => (tagged, Some(digest)),
            None => (text, None),
        };
        let (name, tag) = match tagged.rsplit_once(':') {
            Some((name, tag)) if !tag.contains('/') => (name, tag),
            Some(_) | None => (tagged, "latest"),
        };
        if name.len() > NAME_BYTES_MAX {
            return Err(format!("the name is longer than {NAME_BYTES_MAX} bytes"));
        }
        let (registry, path) = match name.split_once('/') {
            Some((first, path)) if is_registry(first) => (registry_host(first)?, path),
            Some(_) | None => (DOCKER_HUB.into(), name),
        };
        check_repository(path)?;
        check_tag(tag)?;
        let is_official = registry == DOCKER_HUB && !path.contains('/');
        let repository = if is_official { format!("library/{path}") } else { path.into() };
        let version = match digest {
            Some(digest) if is_digest(digest) => ImageVersion::Digest(digest.into()),
            Some(_) => return Err("a digest is `sha256:` and 64 hexadecimal digits".into()),
            None => ImageVersion::Tag(tag.into()),
        };
        Ok(Self { registry, repository, version })
    }
}

impl fmt::Display for ImageReference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { registry, repository, version } = self;
        match version {
            ImageVersion::Tag(tag) => write!(f, "{registry}/{repository}:{tag}"),
            ImageVersion::Digest(digest) => write!(f, "{registry}/{repository}@{digest}"),
        }
    }
}

/// The canonical name of a registry: `host` or `host:port`, in lower case. Like `docker login`,
/// this also accepts a URL.
///
/// # Errors
/// The text names no registry.
pub fn registry_host(text: &str) -> Result<String, String> {
    let bare = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    let (host, path) = bare.unwrap_or(text).split_once('/').unwrap_or((bare.unwrap_or(text), ""));
    if !["", "v1", "v2"].contains(&path.trim_end_matches('/')) {
        return Err(format!("a login is for a whole registry; write `{host}`"));
    }
    if !is_registry(host) || !is_host_with_port(host) {
        return Err(format!("`{host}` is not a registry, such as `nvcr.io` or `localhost:5000`"));
    }
    let host = host.to_ascii_lowercase();
    Ok(if DOCKER_HUB_ALIASES.contains(&host.as_str()) { DOCKER_HUB.into() } else { host })
}

/// True for `sha256:…` and `sha512:…`.
#[must_use]
pub fn is_digest(text: &str) -> bool {
    match text.split_once(':') {
        Some(("sha256", digits)) => is_hex(digits, SHA256_DIGITS),
        Some(("sha512", digits)) => is_hex(digits, SHA512_DIGITS),
        Some(_) | None => false,
    }
}

/// True for the id of an image: the SHA-256 of its configuration, without a prefix.
#[must_use]
pub fn is_image_id(text: &str) -> bool {
    is_hex(text, SHA256_DIGITS)
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|c| matches!(c, b'0'..=b'9' | b'a'..=b'f'))
}

fn check_common_mistakes(text: &str) -> Result<(), String> {
    if text.is_empty() {
        return Err("names no image".into());
    }
    if text.ends_with(".sif") || text.ends_with(".sqsh") {
        return Err("files of Apptainer and Enroot are not OCI images; name the image that the \
                    file was made from"
            .into());
    }
    if text.starts_with(['/', '.', '~']) {
        return Err("a file is named as `oci-archive:/path` or `docker-archive:/path`".into());
    }
    if let Some((scheme, _)) = text.split_once("://") {
        return Err(format!("the name of an image has no `{scheme}://`"));
    }
    if text.contains('#') {
        return Err("write `/` instead of `#` after the registry".into());
    }
    if is_image_id(text.strip_prefix("sha256:").unwrap_or(text)) {
        return Err("an image id is known on one machine only; write `NAME@sha256:DIGEST`".into());
    }
    Ok(())
}

/// Docker takes the first component of a name as a registry only if it cannot be a user's name.
fn is_registry(component: &str) -> bool {
    component.contains(['.', ':']) || component == "localhost"
}

fn is_host_with_port(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port),
        Some(_) | None => (text, "443"),
    };
    let is_port = !port.starts_with('+') && port.parse::<u16>().is_ok_and(|port| port > 0);
    if let Some(address) = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
        return is_port && address.parse::<core::net::Ipv6Addr>().is_ok();
    }
    is_port && host.len() <= NAME_BYTES_MAX && host.split('.').all(is_host_label)
}

fn is_host_label(label: &str) -> bool {
    !label.is_empty()
        && !label.starts_with('-')
        && !label.ends_with('-')
        && label.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-')
}

fn check_repository(path: &str) -> Result<(), String> {
    if path.bytes().any(|c| c.is_ascii_uppercase()) {
        return Err(format!(
            "the repository `{path}` has to be in lower case; try `{}`",
            path.to_ascii_lowercase().replace(' ', "-")
        ));
    }
    if !path.split('/').all(is_path_component) {
        return Err(format!(
            "`{path}` is not a repository: letters and digits, separated by `/`, `.`, `_` or `-`"
        ));
    }
    Ok(())
}

fn is_path_component(text: &str) -> bool {
    let mut separators = text.split(|c: char| c.is_ascii_alphanumeric());
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.ends_with(|c: char| c.is_ascii_alphanumeric())
        && separators.all(|it| matches!(it, "." | "_" | "__") || it.bytes().all(|c| c == b'-'))
}

fn check_tag(tag: &str) -> Result<(), String> {
    let is_valid = (1..=TAG_BYTES_MAX).contains(&tag.len())
        && !tag.starts_with(['.', '-'])
        && tag.bytes().all(|c| c.is_ascii_alphanumeric() || matches!(c, b'_' | b'.' | b'-'));
    if is_valid {
        return Ok(());
    }
    Err(format!("`{tag}` is not a tag: 1 to {TAG_BYTES_MAX} letters, digits, `_`, `.` or `-`"))
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    fn canonical(text: &str) -> String {
        match text.parse() {
            Ok(ImageSource::Registry(reference)) => reference.to_string(),
            other => panic!("{text}: {other:?}"),
        }
    }

    #[test]
    fn names_get_the_defaults_of_docker() {
        for (text, expected) in [
            ("ubuntu", "docker.io/library/ubuntu:latest"),
            ("python:3.12", "docker.io/library/python:3.12"),
            ("pytorch/pytorch", "docker.io/pytorch/pytorch:latest"),
            ("docker://index.docker.io/ubuntu:24.04", "docker.io/library/ubuntu:24.04"),
            ("nvcr.io/nvidia/pytorch:25.01-py3", "nvcr.io/nvidia/pytorch:25.01-py3"),
            ("localhost/a__b/c--d", "localhost/a__b/c--d:latest"),
            ("Registry.Example:5000/a", "registry.example:5000/a:latest"),
            ("registry:5000/a:V_1", "registry:5000/a:V_1"),
            ("[::1]:5000/a", "[::1]:5000/a:latest"),
        ] {
            assert_eq!(canonical(text), expected);
        }
        let digest = format!("sha256:{}", "0a".repeat(32));
        assert_eq!(canonical(&format!("a/b:1@{digest}")), format!("docker.io/a/b@{digest}"));
    }

    #[test]
    fn invalid_names_are_explained() {
        let id = "0a".repeat(32);
        for (text, part) in [
            ("", "names no image"),
            ("PyTorch/pytorch", "lower case"),
            ("ubuntu:", "not a tag"),
            ("ubuntu 24.04", "not a repository"),
            ("--help", "not a repository"),
            ("a//b", "not a repository"),
            ("a@sha256:12", "64 hexadecimal"),
            ("https://nvcr.io/a", "no `https://`"),
            ("nvcr.io#nvidia/pytorch", "instead of `#`"),
            ("/data/torch.sif", "Apptainer"),
            ("./image.tar", "oci-archive:/path"),
            ("oci-archive:image.tar", "absolute path"),
            ("host:port/a", "not a registry"),
            ("ubuntu\n", "control character"),
            (id.as_str(), "image id"),
        ] {
            let error = text.parse::<ImageSource>().unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    #[test]
    fn archives_have_a_path_and_an_optional_name() {
        let archive =
            ImageArchive { format: "oci-archive", path: "/a b.tar".into(), name: "x:1".into() };
        assert_eq!("oci-archive:/a b.tar:x:1".parse(), Ok(ImageSource::Archive(archive)));
    }

    #[test]
    fn registries_have_one_name() {
        for text in ["docker.io", "https://index.docker.io/v1/", "Registry-1.docker.io"] {
            assert_eq!(registry_host(text).as_deref(), Ok(DOCKER_HUB));
        }
        for text in ["", "acme", "ghcr.io/acme", "a.b:0", "a..b", "u:p@a.b"] {
            assert!(registry_host(text).is_err(), "{text}");
        }
    }
}
