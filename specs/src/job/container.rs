//! The container of a job: its image, its mounts and its user.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use super::image::ImageSource;
use super::{JobSpec, JobSpecError};

/// Most mounts of a job.
pub const MOUNTS_MAX: usize = 64;
/// Most bytes of all mounts together.
pub const MOUNTS_BYTES_MAX: usize = 8_192;
/// A single job with an image may set this variable itself, to repeat an element of an array.
pub const ARRAY_INDEX_VARIABLE: &str = "SPILLWAY_ARRAY_INDEX";
/// Every container has its own of these.
const RESERVED_TARGETS: [&str; 3] = ["/dev", "/proc", "/sys"];

crate::message! {
    pub struct ContainerSpec {
        /// An [`ImageSource`], as the job's file has it.
        1 => image: String,
        /// Each is a [`Mount`].
        2 => mounts: Vec<String>,
        /// The tasks have the id of the job's user inside the container too, instead of root's.
        3 => keeps_user: bool,
    }
}

/// A file or directory of the node that a container gets: `SOURCE[:TARGET][:ro|rw]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    pub source: String,
    pub target: String,
    pub is_read_only: bool,
}

impl ContainerSpec {
    /// A container of that image, with no optional field set.
    #[must_use]
    pub fn of(image: impl Into<String>) -> Self {
        Self { image: image.into(), mounts: Vec::new(), keeps_user: false }
    }

    /// The registry that the image is pulled from.
    #[must_use]
    pub fn registry(&self) -> Option<String> {
        self.image.parse::<ImageSource>().ok()?.registry().map(String::from)
    }

    /// The innermost mount that contains a path of the container.
    #[must_use]
    pub fn mount_at(&self, path: &str) -> Option<Mount> {
        let mounts = self.mounts.iter().filter_map(|text| text.parse::<Mount>().ok());
        let path: String = path
            .split('/')
            .filter(|it| !matches!(*it, "" | "."))
            .flat_map(|it| ["/", it])
            .collect();
        mounts.filter(|mount| is_below(&path, &mount.target)).max_by_key(|mount| mount.target.len())
    }

    pub(super) fn check(&self) -> Result<(), JobSpecError> {
        if let Err(reason) = self.image.parse::<ImageSource>() {
            return Err(JobSpecError { path: "spec.run.image", reason });
        }
        self.check_mounts().map_err(|reason| JobSpecError { path: "spec.run.mounts", reason })
    }

    /// # Errors
    /// A mount is invalid, or there are too many.
    pub fn check_mounts(&self) -> Result<(), String> {
        if self.mounts.len() > MOUNTS_MAX {
            return Err(format!("{} are more than {MOUNTS_MAX}", self.mounts.len()));
        }
        if self.mounts.iter().map(String::len).sum::<usize>() > MOUNTS_BYTES_MAX {
            return Err(format!("longer than {MOUNTS_BYTES_MAX} bytes"));
        }
        let mut targets = Vec::new();
        for text in &self.mounts {
            let Mount { target, .. } = text.parse()?;
            if is_reserved_target(&target) {
                return Err(format!("nothing can be mounted at `{target}`"));
            }
            if targets.contains(&target) {
                return Err(format!("two mounts have the target `{target}`"));
            }
            targets.push(target);
        }
        Ok(())
    }
}

impl JobSpec {
    /// The index of the array element that this job with an image repeats. Other jobs set it with
    /// the program `env`, which an image may lack.
    #[must_use]
    pub fn repeated_element(&self) -> Option<u32> {
        let index = self.env.get(ARRAY_INDEX_VARIABLE)?.parse().ok();
        index.filter(|_| self.container.is_some() && self.array == 1)
    }
}

impl FromStr for Mount {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.chars().any(char::is_control) {
            return Err("a mount contains a control character".into());
        }
        let mut parts: Vec<&str> = text.split(':').collect();
        let mode = parts.pop_if(|last| matches!(*last, "ro" | "rw"));
        let (source, target) = match parts[..] {
            [source] => (source, source),
            [source, target] => (source, target),
            _ => return Err(format!("`{text}` is not SOURCE:TARGET or SOURCE:TARGET:ro")),
        };
        Ok(Self {
            source: normalize(source)?,
            target: normalize(target)?,
            is_read_only: mode == Some("ro"),
        })
    }
}

impl fmt::Display for Mount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.source)?;
        if self.target != self.source {
            write!(f, ":{}", self.target)?;
        }
        f.write_str(if self.is_read_only { ":ro" } else { "" })
    }
}

/// An absolute path without empty components and `.`.
fn normalize(path: &str) -> Result<String, String> {
    if !path.starts_with('/') {
        return Err(format!(
            "`{path}` is not an absolute path; neither `~` nor variables are expanded"
        ));
    }
    let components: Vec<&str> = path.split('/').filter(|it| !matches!(*it, "" | ".")).collect();
    if components.contains(&"..") {
        return Err(format!("`{path}` contains `..`"));
    }
    Ok(format!("/{}", components.join("/")))
}

pub(super) fn is_reserved_target(path: &str) -> bool {
    normalize(path)
        .is_ok_and(|path| path == "/" || RESERVED_TARGETS.iter().any(|it| is_below(&path, it)))
}

fn is_below(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    fn check(mounts: &[&str]) -> Result<(), String> {
        let mounts = mounts.iter().map(ToString::to_string).collect();
        ContainerSpec { mounts, ..ContainerSpec::of("ubuntu") }.check_mounts()
    }

    #[test]
    fn mounts_are_normalized() {
        for (text, expected) in [
            ("/data/", "/data"),
            ("/data:ro", "/data:ro"),
            ("/data//a/.:/b:rw", "/data/a:/b"),
            ("/a b:/c:ro", "/a b:/c:ro"),
        ] {
            assert_eq!(text.parse::<Mount>().unwrap().to_string(), expected);
        }
    }

    #[test]
    fn invalid_mounts_are_refused() {
        for text in
            ["", "ro", "data:/a", "~/a:/a", "/a:b", "/a:/b:z", "/a/../b", "/a:/", "/dev/shm"]
        {
            assert!(check(&[text]).is_err(), "{text}");
        }
        assert!(check(&["/a:/c", "/b:/c/"]).is_err());
        assert_eq!(check(&["/a:/device", "/a:/device/b"]), Ok(()));
    }
}
